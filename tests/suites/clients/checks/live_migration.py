"""`velodrome data import --follow` while other clients write to the node: their keys stay as they are."""

import concurrent.futures
import contextlib
import itertools
import re
import signal
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from typing import Any

from clients.checks.migration import WAIT_MAX_S, data_command, peer, redis_8
from harness import check, equal, eventually
from node import Cluster, Node

# What the source has, what a client then writes on the node, and what the source writes after that. `K` is the key
# that the client writes. `O` is another one, which must end up as on the source.
CONFLICTS = [
    ("RPUSH K a", "RPUSH K mine", "LPOP K"),
    ("RPUSH K a", "LPOP K", "RPUSH K b"),
    ("SET K 1", "DEL K", "SET K 2"),
    ("SET K 1 EX 1000", "DEL K", "EXPIRE K 2000"),
    ("SET K 1", "SET K 1", "DEL K"),
    ("SET K 1 EX 1000", "PERSIST K", "EXPIRE K 500"),
    ("SET O 1", "SET K mine", "RPUSH K a"),
    ("RPUSH K a b", "RPUSH K mine", "LMOVE K O LEFT LEFT"),
    ("SET O 1", "SET K mine", "RENAME O K"),
    ("SET K 1;SET O 1", "INCR K", "DEL O K"),
    ("SET K 1", "INCR K", "MSET K 5 O 5"),
    ("SET K 1", "INCR K", "MULTI;INCR O;INCR K;INCR O;EXEC"),
    ("SET K 1", "INCR K", "MOVE K 1"),
    ("SADD O a", "SADD K mine", "SUNIONSTORE K O"),
    ("ZADD K 1 a 2 b", "ZADD K 0 mine", "ZPOPMIN K"),
    ("XADD K 1-1 f v;XGROUP CREATE K g 0", "XREADGROUP GROUP g ann STREAMS K >", "XREADGROUP GROUP g bob STREAMS K >"),
    ("HSET K f 1 g 1;HPEXPIRE K 2500 FIELDS 1 f", "HSET K g mine", "HSET K g 2"),
    ("SET K 1", "INCR K", f"SET K {'x' * 2_000_000}"),
]
# The same, where the source only reads the key, or expires it. These expiry times have passed at the end.
NO_CONFLICTS = [
    ("SET K 1 PX 2500", "EXPIRE K 1000", ""),
    ("HSET K f 1 g 1;HPEXPIRE K 2500 FIELDS 1 f", "HEXPIRE K 1000 FIELDS 1 f", ""),
    ("HSET O f 1 g 1;HPEXPIRE O 2500 FIELDS 1 f", "SET K mine", "HSET O g 2"),
    ("SADD K a", "SADD K mine", "SUNIONSTORE O K"),
    ("SET K 1", "DEL K", "COPY K O"),
]


class Importer:
    def __init__(self, node: Node, redis: Node) -> None:
        self.source, self.target = redis.client(), node.client()
        self._log = tempfile.TemporaryFile("a+")  # noqa: SIM115
        command = data_command(node, "import", f"redis://{redis.host}:{redis.port}", "--follow")
        self.process = subprocess.Popen(command, stdout=self._log, stderr=self._log)
        self._marks = itertools.count(1)

    def output(self) -> str:
        self._log.seek(0)
        return self._log.read()

    def catch_up(self) -> None:
        mark = str(next(self._marks)).encode()
        self.source.set("mark", mark)

        def has_caught_up() -> bool:
            assert self.process.poll() is None, self.output()
            return bool(self.target.get("mark") == mark)

        eventually(has_caught_up, WAIT_MAX_S, "it catches up")

    def stop(self, conflicts: set[str]) -> None:
        self.process.send_signal(signal.SIGINT)
        code = self.process.wait(WAIT_MAX_S)
        named = set(re.findall(r"^Conflict: (.*) is not copied", self.output(), re.MULTILINE))
        equal((code, named), (int(bool(conflicts)), conflicts), self.output())

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self._log.close()


@contextlib.contextmanager
def importing(node: Node, redis: Node) -> Iterator[Importer]:
    with contextlib.closing(Importer(node, redis)) as importer:
        importer.catch_up()
        yield importer


def run(client: Any, scripts: list[str]) -> None:
    """Runs the commands of each row on that row's keys."""
    pipeline = client.pipeline(transaction=False)
    pipeline.response_callbacks = {}
    for row, script in enumerate(scripts):
        for line in filter(None, script.split(";")):
            pipeline.execute_command(*(f"{word}{row}" if word in ("K", "O") else word for word in line.split()))
    pipeline.execute()


def value_of(client: Any, key: str) -> Any:
    readers = {b"hash": client.hgetall, b"set": client.smembers, b"list": lambda it: client.lrange(it, 0, -1)}
    return readers.get(client.type(key), client.get)(key)


