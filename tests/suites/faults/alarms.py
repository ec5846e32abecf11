"""Injects each kind of fault into three nodes. An alert, a metric, `doctor` and the dashboard must name it.

    python3 -m faults.alarms BINARY SECONDS DIRECTORY

SECONDS is how long an alert may take. `__main__.py` starts this as root, in its own namespaces.
"""

import contextlib
import json
import pathlib
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

from faults.client import Connection, ErrorReply
from faults.cluster import CLIENT_PORT, RECOVERY_S_MAX, NamespacedCluster, build_bridge, run
from faults.runner import clock_skew_prefix, mount_small_disks, slow_disk_prefix
from faults.sickness import full_disk
from harness import equal, eventually, join_all
from releases import PREVIOUS, release_binary

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# An overloaded host may really have these.
LOAD_FAULTS = {"slow-disk", "slow-network", "replica-out-of-sync"}

Alert = dict[str, Any]
# An alert's name and a part of its text.
Seen = tuple[str, str]


class Operator:
    """Watches a cluster through everything that reports faults."""

    def __init__(self, cluster: NamespacedCluster, alert_s_max: float) -> None:
        self.cluster, self.alert_s_max = cluster, alert_s_max
        self.injected_s = time.monotonic()

    def injects(self, fault: str) -> None:
        print(f"  {fault}", flush=True)
        self.injected_s = time.monotonic()

    def sees(
        self,
        name: str,
        text: str,
        metric: str,
        is_bad: Callable[[float], bool] = bool,
        *,
        at: int = 0,
        via: int = 0,
    ) -> Seen:
        """Node `at` raises the alert `name`, which has `text`, and node `via` reports it with a cure."""

        def find(alerts: list[Alert]) -> Alert | None:
            return next((it for it in alerts if it["name"] == name and text in it["text"]), None)

        with self.explained(via):
            eventually(lambda: find(self.alerts(via)), RECOVERY_S_MAX, f"{name} says {text!r}")
            took_s = time.monotonic() - self.injected_s
            print(f"    {name} after {took_s:.1f} s", flush=True)
            assert took_s <= self.alert_s_max, f"{name} took {took_s:.1f} s"

            def is_exported() -> bool:
                metrics = self.metrics(at)
                firing = [it for series, it in metrics.items() if f'alert="{name}"' in series]
                return firing == [1] and is_bad(sum(it for series, it in metrics.items() if series.startswith(metric)))

            eventually(is_exported, RECOVERY_S_MAX, f"{name} and {metric} are exported")
            shown = eventually(lambda: find(self.dashboard_alerts(via)), RECOVERY_S_MAX, f"the dashboard gets {name}")
            assert shown["isFault"] and shown["cure"], shown
        return name, text

    def asks_doctor(self, via: int, *alerts: Seen) -> None:
        """`doctor` has all these results of `sees`, each with a cure."""

        def has_all() -> bool:
            address = f"{self.cluster.addresses[via]}:{CLIENT_PORT}"
            command = [self.cluster.binary, "doctor", "--json", f"--connect={address}"]
            done = subprocess.run(command, check=False, capture_output=True, timeout=RECOVERY_S_MAX)
            found = [it for it in json.loads(done.stdout)["findings"] if it["cure"]]
            return all(any(it.get("alert") == name and text in it["what"] for it in found) for name, text in alerts)

        with self.explained(via):
            eventually(has_all, RECOVERY_S_MAX, f"doctor names {alerts}")

    def sees_only(self, *names: str) -> None:
        """All other faults resolve."""

        def faults() -> set[str]:
            return {it["name"] for it in self.alerts(0) if it["isFault"]} - LOAD_FAULTS

        with self.explained(0):
            eventually(lambda: faults() == set(names), RECOVERY_S_MAX, f"only {names} remain")

    @contextlib.contextmanager
    def explained(self, node: int) -> Iterator[None]:
        try:
            yield
        except AssertionError as error:
            raise AssertionError(f"{error}; the alerts are {self.alerts(node)}") from None

    def get(self, node: int, path: str) -> Any:
        return HTTP.open(f"http://{self.cluster.addresses[node]}:8080{path}", timeout=RECOVERY_S_MAX)

    def alerts(self, node: int) -> list[Alert]:
        with self.get(node, "/alerts?cluster=true") as response:
            return list(json.load(response)["active"])

    def metrics(self, node: int) -> dict[str, float]:
        with self.get(node, "/metrics") as response:
            lines = [line.rsplit(" ", 1) for line in response.read().decode().splitlines() if line[0] != "#"]
        return {series: float(value) for series, value in lines}

    def dashboard_alerts(self, node: int) -> list[Alert]:
        """The alerts with which the dashboard's event stream begins."""
        with self.get(node, "/live") as stream:
            events = [stream.readline().decode() for _ in range(5)]
        equal(events[3], "event: cluster-alerts\n")
        return list(json.loads(events[4].removeprefix("data:")))


