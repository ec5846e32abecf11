"""The fault scenarios. Each is a function whose docstring appears in --help."""

import contextlib
import dataclasses
import itertools
import math
import os
import signal
import time
from typing import Callable

from faults import sickness
from faults.client import Connection, ErrorReply

AOF = ("--appendonly",)
AOF_FSYNC_ALWAYS = ("--appendonly", "--appendfsync=always")
ONE_PRIMARY = ("--primaries=together",)
# Limit for failover after a node failure.
FAILOVER_S_MAX = 5
# The same with slow disks or a slow network.
SLOW_FAILOVER_S_MAX = 45
# Beyond the 30 s after which the replicas of a silent node are replaced.
LONG_FAULT_S = 36


@dataclasses.dataclass(frozen=True)
class Scenario:
    """A scenario's fault, its setup and its limits."""

    inject: Callable
    flags: tuple = ()
    # False if a majority of replicas dies at once without an AOF. Writes may then be lost, but not corrupted.
    keeps_writes: bool = True
    # The longest permitted unavailability of a key on non-faulty nodes.
    gap_s_max: float = math.inf
    load: dict = dataclasses.field(default_factory=dict)
    warmup_s: float = 1
    # No client connects to the Raft leader.
    spares_leader: bool = False
    needs_new_cluster: bool = False
    starts_on_previous_release: bool = False
    has_clock_skew: bool = False
    has_small_disks: bool = False
    has_slow_disks: bool = False
    # The zone of each node, as one letter.
    zones: str = ""

    @property
    def has_workloads(self):
        """Whether `workloads/` runs too. It tolerates no loss."""
        return self.keeps_writes

    @property
    def summary(self):
        return " ".join(self.inject.__doc__.split())


SCENARIOS = {}


def scenario(**options):
    def add(inject):
        SCENARIOS[inject.__name__.replace("_", "-")] = Scenario(inject, **options)
        return inject

    return add


def pick_victim(cluster, load, rng):
    """A random node, or the Raft leader in every second round."""
    return cluster.leader() if load.number % 2 else rng.choice(cluster.running())


@scenario()
def baseline(cluster, load, rng):
    """No fault. Measures the latency that the load itself causes."""
    load.mark_faulty()
    time.sleep(4)


# Crashes.


def kill_and_restart(cluster, load, faulty, down_s=4):
    load.mark_faulty(*faulty)
    cluster.stop(faulty)
    time.sleep(down_s)
    for node in faulty:
        cluster.start(node)


@scenario(gap_s_max=FAILOVER_S_MAX)
def kill_one(cluster, load, rng):
    """A node is killed and restarts empty."""
    kill_and_restart(cluster, load, [rng.choice(cluster.running())])


@scenario(gap_s_max=FAILOVER_S_MAX)
def kill_leader(cluster, load, rng):
    """The Raft leader is killed and restarts empty."""
    kill_and_restart(cluster, load, [cluster.leader()])


@scenario(flags=ONE_PRIMARY, gap_s_max=FAILOVER_S_MAX)
def kill_sole_primary(cluster, load, rng):
    """The primary of all keys is killed and restarts empty."""
    kill_and_restart(cluster, load, [cluster.sole_primary()])


@scenario(keeps_writes=False)
def kill_two(cluster, load, rng):
    """Two of three nodes are killed at once. Writes are rejected until the cluster recovers."""
    kill_and_restart(cluster, load, rng.sample(cluster.running(), 2))


@scenario(flags=AOF_FSYNC_ALWAYS)
def kill_two_with_aof(cluster, load, rng):
    """The same with --appendonly --appendfsync always: no acknowledged write is lost."""
    kill_and_restart(cluster, load, rng.sample(cluster.running(), 2))


@scenario(flags=AOF_FSYNC_ALWAYS)
def kill_all_with_aof(cluster, load, rng):
    """All nodes are killed at once with --appendonly --appendfsync always."""
    kill_and_restart(cluster, load, cluster.running(), down_s=0.5)


