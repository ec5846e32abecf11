"""The deployments that the matrix runs on, and the servers that it compares them with."""

import contextlib
import dataclasses
import itertools
import json
import random
from collections.abc import Callable, Iterator

from harness import eventually
from matrix.table import SLOTS, Reference, slot_of
from node import CLUSTER_PORT_OFFSET, Cluster, Node, NodeConfig
from resp import Connection, as_bytes, as_list

SLOTS_PER_GROUP = 32
SAVE_WAIT_MAX_S = 60
ALL_EVENTS = "KEA"


@dataclasses.dataclass(frozen=True)
class Topology:
    name: str
    shards: int
    nodes: int = 1
    primaries: str = "spread"
    # The append-only log is enabled, and the node restarts after each batch of cases.
    has_aof: bool = False
    # It is over its memory limit under noeviction while the cases run.
    full: bool = False
    # The cases also run with one class of keyspace events at a time.
    filters_events: bool = False
    # Touches, hits and misses are compared too.
    compares_accesses: bool = False
    # Every string is compressed with a dictionary when it is written.
    compresses: bool = False
    flags: tuple[str, ...] = ()


# Longest first, because they run in parallel.
TOPOLOGIES = (
    Topology("cluster", shards=2, nodes=3, compares_accesses=True),
    Topology("cluster-together", shards=2, nodes=3, primaries="together", compares_accesses=True),
    Topology("cluster-full", shards=2, nodes=3, full=True),
    Topology("cluster-together-full", shards=2, nodes=3, primaries="together", full=True),
    Topology("cluster-colocated", shards=2, nodes=3, flags=("--colocate-databases=0",)),
    Topology("shards-16", shards=16),
    Topology("shards-4-log", shards=4, has_aof=True),
    Topology("shards-4", shards=4, filters_events=True, compares_accesses=True),
    Topology("shards-4-full", shards=4, full=True),
    Topology("shards-4-compressed", shards=4, compresses=True),
    Topology("shards-1", shards=1),
    Topology("shards-1-full", shards=1, full=True),
)


def sample(seed: int) -> list[str]:
    """The names of the default cluster, of another one, and of two standalone nodes."""
    rng, default = random.Random(seed), "cluster-together"
    clusters = [it.name for it in TOPOLOGIES if it.nodes > 1 and it.name != default]
    return [default, rng.choice(clusters), *rng.sample([it.name for it in TOPOLOGIES if it.nodes == 1], 2)]


@dataclasses.dataclass(frozen=True)
class Programs:
    velodrome: str
    redis7: str
    redis8: str
    valkey: str


class Deployment:
    """Running servers: one, or the nodes of a cluster."""

    def __init__(self, nodes: list[Node], await_recovery: Callable[[], None] = lambda: None) -> None:
        self.await_recovery = await_recovery
        self.nodes = nodes
        self.ports: list[int] = [node.port for node in nodes]
        # One key on each shard.
        self.sentinels = [b"sentinel"]
        self._owners = [0] * (SLOTS // SLOTS_PER_GROUP)
        if nodes[0].is_velodrome:
            self._locate_groups()

    def _locate_groups(self) -> None:
        keys = {}
        for number in range(SLOTS):
            key = b"sentinel{%d}" % number
            keys[slot_of(key) // SLOTS_PER_GROUP] = key
        with Connection(self.ports[0]) as connection:
            requests = [("CLUSTER", "LOCATE", keys[group]) for group in range(len(self._owners))]
            primaries = [json.loads(as_bytes(it))["primary"] for it in connection.pipeline(requests)]
        shards = [(it["node"], it["core"]) for it in primaries]
        self.sentinels = list({shard: keys[group] for group, shard in enumerate(shards)}.values())
        is_spread = len({node for node, _ in shards}) > 1
        owners = [shard[0 if is_spread else 1] for shard in shards]
        distinct = sorted(set(owners))
        self._owners = [distinct.index(owner) for owner in owners]

    def owner(self, slot: int) -> int:
        """The index of a slot's initial owner: its node if primaries are spread, otherwise its shard."""
        return self._owners[slot // SLOTS_PER_GROUP]

    @property
    def owners(self) -> int:
        return max(self._owners) + 1

    def cluster_port_of(self, slot: int) -> int:
        with Connection(self.ports[0] + CLUSTER_PORT_OFFSET) as connection:
            for first, last, primary, *_ in map(as_list, as_list(connection.call("CLUSTER", "SLOTS"))):
                port = as_list(primary)[1]
                assert isinstance(first, int) and isinstance(last, int) and isinstance(port, int)
                if first <= slot <= last:
                    return port
        raise AssertionError(f"CLUSTER SLOTS lacks slot {slot}")

    @contextlib.contextmanager
    def configured(self, settings: dict[str, str]) -> Iterator[None]:
        """Temporarily changes settings on all nodes."""
        with contextlib.ExitStack() as stack:
            for (name, value), port in itertools.product(settings.items(), self.ports):
                connection = stack.enter_context(Connection(port))
                before = as_bytes(as_list(connection.require("CONFIG", "GET", name))[1])
                connection.require("CONFIG", "SET", name, value)
                stack.callback(connection.require, "CONFIG", "SET", name, before)
            yield

    def await_background_saves(self) -> None:
        def is_idle(port: int) -> bool:
            with Connection(port) as connection:
                info = as_bytes(connection.require("INFO", "persistence"))
            return b"_in_progress:1" not in info and b"_scheduled:1" not in info

        eventually(lambda: all(map(is_idle, self.ports)), SAVE_WAIT_MAX_S, "the snapshot is written")

    def restart(self) -> None:
        for node in self.nodes:
            node.restart()

    def server_logs(self) -> str:
        return "\n".join(f"== port {node.port}\n{node.process.log_tail()}" for node in self.nodes)


VELODROME_FLAGS = [f"--notify-keyspace-events={ALL_EVENTS}", "--eviction=noeviction", "--max-memory=1gb"]
VELODROME_FLAGS += ["--log-level=warn"]
# --hz is how often Redis checks the timeouts of blocked clients.
REDIS_FLAGS = ["--notify-keyspace-events", ALL_EVENTS, "--hz", "500"]


@contextlib.contextmanager
def deploy(topology: Topology, programs: Programs) -> Iterator[Deployment]:
    if topology.nodes > 1:
        # With this, READONLY reads the replica on the connected node.
        flags = [*VELODROME_FLAGS, "--read-preference=nearest"]
        # A cluster node rejects SAVE unless it has a snapshot schedule.
        flags += ["--save=86400 1"]
        flags = [*flags, *topology.flags]
        with Cluster(
            programs.velodrome, topology.nodes, shards=topology.shards, flags=lambda _: flags, primaries=topology.primaries
        ) as cluster:
            yield Deployment(cluster.nodes, cluster.wait_until_healthy)
    else:
        flags = VELODROME_FLAGS + (["--appendonly=yes"] if topology.has_aof else [])
        env = {"VELODROME_COMPRESSION": "dictionary", "VELODROME_COMPRESS_ALL": "1"} if topology.compresses else {}
        config = NodeConfig(velodrome=programs.velodrome, shards=topology.shards)
        with Node(config, flags, env=env) as node:
            yield Deployment([node])


@contextlib.contextmanager
def deploy_reference(reference: Reference, programs: Programs) -> Iterator[Deployment]:
    if reference is Reference.SINGLE_SHARD:
        node = Node(NodeConfig(velodrome=programs.velodrome), VELODROME_FLAGS)
    else:
        program = getattr(programs, reference)
        node = Node(NodeConfig(redis=program), REDIS_FLAGS)
    with node:
        yield Deployment([node])
