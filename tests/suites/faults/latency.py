"""Slows down a disk, the replicas and the primary. The p99 in the metrics must be within a factor of two of the
client's own, and `doctor` must name the cause.

    python3 -m faults.latency BINARY DIRECTORY

`__main__.py` starts this as root, in its own namespaces.
"""

import concurrent.futures
import contextlib
import functools
import json
import pathlib
import re
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator

from faults.client import Connection
from faults.cluster import CLIENT_PORT, RECOVERY_S_MAX, NamespacedCluster, build_bridge, run
from faults.runner import mount_small_disks, slow_disk_prefix
from harness import eventually, join_all

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
MEMCACHED_PORT = 11211
# Far above a busy host's noise, and below the time after which a node counts as down.
STALL_S = 0.3
# A host that stalls can spoil an attempt: it delays only the client, or causes a failover.
ATTEMPTS_MAX = 5
REQUESTS_MAX = 30

Request = Callable[[str], None]
Fault = Callable[[], contextlib.AbstractContextManager[None]]


def resp(*commands: str) -> Request:
    def request(host: str) -> None:
        with Connection((host, CLIENT_PORT), RECOVERY_S_MAX) as connection:
            connection.send(*(command.split() for command in commands))
            replies = [connection.read() for _ in commands]
            assert not any(isinstance(it, Exception) for it in replies), replies

    return request


def memcached_set(host: str) -> None:
    with socket.create_connection((host, MEMCACHED_PORT), RECOVERY_S_MAX) as connection:
        connection.sendall(b"set a 0 0 1\r\n1\r\n")
        assert connection.makefile("rb").readline() == b"STORED\r\n"


def http_set(host: str) -> None:
    body, headers = json.dumps({"args": ["SET", "a", "1"]}).encode(), {"Content-Type": "application/json"}
    HTTP.open(urllib.request.Request(f"http://{host}:8080/command", body, headers), timeout=RECOVERY_S_MAX).close()


REQUESTS = {
    "SET": resp("SET a 1"),
    "MSET": resp("MSET a 1 b 2 c 3 d 4"),
    "a long transaction": resp("MULTI", *["INCR n"] * 200, "EXEC"),
    "a script": resp("EVAL redis.call('incr',KEYS[1]) 1 n"),
    "memcached": memcached_set,
    "HTTP": http_set,
}


def histogram(host: str) -> dict[float, float]:
    """The number of requests up to each latency."""
    with HTTP.open(f"http://{host}:8080/metrics", timeout=RECOVERY_S_MAX) as response:
        rows = re.findall(r'velodrome_request_duration_seconds_bucket{le="(.+)"} (.+)', response.read().decode())
    return {float(bound): float(count) for bound, count in rows}


def timed(request: Request, host: str, fault: Fault) -> float:
    with fault():
        began_s = time.monotonic()
        request(host)
        return time.monotonic() - began_s


def compare_p99(name: str, host: str, before: dict[float, float], latencies: list[float]) -> None:
    """There are fewer than 100 latencies, so the longest is the p99."""

    def complete() -> dict[float, float] | None:
        added = {bound: count - before[bound] for bound, count in histogram(host).items()}
        return added if added[float("inf")] >= len(latencies) else None

    added = eventually(complete, 10, f"{name}: the node has measured all requests")
    reported_s = min(bound for bound, count in added.items() if count >= 0.99 * added[float("inf")])
    print(f"  {name}: {max(latencies):.2f} s at the client, up to {reported_s:.2f} s reported", flush=True)
    assert max(latencies) / 2 <= reported_s <= max(latencies) * 2, name


def findings(cluster: NamespacedCluster, host: str) -> str:
    command = [cluster.binary, "doctor", "--json", f"--connect={host}:{CLIENT_PORT}"]
    done = subprocess.run(command, check=False, capture_output=True, timeout=RECOVERY_S_MAX)
    return "\n".join(f"{it['what']} {it['cure']}" for it in json.loads(done.stdout)["findings"])


