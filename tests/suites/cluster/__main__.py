"""Real clients against a three-node cluster, including failover and rolling restart.

The checks share one cluster, and each must leave it healthy. Takes about ten minutes.
"""

import argparse
import functools
import pathlib
import random
import queue
import shutil
import subprocess
import sys
import threading
import time

from clients.checks import backends, celery_results, frameworks
from cluster import (
    backups,
    cutover,
    databases,
    failover,
    growth,
    kept_databases,
    kept_limit,
    long_work,
    messages,
    object_stores,
    one_primary,
    operating,
    replicas,
    restart_table,
    restarts,
    roles,
    round_trips,
    scripts,
    semantic_caches,
    sentinel,
    sentinel_comparison,
    settings,
    sharing,
    spared,
    unclean_failover,
)
from cluster.documents import documents_in_a_cluster
from cluster.job_queues import FRAMEWORKS
from cluster.topologies import everywhere
from harness import Skipped, Tally, equal, eventually
from node import Cluster
from raw_client import RawClient, encode, parsed

CLIENTS = pathlib.Path(__file__).parent / "programs"
FAILOVER_ROUNDS = 6
# Time from a node failure until a cluster client must be error-free. Some clients refresh their slot map only
# every few seconds.
RECOVERY_MAX_S = 30
# Above the ports that `free_port` hands out.
CORE_PORT = 31_000


def any_node_serves_any_key(cluster):
    a, b, c = (node.client() for node in cluster.nodes)
    a.flushall()
    for i in range(300):
        equal(a.set(f"k{i}", i, ex=1_000), True)
    equal([b.get(f"k{i}") for i in range(300)], [str(i).encode() for i in range(300)])
    equal(c.mset({f"m{i}": i for i in range(300)}), True)
    equal(a.mget([f"m{i}" for i in range(300)]), [str(i).encode() for i in range(300)])
    equal([client.incr("n") for client in (a, b, c, a)], [1, 2, 3, 4])
    a.set("large", "x" * 100_000)
    equal(str(b.execute_command("BIGKEYS")).count("large"), 1, "replicas are not listed")
    equal(b.delete(*(f"k{i}" for i in range(300))), 300)
    equal(c.exists(*(f"k{i}" for i in range(300))), 0)
    equal(b.flushall(), True)
    equal((a.get("n"), c.get("m1")), (None, None))


def hashes_and_locks_across_nodes(cluster):
    clients = [node.client() for node in cluster.nodes]
    for i in range(30):
        here, there = clients[i % 3], clients[(i + 1) % 3]
        equal(here.hset(f"h{i}", mapping={"n": i, "text": "x" * 200}), 2)
        equal(there.hincrby(f"h{i}", "n", 1), i + 1)
        equal(here.hgetall(f"h{i}"), {b"n": str(i + 1).encode(), b"text": b"x" * 200})
        mine, theirs = (client.lock(f"lock{i}", timeout=100, blocking=False) for client in (here, there))
        equal((mine.acquire(), theirs.acquire()), (True, False))
        equal(mine.extend(100), True)
        mine.release()
        equal(theirs.acquire(), True)
        theirs.release()
    # The script is loaded on one node, but its keys are spread over all three.
    delete = 'if redis.call("get",  KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end return 0'
    delete = clients[0].register_script(delete)
    for i in range(30):
        clients[0].set(f"s{i}", "me")
        equal(delete([f"s{i}"], ["me"]), 1)
    words = [word for i in range(30) for word in (f"k{i}", i)]
    equal(clients[0].execute_command("MSETEX", 30, *words, "EX", 100), 1)
    equal(clients[1].mget("k7", "h7", "k29"), [b"7", None, b"29"])
    equal(clients[2].flushall(), True)


def functions_reach_all_nodes(cluster):
    from redis import RedisCluster

    clients = [node.client() for node in cluster.nodes]
    library = (
        "#!lua name=lib\nredis.register_function('twice', function(keys) return redis.call('get', keys[1]) * 2 end)"
    )
    clients[0].function_load(library)
    for node in cluster.nodes:
        with RawClient(node) as conn:
            equal(conn.call("FUNCTION", "LOAD", library), b"-ERR Library 'lib' already exists\r\n")
    with RedisCluster(host="127.0.0.1", port=cluster[0].port) as cluster_client:
        loads = cluster_client.execute_command("FUNCTION LOAD", library, target_nodes=cluster_client.PRIMARIES)
        equal(list(loads.values()), [b"lib"] * 3, "cluster clients send it to every node")
    sha1 = clients[1].script_load("return redis.call('get', KEYS[1]) * 3")
    for i in range(30):
        clients[0].set(f"f{i}", i)
        equal([client.fcall("twice", 1, f"f{i}") for client in clients], [2 * i] * 3)
        equal([client.evalsha(sha1, 1, f"f{i}") for client in clients], [3 * i] * 3)
    clients[2].function_delete("lib")
    eventually(lambda: not any(client.function_list() for client in clients), 5, "all nodes delete it")
    equal(clients[0].flushall(), True)


