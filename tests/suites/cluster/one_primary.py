"""`--primaries together`, the default: one node is the primary of all keys."""

import urllib.request

from cluster import failover
from harness import equal, eventually
from node import Cluster, Node, NodeConfig, free_port
from raw_client import RawClient, encode
from releases import OUTDATED, release_binary

WAIT_MAX_S = 30
FOLLOW_WAIT_MAX_S = 90


def call(node: Node, *words: str) -> bytes:
    with RawClient(node) as conn:
        return bytes(conn.call(*words))


def primaries(cluster: Cluster) -> list[str]:
    """The names of the nodes that are the primary of any group."""
    return sorted(node["name"] for node in cluster.status()["nodes"] if node["primaries"])


def wait_for_primaries(cluster: Cluster, names: list[str]) -> None:
    eventually(lambda: primaries(cluster) == names, WAIT_MAX_S, f"the primaries are on {names}")


def move_to(cluster: Cluster, name: str) -> None:
    """Of equal replicas, the first by name becomes the primary."""
    call(cluster[0], "CLUSTER", "FAILOVER", "node-1")
    wait_for_primaries(cluster, [name])
    # A restart ends the handover.
    cluster[0].replace()
    cluster.wait_until_healthy()
    equal(primaries(cluster), [name], "there is no failback")


def joining_node(cluster: Cluster, velodrome: str) -> Node:
    seed = cluster.status()["nodes"][0]["peer_address"]
    return Node(NodeConfig(velodrome=velodrome), ["--node-id=node-4", f"--join={seed}", f"--peer-port={free_port()}"])


def check_discovery(cluster: Cluster, index: int) -> None:
    from redis.sentinel import Sentinel  # type: ignore[import-not-found, unused-ignore]

    primary = cluster[index]
    for node in cluster.nodes:
        sentinel = Sentinel([(node.host, node.port)])
        equal(sentinel.discover_master("mymaster"), (primary.host, primary.port))
        equal(sentinel.master_for("mymaster").get("k7"), b"7")
        role = [b"master"] if node is primary else [b"slave", primary.host.encode(), primary.port]
        equal(node.client().role()[: len(role)], role)
        equal(node.client().info("replication")["primary_node"], f"node-{index + 1}")
        equal(call(node, "CLUSTER", "SHARDS").count(b"\r\nreplica\r\n"), 2)


def shares_log(cluster: Cluster) -> bool:
    """Whether a write to several groups needs no atomic commit on the primary."""
    with cluster[int(cluster.status()["primary"].removeprefix("node-")) - 1].client() as client:
        before: int = client.info("stats")["atomic_commits"]
        client.mset({"a": 1, "b": 2})
        after: int = client.info("stats")["atomic_commits"]
        return after == before


def life_cycle(velodrome: str) -> None:
    names = ["node-1", "node-2", "node-3"]
    with Cluster(velodrome) as cluster:
        equal((cluster.status()["primaries"], cluster.status()["primary"]), ("together", "node-1"))
        values = {f"k{i}": str(i).encode() for i in range(300)}
        cluster[2].client().mset(values)
        check_discovery(cluster, 0)
        assert shares_log(cluster)
        move_to(cluster, "node-2")
        check_discovery(cluster, 1)

        call(cluster[2], "CLUSTER", "PRIMARIES", "SPREAD")
        wait_for_primaries(cluster, names)
        equal(cluster.status()["primary"], None)
        call(cluster[2], "CLUSTER", "PRIMARIES", "TOGETHER")
        eventually(lambda: len(primaries(cluster)) == 1, WAIT_MAX_S, "they are together again")

        with joining_node(cluster, velodrome):
            wait_for_primaries(cluster, [*names, "node-4"])
            call(cluster[0], "CLUSTER", "LEAVE", "node-4")
            cluster.wait_until_healthy()
        eventually(lambda: shares_log(cluster), WAIT_MAX_S, "the logs have merged")
        equal(len(primaries(cluster)), 1)
        equal(cluster[0].client().mget(list(values)), list(values.values()))


def failover_loses_no_writes(cluster: Cluster) -> None:
    counters: list[dict[str, list[int]]] = [{} for _ in range(failover.WRITERS)]
    gaps = []
    for _ in range(3):
        (name,) = primaries(cluster)
        victim = int(name.removeprefix("node-")) - 1
        gaps.append(failover.one_round(cluster, victim, counters, lambda it: cluster[it].process.kill())[0])
        assert name not in primaries(cluster), "there is no failback"
    failover.check_gaps(gaps)


def follows_its_clients(velodrome: str) -> None:
    with Cluster(velodrome, shards=1) as cluster, cluster[2].client() as client:

        def has_moved() -> bool:
            pipeline = client.pipeline(transaction=False)
            for key in range(200):
                pipeline.eval("redis.call('incr', KEYS[1]) return redis.call('get', KEYS[1])", 1, key)
            pipeline.execute()
            return primaries(cluster) == ["node-3"]

        eventually(has_moved, FOLLOW_WAIT_MAX_S, "the primary is where the client is")


def older_node_is_refused(velodrome: str) -> None:
    with Cluster(velodrome, shards=1) as cluster:
        with joining_node(cluster, release_binary(OUTDATED)):
            refusal = "upgrade all nodes to 0.4.0 first"
            eventually(lambda: any(refusal in it.process.log() for it in cluster.nodes), WAIT_MAX_S, "it is refused")
        equal(len(cluster.status()["nodes"]), 3)


def busy_script_rejects_only_redis_clients(velodrome: str) -> None:
    with Cluster(velodrome, http=True) as cluster, RawClient(cluster[0]) as looping:
        call(cluster[0], "SET", "other", "value")
        call(cluster[0], "CONFIG", "SET", "busy-reply-threshold", "100")
        looping.send(encode("EVAL", "while true do end", 1, "key"))
        is_busy = lambda: all(call(it, "GET", "other").startswith(b"-BUSY") for it in cluster.nodes)
        eventually(is_busy, WAIT_MAX_S, "every node answers BUSY")
        for node in cluster.nodes * 2:
            with urllib.request.urlopen(f"{node.http_url}/cache/other", timeout=WAIT_MAX_S) as response:
                assert b"value" in response.read()
        equal(call(cluster[1], "SCRIPT", "KILL"), b"+OK\r\n")
        assert b"killed" in looping.reply()
