"""Everything that happens to a cluster. Each scenario is a function whose docstring says what it does."""

import contextlib
import dataclasses
import math
import os
import signal
import time
from typing import Callable

from client import Connection, Refused

LOG = ("--appendonly",)
SAFE_LOG = ("--appendonly", "--appendfsync=always")
# In which others must take over from a dead node.
TAKEOVER_S_MAX = 5


@dataclasses.dataclass(frozen=True)
class Scenario:
    """What a scenario needs, and what it may cost."""

    play: Callable
    flags: tuple = ()
    # False if most copies of a key die at once and have no log. Then writes may be lost, but not changed.
    keeps_writes: bool = True
    # For longer than this, no key may be out of use at the nodes that are well.
    gap_s_max: float = math.inf
    load: dict = dataclasses.field(default_factory=dict)
    lead_s: float = 1
    # No client uses the leader.
    spares_leader: bool = False
    needs_new_cluster: bool = False
    # The cluster begins with the release before.
    begins_released: bool = False
    has_wrong_clocks: bool = False
    has_small_disk: bool = False

    @property
    def has_workloads(self):
        """Whether queues, streams and scripts run too. The release before lacks them, and their checks allow no loss."""
        return self.keeps_writes and not self.begins_released

    @property
    def summary(self):
        return " ".join(self.play.__doc__.split())


SCENARIOS = {}


def scenario(**options):
    def add(play):
        SCENARIOS[play.__name__.replace("_", "-")] = Scenario(play, **options)
        return play

    return add


def victim(cluster, load, rng):
    """Any node; the leader in every second round."""
    return cluster.leader() if load.number % 2 else rng.choice(cluster.alive())


@scenario()
def calm(cluster, load, rng):
    """Nothing happens: shows what the clients themselves make slow."""
    load.fails()
    time.sleep(4)


# Nodes that die.


def kill_and_restart(cluster, load, victims, down_s=4):
    load.fails(*victims)
    cluster.end(victims)
    time.sleep(down_s)
    for node in victims:
        cluster.start(node)


@scenario(gap_s_max=TAKEOVER_S_MAX)
def kill_one(cluster, load, rng):
    """A node is killed and comes back empty."""
    kill_and_restart(cluster, load, [rng.choice(cluster.alive())])


@scenario(gap_s_max=TAKEOVER_S_MAX)
def kill_leader(cluster, load, rng):
    """The leader is killed and comes back empty."""
    kill_and_restart(cluster, load, [cluster.leader()])


@scenario(keeps_writes=False)
def kill_two(cluster, load, rng):
    """Two of three nodes are killed at once. Writes are refused meanwhile, and the cluster recovers."""
    kill_and_restart(cluster, load, rng.sample(cluster.alive(), 2))


@scenario(flags=SAFE_LOG)
def kill_two_with_log(cluster, load, rng):
    """The same with --appendonly --appendfsync always: nothing acknowledged is lost."""
    kill_and_restart(cluster, load, rng.sample(cluster.alive(), 2))


@scenario(flags=SAFE_LOG)
def kill_all_with_log(cluster, load, rng):
    """All nodes are killed at once with --appendonly --appendfsync always."""
    kill_and_restart(cluster, load, cluster.alive(), down_s=0.5)


@scenario(flags=LOG)
def kill_in_snapshot(cluster, load, rng):
    """A node is killed while it writes a snapshot, or soon after. Its append-only log may lack its end."""
    node = rng.choice(cluster.alive())
    with Connection(cluster.address(node), 10) as connection, contextlib.suppress(Refused):
        connection.call("BGSAVE")
    time.sleep(rng.choice((0.02, 0.3, 2)))
    kill_and_restart(cluster, load, [node], down_s=rng.uniform(0, 2))


@scenario()
def flap(cluster, load, rng):
    """A node dies and comes back six times in a row."""
    node = rng.choice(cluster.alive())
    for _ in range(6):
        kill_and_restart(cluster, load, [node], down_s=rng.uniform(0, 1.5))
        time.sleep(rng.uniform(0.3, 3))


# Nodes that hang.


def hang(cluster, load, node, seconds):
    load.fails(node)
    cluster.hang(node)
    time.sleep(seconds)
    load.ask_at_once(node, lambda: cluster.go_on(node))


@scenario(load={"loyal_timeout_s": 60})
def stop_1(cluster, load, rng):
    """A node hangs for 1 s."""
    hang(cluster, load, victim(cluster, load, rng), 1)
    time.sleep(4)


@scenario(load={"loyal_timeout_s": 60})
def stop_5(cluster, load, rng):
    """A node hangs for 5 s."""
    hang(cluster, load, victim(cluster, load, rng), 5)
    time.sleep(4)