def until_diagnosed(cluster: NamespacedCluster, host: str, send: Callable[[], float], pattern: str) -> list[float]:
    """Sends requests until the doctor has a finding with this pattern, and returns their latencies."""
    latencies, found = [], ""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        doctor = pool.submit(findings, cluster, host)
        for _ in range(REQUESTS_MAX):
            latencies.append(send())
            if doctor.done():
                if re.search(f"High p99 latency.*{pattern}", found := doctor.result()):
                    return latencies
                doctor = pool.submit(findings, cluster, host)
    raise AssertionError(f"doctor does not say {pattern!r}, but {found!r}")


class Experiment:
    """Three nodes with one primary, and the ways to slow them down."""

    def __init__(self, cluster: NamespacedCluster) -> None:
        self.cluster = cluster
        cluster.require_healthy()
        self.primary = cluster.sole_primary()
        self.followers = [node for node in cluster.running() if node != self.primary]

    @contextlib.contextmanager
    def stalled(self, *nodes: int) -> Iterator[None]:
        for node in nodes:
            self.cluster.pause(node)
        resume = threading.Timer(STALL_S, lambda: [self.cluster.resume(node) for node in nodes])
        resume.start()
        try:
            yield
        finally:
            join_all([resume])
        # The nodes must exchange their heartbeats between two stalls.
        self.cluster.require_healthy()

    @contextlib.contextmanager
    def syncing_slowly(self) -> Iterator[None]:
        (self.cluster.directory / "slow").touch()
        try:
            yield
        finally:
            (self.cluster.directory / "slow").unlink()

    def slow_replicas(self) -> tuple[str, Fault, str]:
        """The client's node, the fault, and the pattern of the doctor's finding."""
        return self.cluster.addresses[self.primary], lambda: self.stalled(*self.followers), "waiting for replicas"

    def slow_primary(self) -> tuple[str, Fault, str]:
        return self.cluster.addresses[self.followers[0]], lambda: self.stalled(self.primary), "waiting for the primary"

    def slow_disk(self) -> tuple[str, Fault, str]:
        finding = f"waiting for the disk.*cluster failover n{self.primary}"
        return self.cluster.addresses[self.primary], self.syncing_slowly, finding


Scenario = Callable[[Experiment], tuple[str, Fault, str]]


def check(cluster: NamespacedCluster, scenario: Scenario, kind: str) -> None:
    """Sends one request of a kind. `SET` is repeated until the doctor names the cause."""
    name = f"{scenario.__name__}, {kind}"
    for attempt in range(1, ATTEMPTS_MAX + 1):
        host, fault, finding = scenario(Experiment(cluster))
        send = functools.partial(timed, REQUESTS[kind], host, fault)
        try:
            before = histogram(host)
            latencies = until_diagnosed(cluster, host, send, finding) if kind == "SET" else [send()]
            return compare_p99(name, host, before, latencies)
        except (AssertionError, OSError) as error:
            if attempt == ATTEMPTS_MAX:
                raise
            print(f"  {name}: again, because of {error!r}", flush=True)


def main() -> None:
    binary, directory = sys.argv[1], pathlib.Path(sys.argv[2])
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    build_bridge()
    # The host's own disk may be slow too.
    mount_small_disks(directory)
    flags = ["--shards=2", "--primaries=together", "--appendonly", "--appendfsync=always"]
    prefixes = {node: [*slow_disk_prefix(directory, node), "WITHOUT_PWRITEV2=1"] for node in range(3)}
    cluster = NamespacedCluster(binary, directory, [*flags, f"--memcached-port={MEMCACHED_PORT}"], prefixes)
    assert "differ" not in (found := findings(cluster, cluster.addresses[0])), found
    for scenario in Experiment.slow_replicas, Experiment.slow_primary:
        # `SET` comes last, because the doctor needs some slow seconds.
        for kind in reversed(REQUESTS):
            check(cluster, scenario, kind)
    check(cluster, Experiment.slow_disk, "SET")


if __name__ == "__main__":
    main()