def pubsub_across_nodes(cluster):
    """A subscriber receives each message and keyspace notification exactly once, from any node."""
    names = [f"event{i}" for i in range(100)]
    with RawClient(cluster[0]) as subscriber, RawClient(cluster[1]) as publisher:
        equal(publisher.call("CONFIG", "SET", "notify-keyspace-events", "E$"), b"+OK\r\n")
        subscriber.call("SUBSCRIBE", "news")
        for node in cluster.nodes:
            with RawClient(node) as conn:
                equal(parsed(conn.call("PUBSUB", "NUMSUB", "news")), [b"news", 1])
                equal(parsed(conn.call("PUBSUB", "CHANNELS", "ne*")), [b"news"])
        for i in range(100):
            equal(publisher.call("PUBLISH", "news", i), b":1\r\n")
        received = [int(parsed(subscriber.reply())[2]) for _ in range(100)]
        equal(received, list(range(100)))
        subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
        for name in names:
            publisher.call("SET", name, 1)
        equal(sorted(parsed(subscriber.reply())[2].decode() for _ in names), sorted(names))
        publisher.call("PUBLISH", "news", "end")
        equal(parsed(subscriber.reply())[2], b"end")
        publisher.call("CONFIG", "SET", "notify-keyspace-events", "")


def invalidations_across_nodes(cluster):
    """Client-side caching: writes on another node invalidate their keys, and a node failure invalidates all keys."""
    keys = [f"near{i}".encode() for i in range(100)]

    def get(key):
        reader.send(encode("GET", key))
        # The invalidations of the previous mode may still arrive.
        while (reply := reader.reply()).startswith(b">"):
            pass
        return reply

    with RawClient(cluster[2], 3) as reader, RawClient(cluster[0]) as writer:
        for options in ([], ["BCAST", "PREFIX", "near"]):
            reader.call("CLIENT", "TRACKING", "ON", *options)
            missing = set(keys)
            for key in keys:
                get(key)
            for key in keys:
                writer.call("SET", key, 1)
            while missing:
                missing -= set(parsed(reader.reply())[1] or [])
            reader.call("CLIENT", "TRACKING", "OFF")
        reader.call("CLIENT", "TRACKING", "ON")
        for key in keys:
            equal(get(key), b"$1\r\n1\r\n")
        cluster[1].process.kill()
        equal(parsed(reader.reply()), [b"invalidate", None])
    cluster[1].replace()
    cluster.wait_until_healthy()


def frameworks_work_as_on_one_node(cluster):
    for check in (
        backends.node_backends,
        backends.tagged_caches_of_laravel_and_symfony,
        backends.rq_jobs,
        celery_results.tasks_return_results,
        frameworks.django_cache,
        frameworks.limits_windows,
        frameworks.aiocache_optimistic_lock,
        frameworks.node_packages,
    ):
        check(cluster[0])
        equal(cluster[0].client().flushall(), True)


