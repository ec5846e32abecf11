"""Runs one check on standalone nodes, on a default cluster and on a sharded one."""

from collections.abc import Callable

from node import Cluster, Node, NodeConfig
from raw_client import RawClient


def everywhere(check: Callable[[Node, list[Node]], None], *flags: str) -> Callable[[str], None]:
    """The check gets the node to connect to, which has no keys, and all nodes."""

    def run(velodrome: str) -> None:
        for shards in 1, 4:
            with Node(NodeConfig(velodrome=velodrome, shards=shards), flags) as node:
                check(node, [node])
        # Of two nodes, one is not the primary.
        for count, entries in (3, 2), (4, 1):
            with Cluster(velodrome, count, flags=lambda _: flags) as cluster:
                for node in cluster.nodes[:entries]:
                    check(node, cluster.nodes)
                    with RawClient(node) as conn:
                        conn.call("FLUSHALL")

    return run
