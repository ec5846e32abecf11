"""What clients learn about primaries and replicas. A default cluster must answer like a Valkey Cluster."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from cluster.sentinel_comparison import ask, fields, info
from harness import equal, eventually
from node import CLUSTER_PORT_OFFSET, HOST, Cluster, Node, NodeConfig
from resp import Connection, as_list, error_of, show

WAIT_MAX_S = 60
REQUESTS = (
    "GET {a}1", "READONLY", "GET {a}1", "MGET {a}1 {a}2", "EVAL_RO return(redis.call('get',KEYS[1])) 1 {a}1",
    "SET {a}1 1", "DBSIZE", "KEYS *", "SCAN 0 COUNT 1000", "RANDOMKEY", "READWRITE", "GET {a}1",
)  # fmt: skip


@contextlib.contextmanager
def valkey_cluster() -> Iterator[list[int]]:
    """The ports of a primary and its two replicas."""
    flags = ["--cluster-enabled", "yes", "--cluster-announce-ip", HOST, "--repl-diskless-sync-delay", "0"]
    flags += ["--cluster-node-timeout", "4000"]
    with contextlib.ExitStack() as stack:
        ports = [stack.enter_context(Node(NodeConfig(redis=os.environ["VALKEY"]), flags)).port for _ in range(3)]
        ask(ports[0], "CLUSTER ADDSLOTSRANGE 0 16383")
        for port in ports[1:]:
            ask(port, f"CLUSTER MEET {HOST} {ports[0]}")
        follow = f"CLUSTER REPLICATE {ask(ports[0], 'CLUSTER MYID')}"
        eventually(lambda: all(ask(it, follow) == "+OK" for it in ports[1:]), WAIT_MAX_S, "the replicas follow")
        yield ports


def record(ports: list[int]) -> dict[str, Any]:
    """Every node's replies, with indexes in place of ports and ids. The first is the primary."""

    def is_complete() -> bool:
        if not all(":ok" in ask(it, "CLUSTER INFO") for it in ports):
            return False
        with Connection(ports[0]) as primary:
            is_replicated = primary.pipeline([("SET", "{a}1", 1), ("WAIT", 2, 100)])[1] == 2
        return is_replicated and all(len(ask(it, "CLUSTER SLOTS")[0]) == 5 for it in ports)

    eventually(is_complete, WAIT_MAX_S, "all nodes list two replicas")
    ids = [ask(port, "CLUSTER MYID") for port in ports]

    def described(lines: list[str]) -> list[tuple[Any, ...]]:
        return sorted((ids.index(it[0]), it[2], it[3] == ids[0], it[7:]) for it in map(str.split, lines))

    found: dict[str, Any] = {}
    for index, port in enumerate(ports):
        [[first, last, primary, *replicas]], [shard] = ask(port, "CLUSTER SLOTS"), ask(port, "CLUSTER SHARDS")
        members, role = map(fields, fields(shard)["nodes"]), ask(port, "ROLE")
        replication = info(port, "replication")
        with Connection(port) as client:
            replies = [client.call(*request.split()) for request in REQUESTS]
        views = {
            "NODES": described(ask(port, "CLUSTER NODES").splitlines()),
            "REPLICAS": [described(ask(port, f"CLUSTER REPLICAS {ids[0]}")), ask(port, f"CLUSTER REPLICAS {ids[1]}")],
            "SLOTS": [first, last, ports.index(primary[1]), sorted(ports.index(it[1]) for it in replicas)],
            "SHARDS": sorted((ports.index(it["port"]), it["role"], it["health"]) for it in members),
            "MYSHARDID": ask(port, "CLUSTER MYSHARDID") == ask(ports[0], "CLUSTER MYSHARDID"),
            "ROLE": [role[0], ports.index(role[2]) if index else sorted(ports.index(int(it[1])) for it in role[2])],
            "HELLO": fields(ask(port, "HELLO 2"))["role"],
            "INFO": [replication.get(it) for it in ("role", "connected_slaves", "master_link_status")],
            "offset": int(replication["master_repl_offset"]) > 0,
            "reads": [show(it).replace(f":{ports[0]}", ":PRIMARY") for it in replies],
        }
        found |= {f"{name} of node {index}": view for name, view in views.items()}
    return found


def flags_of(port: int) -> list[str]:
    return sorted(line.split()[2].removeprefix("myself,") for line in ask(port, "CLUSTER NODES").splitlines())


def are_those_of_valkey(velodrome: str) -> None:
    with valkey_cluster() as theirs, Cluster(velodrome) as cluster:
        ours = [node.port + CLUSTER_PORT_OFFSET for node in cluster.nodes]
        found = record(ours)
        for name, expected in record(theirs).items():
            equal(found[name], expected, name)
        equal([info(node.port, "replication")["role"] for node in cluster.nodes], ["master"] * 3, "the Redis port")
        # Valkey cannot elect with one primary. These are its flags after CLUSTER FAILOVER TAKEOVER.
        cluster[0].process.kill()
        has_failed_over = lambda: all(flags_of(it) == ["master", "master,fail", "slave"] for it in ours[1:])
        eventually(has_failed_over, WAIT_MAX_S, "the failed primary keeps its role")


def spread_primaries_count_their_replicas(velodrome: str) -> None:
    """Redisson waits for `connected_slaves` after each lock. Lettuce may need a replica of every slot."""
    with Cluster(velodrome, 4, shards=1) as cluster, Connection(cluster[0].port) as lettuce:
        equal(flags_of(cluster[0].port), ["master"] * 4)
        lettuce.require("CLIENT", "SETNAME", "lettuce#ClusterTopologyRefresh")
        equal(show(lettuce.require("CLUSTER", "NODES")).count(" slave "), 4)
        replicas = lambda: info(cluster[0].port, "replication")["connected_slaves"]
        equal(replicas(), "2")
        cluster[3].process.kill()
        eventually(lambda: replicas() == "1", WAIT_MAX_S, "a dead replica does not count")


def clients_cannot_announce_a_master(velodrome: str) -> None:
    forged = ("PUBLISH", "+switch-master", "mymaster 127.0.0.1 1 127.0.0.1 2")
    with Cluster(velodrome, shards=1) as cluster, Connection(cluster[1].port) as subscriber:
        subscriber.require("PSUBSCRIBE", "*")
        script = "redis.call(unpack(ARGV)) redis.call('publish', 'news', 'end')"
        for node in cluster.nodes:
            with Connection(node.port) as publisher:
                replies = publisher.pipeline([forged, ("PUBLISH", "news", "end"), ("EVAL", script, 0, *forged)])
            equal((replies[0], error_of(replies[2])), (0, None))
            equal([as_list(subscriber.read())[2] for _ in range(2)], [b"news"] * 2)
