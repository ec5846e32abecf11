"""At their limit, kept databases leave the cache its share, and can be drained."""

from collections.abc import Callable

from cluster.job_queues import primary_of
from filling import OK, Flood, info, pipeline
from harness import equal, eventually
from node import Cluster, Node
from raw_client import RawClient, encode, parsed

LIMIT = 4 << 20
ITEMS = 40_000
FLAGS = ("--max-memory=32mb", f"--max-items={ITEMS}", "--keep-databases=0", f"--keep-memory-max={LIMIT}")
JOB = b"j" * 1000


def run(node: Node, nodes: list[Node]) -> None:
    with RawClient(node) as conn, RawClient(node) as worker:
        keys = fill(conn, lambda n: ("SET", f"session:{n}", 1))
        # Each of four nodes has three quarters of the keys.
        assert 0.9 < keys / (ITEMS / 8) < (1.5 if len(nodes) == 4 else 1.1), keys
        empty(conn, nodes)
        workers_move_jobs(conn, worker)
        empty(conn, nodes)
        indexes_count_and_can_be_dropped(conn, nodes)
        empty(conn, nodes)


def workers_move_jobs(conn: RawClient, worker: RawClient) -> None:
    jobs = fill(conn, lambda _: ("RPUSH", "jobs", JOB))
    equal(conn.call("CONFIG", "SET", "keep-memory-max", LIMIT // 2), OK)
    for target in "{jobs}:active", "active":
        move = ("LMOVE", "jobs", target, "LEFT", "RIGHT")
        worker.send(encode("BLMOVE", target, "done", "LEFT", "RIGHT", 0))
        for request in [
            move,
            ("BLMOVE", *move[1:], 0),
            ("RPOPLPUSH", "jobs", target),
            ("BRPOPLPUSH", "jobs", target, 0),
            ("EVAL", "return redis.call('RPOPLPUSH', unpack(KEYS))", 2, "jobs", target),
        ]:
            equal(parsed(conn.call(*request)), JOB, str(request))
        equal(parsed(pipeline(conn, [("MULTI",), move, ("EXEC",)])[-1]), [JOB])
        equal((parsed(worker.reply()), parsed(conn.call("LLEN", target))), (JOB, 5))
    equal(parsed(conn.call("LLEN", "jobs")), jobs - 12)
    equal(conn.call("CONFIG", "SET", "keep-memory-max", LIMIT), OK)


def indexes_count_and_can_be_dropped(conn: RawClient, nodes: list[Node]) -> None:
    equal(conn.call("FT.CREATE", "early", "SCHEMA", "tag", "TAG"), OK)
    count = fill(conn, document)
    equal(parsed(conn.call("FT.SEARCH", "early", "*", "LIMIT", 0, 0)), [count])
    assert count < LIMIT / 1500 * (1.5 if len(nodes) == 4 else 1.1), count
    empty(conn, nodes)
    fill(conn, document)
    equal(conn.call("CONFIG", "SET", "keep-memory-max", LIMIT + LIMIT // 8), OK)
    equal(conn.call("FT.CREATE", "late", "SCHEMA", "tag", "TAG"), OK)
    assert b"'keep-memory-max'" in conn.call("FT.SEARCH", "late", "*")
    equal((conn.call("FT.DROPINDEX", "late", "DD"), parsed(conn.call("DBSIZE"))), (OK, 0))
    equal(conn.call("CONFIG", "SET", "keep-memory-max", LIMIT), OK)


def document(number: int) -> tuple[object, ...]:
    """It takes as much memory again in an index."""
    return "HSET", f"{number:0600}", "tag", "t" * 300


def a_smaller_replica_sets_the_limit(velodrome: str) -> None:
    with Cluster(
        velodrome, flags=lambda n: [f"--max-memory={24 if n == 2 else 96}mb", "--keep-databases=0"]
    ) as cluster:
        eventually(
            lambda: {field(it, "keep_memory_max") for it in cluster.nodes} == {12 << 20},
            20,
            "the limit is the smallest",
        )
        with RawClient(cluster[0]) as conn:
            assert fill(conn, lambda n: ("SET", f"session:{n}", JOB)) * len(JOB) < 13 << 20
            equal(conn.call("SELECT", 1), OK)
            Flood(conn).write(4 << 20)
            assert parsed(conn.call("DBSIZE")) * len(Flood.VALUE) > 2 << 20


def a_shard_that_is_full_of_replicas_takes_writes(velodrome: str) -> None:
    flags = ["--max-memory=24mb", "--keep-databases=1"]
    with (
        Cluster(velodrome, shards=1, flags=lambda _: flags, primaries="spread") as cluster,
        RawClient(cluster[0]) as conn,
    ):
        other = next(key for key in map(str, range(100)) if primary_of(cluster, key) is not primary_of(cluster, "a"))
        for first in range(0, 8000, 50):
            equal(set(pipeline(conn, (("SET", f"{{a}}{first + n}", Flood.VALUE) for n in range(50)))), {OK})
        equal(conn.call("SET", other, b"x" * (4 << 20)), OK)


def fill(conn: RawClient, request: Callable[[int], tuple[object, ...]]) -> int:
    """Writes until the limit refuses it. Returns the number of accepted requests."""
    for first in range(0, ITEMS, 50):
        errors = [it for it in pipeline(conn, map(request, range(first, first + 50))) if it.startswith(b"-")]
        if errors:
            assert all(b"'keep-memory-max'" in it for it in errors), errors
            return first + 50 - len(errors)
    raise AssertionError("the limit refuses nothing")


def empty(conn: RawClient, nodes: list[Node]) -> None:
    equal(conn.call("FLUSHALL"), OK)
    eventually(lambda: all(field(node, "kept_memory") == 0 for node in nodes), 20, "nothing is kept")


def field(node: Node, name: str) -> int:
    with RawClient(node) as conn:
        return int(info(conn, "memory")[name])
