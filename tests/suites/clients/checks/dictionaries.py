"""`--compression dictionary` on real values: how many more fit, and that none is lost."""

import dataclasses
import random
import re
import subprocess

import sample_values
from filling import OK, info, pipeline
from harness import Skipped, check, equal, eventually
from node import Cluster, Node
from raw_client import RawClient, parsed

MEMORY = 16 << 20
BATCH = 200
GAIN_MIN = 1.8
TRAINING_WAIT_MAX_S = 120


def start(node, *flags):
    if not node.is_velodrome:
        raise Skipped("Redis has no dictionaries")
    return Node(dataclasses.replace(node.config, shards=1), [f"--max-memory={MEMORY}", *flags])


def write(conn, values, size, start=0):
    """Writes new keys until their values have `size` bytes, or one is refused. Returns the accepted keys' numbers."""
    accepted = []
    for first in range(start, start + size * len(values) // sum(map(len, values)), BATCH):
        numbers = range(first, first + BATCH)
        replies = pipeline(conn, (("SET", f"airport:{n}", values[n % len(values)]) for n in numbers))
        assert all(reply == OK or reply.startswith(b"-OOM") for reply in replies), set(replies)
        accepted += [number for number, reply in zip(numbers, replies, strict=True) if reply == OK]
        if OK not in replies:
            break
    return accepted


def verify(conn, values, numbers):
    for first in range(0, len(numbers), BATCH):
        batch = numbers[first : first + BATCH]
        equal(parsed(conn.call("MGET", *(f"airport:{n}" for n in batch))), [values[n % len(values)] for n in batch])


def gain(node, values, *, is_compressible=True):
    """How many times as many items an evicting node has with a dictionary."""
    with start(node) as own, RawClient(own) as conn:
        write(conn, values, MEMORY)
        plain = parsed(conn.call("DBSIZE"))
    with start(node, "--compression=dictionary") as own, RawClient(own) as conn:
        numbers = write(conn, values, MEMORY)

        def compresses():
            numbers.extend(write(conn, values, MEMORY // 64, len(numbers)))
            return int(info(conn)["compressed_items"]) > 0

        # Until the background thread has trained a dictionary, the node evicts.
        if is_compressible:
            eventually(compresses, TRAINING_WAIT_MAX_S, "a dictionary is in use")
        write(conn, values, MEMORY * 2, len(numbers))
        return parsed(conn.call("DBSIZE")) / plain


@check
def nearly_twice_as_many_real_values_fit(node):
    gains = {kind: round(gain(node, sample_values.values(kind)), 2) for kind in sample_values.KINDS}
    print(f"  times as many items: {gains}", flush=True)
    assert min(gains.values()) >= GAIN_MIN, gains


@check
def random_values_lose_nothing(node):
    rng = random.Random(1)
    found = gain(node, [rng.randbytes(500) for _ in range(20_000)], is_compressible=False)
    assert 0.97 < found < 1.03, found


@check
def a_full_node_restarts_with_all_keys(node):
    values = sample_values.values("php")
    for persistence in "--appendonly=yes", "--save=3600 1":
        with start(node, "--compression=dictionary", "--eviction=noeviction", persistence) as own:
            with RawClient(own) as conn:
                accepted = write(conn, values, 4 * MEMORY)
                assert int(info(conn)["compressed_raw_bytes"]) > MEMORY, "it fits only because it is compressed"
            own.restart()
            with RawClient(own) as conn:
                verify(conn, values, accepted)


@check
def an_empty_replica_gets_all_keys(node):
    if not node.is_velodrome:
        raise Skipped("Redis has no dictionaries")
    values = sample_values.values("php")
    flags = [f"--max-memory={MEMORY}", "--compression=dictionary", "--eviction=noeviction"]
    with Cluster(node.config.velodrome, shards=1, flags=lambda _: flags) as cluster:
        with RawClient(cluster[0]) as conn:
            accepted = write(conn, values, 4 * MEMORY)
        assert sum(len(values[n % len(values)]) for n in accepted) > MEMORY * 5 // 4, len(accepted)
        # The node that is left with the data has got all of it by resynchronisation.
        cluster[1].replace()
        cluster.wait_until_healthy()
        cluster[0].process.terminate()
        with RawClient(cluster[1]) as conn:
            eventually(lambda: info(conn, "replication")["role"] == "master", 30, "node-2 takes over")
            verify(conn, values, accepted)


@check
def the_doctor_estimates_the_gain(node):
    with start(node) as own, RawClient(own) as conn:
        write(conn, sample_values.values("json"), MEMORY)
        command = [own.config.velodrome, "doctor", "--connect", f"{own.host}:{own.port}"]
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
        report = " ".join(done.stdout.split())
        found = re.search(r"Dictionary compression would save .*? so that ([\d.]+) times", report)
        assert found and 1.7 <= float(found[1]) <= 2.5, report
