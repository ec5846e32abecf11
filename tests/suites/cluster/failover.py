"""Kills nodes under write load, and checks that no acknowledged write is lost and that failover is fast.

    tests/run target/release/velodrome failover --rounds 20

Each key has a single writer that stores increasing numbers, so its value must lie between the last acknowledged
and the last attempted one. The gap is the time from the kill until writes succeed again. Needs redis-py.
"""

import argparse
import collections
import statistics
import threading
import time

import redis

from harness import eventually, join_all
from node import Cluster

WRITERS = 4
KEYS_PER_WRITER = 100
# A slower write counts as unavailability.
SLOW_S = 0.2
# Long enough for every writer to write all its keys several times.
STABLE_S = 0.5
STABLE_WAIT_MAX_S = 30
# Limits on the gap.
GAP_P50_MAX_S = 2.0
GAP_P99_MAX_S = 3.0


class Writer(threading.Thread):
    """Writes its own keys through one node until `stop_event` is set."""

    def __init__(self, name, port, counters):
        super().__init__(daemon=True)
        self.prefix = name
        self.counters = counters  # key -> [last acknowledged, last attempted]
        self.client = redis.Redis(port=port, socket_timeout=10, retry=None)
        self.stop_event = threading.Event()
        self.started_s = time.monotonic()  # when the current write began
        self.disrupted_s = self.started_s  # when the last slow or failed write ended
        self.errors = []  # (time, error code)

    def run(self):
        while not self.stop_event.is_set():
            for i in range(KEYS_PER_WRITER):
                self.write(f"{self.prefix}:{i}")

    def write(self, key):
        number = self.counters.setdefault(key, [0, 0])
        number[1] += 1
        self.started_s = time.monotonic()
        try:
            self.client.set(key, number[1])
        except (redis.RedisError, OSError) as error:
            self.disrupted_s = time.monotonic()
            code = str(error).split(" ")[0] if isinstance(error, redis.ResponseError) else None
            self.errors.append((self.disrupted_s, code or type(error).__name__))
            time.sleep(0.01)
        else:
            number[0] = number[1]
            if time.monotonic() - self.started_s > SLOW_S:
                self.disrupted_s = time.monotonic()

    def last_disruption_s(self):
        """The time of the last slow or failed write, or now if the write in flight is slow."""
        now_s = time.monotonic()
        return now_s if now_s - self.started_s > SLOW_S else self.disrupted_s


def check_counters(cluster, counters):
    """Reads every key through every node."""
    for node in cluster.nodes:
        found = dict(zip(counters, node.client().mget(list(counters))))
        for key, (acknowledged, attempted) in counters.items():
            value = int(found[key] or 0)
            assert acknowledged <= value <= attempted, (
                f"{key} is {value} at port {node.port}: {acknowledged} was acknowledged and {attempted} "
                "attempted last"
            )


def one_round(cluster, victim, counters, stop_node):
    """Stops and restarts `victim` while writers use another node. Returns the gap and the writers' errors."""
    port = cluster[(victim + 1) % len(cluster.nodes)].port
    writers = [Writer(f"w{i}", port, counters[i]) for i in range(WRITERS)]
    for writer in writers:
        writer.start()

    def is_stable(since_s):
        last_s = max(since_s, *(writer.last_disruption_s() for writer in writers))
        return time.monotonic() - last_s > STABLE_S

    try:
        eventually(lambda: is_stable(0), STABLE_WAIT_MAX_S, "writes are served")
        stopped_s = time.monotonic()
        stop_node(victim)
        eventually(lambda: is_stable(stopped_s), STABLE_WAIT_MAX_S, "writes are served again")
        gap_s = max(0.0, *(writer.disrupted_s - stopped_s for writer in writers))
        cluster[victim].replace()
        cluster.wait_until_healthy()
    finally:
        for writer in writers:
            writer.stop_event.set()
        join_all(writers)
    for writer_counters in counters:
        check_counters(cluster, writer_counters)
    errors = sorted(error for writer in writers for error in writer.errors)
    return gap_s, [f"{code} after {at_s - stopped_s:.1f} s" for at_s, code in errors]


def run(cluster, rounds, stop_node):
    """Stops the nodes round-robin. Returns the gaps in seconds, and all errors."""
    counters, gaps, all_errors = [{} for _ in range(WRITERS)], [], []
    for number in range(rounds):
        gap_s, errors = one_round(cluster, number % len(cluster.nodes), counters, stop_node)
        gaps.append(gap_s)
        all_errors += errors
        print(f"  round {number + 1}: recovered after {gap_s:.2f} s", flush=True)
        for error, count in collections.Counter(errors).items():
            print(f"    {count} × {error}", flush=True)
    return gaps, all_errors


def check_gaps(gaps):
    """Prints the gap percentiles and asserts their limits."""
    p50_s, p99_s = statistics.median(gaps), sorted(gaps)[int(len(gaps) * 0.99)]
    print(f"  recovered after: p50 {p50_s:.2f} s, p99 {p99_s:.2f} s", flush=True)
    assert p50_s <= GAP_P50_MAX_S and p99_s <= GAP_P99_MAX_S, (
        f"expected at most {GAP_P50_MAX_S} s and {GAP_P99_MAX_S} s"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    parser.add_argument("--rounds", type=int, default=20)
    options = parser.parse_args()
    with Cluster(options.velodrome, primaries="spread") as cluster:
        gaps, _ = run(cluster, options.rounds, lambda victim: cluster[victim].process.kill())
        check_gaps(gaps)


if __name__ == "__main__":
    main()