@scenario(flags=AOF)
def kill_in_snapshot(cluster, load, rng):
    """A node is killed during or soon after a snapshot. Its append-only log may be truncated."""
    node = rng.choice(cluster.running())
    with Connection(cluster.address(node), 10) as connection, contextlib.suppress(ErrorReply):
        connection.call("BGSAVE")
    time.sleep(rng.choice((0.02, 0.3, 2)))
    kill_and_restart(cluster, load, [node], down_s=rng.uniform(0, 2))


@scenario()
def flap(cluster, load, rng):
    """A node is killed and restarted six times in a row."""
    node = rng.choice(cluster.running())
    for _ in range(6):
        kill_and_restart(cluster, load, [node], down_s=rng.uniform(0, 1.5))
        time.sleep(rng.uniform(0.3, 3))


# Pauses (SIGSTOP).


def pause(cluster, load, node, seconds):
    load.mark_faulty(node)
    cluster.pause(node)
    time.sleep(seconds)
    load.read_all_registers(node, lambda: cluster.resume(node))


@scenario(load={"sticky_timeout_s": 60})
def pause_1s(cluster, load, rng):
    """A node is paused for 1 s."""
    pause(cluster, load, pick_victim(cluster, load, rng), 1)
    time.sleep(4)


@scenario(load={"sticky_timeout_s": 60})
def pause_5s(cluster, load, rng):
    """A node is paused for 5 s."""
    pause(cluster, load, pick_victim(cluster, load, rng), 5)
    time.sleep(4)


@scenario(load={"sticky_timeout_s": 60})
def pause_30s(cluster, load, rng):
    """A node is paused for 30 s."""
    pause(cluster, load, pick_victim(cluster, load, rng), 30)
    time.sleep(4)


@scenario(flags=ONE_PRIMARY, gap_s_max=FAILOVER_S_MAX, load={"sticky_timeout_s": 60})
def pause_primary(cluster, load, rng):
    """The primary of all keys is paused for 6 s."""
    pause(cluster, load, cluster.sole_primary(), FAILOVER_S_MAX + 1)


@scenario()
def pause_short(cluster, load, rng):
    """Nodes are paused eight times for 0.2 to 2.5 s, which is around the failover timeout."""
    load.mark_faulty(*cluster.running())
    for _ in range(8):
        pause(cluster, load, rng.choice(cluster.running()), rng.uniform(0.2, 2.5))
        time.sleep(rng.uniform(0.1, 1.0))


@scenario(load={"sticky_timeout_s": 60})
def pause_and_kill(cluster, load, rng):
    """A node is paused; once it has recovered, another one is killed."""
    one, other = rng.sample(cluster.running(), 2)
    pause(cluster, load, one, 5)
    cluster.wait_until_healthy(30)
    kill_and_restart(cluster, load, [other])


# Graceful restarts.


@scenario(flags=ONE_PRIMARY, gap_s_max=FAILOVER_S_MAX)
def restart_primary(cluster, load, rng):
    """The primary of all keys is stopped with SIGTERM and started again."""
    node = cluster.sole_primary()
    load.mark_faulty(node)
    cluster.stop([node], signal.SIGTERM)
    cluster.start(node)


@scenario()
def rolling_restart(cluster, load, rng):
    """Each node is stopped with SIGTERM and started again."""
    load.mark_faulty(*cluster.running())
    for node in cluster.running():
        cluster.stop([node], signal.SIGTERM)
        cluster.start(node)
        cluster.require_healthy()


@scenario(flags=AOF)
def rolling_restart_with_aof(cluster, load, rng):
    """The same with --appendonly."""
    rolling_restart(cluster, load, rng)


