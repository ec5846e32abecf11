"""A node dies while others write: nothing acknowledged is lost, and the gap is short.

    python3 tests/failover.py --velodrome target/release/velodrome --rounds 20

Owns the writers and the measure. Invariant: each key has one writer, who counts up, so a key must
hold the last acknowledged number or a later one that was tried. Cost: some seconds a round; needs
redis-py.
"""

import argparse
import collections
import pathlib
import statistics
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))

import redis

from harness import eventually
from nodes import Nodes

WRITERS = 4
KEYS_PER_WRITER = 100
# Writes that take longer count as a gap.
SLOW_S = 0.2
# Every writer has written all its keys several times in this time.
CALM_S = 0.5
CALM_WAIT_MAX_S = 30
# Bars for the time until writes are served again.
GAP_P50_MAX_S = 2.0
GAP_P99_MAX_S = 3.0


class Writer(threading.Thread):
    """Writes its own keys through one node until it is told to stop."""

    def __init__(self, name, port, numbers):
        super().__init__(daemon=True)
        self.prefix = name
        self.numbers = numbers  # key -> [last acknowledged, last tried]
        self.client = redis.Redis(port=port, socket_timeout=10, retry=None)
        self.is_over = threading.Event()
        self.started_s = time.monotonic()  # when the current write began
        self.troubled_s = self.started_s  # when the last slow or failed write ended
        self.errors = []  # when, and the first word

    def run(self):
        while not self.is_over.is_set():
            for i in range(KEYS_PER_WRITER):
                self.write(f"{self.prefix}:{i}")

    def write(self, key):
        number = self.numbers.setdefault(key, [0, 0])
        number[1] += 1
        self.started_s = time.monotonic()
        try:
            self.client.set(key, number[1])
        except (redis.RedisError, OSError) as error:
            self.troubled_s = time.monotonic()
            code = str(error).split(" ")[0] if isinstance(error, redis.ResponseError) else None
            self.errors.append((self.troubled_s, code or type(error).__name__))
            time.sleep(0.01)
        else:
            number[0] = number[1]
            if time.monotonic() - self.started_s > SLOW_S:
                self.troubled_s = time.monotonic()

    def last_trouble_s(self):
        """When writes were last in trouble: now, if the current one takes long."""
        now_s = time.monotonic()
        return now_s if now_s - self.started_s > SLOW_S else self.troubled_s


def check_numbers(nodes, numbers):
    """Reads every key through every node."""
    for node in nodes.nodes:
        found = dict(zip(numbers, node.client().mget(list(numbers))))
        for key, (acknowledged, tried) in numbers.items():
            value = int(found[key] or 0)
            assert acknowledged <= value <= tried, (
                f"{key} is {value} at port {node.port}: {acknowledged} was acknowledged and {tried} "
                "tried last"
            )


def one_round(nodes, victim, numbers, end):
    """Ends a node by `end` while writers use another, and starts it again. Returns the gap and the
    errors that the writers saw."""
    port = nodes[(victim + 1) % len(nodes.nodes)].port
    writers = [Writer(f"w{i}", port, numbers[i]) for i in range(WRITERS)]
    for writer in writers:
        writer.start()

    def is_calm(since_s):
        last_s = max(since_s, *(writer.last_trouble_s() for writer in writers))
        return time.monotonic() - last_s > CALM_S

    try:
        eventually(lambda: is_calm(0), CALM_WAIT_MAX_S, "writes are served")
        ended_s = time.monotonic()
        end(victim)
        eventually(lambda: is_calm(ended_s), CALM_WAIT_MAX_S, "writes are served again")
        gap_s = max(0.0, *(writer.troubled_s - ended_s for writer in writers))
        nodes.restart(victim)
        nodes.wait_until_complete()
    finally:
        for writer in writers:
            writer.is_over.set()
        for writer in writers:
            writer.join()
    for own in numbers:
        check_numbers(nodes, own)
    errors = sorted(error for writer in writers for error in writer.errors)
    return gap_s, [f"{code} after {at_s - ended_s:.1f} s" for at_s, code in errors]


def run(nodes, rounds, end):
    """Ends the nodes in turn. Returns the gaps in seconds, and all errors."""
    numbers, gaps, all_errors = [{} for _ in range(WRITERS)], [], []
    for number in range(rounds):
        gap_s, errors = one_round(nodes, number % len(nodes.nodes), numbers, end)
        gaps.append(gap_s)
        all_errors += errors
        print(f"  round {number + 1}: served again after {gap_s:.2f} s", flush=True)
        for error, count in collections.Counter(errors).items():
            print(f"    {count} × {error}", flush=True)
    return gaps, all_errors


def check_gaps(gaps):
    """Prints the gaps and compares them with the bars."""
    p50_s, p99_s = statistics.median(gaps), sorted(gaps)[int(len(gaps) * 0.99)]
    print(f"  served again after: p50 {p50_s:.2f} s, p99 {p99_s:.2f} s", flush=True)
    assert p50_s <= GAP_P50_MAX_S and p99_s <= GAP_P99_MAX_S, (
        f"expected at most {GAP_P50_MAX_S} s and {GAP_P99_MAX_S} s"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    parser.add_argument("--rounds", type=int, default=20)
    options = parser.parse_args()
    nodes = Nodes(options.velodrome)
    try:
        gaps, _ = run(nodes, options.rounds, lambda victim: nodes[victim].kill())
        check_gaps(gaps)
    finally:
        nodes.close()


if __name__ == "__main__":
    main()