@scenario(load={"loyal_timeout_s": 60})
def stop_30(cluster, load, rng):
    """A node hangs for 30 s."""
    hang(cluster, load, victim(cluster, load, rng), 30)
    time.sleep(4)


@scenario()
def stop_short(cluster, load, rng):
    """Nodes hang eight times for 0.2 to 2.5 s, which is about when others take over."""
    load.fails(*cluster.alive())
    for _ in range(8):
        hang(cluster, load, rng.choice(cluster.alive()), rng.uniform(0.2, 2.5))
        time.sleep(rng.uniform(0.1, 1.0))


@scenario(load={"loyal_timeout_s": 60})
def stop_and_kill(cluster, load, rng):
    """A node hangs; once it has recovered, another one is killed."""
    first, second = rng.sample(cluster.alive(), 2)
    hang(cluster, load, first, 5)
    cluster.wait_until_well(30)
    kill_and_restart(cluster, load, [second])


# Nodes that are restarted in order.


@scenario()
def rolling(cluster, load, rng):
    """Each node is stopped with SIGTERM and started again."""
    load.fails(*cluster.alive())
    for node in cluster.alive():
        cluster.end([node], signal.SIGTERM)
        cluster.start(node)
        cluster.require_well()


@scenario(flags=LOG)
def rolling_with_log(cluster, load, rng):
    """The same with --appendonly."""
    rolling(cluster, load, rng)


@scenario(begins_released=True, needs_new_cluster=True)
def rolling_update(cluster, load, rng):
    """Nodes of the release before are replaced one by one, once forth and back. Then one hangs."""
    load.fails(*cluster.alive())
    new, before = cluster.binary, cluster.released
    for node, binary in [(0, new), (1, new), (1, before), (1, new), (2, new)]:
        cluster.end([node], signal.SIGTERM)
        cluster.start(node, binary=binary)
        cluster.require_well()
    # The release before may answer from the past.
    load.reads_count_from_s = time.monotonic()
    time.sleep(1)
    hang(cluster, load, rng.choice(cluster.alive()), 3)


# Networks that fail.


@scenario(load={"loyal_timeout_s": 8})
def cut_off(cluster, load, rng):
    """A node is cut off from the others for 8 s, but not from its clients."""
    node = victim(cluster, load, rng)
    load.fails(node)
    cluster.cut_off(node)
    load.ask_for(8, node)
    cluster.heal()
    time.sleep(2)


@scenario()
def deaf(cluster, load, rng):
    """For 8 s, a node hears nobody, but others hear it; in every second round the other way round."""
    node = rng.choice(cluster.alive())
    others = [it for it in cluster.alive() if it != node]
    load.fails(node)
    cluster.cut([(node, it) if load.number % 2 else (it, node) for it in others])
    load.ask_for(8, node)
    cluster.heal()
    time.sleep(2)


@scenario(gap_s_max=TAKEOVER_S_MAX)
def deaf_leader(cluster, load, rng):
    """The leader hears nobody for 12 s, but others hear it. They must take over all the same."""
    leader = cluster.leader()
    load.fails(leader)
    cluster.cut([(it, leader) for it in cluster.alive() if it != leader])
    time.sleep(12)
    cluster.heal()
    time.sleep(2)


@scenario(
    gap_s_max=TAKEOVER_S_MAX, needs_new_cluster=True, spares_leader=True, lead_s=0.2, load={"clients": 4}
)
def deaf_and_kill(cluster, load, rng):
    """The leader of a new cluster hears nobody for 5.5 s. If nobody notices, it is killed soon after."""
    [leader] = set(cluster.alive()) - set(load.nodes)
    load.fails(leader)
    cluster.cut([(it, leader) for it in load.nodes])
    time.sleep(5.5)
    nodes = (cluster.status(load.nodes[0]) or {"nodes": []})["nodes"]
    is_noticed = any(it["name"] == f"n{leader}" and it["state"] == "down" for it in nodes)
    cluster.heal()
    if not is_noticed:
        cluster.wait_until_well(20)
        time.sleep(2)
        kill_and_restart(cluster, load, [leader], down_s=15)


@scenario()
def one_link(cluster, load, rng):
    """Two nodes do not hear each other for 10 s, only the third hears both."""
    one, other = rng.sample(cluster.alive(), 2)
    load.fails()
    cluster.cut([(one, other), (other, one)])
    time.sleep(10)
    cluster.heal()
    time.sleep(2)


@scenario()
def loss(cluster, load, rng):
    """5 % of the packets between nodes are lost for 10 s."""
    load.fails()
    cluster.lose(5)
    time.sleep(10)
    cluster.heal()
    time.sleep(1)


