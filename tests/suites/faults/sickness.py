"""Makes a running node unable to write, and checks that the cluster goes on as it would without that node."""

import contextlib
import ctypes
import os
import pathlib
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

from faults.client import Connection, ErrorReply
from faults.cluster import CLIENT_PORT, RECOVERY_S_MAX, STOP_S_MAX, NamespacedCluster
from faults.load import Load

# Longer than all timeouts of requests and of a failover.
SICK_S = 12
WRITE_GAP_S_MAX, RESTART_GAP_S_MAX = 5, 3
# By then every sickness is known.
NOTICED_S = 6
YIELD_S = 60
# What sizing.md allows beyond the data: the append-only log's queue and the replication backlog.
GROWTH_MIB_MAX = 32 + 64
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT, WAIT_FOR_THREADS = 17, 0x4206, 0x4207, 0x40000000

Sickness = Callable[[NamespacedCluster, int], contextlib.AbstractContextManager[None]]


@contextlib.contextmanager
def full_disk(cluster: NamespacedCluster, node: int) -> Iterator[None]:
    filler = cluster.data_directory(node) / "filler"
    with open(filler, "wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(bytes(65536)):
            pass
    yield
    filler.unlink()


@contextlib.contextmanager
def hung_disk(cluster: NamespacedCluster, node: int) -> Iterator[None]:
    (cluster.directory / f"hung-{node}").touch()
    yield
    (cluster.directory / f"hung-{node}").unlink()


@contextlib.contextmanager
def failed_disk(cluster: NamespacedCluster, node: int) -> Iterator[None]:
    """The node stops by itself, because it may have lost changes."""
    (cluster.directory / f"failed-{node}").touch()
    yield
    (cluster.directory / f"failed-{node}").unlink()
    cluster.processes[node].wait_for_exit(STOP_S_MAX)
    cluster.start(node)


@contextlib.contextmanager
def stalled_shard(cluster: NamespacedCluster, node: int) -> Iterator[None]:
    """Stops the thread of the last shard, as a debugger would."""
    names = pathlib.Path(f"/proc/{cluster.processes[node].pid}/task").glob("*/comm")
    _, thread = max((it.read_text(), int(it.parent.name)) for it in names if it.read_text().startswith("shard-"))
    ptrace = ctypes.CDLL(None, use_errno=True).ptrace
    if ptrace(PTRACE_SEIZE, thread, None, None) or ptrace(PTRACE_INTERRUPT, thread, None, None):
        raise OSError(ctypes.get_errno(), "ptrace is not permitted")
    os.waitpid(thread, WAIT_FOR_THREADS)
    yield
    ptrace(PTRACE_DETACH, thread, None, None)


SICKNESSES: tuple[Sickness, ...] = (full_disk, failed_disk, hung_disk, stalled_shard)


class Writer:
    """Overwrites large values through one node, and measures for how long no write succeeds."""

    def __init__(self, load: Load, node: int) -> None:
        self.load, self.node = load, node
        self.written_s, self.gap_s = time.monotonic(), 0.0
        load.spawn(self.run)

    def run(self) -> None:
        while not self.load.stop_event.wait(0.02):
            with contextlib.suppress(OSError, ErrorReply), Connection(self.load.cluster.address(self.node), 1) as it:
                for key in "abcd":
                    it.call("SET", f"large:{key}", "v" * 10_000)
                self.gap_s, self.written_s = self.longest_gap_s(), time.monotonic()

    def longest_gap_s(self) -> float:
        return max(self.gap_s, time.monotonic() - self.written_s)


def survives(cluster: NamespacedCluster, load: Load, sickness: Sickness, at_primary: bool) -> None:
    """Writes must go on through the sickness, and through the first restart that `restart-check` allows after it."""
    primary = max(cluster.running(), key=lambda node: primaries_of(cluster, node, via=0))
    sick, restarted, witness = ((primary + (not at_primary) + offset) % 3 for offset in range(3))
    load.mark_faulty(sick, restarted)
    forwards = sickness in (full_disk, hung_disk)
    writers = [Writer(load, node) for node in (witness, restarted, *[sick] * forwards)]
    before_mib = {node: resident_mib(cluster, node) for node in cluster.running()}
    with sickness(cluster, sick):
        time.sleep(NOTICED_S)
        if cluster.wait_until(lambda: allows_restart(cluster, witness), SICK_S - NOTICED_S) is not None:
            load.violations["restart allowed"].append(cluster.summary())
        check_gaps(load, writers, f"while n{sick} is sick")
        for node in (writer.node for writer in writers):
            if (grown_mib := resident_mib(cluster, node) - before_mib[node]) > GROWTH_MIB_MAX:
                load.violations["too much memory"].append(f"n{node} has grown by {grown_mib} MiB")
    yields_until_s = time.monotonic() + YIELD_S
    if cluster.wait_until(lambda: allows_restart(cluster, witness), RECOVERY_S_MAX) is None:
        load.violations["no recovery"].append(cluster.summary())
    cluster.stop([restarted], signal.SIGTERM)
    time.sleep(RESTART_GAP_S_MAX + 0.5)
    check_gaps(load, writers[:1], f"while n{restarted} restarts", RESTART_GAP_S_MAX)
    if sickness is not failed_disk and primaries_of(cluster, sick, via=witness) and time.monotonic() < yields_until_s:
        load.violations["primary too early"].append(cluster.summary())
    cluster.start(restarted)


def check_gaps(load: Load, writers: list[Writer], when: str, s_max: float = WRITE_GAP_S_MAX) -> None:
    gaps_s = {f"n{writer.node}": round(writer.longest_gap_s(), 1) for writer in writers}
    print(f"  seconds without a write {when}: {gaps_s}", flush=True)
    if max(gaps_s.values()) > s_max:
        load.violations["writes have stopped"].append(f"{when}: {gaps_s}")
    for writer in writers:
        writer.gap_s = 0


def primaries_of(cluster: NamespacedCluster, node: int, via: int) -> int:
    return int(next(it["primaries"] for it in cluster.status(via)["nodes"] if it["name"] == f"n{node}"))


def allows_restart(cluster: NamespacedCluster, via: int) -> bool:
    command = [cluster.binary, "cluster", "restart-check", f"--connect={cluster.addresses[via]}:{CLIENT_PORT}"]
    return subprocess.run(command, check=False, capture_output=True, timeout=RECOVERY_S_MAX).returncode == 0


def resident_mib(cluster: NamespacedCluster, node: int) -> int:
    status = pathlib.Path(f"/proc/{cluster.processes[node].pid}/status").read_text()
    return int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) >> 10
