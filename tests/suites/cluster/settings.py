"""A cluster is configured like one server: cluster-wide settings, CONFIG REWRITE, INFO, the secret and `--replicas`."""

import concurrent.futures
import contextlib
import json
import pathlib
import re
import subprocess
import tempfile
import types
import urllib.request
from collections.abc import Iterator, Sequence
from typing import Any

from cluster import failover, passwords
from cluster.one_primary import joining_node
from cluster.operating import doctor, http_get
from harness import equal, eventually
from node import CLUSTER_PORT_OFFSET, Cluster, Node, NodeConfig
from raw_client import RawClient, encode, parsed

WAIT_MAX_S = 60
OK = b"+OK"
KEYS = [f"key{number}" for number in range(300)]


def cluster_port(node: Node) -> Any:
    return types.SimpleNamespace(host=node.host, port=node.port + CLUSTER_PORT_OFFSET)


def pipeline(node: Any, requests: Sequence[Sequence[object]]) -> list[Any]:
    with RawClient(node) as conn:
        conn.send(b"".join(encode(*request) for request in requests))
        return [parsed(conn.reply()) for _ in requests]


def call(node: Any, *words: object) -> Any:
    return pipeline(node, [words])[0]


def values(nodes: Sequence[Node], name: str) -> list[str]:
    return [call(node, "CONFIG", "GET", name)[1].decode() for node in nodes]


def http_send(node: Node, method: str, path: str, body: object) -> Any:
    request = urllib.request.Request(
        node.http_url + path, json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method
    )
    with urllib.request.urlopen(request, timeout=WAIT_MAX_S) as response:
        return json.load(response)


def cli(node: Node, *words: object) -> subprocess.CompletedProcess[str]:
    command = [node.config.velodrome, "cluster", *words, "--connect", f"{node.host}:{node.port}"]
    return subprocess.run(list(map(str, command)), check=False, capture_output=True, text=True, timeout=WAIT_MAX_S)


