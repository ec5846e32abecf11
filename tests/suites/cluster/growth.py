"""A further node does not slow a job queue down: standbys and colocated databases."""

import concurrent.futures
import contextlib
import threading
import time
from collections.abc import Iterator

from cluster.settings import cli, cluster_port, files, pipeline
from harness import equal, eventually
from node import Cluster, Node, NodeConfig, free_port
from raw_client import RawClient, parsed

JOB = "local id = redis.call('INCR', KEYS[1]) redis.call('SET', ARGV[1], id) return id"
KEYS = [f"doc:{number}" for number in range(3000)] + ["doc:{tagged}"]
# The Raft leader needs two whole samples of a second.
BUSY_AFTER_S = 3.5


@contextlib.contextmanager
def busy_queue(node: Node) -> Iterator[None]:
    """Runs scripts on several slots of database 1. Each must run once, and in order."""
    stop = threading.Event()

    def work() -> None:
        with RawClient(node) as conn:
            conn.call("SELECT", 1)
            last = 0
            while not stop.is_set():
                last += 1
                equal(parsed(conn.call("EVAL", JOB, 1, "q:id", "q:last")), last)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        worker = pool.submit(work)
        try:
            time.sleep(BUSY_AFTER_S)
            yield
        finally:
            stop.set()
        worker.result()


def join(cluster: Cluster, name: str) -> None:
    seed = cluster.status()["nodes"][0]["peer_address"]
    cluster.nodes.append(Node(cluster[0].config, [f"--node-id={name}", f"--join={seed}", f"--peer-port={free_port()}"]))


def run(node: Node, *words: object) -> str:
    result = cli(node, *words)
    equal(result.returncode, 0, result.stderr)
    return result.stdout


def fill(node: Node) -> None:
    index = ("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "name", "TAG")
    long_list = ("RPUSH", "long", *["x" * 1000] * 2000)
    pipeline(node, [index, long_list, *[("HSET", key, "name", key) for key in KEYS], ("EXPIRE", KEYS[0], 1000)])


def check_keys(node: Node) -> None:
    equal(pipeline(node, [("HGET", key, "name") for key in KEYS]), [key.encode() for key in KEYS])
    count, length, ttl = pipeline(node, [("DBSIZE",), ("LLEN", "long"), ("TTL", KEYS[0])])
    equal((count, length, ttl > 500), (len(KEYS) + 1, 2000, True))
    eventually(lambda: pipeline(node, [("FT.SEARCH", "docs", "*", "LIMIT", 0, 0)]) == [[len(KEYS)]], 10, "all are indexed")


def a_newcomer_is_a_standby_until_the_queue_is_colocated(velodrome: str) -> None:
    with Cluster(velodrome) as cluster, busy_queue(cluster[0]):
        fill(cluster[0])
        join(cluster, "node-4")
        cluster.wait_until_healthy()
        equal([(it["is_standby"], it["copies"]) for it in cluster.status()["nodes"]][2:], [(False, 512), (True, 0)])
        assert "node-4. Database 1 often" in run(cluster[3], "status")
        check_keys(cluster[3])
        run(cluster[3], "colocate", 1)
        cluster.wait_until_healthy()
        assert all(it["primaries"] for it in cluster.status()["nodes"])

        def commits() -> list[int]:
            return [node.client().info("stats")["atomic_commits"] for node in cluster.nodes]

        before = commits()
        check_keys(cluster[3])
        equal(commits(), before)


def replacing_a_node_keeps_one_primary(velodrome: str) -> None:
    with Cluster(velodrome) as cluster:
        fill(cluster[0])
        cluster[2].process.kill()
        eventually(lambda: cluster.status()["nodes"][2]["state"] == "down", 15, "node-3 is down")
        join(cluster, "node-4")

        def shares() -> list[tuple[int, int]]:
            return [(it["primaries"], it["copies"]) for it in cluster.status()["nodes"]]

        eventually(lambda: shares() == [(512, 512), (0, 512), (0, 0), (0, 512)], 20, "node-4 has replaced node-3")
        cluster[2].replace()
        cluster.wait_until_healthy()
        assert all(primaries for primaries, _ in shares())
        check_keys(cluster[2])


def keys_move_in_a_cluster(velodrome: str) -> None:
    with Cluster(velodrome, 4, flags=lambda _: ["--appendonly"]) as cluster:
        fill(cluster[0])
        last_version = 0
        for databases in ("none", "0", "none", "0,1"):
            run(cluster[1], "colocate", databases)
            check_keys(cluster[2])
            # A version must rise through every move, or a stale compare-and-set could succeed.
            *replies, _ = pipeline(cluster[2], [("SET", "stock", 1, "WITHVERSION")] * 20 + [("DEL", "stock")])
            versions = [int(version) for _, version in replies]
            assert versions[0] > last_version, (databases, last_version, versions)
            last_version = versions[-1]
        for node in cluster.nodes:
            equal(pipeline(cluster_port(node), [("LLEN", "long")]), [2000])


def a_move_that_does_not_fit_is_undone(velodrome: str) -> None:
    with Cluster(velodrome, 4, flags=lambda _: ["--max-memory=32mb", "--eviction=noeviction"]) as cluster:
        for first in range(0, 10_000, 200):
            pipeline(cluster[0], [("SET", number, "x" * 4000) for number in range(first, first + 200)])
        reads = [("DBSIZE",), *[("STRLEN", number) for number in range(10_000)]]
        before = pipeline(cluster[0], reads)
        assert "the move was undone" in cli(cluster[0], "colocate", 0).stderr
        equal(pipeline(cluster[1], reads), before)


def keys_move_when_a_standalone_node_starts(velodrome: str) -> None:
    with files("") as [path], Node(NodeConfig(velodrome=velodrome, shards=4), ["--appendonly", f"--config={path}"]) as node:
        fill(node)
        assert "restart it with --colocate-databases" in cli(node, "colocate", 0).stderr
        for databases in ("0", "0", ""):
            path.write_text(f'colocate_databases = "{databases}"')
            node.restart()
            eventually(lambda: not node.client().info("persistence")["loading"], 10, "it has loaded")
            check_keys(node)


CHECKS = {
    "a standby": a_newcomer_is_a_standby_until_the_queue_is_colocated,
    "replacing a node": replacing_a_node_keeps_one_primary,
    "colocation in a cluster": keys_move_in_a_cluster,
    "colocation without memory": a_move_that_does_not_fit_is_undone,
    "colocation on a standalone node": keys_move_when_a_standalone_node_starts,
}