def on_each_topology(node: Node, test: Callable[[Node], None]) -> None:
    test(node)
    assert node.config.velodrome
    with Cluster(node.config.velodrome, shards=1, primaries="spread") as cluster:
        test(cluster[1])


def leaves_foreign_keys(node: Node, *, loses_link: bool) -> None:
    rows = CONFLICTS + NO_CONFLICTS
    with redis_8(node, "--repl-backlog-size", "16kb") as redis, importing(node, redis) as importer:
        source, target = importer.source, importer.target
        source.set("clock", 1, px=2600)
        run(source, [it[0] for it in rows])
        importer.catch_up()
        run(target, [it[1] for it in rows])
        # The node's own expiry of a field changes the version.
        compared = [row for row, it in enumerate(rows) if "HPEXPIRE K" not in it[0]]
        versions = [target.object("version", f"K{row}") for row in compared]
        if loses_link:
            importer.process.send_signal(signal.SIGSTOP)
            source.client_kill_filter(_type="replica")
        run(source, [it[2] for it in rows])
        eventually(lambda: not source.exists("clock"), WAIT_MAX_S, "the short TTLs end")
        source.keys()
        importer.process.send_signal(signal.SIGCONT)
        importer.catch_up()
        conflicts = set(range(len(CONFLICTS)))
        if loses_link:
            # A snapshot cannot show that a collection is unchanged if commands have built it.
            conflicts |= {len(CONFLICTS) + 1, len(CONFLICTS) + 3}
        importer.stop({f"K{row}" for row in conflicts})
        equal(source.info()["sync_full"], 1 + loses_link)
        equal([target.object("version", f"K{row}") for row in compared], versions)
        hashes = [target.hgetall(f"K{row}") for row in range(len(rows)) if row not in compared]
        equal(hashes, [{b"g": b"mine"}, {b"f": b"1", b"g": b"1"}])
        for row, texts in enumerate(rows):
            equal(value_of(target, f"O{row}"), value_of(source, f"O{row}"), texts[2][:50])
        equal(target.keys("*import*"), [])
    node.client().flushall()


@check
def follow_leaves_keys_that_others_have_written(node: Node) -> None:
    def test(target: Node) -> None:
        leaves_foreign_keys(target, loses_link=False)
        leaves_foreign_keys(target, loses_link=True)

    on_each_topology(node, test)


@check
def follow_flushes_and_swaps_only_its_own_keys(node: Node) -> None:
    target, other = node.client(), node.client(db=1)
    for command in ("FLUSHALL", "FLUSHDB", "SWAPDB 0 1"):
        target.flushall()
        with peer(node, "VALKEY") as redis, importing(node, redis) as importer:
            importer.source.mset({"copied": 1, "shared": 1})
            redis.client(db=1).set("elsewhere", 1)
            importer.catch_up()
            target.mset({"shared": 2, "mine": 2})
            importer.source.execute_command(*command.split())
            importer.catch_up()
            importer.stop({"shared"})
            equal(target.mget("copied", "shared", "mine"), [None, b"2", b"2"], command)
            equal(sorted(other.keys()), sorted(redis.client(db=1).keys()), command)


@check
def follow_takes_over_only_equal_keys_from_before_its_start(node: Node) -> None:
    with redis_8(node) as redis:
        source, target = redis.client(), node.client()
        source.mset({"equal": 1, "newer\x1b[2J": 1, "renewed": 1})
        target.mset({"equal": 1, "newer\x1b[2J": 2})
        target.set("renewed", 1, ex=1000)
        with importing(node, redis) as importer:
            source.incr("equal")
            importer.stop({r"newer\x1b[2J", "renewed"})
        equal((target.mget("equal", "newer\x1b[2J"), target.ttl("renewed") > 0), ([b"2", b"2"], True))


@check
def follow_loses_no_job_while_producers_switch(node: Node) -> None:
    """The unsafe order: workers still pop on the source when the producers of each queue have moved to the node."""
    queues = [f"queue{number}" for number in range(20)]

    def test(target: Node) -> None:
        with redis_8(target) as redis, importing(target, redis) as importer:
            is_done = threading.Event()

            def churn() -> None:
                pipeline = redis.client().pipeline(transaction=False)
                while not is_done.is_set():
                    for queue in queues:
                        pipeline.rpush(queue, "old").lpop(queue)
                    # The source must not outrun the importer.
                    pipeline.wait(1, 1000).execute()

            with concurrent.futures.ThreadPoolExecutor() as pool:
                churning = pool.submit(churn)
                try:
                    for queue, job in itertools.product(queues, range(20)):
                        importer.target.lpush(queue, job)
                    importer.catch_up()
                finally:
                    is_done.set()
                churning.result()
            importer.source.pipeline().mset(dict.fromkeys(queues, 1)).execute()
            importer.stop(set(queues))
            for queue in queues:
                jobs = [it for it in importer.target.lrange(queue, 0, -1) if it != b"old"]
                equal(len(jobs), 20, queue)

    on_each_topology(node, test)