@scenario()
def loss_and_kill(cluster, load, rng):
    """The same while a node dies and comes back."""
    node = rng.choice(cluster.alive())
    load.fails(node)
    cluster.lose(5)
    time.sleep(2)
    kill_and_restart(cluster, load, [node], down_s=5)
    time.sleep(5)
    cluster.heal()


@scenario()
def cut_and_kill(cluster, load, rng):
    """A node is cut off for 5 s; once it has recovered, another one is killed."""
    first, second = rng.sample(cluster.alive(), 2)
    load.fails(first, second)
    cluster.cut_off(first)
    time.sleep(5)
    cluster.heal()
    cluster.wait_until_well(30)
    kill_and_restart(cluster, load, [second])


@scenario()
def new_address(cluster, load, rng):
    """A node comes back with another address, like a pod of Kubernetes. --peers still has the old one."""
    node = rng.choice(cluster.alive())
    load.fails(node)
    cluster.end([node])
    time.sleep(1)
    cluster.give_address(node, f"10.77.0.{100 + load.number % 10 * 10 + node}")
    cluster.start(node)
    time.sleep(3)


# Machines that are not as they should be.


@scenario(has_wrong_clocks=True)
def clocks(cluster, load, rng):
    """One clock is 2 s ahead and one 2 s behind while a node dies and comes back."""
    kill_and_restart(cluster, load, [rng.choice(cluster.alive())])


@scenario(flags=LOG, has_small_disk=True)
def disk_full(cluster, load, rng):
    """The disk of a node is full for 6 s."""
    load.fails(1)
    filler = cluster.data(1) / "filler"
    with open(filler, "wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(bytes(65536)):
            pass
    time.sleep(6)
    os.truncate(filler, 0)
    filler.unlink()
    time.sleep(3)


# Clusters that grow and shrink.


@scenario()
def join_leave(cluster, load, rng):
    """Two nodes join, then both leave."""
    load.fails()
    for node in (3, 4):
        cluster.join(node)
    for node in (3, 4):
        cluster.leave(node)


@scenario()
def join_and_kill(cluster, load, rng):
    """A node dies while another joins, and one dies while that one leaves."""
    first, second = rng.choice(cluster.first), rng.choice(cluster.first)
    load.fails()
    cluster.start_new(3, join=cluster.first)
    time.sleep(rng.uniform(0.2, 3))
    kill_and_restart(cluster, load, [first])
    cluster.require_well()

    def kill():
        time.sleep(rng.uniform(0.1, 1))
        kill_and_restart(cluster, load, [second])

    cluster.leave(3, via=next(it for it in cluster.first if it != second), meanwhile=kill)


@scenario(load={"clients": 5})
def scans(cluster, load, rng):
    """Clients scan all keys while nodes are killed, restarted, join and leave. No scan may miss a key."""
    load.fails(*cluster.first)
    load.scan(3)
    for how in (signal.SIGKILL, signal.SIGTERM):
        node = rng.choice(cluster.first)
        cluster.end([node], how)
        time.sleep(rng.uniform(0, 3))
        cluster.start(node)
        cluster.require_well()
    cluster.join(3)
    cluster.leave(3)


# All at once.


@scenario(load={"loyal_timeout_s": 10})
def chaos(cluster, load, rng):
    """For 40 s, nodes hang, are cut off in one or both directions, lose packets and die, partly at once."""
    load.fails(*cluster.alive())
    end_s = time.monotonic() + 40
    faults = ["hang", "cut off", "deaf", "mute", "one link", "loss", "hang and cut off", "kill"]
    while time.monotonic() < end_s:
        fault = rng.choice(faults)
        one, other, third = rng.sample(cluster.first, 3)
        if "cut off" in fault:
            cluster.cut_off(one)
        elif fault == "deaf":
            cluster.cut([(other, one), (third, one)])
        elif fault == "mute":
            cluster.cut([(one, other), (one, third)])
        elif fault == "one link":
            cluster.cut([(one, other), (other, one)])
        elif fault == "loss":
            cluster.lose(15)
        # Two that lack what they had would be one too many.
        is_killed = fault == "kill" and cluster.wait_until_well(20) is not None
        if is_killed:
            cluster.end([one])
        if "hang" in fault:
            cluster.hang(other)
        time.sleep(rng.choice((0.3, 1, 1.5, 2, 4)))
        if "hang" in fault:
            load.ask_at_once(other, lambda: cluster.go_on(other), timeout_s=10)
        elif not is_killed:
            load.ask_at_once(one, timeout_s=10)
        cluster.heal()
        if is_killed:
            cluster.start(one)
            cluster.wait_until_well(30)
        time.sleep(rng.choice((0, 0.2, 1, 2)))