@contextlib.contextmanager
def writes_through(cluster: NamespacedCluster, node: int) -> Iterator[None]:
    """Keeps writing to all slots in turn, whatever the replies."""
    is_done = threading.Event()

    def write() -> None:
        with Connection(cluster.address(node), RECOVERY_S_MAX) as connection:
            # Errors instead of a closed connection.
            connection.call("CLIENT", "CONSISTENCY", "QUORUM")
            for number in range(100_000):
                with contextlib.suppress(ErrorReply):
                    connection.call("SET", f"key:{number % 100}", "v" * 5000)
                if is_done.wait(0.05):
                    return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        is_done.set()
        join_all([writer], RECOVERY_S_MAX)


def forwarded_writes_are_rejected(cluster: NamespacedCluster) -> None:
    """The disk of n1 is full, and n2 cannot replace it. No write to its keys may run, whichever way n0 sends it."""
    with Connection(cluster.address(0), RECOVERY_S_MAX) as client:
        keys = [f"rejected:{number}" for number in range(100)]
        primaries = {key: json.loads(client.call("CLUSTER", "LOCATE", key))["primary"]["node"] for key in keys}
        [key, second, *_], [own, *_] = ([it for it in keys if primaries[it] == node] for node in ("n1", "n0"))
        for requests in (
            [("RPUSH", key, 1)],
            [("MSET", key, 1, second, 1)],
            [("MSET", own, 1, key, 1)],
            [("EVAL", "redis.call('incr', KEYS[1])", 1, key)],
            [("MULTI",), ("INCR", key), ("EXEC",)],
        ):
            client.send(*requests)
            *_, reply = (client.read() for _ in requests)
            # The keys of n0 lack a quorum, which may be noticed first.
            codes = ("MISCONF", "NOQUORUM") if own in requests[0] else ("MISCONF",)
            assert isinstance(reply, ErrorReply) and any(it in str(reply) for it in codes), (requests, reply)
        equal([client.call("EXISTS", it) for it in (key, second, own)], [0, 0, 0], "keys of rejected writes")


def disk_and_network_faults(operator: Operator, cluster: NamespacedCluster) -> None:
    operator.injects("a full disk on n2")
    with full_disk(cluster, 2):
        sick = operator.sees("node-sick", "n2 (disk full", "velodrome_replica_in_sync", lambda it: it == 2)
        cluster.require_failover([2], RECOVERY_S_MAX)
        operator.injects("a full disk on n1 too, and no link between n0 and n2")
        cluster.block([(0, 2), (2, 0)])
        with full_disk(cluster, 1), writes_through(cluster, 1):
            operator.asks_doctor(
                0,
                sick,
                operator.sees("disk-full", "MISCONF", "velodrome_aof_unwritable", at=1),
                operator.sees("link-down", "to n2", "velodrome_links_down"),
                operator.sees("requests-failing", "MISCONF", 'velodrome_errors_total{code="MISCONF"}', at=1),
            )
            forwarded_writes_are_rejected(cluster)
    cluster.heal()

    operator.injects("a slow disk on n2, and 5 % packet loss")
    (cluster.directory / "slow").touch()
    cluster.drop_packets(5)
    with writes_through(cluster, 0):
        operator.asks_doctor(
            0,
            operator.sees("packet-loss", "Packet loss", "velodrome_packet_loss_ratio"),
            operator.sees("slow-disk", "fsync", "velodrome_disk_write_seconds", lambda s: s > 0.5, at=2),
        )
    (cluster.directory / "slow").unlink()
    cluster.heal()

    with cluster.delayed(0.2):
        operator.injects("round trips of 200 ms")
        slow = operator.sees("slow-network", "ms to n1", "velodrome_round_trip_seconds", lambda s: s >= 0.2)
        operator.asks_doctor(0, slow)


