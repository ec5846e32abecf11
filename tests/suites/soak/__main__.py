"""Soak test: runs a mixed workload for a long time, and checks for leaks and wrong replies.

    tests/run target/release/velodrome soak --seconds 600

Some workers check every reply against a model of their own keys. Others misbehave: they truncate requests, kill
connections or stop reading. Exits non-zero on a wrong reply, a server crash, or growth in memory or file
descriptors. Needs only the standard library.
"""

import argparse
import multiprocessing
import os
import pathlib
import random
import re
import secrets
import sys
import time

from node import Node, NodeConfig
from raw_client import RawClient, encode

KEYS_PER_WORKER = 1_500
RECONNECTS_MAX = 20
SAMPLE_EVERY_S = 5
# Tolerance between the server's clock and the worker's when a key expires.
CLOCK_SLACK_MS = 50


class ModelViolation(Exception):
    """A reply that the model does not allow."""


class Model:
    """The expected state of one worker's keys."""

    def __init__(self, address, prefix, rng):
        self.address, self.prefix, self.rng = address, prefix, rng
        self.conn = RawClient(address)
        self.values = {}  # key -> (value, expiry time in ms or None)

    def key(self):
        return b"%s:%d" % (self.prefix, self.rng.randrange(KEYS_PER_WORKER))

    def value(self):
        rng = self.rng
        return rng.randbytes(rng.choice([1, 8, 32, 32, 32, 300, 2_000, 20_000]))

    def batch(self):
        """A pipeline of random commands, each with its expected reply: exact bytes, (value, expiry time), or None
        for any integer."""
        rng, requests = self.rng, []
        for _ in range(rng.choice([1, 1, 1, 16, 64])):
            key, value = self.key(), self.value()
            kind = rng.randrange(10)
            if kind < 5:
                # Capture the expected value now: later requests in this batch change the model.
                requests.append((["GET", key], self.values.get(key, (None, None))))
            elif kind < 7:
                requests.append((["SET", key, value], b"+OK\r\n"))
                self.values[key] = (value, None)
            elif kind < 8:
                ttl_ms = rng.choice([1, 10, 200, 5_000])
                requests.append((["SET", key, value, "PX", ttl_ms], b"+OK\r\n"))
                self.values[key] = (value, now_ms() + ttl_ms)
            elif kind < 9:
                requests.append((["DEL", key], None))
                self.values.pop(key, None)
            else:
                keys = list({self.key() for _ in range(8)})
                pairs = [part for k in keys for part in (k, value)]
                requests.append((["MSET", *pairs], b"+OK\r\n"))
                self.values.update({k: (value, None) for k in keys})
        return requests

    def run(self):
        requests = self.batch()
        transaction = len(requests) < 20 and self.rng.random() < 0.2
        data = b"".join(encode(*args) for args, _ in requests)
        if transaction:
            data = encode("MULTI") + data + encode("EXEC")
        self.conn.send(data)
        if transaction:
            for _ in range(len(requests) + 1):
                self.conn.reply()
            self.conn.line()  # the array header of EXEC's reply
            replies = [self.conn.reply() for _ in requests]
        else:
            replies = [self.conn.reply() for _ in requests]
        after_ms = now_ms()
        for (args, expected), reply in zip(requests, replies):
            check_reply(args, expected, reply, after_ms)
        return len(requests)

    def reconnect(self):
        """Reconnects and deletes all keys, because the outcome of the last batch is unknown."""
        names = [b"%s:%d" % (self.prefix, i) for i in range(KEYS_PER_WORKER)]
        for _ in range(RECONNECTS_MAX):
            try:
                self.conn.close()
                self.conn = RawClient(self.address)
                self.conn.call("DEL", *names)
                self.values.clear()
                return
            except (ConnectionError, AssertionError):
                pass  # killed again
        raise ModelViolation("every reconnection failed")