def cluster_cli(cluster):
    def velodrome(*words):
        command = [cluster[0].config.velodrome, "cluster", *words, "--connect", f"127.0.0.1:{cluster[0].port}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=30)

    def primaries(name):
        return next(n["primaries"] for n in cluster.status()["nodes"] if n["name"] == name)

    done = velodrome("status")
    assert done.returncode == 0 and "All keys are served." in done.stdout, done
    done = velodrome("locate", "a")
    assert done.returncode == 0 and "a is in slot 15495." in done.stdout, done
    assert done.stdout.count("127.0.0.1:") == 3, done
    done = velodrome("failover", "node-2")
    equal(done.returncode, 0, done)
    eventually(lambda: primaries("node-2") == 0, 20, "node-2 has handed over its primaries")
    done = velodrome("forget", "nobody")
    assert done.returncode == 1 and "node-1" in done.stderr, done
    # A restarted node becomes primary of its share of groups again.
    cluster[1].process.terminate()
    cluster[1].replace()
    cluster.wait_until_healthy()


def redis_cli_cluster_check(cluster):
    command = ["redis-cli", "--cluster", "check", f"127.0.0.1:{cluster[0].port}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=20)
    assert done.returncode == 0 and "All 16384 slots covered" in done.stdout, done
    assert "agree about slots configuration" in done.stdout, done


def survives_failover(command):
    """Returns a check that runs a client program through a node failure and recovery.

    The program receives the nodes' ports, loops over its keys until killed, and prints "clean" after each pass
    without an error.
    """

    def run(cluster):
        if shutil.which(command[0]) is None:
            raise Skipped(f"{command[0]} is not installed")
        ports = [str(node.port) for node in cluster.nodes]
        process = subprocess.Popen([*command, *ports], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        lines = queue.Queue()

        def read():
            for line in process.stdout:
                lines.put(line)
            lines.put(None)

        reader = threading.Thread(target=read)
        reader.start()
        try:
            wait_for_clean_pass(lines, "before the failure")
            cluster[1].process.kill()
            killed_s = time.monotonic()
            wait_for_clean_pass(lines, "after the failure")
            print(f"  recovered after {time.monotonic() - killed_s:.1f} s", flush=True)
            cluster[1].replace()
            cluster.wait_until_healthy()
            wait_for_clean_pass(lines, "after the node rejoined")
        finally:
            process.kill()
            process.wait()
            reader.join()
            if not cluster[1].process.is_running():
                cluster[1].replace()

    return run


def wait_for_clean_pass(lines, phase):
    """Waits for two more clean passes, because the first may have started before this call."""
    seen = [lines.get() for _ in range(lines.qsize())]
    clean, until_s = 0, time.monotonic() + RECOVERY_MAX_S
    while clean < 2:
        if None in seen:
            raise AssertionError(f"{phase}: the client exited:\n{''.join(seen[-20:-1])}")
        try:
            seen.append(lines.get(timeout=max(0.0, until_s - time.monotonic())))
        except queue.Empty:
            raise AssertionError(f"{phase}: no clean pass:\n{''.join(seen[-5:])}") from None
        clean += seen[-1] == "clean\n"


def failover_loses_no_writes(cluster):
    gaps, _ = failover.run(cluster, FAILOVER_ROUNDS, lambda victim: cluster[victim].process.kill())
    failover.check_gaps(gaps)


def rolling_restart_causes_no_errors(cluster):
    _, errors = failover.run(cluster, 3, lambda victim: cluster[victim].process.terminate())
    equal(errors, [], "errors that clients saw")


def port_per_core(velodrome):
    """With --port-per-core, redis-py treats each of the six shards as a node."""
    from redis.cluster import RedisCluster

    ports = lambda index: ["--port-per-core", f"--core-ports={CORE_PORT + index * 10}"]
    with Cluster(velodrome, flags=ports, primaries="spread") as cluster:
        client = RedisCluster(host="127.0.0.1", port=cluster[0].port, socket_timeout=5)
        expected = {CORE_PORT + index * 10 + core for index in range(3) for core in range(2)}
        equal({node.port for node in client.get_primaries()}, expected)
        for i in range(500):
            client.set(f"k{i}", i)
        equal([client.get(f"k{i}") for i in range(500)], [str(i).encode() for i in range(500)])


CHECKS = {
    "any node serves any key": any_node_serves_any_key,
    "hashes and locks across nodes": hashes_and_locks_across_nodes,
    "functions": functions_reach_all_nodes,
    "pub/sub across nodes": pubsub_across_nodes,
    "frameworks": frameworks_work_as_on_one_node,
    **{f"jobs of {name} survive a failover": it.survives_failover for name, it in FRAMEWORKS.items()},
    "client-side caching": invalidations_across_nodes,
    "cluster CLI": cluster_cli,
    "redis-cli": redis_cli_cluster_check,
    "redis-py's RedisCluster": survives_failover([sys.executable, str(CLIENTS / "redis_py.py")]),
    "ioredis' Cluster": survives_failover(["node", str(CLIENTS / "ioredis.mjs")]),
    "node-redis' cluster": survives_failover(["node", str(CLIENTS / "node_redis.mjs")]),
    "rolling restart": rolling_restart_causes_no_errors,
    "failover": failover_loses_no_writes,
}


def with_one_primary(check):
    """Returns a check on a default cluster, whose primary is the node that `survives_failover` kills."""

    def run(velodrome):
        with Cluster(velodrome) as cluster:
            one_primary.move_to(cluster, "node-2")
            check(cluster)

    return run


# These start their own clusters.
ISOLATED_CHECKS = {
    "one primary: life cycle": one_primary.life_cycle,
    "one primary: follows its clients": one_primary.follows_its_clients,
    "one primary: a busy script": one_primary.busy_script_rejects_only_redis_clients,
    "one primary: no older node": one_primary.older_node_is_refused,
    **{
        f"one primary: {name}": with_one_primary(CHECKS[name])
        for name in (
            "redis-cli",
            "redis-py's RedisCluster",
            "ioredis' Cluster",
            "node-redis' cluster",
            "rolling restart",
        )
    },
    "one primary: roles compared with Valkey": roles.are_those_of_valkey,
    "one primary: replica reads of redis-py": with_one_primary(
        survives_failover(["env", "READS_REPLICAS=yes", sys.executable, str(CLIENTS / "redis_py.py")])
    ),
    "one primary: replica reads of ioredis": with_one_primary(
        survives_failover(["env", "READS_REPLICAS=yes", "node", str(CLIENTS / "ioredis.mjs")])
    ),
    "one primary: frameworks": with_one_primary(frameworks_work_as_on_one_node),
    "one primary: failover": with_one_primary(one_primary.failover_loses_no_writes),
    "Sentinel: compared with Redis": sentinel_comparison.behaves_like_redis,
    "Sentinel: node-redis 5 and ioredis": with_one_primary(survives_failover(["node", str(CLIENTS / "sentinel.mjs")])),
    "Sentinel: a demoted node": sentinel.demoted_node_sends_its_clients_on,
    "Sentinel: TLS, passwords and quorum": sentinel.tls_passwords_and_quorum,
    "Sentinel: forged events": roles.clients_cannot_announce_a_master,
    "replicas of four nodes": roles.spread_primaries_count_their_replicas,
    "Sentinel: a standalone node": sentinel.standalone_node,
    "kept databases: jobs on one shard": kept_databases.on_one_node(1),
    "kept databases: jobs on eight shards": kept_databases.on_one_node(8),
    "kept databases: jobs through a failover": kept_databases.through_a_failover,
    "kept databases: a growing queue": kept_databases.a_growing_queue_stops_at_the_limit,
    "spared: the frameworks' jobs": kept_databases.without_a_kept_database,
    "spared: abandoned hashes and a restart": spared.a_queue_outlives_abandoned_hashes_and_a_restart,
    **{
        f"spared: primaries {it}": functools.partial(spared.a_queue_outlives_floods_and_a_failover, primaries=it)
        for it in ("together", "spread")
    },
    "spared: a small limit on a replica": spared.a_small_limit_on_a_replica_evicts_nothing,
    "spared: default TTL and flush_all": spared.a_kept_queue_gets_no_default_ttl_and_no_flush,
    "kept limit: items, workers and indexes": everywhere(kept_limit.run, *kept_limit.FLAGS),
    "kept limit: a smaller replica": kept_limit.a_smaller_replica_sets_the_limit,
    "kept limit: a shard full of replicas": kept_limit.a_shard_that_is_full_of_replicas_takes_writes,
    "long JSON commands and searches": everywhere(long_work.run),
    **{f"growth: {name}": check for name, check in growth.CHECKS.items()},
    **{f"one server: {name}": check for name, check in messages.CHECKS.items()},
    **{f"drain: {name}": check for name, check in (restarts.CHECKS | restart_table.CHECKS).items()},
    **{f"cutover: {name}": check for name, check in cutover.CHECKS.items()},
    **{f"sharing: {name}": check for name, check in sharing.CHECKS.items()},
    "several databases": databases.behave_like_valkey,
    "scripts, Bull and BullMQ through another node": scripts.have_one_cache,
    "unclean failover: takeover": unclean_failover.only_a_pure_cache_takes_over,
    "unclean failover: a node that is cut off": unclean_failover.a_node_stops_before_it_could_be_replaced,
    "port per core": port_per_core,
    "JSON documents": documents_in_a_cluster,
    "semantic caches: a restart of one shard": functools.partial(semantic_caches.survive_a_restart, 1),
    "semantic caches: a restart of four shards": functools.partial(semantic_caches.survive_a_restart, 4),
    "semantic caches: a failover": semantic_caches.survive_a_failover,
    **{
        f"replicas: hot keys under {policy}": functools.partial(replicas.hot_keys_survive_a_failover, policy=policy)
        for policy in ("lru", "lfu", "s3fifo")
    },
    "replicas: WAITAOF": replicas.waitaof_counts_fsyncs,
    "replicas: offsets": replicas.offsets_follow_the_writes,
    "replicas: small followers": replicas.small_followers_keep_their_quorum,
    "replicas: small followers of a new cluster": replicas.a_ready_node_knows_what_its_replicas_can_store,
    "replicas: lowered limit": replicas.a_limit_lowered_just_after_growth_keeps_the_quorum,
    "replicas: raised limit": replicas.a_raised_limit_admits_writes_at_once,
    "replicas: no false alarms": replicas.usual_work_raises_nothing,
    "operating: nodes of different sizes": operating.nodes_get_shares_by_size,
    "operating: probes": operating.survivors_keep_serving,
    "operating: queue metrics": operating.queues_are_in_the_metrics,
    "operating: hot transactions": operating.doctor_names_transactions_that_span_nodes,
    "operating: JSON output": operating.every_subcommand_prints_json,
    **{
        f"backup: point in time, {mode or 'standalone'}": functools.partial(backups.is_a_point_in_time, mode)
        for mode in (None, "together", "spread")
    },
    "backup: interrupted": backups.starts_again_or_says_that_it_is_fuzzy,
    "backup: schedule and alert": backups.runs_unattended_and_alerts,
    "backup: users": backups.restore_names_what_changes,
    "backup: other tools": backups.is_loaded_or_recognised,
    "backup: S3": backups.goes_to_s3,
    "backup: S3 faults": object_stores.survives_quirks_and_faults,
    "backup: S3 endpoints and roles": object_stores.finds_endpoints_and_roles,
    "backup: S3 identities": object_stores.machine_never_stands_in,
    "backup: S3 concurrent runs": object_stores.two_runs_at_once_leave_a_backup,
    "backup: S3 retention": object_stores.series_keeps_its_last_good_backup,
    "backup: retention": backups.series_keeps_its_last_good_backup,
    "backup: rehearsal": backups.dry_run_predicts_the_restore,
    "backup: lost node and wrong clock": backups.schedule_outlives_its_node,
    **{f"settings: {name}": check for name, check in settings.CHECKS.items()},
    "settings: written back": round_trips.every_setting_can_be_written_back,
}


# Checks of the same kind. A sample has one of each group.
ALTERNATIVES = [
    [f"jobs of {name} survive a failover" for name in FRAMEWORKS],
    ["redis-py's RedisCluster", "ioredis' Cluster", "node-redis' cluster"],
    ["one primary: redis-py's RedisCluster", "one primary: replica reads of redis-py"],
    ["one primary: ioredis' Cluster", "one primary: replica reads of ioredis"],
    ["kept databases: jobs on one shard", "kept databases: jobs on eight shards"],
    ["spared: primaries together", "spared: primaries spread"],
    ["drain: table with off", "drain: table with auto"],
    [name for name in ISOLATED_CHECKS if name.startswith("replicas: hot keys")],
]


def left_out(seed):
    if seed is None:
        return set()
    rng = random.Random(seed)
    return {name for group in ALTERNATIVES for name in rng.sample(group, len(group) - 1)}


class SharedCluster:
    """The cluster that the checks of spread primaries share. It starts on first use, and again after a failed check."""

    def __init__(self, velodrome):
        self.velodrome = velodrome
        self.cluster = None

    def run(self, check):
        self.cluster = self.cluster or Cluster(self.velodrome, primaries="spread")
        try:
            check(self.cluster)
        except Skipped:
            raise
        except Exception:
            self.close()
            raise

    def close(self):
        if self.cluster:
            self.cluster.close()
            self.cluster = None


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    parser.add_argument("--only", default="", help="only checks whose name contains this")
    parser.add_argument(
        "--sample", type=int, metavar="SEED", help="of similar checks, only the one that this seed chooses"
    )
    options = parser.parse_args()
    chosen = {name for name in CHECKS | ISOLATED_CHECKS if options.only in name} - left_out(options.sample)
    tally, shared = Tally(), SharedCluster(options.velodrome)
    try:
        for name, check in CHECKS.items():
            if name in chosen:
                print(f"== {name}", flush=True)
                tally.run(name, shared.run, check)
    finally:
        shared.close()
    for name, check in ISOLATED_CHECKS.items():
        if name in chosen:
            print(f"== {name}", flush=True)
            tally.run(name, check, options.velodrome)
    tally.close()


if __name__ == "__main__":
    main()
