"""What the replicas of a default cluster know and report: reads, fsyncs, offsets and memory."""

import contextlib
import json
import subprocess
import tempfile
import time
from typing import Any

from cluster.operating import doctor, http_get
from harness import equal, eventually
from node import Cluster, Node, NodeConfig, free_port
from raw_client import RawClient

WAIT_MAX_S = 60
HOT_KEYS = [f"hot:{number}" for number in range(2000)]


def by_role(cluster: Cluster) -> list[Node]:
    """The primary first."""
    at = int(cluster.status()["primary"].removeprefix("node-")) - 1
    return cluster.nodes[at:] + cluster.nodes[:at]


def write(client: Any, keys: list[str], value_len: int = 600) -> None:
    with client.pipeline(transaction=False) as pipeline:
        for key in keys:
            pipeline.set(key, b"x" * value_len)
        pipeline.execute()


def with_aof(velodrome: str, count: int = 3) -> Cluster:
    return Cluster(velodrome, count, flags=lambda _: ["--appendonly"])


def hot_keys_survive_a_failover(velodrome: str, policy: str) -> None:
    with Cluster(velodrome, flags=lambda _: ["--max-memory=32mb", f"--eviction={policy}"]) as cluster:
        primary, survivor, _ = by_role(cluster)
        client = survivor.client()
        write(client, HOT_KEYS)
        for part in range(20):
            write(client, [f"cold:{part}:{number}" for number in range(4000)])
            client.mget(HOT_KEYS)
        before = client.exists(*HOT_KEYS)
        primary.process.kill()
        eventually(lambda: RawClient(survivor).call("DBSIZE").startswith(b":"), WAIT_MAX_S, "a failover")
        write(client, [f"new:{number}" for number in range(12_000)])
        after = client.exists(*HOT_KEYS)
        assert after >= 0.95 * len(HOT_KEYS), f"{before} hot keys before the failover, {after} after it"


def waitaof_counts_fsyncs(velodrome: str) -> None:
    for count in (3, 4):
        with with_aof(velodrome, count) as cluster:
            for client in (node.client() for node in cluster.nodes):
                client.mset(dict.fromkeys("abcdefgh", 1))
                equal(client.execute_command("WAITAOF", 1, 2, 0), [1, 2])
    with with_aof(velodrome) as cluster:
        primary, _, replica = by_role(cluster)
        client = primary.client()
        for harm in (lambda: replica.client().config_set("appendonly", "no"), replica.process.kill):
            harm()
            client.incr("key")
            equal(client.execute_command("WAITAOF", 1, 1, 0), [1, 1])
            assert client.execute_command("WAITAOF", 1, 2, 500)[1] < 2


def offsets_follow_the_writes(velodrome: str) -> None:
    with Cluster(velodrome) as cluster:
        clients = [node.client() for node in by_role(cluster)]
        write(clients[0], HOT_KEYS[:50])

        def offsets() -> set[int]:
            infos = [client.info("replication") for client in clients]
            return {it["master_repl_offset"] for it in infos} | {infos[0][f"slave{at}"]["offset"] for at in (0, 1)}

        eventually(lambda: offsets() == {50}, WAIT_MAX_S, "all offsets are the number of writes")


def small_followers_keep_their_quorum(velodrome: str) -> None:
    with Cluster(velodrome, flags=lambda _: ["--max-memory=128mb", "--eviction=noeviction"]) as cluster:
        primary, *followers = by_role(cluster)
        client, raw = primary.client(), RawClient(primary)
        client.xadd("jobs", {"job": 1})
        client.xgroup_create("jobs", "workers", 0)
        for node in followers:
            node.client().config_set("maxmemory", "48mb")
        # The primary learns of that within a second.
        time.sleep(4)
        assert raw.call("SETRANGE", "large", 60 << 20, "x").startswith(b"-OOM")
        for node in followers:
            node.client().config_set("maxmemory", "128mb")
        write(client, HOT_KEYS[:600], 100_000)
        for node in followers:
            node.client().config_set("maxmemory", "24mb")
        eventually(lambda: raw.call("SET", "key", 1).startswith(b"-OOM"), WAIT_MAX_S, "writes are refused")
        assert client.xreadgroup("workers", "one", {"jobs": ">"})
        equal([client.delete(key) for key in HOT_KEYS[:600]], [1] * 600)
        eventually(lambda: raw.call("SET", "key", 1) == b"+OK\r\n", WAIT_MAX_S, "writes resume")