def check_reply(args, expected, reply, after_ms):
    if isinstance(expected, bytes):
        if reply != expected:
            raise ModelViolation(f"{args[:2]}: {reply[:200]}")
    elif isinstance(expected, tuple):
        value, expires_at_ms = expected
        found = None if reply == b"$-1\r\n" else reply.split(b"\r\n", 1)[1][:-2]
        may_be_missing = value is None or expires_at_ms and after_ms > expires_at_ms - CLOCK_SLACK_MS
        if not (found == value or found is None and may_be_missing):
            raise ModelViolation(f"{args}: found {str(found)[:200]}, expected {str(value)[:200]}")
        # The batch may have been slow, so only flag keys that expired long before it.
        if found is not None and expires_at_ms and expires_at_ms < after_ms - 10_000:
            raise ModelViolation(f"{args}: returned {after_ms - expires_at_ms} ms after it expired")
    elif not reply.startswith(b":"):
        raise ModelViolation(f"{args[:2]}: {reply[:200]}")


def now_ms():
    return time.time_ns() // 1_000_000


def check_model(address, number, rng, stop, counter):
    """Reads and writes its own keys, and checks every reply against the model."""
    model = Model(address, b"w%d" % number, rng)
    while not stop.is_set():
        try:
            for _ in range(50):
                counter.value += model.run()
        except (ConnectionError, AssertionError):
            # Probably killed by another worker. The main loop detects a server crash.
            model.reconnect()
        if rng.random() < 0.02:
            model.conn.close()
            model.conn = RawClient(address)


def misbehave(address, number, rng, stop, counter):
    """Truncates requests, sends garbage and kills connections."""
    while not stop.is_set():
        conn = RawClient(address)
        kind = rng.randrange(6)
        try:
            if kind == 0:
                conn.send(encode("SET", "cut", b"x" * 100_000)[: rng.randrange(1, 100_000)])
            elif kind == 1:
                conn.send(rng.randbytes(rng.randrange(1, 500)))
            elif kind == 2:
                conn.send(encode("WATCH", "w0:1") + encode("MULTI") + encode("SET", "cut", 1))
            elif kind == 3:
                others = [RawClient(address) for _ in range(rng.randrange(1, 50))]
                for other in others:
                    other.call("PING")
                    other.close()
            elif kind == 4 and rng.random() < 0.05:
                ids = re.findall(rb"(?m)^(?:\$\d+\r\n)?id=(\d+)", conn.call("CLIENT", "LIST"))
                conn.call("CLIENT", "KILL", "ID", rng.choice(ids))
            else:
                conn.call("INCRBY", "shared", 1)
        except (ConnectionError, AssertionError):
            pass
        conn.close()
        counter.value += 1


def read_slowly(address, number, rng, stop, counter):
    """Requests large replies, and reads them late or never."""
    value = rng.randbytes(1 << 20)
    while not stop.is_set():
        conn = RawClient(address)
        try:
            name = f"slow:{number}"
            conn.call("SET", name, value)
            conn.send(encode("GET", name) * rng.choice([4, 16, 64]))
            stop.wait(rng.random() * 3)
            if rng.random() < 0.5:
                for _ in range(4):
                    if not conn.reply().endswith(value + b"\r\n"):
                        raise ModelViolation(f"{name}: wrong bytes")
        except (ConnectionError, AssertionError):
            pass
        conn.close()
        counter.value += 1


def worker(function, address, number, seed, stop, counter, failures):
    try:
        function(address, number, random.Random(f"{seed}:{number}"), stop, counter)
    except BaseException as error:
        failures.put(f"{function.__name__} {number}: {type(error).__name__}: {error}")
        stop.set()


class Address:
    """A node's address, for the worker processes."""

    def __init__(self, node):
        self.host, self.port = node.host, node.port


def sample(node):
    """Resident memory in MiB, open descriptors and threads of the server."""
    status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
    rss_mib = int(re.search(r"VmRSS:\s+(\d+) kB", status)[1]) / 1024
    threads = int(re.search(r"Threads:\s+(\d+)", status)[1])
    return rss_mib, len(os.listdir(f"/proc/{node.process.pid}/fd")), threads