@contextlib.contextmanager
def files(*texts: str) -> Iterator[list[pathlib.Path]]:
    with tempfile.TemporaryDirectory(prefix="velodrome-test-") as directory:
        paths = [pathlib.Path(directory) / f"file{index}" for index in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        yield paths


def restart_all(cluster: Cluster, *, keeps_disks: bool = True) -> None:
    for node in cluster.nodes:
        node.process.kill()
    for node in cluster.nodes:
        (node.restart if keeps_disks else node.replace)()
    cluster.wait_until_healthy()


def one_address_configures_all_nodes(velodrome: str) -> None:
    for primaries in ("spread", "together"):
        with Cluster(velodrome, flags=lambda _: ["--max-memory=16mb"], http=True, primaries=primaries) as cluster:
            check_every_way_to_set(cluster)
            check_rejections_change_nothing(cluster)
            check_concurrent_changes_converge(cluster)
            check_differences_are_shown(cluster)
            check_item_limit_is_previewed(cluster)
            check_key_counts(cluster)
            check_notifications_and_eviction(cluster)


def check_every_way_to_set(cluster: Cluster) -> None:
    ways = [
        lambda node, ttl: call(node, "CONFIG", "SET", "default-ttl", ttl),
        lambda node, ttl: call(node, "config", "set", "hz", 10, "DEFAULT-TTL", ttl, "timeout", 0),
        lambda node, ttl: pipeline(node, [["MULTI"], ["SET", "a", 1], ["CONFIG", "SET", "default-ttl", ttl], ["EXEC"]]),
        lambda node, ttl: http_send(node, "PATCH", "/settings", {"default-ttl": ttl}),
        lambda node, ttl: http_send(node, "POST", "/command", {"args": ["CONFIG", "SET", "default-ttl", str(ttl)]}),
    ]
    ttl = 0
    for way in ways:
        for index, node in enumerate(cluster.nodes):
            ttl += 1000
            way(node, ttl)
            ttls = pipeline(cluster[index - 1], [it for key in KEYS[:30] for it in (["SET", key, 1], ["TTL", key])])
            assert all(ttl - 500 < it <= ttl for it in ttls[1::2]), (ttl, ttls)
            equal(values(cluster.nodes, "default-ttl"), [str(ttl)] * 3)
    before, after = KEYS[:30], KEYS[30:60]
    change = [["CONFIG", "SET", "default-ttl", 0]]
    pipeline(cluster[1], [["SET", key, 1] for key in before] + change + [["SET", key, 1] for key in after])
    has_ttl = [it > 0 for it in pipeline(cluster[2], [["TTL", key] for key in before + after])]
    equal(has_ttl, [True] * 30 + [False] * 30, "a pipeline keeps its order")
    equal(call(cluster[0], "CONFIG", "SET", "maxclients", 500, "proto-max-bulk-len", 100_000), OK)
    equal(values(cluster.nodes, "proto-max-bulk-len"), ["100000"] * 3)
    equal(values(cluster.nodes, "maxclients"), ["500", "10000", "10000"], "other settings stay with their node")
    equal(call(cluster[0], "CONFIG", "SET", "maxclients", 10_000), OK)


def check_rejections_change_nothing(cluster: Cluster) -> None:
    for pair in (
        ["timeout", "soon"],
        ["appendonly", "yes"],
        ["max-items", 1],
        ["proto-max-bulk-len", 5],
        ["tls-cert-file", "missing", "tls-key-file", "missing"],
    ):
        reply = call(cluster[1], "CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", *pair)
        assert reply.startswith(b"-ERR CONFIG SET failed"), reply
        equal(values(cluster.nodes, "maxmemory-policy"), ["auto"] * 3, pair)


def check_concurrent_changes_converge(cluster: Cluster) -> None:
    def change(index: int) -> Any:
        return call(cluster[index], "CONFIG", "SET", "timeout", 0, "stream-node-max-entries", 50 + index)

    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        for _ in range(10):
            equal(list(pool.map(change, range(3))), [OK] * 3)
            equal(len(set(values(cluster.nodes, "stream-node-max-entries"))), 1)


def check_differences_are_shown(cluster: Cluster) -> None:
    velodrome = str(cluster[0].config.velodrome)
    assert "differ" not in doctor(velodrome, cluster[0])
    equal(call(cluster[0], "CONFIG", "SET", "maxmemory-policy", "allkeys-lfu"), OK)
    equal(call(cluster_port(cluster[2]), "CONFIG", "SET", "maxmemory-policy", "allkeys-random", "timeout", 900), OK)
    equal(values(cluster.nodes, "maxmemory-policy"), ["allkeys-lfu", "allkeys-lfu", "allkeys-random"])
    report = " ".join(doctor(velodrome, cluster[0]).split())
    assert "serious The nodes differ in eviction: 'lfu' on node-1, node-2; 'random' on node-3." in report, report
    assert "slight The nodes differ in timeout" in report, report
    assert "The nodes differ in eviction, timeout." in cli(cluster[1], "settings").stdout
    shown = json.loads(http_get(cluster[1], "/cluster/settings")[1])
    nodes = {"lfu": ["node-1", "node-2"], "random": ["node-3"]}
    equal(shown["differences"][0], {"name": "eviction", "clusterWide": True, "values": nodes})
    equal((shown["cluster"]["eviction"], shown["missing"]), ("lfu", []))
    # The cluster's value is unchanged, and must still replace that of node-3.
    equal(call(cluster[2], "CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "timeout", 0), OK)
    assert "The nodes agree." in cli(cluster[0], "settings").stdout
    equal(cli(cluster[1], "unset", "maxmemory-policy").returncode, 0)
    equal(values(cluster.nodes, "maxmemory-policy"), ["auto"] * 3)
    assert "not a cluster-wide setting" in cli(cluster[1], "unset", "maxmemory").stderr


def check_item_limit_is_previewed(cluster: Cluster) -> None:
    def evicted() -> set[int]:
        paths = ["/settings/preview", "/settings/preview?cluster=true"]
        previews = [http_send(node, "POST", path, {"max-items": 100}) for node in cluster.nodes for path in paths]
        return {it["evictedItems"] for it in previews}

    pipeline(cluster[0], [["FLUSHALL"], *(["SET", key, 1] for key in KEYS)])
    eventually(lambda: evicted() == {len(KEYS) - 100}, WAIT_MAX_S, "the limit counts the keys of replicas too")


def check_key_counts(cluster: Cluster) -> None:
    def counts(info: bytes) -> dict[int, tuple[int, int]]:
        found = re.findall(rb"^db(\d+):keys=(\d+),expires=(\d+)", info, re.MULTILINE)
        return {int(db): (int(keys), int(expires)) for db, keys, expires in found}

    call(cluster[0], "FLUSHALL")
    sets = [["SET", key, 1] for key in KEYS]
    pipeline(cluster[0], [*sets, ["SELECT", 3], *([*it, "EX", 1000] for it in sets[:100])])
    expected = {0: (300, 0), 3: (100, 100)}
    for node in cluster.nodes:
        equal(counts(call(node, "INFO", "keyspace")), expected)
        equal(counts(call(node, "EVAL", "return redis.call('INFO', 'server', 'KEYSPACE')", 0)), expected)
        info, size = pipeline(node, [["MULTI"], ["INFO", "keyspace"], ["DBSIZE"], ["EXEC"]])[-1]
        equal((counts(info), size), (expected, 300))
    for node in cluster.nodes:
        eventually(lambda node=node: counts(call(node, "INFO")) == expected, WAIT_MAX_S, "INFO has all keys")
    scrapes = [
        lambda node: counts(call(node, "INFO", "ALL")).get(0, [0])[0],
        lambda node: counts(call(cluster_port(node), "INFO", "keyspace")).get(0, [0])[0],
        lambda node: sum(map(int, re.findall(r'redis_db_keys{db="db0"} (\d+)', http_get(node, "/metrics")[1]))),
    ]
    equal([sum(map(scrape, cluster.nodes)) for scrape in scrapes], [300] * 3, "exporters count each key once")


def check_notifications_and_eviction(cluster: Cluster) -> None:
    with RawClient(cluster[1]) as subscriber:
        equal(parsed(subscriber.call("CONFIG", "SET", "notify-keyspace-events", "E$")), OK)
        subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
        pipeline(cluster[2], [["SET", key, 1] for key in KEYS])
        equal(sorted(parsed(subscriber.reply())[2].decode() for _ in KEYS), sorted(KEYS))
    equal(call(cluster[2], "CONFIG", "SET", "maxmemory-policy", "noeviction"), OK)
    accepted, keys = [], [f"inode{number}" for number in range(2500)]
    for first in range(0, len(keys), 50):
        batch = keys[first : first + 50]
        replies = pipeline(cluster[2], [["SET", key, "x" * 10_000] for key in batch])
        accepted += [key for key, reply in zip(batch, replies, strict=True) if reply == OK]
    assert 0 < len(accepted) < len(keys), len(accepted)
    equal(call(cluster[0], "EXISTS", *accepted, *KEYS), len(accepted) + len(KEYS), "nothing was evicted")


def settings_outlive_nodes(velodrome: str) -> None:
    flags = ["--eviction=lfu", "--value-len-max=1kb", "--appendonly", "--appendfsync=always"]
    with Cluster(velodrome, shards=1, flags=lambda _: flags) as cluster:
        # The first change, while a node is down.
        cluster[2].process.kill()
        equal(call(cluster[0], "CONFIG", "SET", "eviction", "noeviction", "value-len-max", "1mb"), OK)
        equal(values(cluster.nodes[:2], "eviction"), ["noeviction"] * 2)
        cluster[2].replace()
        cluster.wait_until_healthy()
        equal(values(cluster.nodes, "eviction"), ["noeviction"] * 3)
        assert "overrides this node's 'lfu'" in cluster[2].process.log()

        equal(call(cluster[0], "SET", "large", "x" * 500_000), OK)
        restart_all(cluster)
        equal(values(cluster.nodes, "eviction"), ["noeviction"] * 3)
        equal(call(cluster[1], "STRLEN", "large"), 500_000, "it is longer than the flag allows")

        with joining_node(cluster, velodrome) as fourth:
            eventually(lambda: call(fourth, "CONFIG", "GET", "none") == [], WAIT_MAX_S, "it has joined")
            equal(values([fourth], "eviction"), ["noeviction"])
            equal(cli(fourth, "unset", "eviction").returncode, 0)
            equal(values([*cluster.nodes, fourth], "eviction"), ["lfu", "lfu", "lfu", "auto"])
            for node in (*cluster.nodes[1:], fourth):
                node.process.kill()
        reply = call(cluster[0], "CONFIG", "SET", "eviction", "fifo")
        assert reply.startswith(b"-ERR CONFIG SET failed") and b"cluster port" in reply, reply
        equal(values(cluster.nodes[:1], "eviction"), ["lfu"])
        cluster[0].process.kill()


def settings_follow_flags(velodrome: str) -> None:
    def restart(index: int, text: str) -> None:
        paths[index].write_text(text)
        cluster[index].restart()
        cluster.wait_until_healthy()

    def wait_for(*expected: str) -> None:
        def found() -> list[list[str]]:
            return [values(cluster.nodes, name) for name in ("keep-databases", "keep-memory-max")]

        eventually(lambda: found() == [[it] * 3 for it in expected], WAIT_MAX_S, f"all nodes have {expected}")

    def wait_for_warning(text: str) -> None:
        eventually(lambda: text in " ".join(doctor(velodrome, cluster[1]).split()), WAIT_MAX_S, f"doctor: {text}")
        assert text in cli(cluster[2], "settings").stdout
        eventually(lambda: "flag-overridden" in http_get(cluster[0], "/alerts")[1], WAIT_MAX_S, "there is an alert")

    before, after = 'keep_databases = "1"\n', 'keep_databases = "2"\nkeep_memory_max = "30%"\n'
    with (
        files(before, before, before) as paths,
        Cluster(velodrome, flags=lambda at: [f"--config={paths[at]}"], http=True) as cluster,
    ):
        restart(0, after)
        wait_for("1,2", "50%")
        wait_for_warning("--keep-memory-max '30%' on node-1 has no effect until all nodes are up and agree")
        restart(1, after)
        restart(2, after)
        wait_for("2", "30%")
        assert "The nodes agree." in cli(cluster[0], "settings").stdout
        equal(call(cluster[0], "CONFIG", "SET", "keep-databases", 3), OK)
        restart(0, after)
        wait_for_warning("--keep-databases '2' on node-1, node-2, node-3 has no effect: the cluster's '3' overrides it.")
        equal(cli(cluster[0], "unset", "keep-databases").returncode, 0)
        wait_for("2", "30%")


def rewrite_saves_to_all_files(velodrome: str) -> None:
    texts = ("# TOML\ntimeout = 500\n", '{"timeout": 500}', "# Redis\ntimeout 500\nsave ''\nmaxmemory-policy allkeys-lru\n")
    with files(*texts) as paths, Cluster(velodrome, shards=1, flags=lambda at: [f"--config={paths[at]}"]) as cluster:
        equal(call(cluster[0], "CONFIG", "REWRITE"), OK)
        equal(tuple(path.read_text() for path in paths), texts, "nothing has changed")
        equal(call(cluster[1], "CONFIG", "SET", "timeout", 700), OK)
        change = ["CONFIG", "SET", "maxmemory-policy", "volatile-ttl", "timeout", 600]
        equal(pipeline(cluster[0], [change, ["CONFIG", "REWRITE"]]), [OK, OK])
        equal(paths[0].read_text(), '# TOML\ntimeout = 600\neviction = "volatile-ttl"\n')
        restart_all(cluster, keeps_disks=False)
        equal(values(cluster.nodes, "maxmemory-policy"), ["volatile-ttl"] * 3)
        equal(values(cluster.nodes, "timeout"), ["600", "500", "500"])
        paths[2].write_text("timeout soon\n")
        equal(call(cluster[0], "CONFIG", "SET", "default-ttl", 5), OK)
        reply = call(cluster[0], "CONFIG", "REWRITE")
        assert reply.startswith(b"-ERR Rewriting config file") and reply.endswith(b"(on node node-3)"), reply
    with files("timeout 500\n") as [path], Node(NodeConfig(velodrome=velodrome, shards=2), [f"--config={path}"]) as node:
        path.chmod(0o640)
        change = ["CONFIG", "SET", "maxmemory", "100mb", "notify-keyspace-events", "Ex"]
        equal(pipeline(node, [["MULTI"], change, ["CONFIG", "REWRITE"], ["EXEC"]])[-1], [OK, OK])
        node.restart()
        equal((values([node], "maxmemory"), values([node], "notify-keyspace-events")), (["104857600"], ["xE"]))
        equal(path.stat().st_mode & 0o777, 0o640)


@contextlib.contextmanager
def writes_without_errors(cluster: Cluster) -> Iterator[None]:
    """A client writes through node-1 meanwhile."""
    writer = failover.Writer("writer", cluster[0].port, {})
    writer.start()
    try:
        yield
    finally:
        writer.stop_event.set()
        writer.join()
    equal(writer.errors, [])
    failover.check_counters(cluster, writer.counters)


def replication_factor_changes(velodrome: str) -> None:
    with Cluster(velodrome, shards=1, http=True) as cluster:
        pipeline(cluster[0], [["SET", key, key] for key in KEYS])
        assert "must be 1 to 7" in cli(cluster[0], "replicas", 8).stderr
        with writes_without_errors(cluster):
            for replicas in (1, 2, 5):
                cluster.replicas = replicas
                equal(cli(cluster[1], "replicas", replicas).returncode, 0)
                equal(values(cluster.nodes, "replicas"), [str(replicas)] * 3)
                equal(json.loads(http_get(cluster[2], "/info")[1])["replicationFactor"], replicas)
                cluster.wait_until_healthy()
        primary = int(cluster.status()["primary"][-1]) - 1
        cluster[primary].process.kill()
        survivor = cluster[primary - 1]
        expected = [key.encode() for key in KEYS]
        eventually(lambda: call(survivor, "MGET", *KEYS) == expected, WAIT_MAX_S, "the new replicas have all keys")
        eventually(lambda: "is down" in cli(survivor, "replicas", 5).stderr, WAIT_MAX_S, "a change is refused")


def secret_rotates(velodrome: str) -> None:
    old = "0123456789abcdef" * 4

    def fingerprints() -> list[str]:
        report = json.loads(call(cluster[0], "CLUSTER", "SETTINGS"))
        return [node["cluster-secret"] for node in report["nodes"].values()]

    def install(*secrets: str) -> None:
        before = fingerprints()[0]
        for path in paths:
            path.write_text("\n".join(secrets) + "\n")
        eventually(lambda: len(now := set(fingerprints())) == 1 and before not in now, WAIT_MAX_S, "all reload")
        assert "The nodes agree." in cli(cluster[0], "settings").stdout

    def flags(index: int) -> list[str]:
        return [f"--cluster-secret-file={paths[index]}"]

    with files(old, old, old) as paths, Cluster(velodrome, shards=1, flags=flags) as cluster:
        # Large enough to be sent in pages and in ranges, which both depend on the hash function.
        fields = [word for number in range(2000) for word in (f"field{number}", number)]
        for first in range(0, len(fields), 200):
            equal(call(cluster[0], "HSET", "{a}hash", *fields[first : first + 200]), 100)
        pipeline(cluster[0], [["SET", f"{{a}}{key}", "x" * 5000] for key in KEYS])
        paths[0].write_text("fedcba9876543210" * 4)
        eventually(lambda: "next-secret" in cluster[0].process.log(), WAIT_MAX_S, "an unrelated secret is refused")
        new = cli(cluster[1], "next-secret", paths[1]).stdout.strip()
        with writes_without_errors(cluster):
            install(old, new)
            # This node signs with the new secret, and the others with the old one.
            paths[2].write_text(f"{new} {old}")
            cluster[2].replace()
            cluster.wait_until_healthy()
            assert "differ in cluster-secret" in cli(cluster[0], "settings").stdout
            install(new, old)
            install(new)
        cluster[2].replace()
        cluster.wait_until_healthy()
        # The replica first: a node cannot hand over primaries that it is still waiting for.
        for name in ("node-2", "node-1"):
            handover = cli(cluster[2], "failover", name)
            equal(handover.returncode, 0, handover.stderr)
        eventually(lambda: cluster.status()["nodes"][2]["primaries"] == 512, WAIT_MAX_S, "node-3 has all keys")
        equal(call(cluster[2], "HMGET", "{a}hash", *fields[::2]), [str(it).encode() for it in fields[1::2]])
        equal(call(cluster[2], "EXISTS", *(f"{{a}}{key}" for key in KEYS)), len(KEYS))
        paths[1].write_text(old)
        cluster[1].process.kill()
        # It may exit before or after it first responds.
        with contextlib.suppress(AssertionError):
            cluster[1].restart()
        eventually(lambda: "rejected a node" in cluster[0].process.log(), WAIT_MAX_S, "the old secret is refused")


def check_during_upgrade(cluster: Cluster, policy: str) -> None:
    """Node-1 runs this release, and node-3 may run the previous one."""
    equal(call(cluster[0], "CONFIG", "SET", "maxmemory-policy", policy), OK)
    equal(values(cluster.nodes, "maxmemory-policy"), [policy] * 3)
    equal(json.loads(call(cluster[0], "CLUSTER", "SETTINGS"))["missing"], [])
    assert b"db0:keys=" in call(cluster[0], "INFO", "keyspace")


CHECKS = {
    "one address": one_address_configures_all_nodes,
    "restarts and joins": settings_outlive_nodes,
    "flags": settings_follow_flags,
    "CONFIG REWRITE": rewrite_saves_to_all_files,
    "replication factor": replication_factor_changes,
    "secret rotation": secret_rotates,
    "password rotation": passwords.rotate,
}