@scenario(starts_on_previous_release=True, needs_new_cluster=True)
def rolling_upgrade(cluster, load, rng):
    """Rolling upgrade from the previous release, with one rollback. Then a node is paused."""
    load.mark_faulty(*cluster.running())
    new, previous = cluster.binary, cluster.previous_binary
    for node, binary in [(0, new), (1, new), (1, previous), (1, new), (2, new)]:
        cluster.stop([node], signal.SIGTERM)
        cluster.start(node, binary=binary)
        cluster.require_healthy()
    time.sleep(1)
    pause(cluster, load, rng.choice(cluster.running()), 3)


# Network faults.


def isolate(cluster, load, node, seconds):
    load.mark_faulty(node)
    cluster.isolate(node)
    load.read_repeatedly(seconds, node)
    cluster.heal()


@scenario(load={"sticky_timeout_s": 8})
def partition(cluster, load, rng):
    """A node is partitioned from its peers for 8 s, but not from its clients."""
    isolate(cluster, load, pick_victim(cluster, load, rng), 8)
    time.sleep(2)


@scenario(flags=ONE_PRIMARY, gap_s_max=FAILOVER_S_MAX, load={"sticky_timeout_s": 8})
def partition_primary(cluster, load, rng):
    """The same for the primary of all keys, for 6 s."""
    isolate(cluster, load, cluster.sole_primary(), FAILOVER_S_MAX + 1)


@scenario()
def one_way_partition(cluster, load, rng):
    """For 8 s, a node can send to its peers but not receive; in every second round, the reverse."""
    node = rng.choice(cluster.running())
    others = [it for it in cluster.running() if it != node]
    load.mark_faulty(node)
    cluster.block([(node, it) if load.number % 2 else (it, node) for it in others])
    load.read_repeatedly(8, node)
    cluster.heal()
    time.sleep(2)


@scenario(gap_s_max=FAILOVER_S_MAX)
def one_way_leader(cluster, load, rng):
    """For 12 s, the Raft leader can send but not receive. Its peers must still fail over."""
    leader = cluster.leader()
    load.mark_faulty(leader)
    cluster.block([(it, leader) for it in cluster.running() if it != leader])
    time.sleep(12)
    cluster.heal()
    time.sleep(2)


@scenario(
    gap_s_max=FAILOVER_S_MAX, needs_new_cluster=True, spares_leader=True, warmup_s=0.2, load={"clients": 4}
)
def one_way_and_kill(cluster, load, rng):
    """A new cluster's Raft leader cannot receive for 5.5 s. If it is not marked down, it is then killed."""
    [leader] = set(cluster.running()) - set(load.nodes)
    load.mark_faulty(leader)
    cluster.block([(it, leader) for it in load.nodes])
    time.sleep(5.5)
    nodes = (cluster.status(load.nodes[0]) or {"nodes": []})["nodes"]
    is_detected = any(it["name"] == f"n{leader}" and it["state"] == "down" for it in nodes)
    cluster.heal()
    if not is_detected:
        cluster.wait_until_healthy(20)
        time.sleep(2)
        kill_and_restart(cluster, load, [leader], down_s=15)


@scenario()
def link_down(cluster, load, rng):
    """The link between two nodes is down for 10 s. Both still reach the third."""
    one, other = rng.sample(cluster.running(), 2)
    load.mark_faulty()
    cluster.block([(one, other), (other, one)])
    time.sleep(10)
    cluster.heal()
    time.sleep(2)


@scenario()
def packet_loss(cluster, load, rng):
    """5 % of the packets between nodes are lost for 10 s."""
    load.mark_faulty()
    cluster.drop_packets(5)
    time.sleep(10)
    cluster.heal()
    time.sleep(1)


@scenario()
def packet_loss_and_kill(cluster, load, rng):
    """The same while a node is killed and restarted."""
    node = rng.choice(cluster.running())
    load.mark_faulty(node)
    cluster.drop_packets(5)
    time.sleep(2)
    kill_and_restart(cluster, load, [node], down_s=5)
    time.sleep(5)
    cluster.heal()