def cpu_s(node):
    """CPU seconds used by the server, including threads that have ended."""
    fields = pathlib.Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    user_ticks, system_ticks = int(fields[11]), int(fields[12])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def memory_growth(samples):
    """Compares the last quarter of the samples with the second. The first is warm-up."""
    quarter = len(samples) // 4
    early, late = samples[quarter : 2 * quarter], samples[3 * quarter :]
    if not early or not late:
        return []
    rss_early, rss_late = max(s[0] for s in early), max(s[0] for s in late)
    problems = []
    if rss_late > rss_early * 1.1 + 32:
        problems.append(f"resident memory grew from {rss_early:.0f} to {rss_late:.0f} MiB")
    return problems


def soak(node, options, seed):
    context = multiprocessing.get_context("fork")
    stop, failures = context.Event(), context.Queue()
    roles = [check_model] * options.workers + [misbehave] * 2 + [read_slowly] * 3
    counters = [context.Value("Q", 0, lock=False) for _ in roles]
    workers = [
        context.Process(target=worker, args=(f, Address(node), n, seed, stop, counters[n], failures))
        for n, f in enumerate(roles)
    ]
    before = sample(node)
    for process in workers:
        process.start()
    samples, started, problems = [], time.monotonic(), []
    done_before, cpu_before = 0, cpu_s(node)
    while time.monotonic() - started < options.seconds and not stop.wait(SAMPLE_EVERY_S):
        if not node.process.is_running():
            problems.append(f"the server exited with {node.process.exit_code}:\n{node.process.log_tail()}")
            break
        samples.append(sample(node))
        rss_mib, descriptors, threads = samples[-1]
        done, cpu = sum(counter.value for counter in counters), cpu_s(node)
        us_each = (cpu - cpu_before) * 1e6 / max(done - done_before, 1)
        print(f"{time.monotonic() - started:6.0f} s  {done:>12,} requests  {us_each:5.1f} us CPU "
              f"each  {rss_mib:7.1f} MiB  {descriptors:4} descriptors  {threads} threads",
              flush=True)
        done_before, cpu_before = done, cpu
    stop.set()
    for process in workers:
        process.join(timeout=30)
        if process.is_alive():
            problems.append(f"{process.name} hangs")
            process.kill()
        elif process.exitcode:
            problems.append(f"{process.name} exited with {process.exitcode}")
    while not failures.empty():
        problems.append(failures.get())
    return problems + memory_growth(samples) + (descriptor_leak(node, before) if node.process.is_running() else [])


def descriptor_leak(node, before):
    """Checks that the number of file descriptors returns to its initial value."""
    with RawClient(node) as conn:
        conn.call("FLUSHALL")
    deadline = time.monotonic() + 15
    while time.monotonic() < deadline and sample(node)[1] > before[1] + 5:
        time.sleep(0.1)
    now_mib, descriptors, threads = sample(node)
    print(f"before: {before[0]:.1f} MiB, {before[1]} descriptors; after FLUSHALL: "
          f"{now_mib:.1f} MiB, {descriptors} descriptors, {threads} threads")
    if descriptors > before[1] + 5:
        return [f"descriptors went from {before[1]} to {descriptors}"]
    return []


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--velodrome", help="path of the binary; without it redis-server runs")
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("--driver", default="auto")
    parser.add_argument("--seed", type=int, default=secrets.randbits(32))
    options = parser.parse_args()
    velodrome = options.velodrome and os.path.realpath(options.velodrome)
    with Node(NodeConfig(velodrome=velodrome, shards=options.shards, driver=options.driver)) as node:
        print(f"seed {options.seed}, {node.config}, pid {node.process.pid}", flush=True)
        problems = soak(node, options, options.seed)
    for line in problems:
        print(f"FAILED: {line}")
    print(f"{len(problems)} failures" if problems else "passed")
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()
