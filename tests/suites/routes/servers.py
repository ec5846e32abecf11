"""The routes, the setups that they run in, and the servers that stand for them."""

import dataclasses

from harness import eventually
from node import CLUSTER_PORT_OFFSET, Cluster, Node, NodeConfig
from resp import Connection

SHARDS = 3
FLAGS = ("--eviction=noeviction", "--max-memory=1gb", "--log-format=json")
# With a threshold that no command reaches, the latency monitor runs but its events do not depend on the machine.
LATENCY_THRESHOLD_MS = 60_000
REBALANCING_WAIT_MAX_S = 60


@dataclasses.dataclass(frozen=True)
class Route:
    name: str
    shards: int = SHARDS
    # The value of VELODROME_FORBID_ROUTES.
    forbidden: str = ""


SINGLE_SHARD = Route("single-shard", shards=1)
ROUTES = (
    SINGLE_SHARD,
    Route("sharded"),
    # No shard borrows a store, so requests for another shard's keys go by message.
    Route("no-borrow", forbidden="borrow"),
    # Nor does any transaction run its steps without locks.
    Route("no-direct", forbidden="borrow,direct"),
)


@dataclasses.dataclass(frozen=True)
class Entrance:
    """The node of a cluster to which the client connects. Of three, the first is the only primary."""

    nodes: int
    index: int

    @property
    def name(self) -> str:
        return f"{self.index + 1}-of-{self.nodes}"


ENTRANCES = tuple(Entrance(nodes, index) for nodes in (3, 4) for index in range(nodes))


@dataclasses.dataclass(frozen=True)
class Setup:
    """Features that could change a request's route. They are also off, because observing must not hide a route."""

    name: str
    has_events: bool = False
    has_key_patterns: bool = False
    has_tracking: bool = False
    # MONITOR, the latency monitor, and a slow log of every command.
    has_logs: bool = False

    @property
    def settings(self) -> dict[str, str | int]:
        return {
            "notify-keyspace-events": "KEA" if self.has_events else "",
            "slowlog-log-slower-than": 0 if self.has_logs else 60_000_000,
            "slowlog-max-len": 100_000,
            "latency-monitor-threshold": LATENCY_THRESHOLD_MS if self.has_logs else 0,
        }


# Longest first, because they run in parallel.
SETUPS = (
    Setup("all", has_events=True, has_key_patterns=True, has_tracking=True, has_logs=True),
    Setup("logs", has_logs=True),
    Setup("plain"),
    Setup("tracking", has_tracking=True),
    Setup("events", has_events=True),
    Setup("acl", has_key_patterns=True),
)


def start_route(velodrome: str, route: Route) -> Node:
    env = {"VELODROME_FORBID_ROUTES": route.forbidden} if route.forbidden else {}
    return Node(NodeConfig(velodrome=velodrome, shards=route.shards), FLAGS, env=env)


def start_cluster(velodrome: str, entrance: Entrance) -> Cluster:
    # A cluster node rejects SAVE unless it has a snapshot schedule.
    return Cluster(velodrome, entrance.nodes, flags=lambda _: [*FLAGS, "--save=86400 1"])


def await_rebalancing(cluster: Cluster) -> None:
    """Ten seconds after it has formed, a spread cluster moves primaries once, to even out its cores.

    That would invalidate all tracked keys, and interrupt a transaction that cannot be repeated.
    """
    with Connection(cluster[0].port + CLUSTER_PORT_OFFSET) as connection:
        initial = connection.require("CLUSTER", "SLOTS")
        eventually(lambda: connection.require("CLUSTER", "SLOTS") != initial, REBALANCING_WAIT_MAX_S, "primaries move")
    cluster.wait_until_healthy()