@scenario()
def partition_and_kill(cluster, load, rng):
    """A node is partitioned for 5 s; once it has recovered, another one is killed."""
    one, other = rng.sample(cluster.running(), 2)
    load.mark_faulty(one, other)
    cluster.isolate(one)
    time.sleep(5)
    cluster.heal()
    cluster.wait_until_healthy(30)
    kill_and_restart(cluster, load, [other])


@scenario()
def new_address(cluster, load, rng):
    """A node restarts with a new address, like a Kubernetes pod. --peers still lists the old one."""
    node = rng.choice(cluster.running())
    load.mark_faulty(node)
    cluster.stop([node])
    time.sleep(1)
    cluster.assign_address(node, f"10.77.0.{100 + load.number % 10 * 10 + node}")
    cluster.start(node)
    time.sleep(3)


# Clock and disk faults.


@scenario(has_clock_skew=True)
def clock_skew(cluster, load, rng):
    """One clock is 2 s ahead and one 2 s behind while a node is killed and restarted."""
    kill_and_restart(cluster, load, [rng.choice(cluster.running())])


def add_sickness(fault, role):
    def inject(cluster, load, rng):
        sickness.survives(cluster, load, fault, at_primary=role == "primary")

    inject.__name__ = f"{fault.__name__}_{role}"
    inject.__doc__ = f"A {fault.__name__.replace('_', ' ')} on a {role} for {sickness.SICK_S} s. Another node restarts."
    disks = {"has_small_disks": fault is sickness.full_disk, "has_slow_disks": True}
    scenario(flags=AOF + ONE_PRIMARY, needs_new_cluster=True, **disks)(inject)


for fault_and_role in itertools.product(sickness.SICKNESSES, ("primary", "follower")):
    add_sickness(*fault_and_role)


@scenario(has_slow_disks=True)
def slow_disks(cluster, load, rng):
    """Every disk sync takes a second while the Raft leader is killed."""
    leader = cluster.leader()
    load.mark_faulty(leader)
    (cluster.directory / "slow").touch()
    cluster.stop([leader])
    cluster.require_failover([leader], SLOW_FAILOVER_S_MAX)
    time.sleep(2)
    (cluster.directory / "slow").unlink()
    cluster.start(leader)


@scenario()
def slow_network(cluster, load, rng):
    """Round trips between nodes take 200 ms while the Raft leader is killed and rejoins."""
    leader = cluster.leader()
    load.mark_faulty(leader)
    with cluster.delayed(0.2):
        assert cluster.round_trip_s(0, 1) >= 0.2
        time.sleep(3)
        cluster.stop([leader])
        cluster.require_failover([leader], SLOW_FAILOVER_S_MAX)
        time.sleep(2)
        cluster.start(leader)
        cluster.require_healthy()


@scenario(zones="abcaa")
def zone_loss(cluster, load, rng):
    """Three of five nodes share a zone, and are killed at once."""
    for node in (3, 4):
        cluster.join(node)
    lost = [0, 3, 4]
    load.mark_faulty(*lost)
    cluster.stop(lost)
    cluster.require_failover(lost, FAILOVER_S_MAX)
    time.sleep(2)
    for node in lost:
        cluster.start(node)
    cluster.require_healthy()
    for node in (3, 4):
        cluster.leave(node)


# Faults that outlast the replacement of a node.


def grow_to(cluster, count):
    """Adds nodes. Returns all, beginning with those that a Raft majority misses least."""
    for node in range(3, count):
        cluster.join(node)
    nodes = sorted(cluster.status()["nodes"], key=lambda it: (it["is_leader"], it["is_voter"]))
    return [int(it["name"].removeprefix("n")) for it in nodes]


