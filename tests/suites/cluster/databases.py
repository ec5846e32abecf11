"""Random requests on several filled databases, compared with Valkey on every topology and through every node."""

import contextlib
import os
import random
from collections.abc import Iterator

from harness import Skipped, seed
from node import Cluster, Node, NodeConfig
from redis_differential import CALL_SCRIPT, Comparison, format_history

DATABASES = range(3)
# Few enough to collide. Most slots then have keys in some databases only.
KEYS = [*(f"key{number}" for number in range(12)), "{key0}a", "{key0}b"]
HISTORIES_PER_NODE = 6
STEPS = 40
# Nodes, shards and flags.
TOPOLOGIES = [(1, 1, ""), (1, 4, ""), (3, 2, ""), (3, 1, "--primaries=spread"), (5, 2, "")]
TOPOLOGIES += [(1, 4, "--colocate-databases=0,1"), (3, 2, "--colocate-databases=0"), (4, 2, "--colocate-databases=1")]

Request = tuple[object, ...]

# The keys of a pipeline are hashed before any of its commands runs.
SWAP_WITHIN_A_BATCH: list[Request] = [
    ("SET", "key0", 0),
    ("EVAL", CALL_SCRIPT, 0, "SWAPDB", 0, 1),
    ("GET", "key0"),
    ("EVAL", CALL_SCRIPT, 1, "key0", "SWAPDB", 0, 1),
    ("INCR", "key0"),
]


def random_write(rng: random.Random) -> Request:
    key, value = rng.choice(KEYS), rng.randrange(100)
    writes: list[Request] = [
        ("SET", key, value),
        ("SET", key, value, "EX", 1000),
        ("RPUSH", key, value),
        ("HSET", key, "field", value),
        ("MSET", key, value, rng.choice(KEYS), value),
    ]
    return rng.choice(writes)


def random_requests(rng: random.Random) -> list[Request]:
    """A request that depends on the database: bare, in a script, or in MULTI after a SELECT."""
    key, other, (db, other_db) = rng.choice(KEYS), rng.choice(KEYS), rng.choices(DATABASES, k=2)
    requests: list[Request] = [
        *[("SWAPDB", db, other_db), ("SELECT", db), random_write(rng)] * 3,
        ("MOVE", key, db),
        ("COPY", key, other, "DB", db, "REPLACE"),
        ("RENAME", key, other),
        ("DEL", key, other),
        ("EXISTS", *KEYS),
        ("DBSIZE",),
        ("KEYS", "*"),
        ("FLUSHDB",),
    ]
    request = rng.choice(requests)
    forms: list[list[Request]] = [
        [request],
        [request],
        [("EVAL", CALL_SCRIPT, 0, *request)],
        [("MULTI",), ("SELECT", other_db), request, random_write(rng), ("EXEC",)],
    ]
    return rng.choice(forms)


def random_history(rng: random.Random) -> list[tuple[int, Request]]:
    """Fills the databases, changes them over two connections, and reads them whole."""
    history: list[tuple[int, Request]] = [(0, request) for request in SWAP_WITHIN_A_BATCH]
    for db in DATABASES:
        history += [(0, ("SELECT", db)), *((0, random_write(rng)) for _ in range(rng.randrange(8)))]
    for at in rng.choices((0, 1), k=STEPS):
        history += [(at, request) for request in random_requests(rng)]
    for db in DATABASES:
        history += [(1, ("SELECT", db)), (1, ("KEYS", "*")), (1, ("MGET", *KEYS))]
        for key in KEYS:
            history += [(1, ("TTL", key)), (1, ("LRANGE", key, 0, -1)), (1, ("HGETALL", key))]
    return history


@contextlib.contextmanager
def deployed(velodrome: str, nodes: int, shards: int, flags: str) -> Iterator[list[Node]]:
    if nodes == 1:
        with Node(NodeConfig(velodrome=velodrome, shards=shards), flags.split()) as node:
            yield [node]
    else:
        with Cluster(velodrome, nodes, shards=shards, flags=lambda _: flags.split()) as cluster:
            yield cluster.nodes


def behave_like_valkey(velodrome: str) -> None:
    if not os.access(os.environ["VALKEY"], os.X_OK):
        raise Skipped("Valkey is not installed")
    first = seed("databases", os.environ.get("CI_SEED"))
    print(f"  INTEROP_SEED={first}", flush=True)
    rng = random.Random(first)
    with Node(NodeConfig(redis=os.environ["VALKEY"])) as valkey:
        for topology in TOPOLOGIES:
            with deployed(velodrome, *topology) as nodes:
                for node in nodes:
                    with Comparison(node, valkey, 2, compare_stats=False) as comparison:
                        # No difference is intended here.
                        comparison.known_differences = set()
                        for _ in range(HISTORIES_PER_NODE):
                            history = random_history(rng)
                            if difference := comparison.difference(history):
                                shown = format_history(*comparison.shrink(history, difference))
                                raise AssertionError(f"nodes, shards and flags {topology}:{shown}")