def a_ready_node_knows_what_its_replicas_can_store(velodrome: str) -> None:
    ports = [free_port() for _ in range(3)]
    flags = ["--eviction=noeviction", "--peers=" + ",".join(f"127.0.0.1:{port}" for port in ports)]
    with contextlib.ExitStack() as stack:
        nodes = []
        for at, port in enumerate(ports):
            own = [f"--node-id=n{at}", f"--peer-port={port}", f"--max-memory={24 if at else 128}mb"]
            nodes.append(stack.enter_context(Node(NodeConfig(velodrome=velodrome, shards=1), flags + own, http=True)))
            stack.callback(nodes[-1].process.kill)
        eventually(lambda: all(http_get(it, "/ready")[0] == 200 for it in nodes), WAIT_MAX_S, "all nodes are ready")
        raw = stack.enter_context(RawClient(nodes[0]))
        script = "for at = 1, 500 do redis.call('SET', KEYS[1] .. at, string.rep('x', 100000)) end"
        assert raw.call("EVAL", script, 1, "{report}").startswith(b"-OOM")
        equal(raw.call("SET", "key", 1), b"+OK\r\n")


def a_limit_lowered_just_after_growth_keeps_the_quorum(velodrome: str) -> None:
    for count in (3, 4):
        with Cluster(velodrome, count, flags=lambda _: ["--max-memory=128mb", "--eviction=noeviction"]) as cluster:
            clients = [node.client() for node in cluster.nodes]
            jobs = [clients[0].xadd("jobs", {"job": number}) for number in range(10)]
            clients[0].xgroup_create("jobs", "workers", 0)
            clients[0].setrange("{jobs}:large", 40 << 20, "x")
            for client in clients:
                client.config_set("maxmemory", "24mb")
            for job in jobs:
                equal(clients[0].xreadgroup("workers", "one", {"jobs": ">"}, count=1)[0][1][0][0], job)


def a_raised_limit_admits_writes_at_once(velodrome: str) -> None:
    with Cluster(velodrome, flags=lambda _: ["--max-memory=128mb", "--eviction=allkeys-lru"]) as cluster:
        primary, *followers = (node.client() for node in by_role(cluster))
        for limit, reported_after_s in (("4mb", 3), ("128mb", 0)):
            for client in followers:
                client.config_set("maxmemory", limit)
            time.sleep(reported_after_s)
        equal(primary.hset("wide", mapping=dict.fromkeys(HOT_KEYS, 1)), len(HOT_KEYS))
        assert primary.set("large", b"x" * (1 << 20))


def usual_work_raises_nothing(velodrome: str) -> None:
    """A queue's misses, one slow call and a backup. A busy host may have findings of its own."""
    with Cluster(velodrome) as cluster, tempfile.TemporaryDirectory() as folder:
        primary, other, _ = by_role(cluster)
        client = other.client()
        write(client, HOT_KEYS, 20_000)
        client.rpop("jobs")
        client.exists(*(f"job:{number}" for number in range(5000)))
        client.eval("for _ = 1, 2e7 do end", 0)
        address = f"--connect={other.host}:{other.port}"
        subprocess.run([velodrome, "cluster", "backup", folder, address], check=True, capture_output=True, timeout=60)

        def false_alarms() -> list[str]:
            reports = [json.loads(doctor(velodrome, node, "--json")) for node in (other, primary)]
            found = [it["what"] for report in reports for it in report["findings"]]
            return [it for it in found if any(word in it for word in ("hit ratio", "EVAL", "DUMPITEM", "EXPORT"))]

        eventually(lambda: not false_alarms(), WAIT_MAX_S, "doctor finds nothing")