@scenario(load={"sticky_timeout_s": 8}, needs_new_cluster=True)
def long_partition(cluster, load, rng):
    """Two of five nodes are partitioned from the others for 36 s, and have a majority of some keys' replicas."""
    nodes = grow_to(cluster, 5)
    load.mark_faulty(*nodes)
    pairs = [(one, other) for one in nodes[:2] for other in nodes[2:]]
    cluster.block(pairs + [pair[::-1] for pair in pairs])
    time.sleep(LONG_FAULT_S)
    cluster.heal()
    time.sleep(2)


@scenario(flags=AOF_FSYNC_ALWAYS, needs_new_cluster=True)
def slow_reboot(cluster, load, rng):
    """Three of six nodes are killed, and return with their disks after 36 s. The others keep a Raft majority."""
    nodes = grow_to(cluster, 6)
    load.mark_faulty(*nodes)
    kill_and_restart(cluster, load, nodes[:3], down_s=LONG_FAULT_S)


# Membership changes.


@scenario()
def join_leave(cluster, load, rng):
    """Two nodes join, then both leave."""
    load.mark_faulty()
    for node in (3, 4):
        cluster.join(node)
    for node in (3, 4):
        cluster.leave(node)


@scenario()
def join_and_kill(cluster, load, rng):
    """A node is killed while a fourth joins, and another while the fourth leaves."""
    one, other = rng.choice(cluster.initial_nodes), rng.choice(cluster.initial_nodes)
    load.mark_faulty()
    cluster.start_new(3, join=cluster.initial_nodes)
    time.sleep(rng.uniform(0.2, 3))
    kill_and_restart(cluster, load, [one])
    cluster.require_healthy()

    def kill():
        time.sleep(rng.uniform(0.1, 1))
        kill_and_restart(cluster, load, [other])

    cluster.leave(3, via=next(it for it in cluster.initial_nodes if it != other), meanwhile=kill)


@scenario(load={"clients": 5})
def scans(cluster, load, rng):
    """Clients scan all keys while nodes are killed, restarted, join and leave. No scan may miss a key."""
    load.mark_faulty(*cluster.initial_nodes)
    load.scan(3)
    for signal_number in (signal.SIGKILL, signal.SIGTERM):
        node = rng.choice(cluster.initial_nodes)
        cluster.stop([node], signal_number)
        time.sleep(rng.uniform(0, 3))
        cluster.start(node)
        cluster.require_healthy()
    cluster.join(3)
    cluster.leave(3)


# Combined faults.


@scenario(load={"sticky_timeout_s": 10})
def chaos(cluster, load, rng):
    """40 s of random pauses, full and one-way partitions, packet loss and kills, some of them simultaneous."""
    load.mark_faulty(*cluster.running())
    end_s = time.monotonic() + 40
    faults = ["pause", "partition", "block in", "block out", "link down", "loss", "pause and partition", "kill"]
    while time.monotonic() < end_s:
        fault = rng.choice(faults)
        one, other, third = rng.sample(cluster.initial_nodes, 3)
        if "partition" in fault:
            cluster.isolate(one)
        elif fault == "block in":
            cluster.block([(other, one), (third, one)])
        elif fault == "block out":
            cluster.block([(one, other), (one, third)])
        elif fault == "link down":
            cluster.block([(one, other), (other, one)])
        elif fault == "loss":
            cluster.drop_packets(15)
        # Kill only in a healthy cluster: two nodes without their data would lose writes.
        is_killed = fault == "kill" and cluster.wait_until_healthy(20) is not None
        if is_killed:
            cluster.stop([one])
        if "pause" in fault:
            cluster.pause(other)
        time.sleep(rng.choice((0.3, 1, 1.5, 2, 4)))
        if "pause" in fault:
            load.read_all_registers(other, lambda: cluster.resume(other), timeout_s=10)
        elif not is_killed:
            load.read_all_registers(one, timeout_s=10)
        cluster.heal()
        if is_killed:
            cluster.start(one)
            cluster.wait_until_healthy(30)
        time.sleep(rng.choice((0, 0.2, 1, 2)))