def node_faults(operator: Operator, cluster: NamespacedCluster) -> None:
    def sees_n2_down() -> Seen:
        return operator.sees("node-down", "Down: n2. Every key has 2 of 3", "velodrome_nodes_down")

    def recovers() -> None:
        cluster.require_healthy()
        eventually(lambda: all(it["name"] != "node-down" for it in operator.alerts(0)), RECOVERY_S_MAX, "n2 is back")

    recovers()
    operator.injects("n2 is paused")
    cluster.pause(2)
    operator.asks_doctor(0, sees_n2_down())
    cluster.resume(2)
    recovers()

    operator.injects("n2 can send to its peers, but not receive")
    cluster.block([(0, 2), (1, 2)])
    isolated = [
        operator.sees("no-leader", "no Raft leader", "velodrome_has_leader", lambda it: it == 0, at=2, via=2),
        operator.sees("slots-unserved", "all keys", "velodrome_slots_unserved", at=2, via=2),
    ]
    sees_n2_down()
    operator.asks_doctor(2, *isolated)
    cluster.heal()
    recovers()

    operator.injects("n2 is killed, which is its third failure")
    cluster.stop([2])
    operator.asks_doctor(0, operator.sees("node-flapping", "n2 (", "velodrome_failovers_total"), sees_n2_down())


def outage(operator: Operator, cluster: NamespacedCluster) -> None:
    operator.injects("n1 is killed too")
    cluster.stop([1])
    with writes_through(cluster, 0):
        operator.asks_doctor(
            0,
            operator.sees("node-down", "Down: n1, n2.", "velodrome_nodes_down", lambda it: it == 2),
            operator.sees("slots-unserved", "all keys", "velodrome_slots_unserved", lambda it: it == 16384),
        )
    cluster.start(1)
    del cluster.processes[2]
    # n1 is asked first, because n0 may still name the leader from before the outage.
    eventually(lambda: (cluster.status(1) or {}).get("leader"), RECOVERY_S_MAX, "n1 has a leader")
    eventually(lambda: (cluster.status(0) or {}).get("leader"), RECOVERY_S_MAX, "the cluster has a leader again")

    operator.injects("n2 is forgotten")
    cluster.run_cluster_command("forget", 2)
    few = operator.sees("under-replicated", "too few nodes", "velodrome_replicas_min", lambda it: it == 2)
    operator.asks_doctor(0, few)


def mixed_versions(binary: str, alert_s_max: float, directory: pathlib.Path) -> None:
    """Needs a cluster of its own, which begins on the previous release."""
    directory.mkdir()
    cluster = NamespacedCluster(binary, directory, ["--shards=1"], previous_binary=release_binary(PREVIOUS))
    operator = Operator(cluster, alert_s_max)
    cluster.stop([0], signal.SIGTERM)
    cluster.start(0)
    cluster.require_healthy()
    operator.injects("one node is upgraded")
    version = subprocess.check_output([release_binary(PREVIOUS), "--version"], text=True).split(maxsplit=1)[1].strip()
    metric = f'velodrome_node_version{{node="n2",version="{version}"}}'
    operator.asks_doctor(0, operator.sees("mixed-versions", f"{version} on n1, n2", metric))


def main() -> None:
    binary, alert_s_max, directory = sys.argv[1], float(sys.argv[2]), pathlib.Path(sys.argv[3])
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    build_bridge()
    mount_small_disks(directory)
    prefixes = {1: clock_skew_prefix("+2s"), 2: slow_disk_prefix(directory, 2)}
    cluster = NamespacedCluster(binary, directory, ["--shards=1", "--appendonly"], prefixes)
    operator = Operator(cluster, alert_s_max)
    operator.injects("the clock of n1 is 2 s ahead")
    operator.asks_doctor(0, operator.sees("clock-skew", "s ahead", "velodrome_clock_skew_seconds"))
    operator.sees_only("clock-skew")
    disk_and_network_faults(operator, cluster)
    node_faults(operator, cluster)
    outage(operator, cluster)
    cluster.close()
    mixed_versions(binary, alert_s_max, directory / "upgrade")


if __name__ == "__main__":
    main()
