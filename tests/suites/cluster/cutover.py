"""`data import --cutover` and `data export --cutover` under a queue's load. CUTOVER_KEYS sets the size."""

import concurrent.futures
import contextlib
import itertools
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any

import redis  # type: ignore[import-not-found, unused-ignore]

from harness import equal, eventually, raises
from node import Cluster, Node, NodeConfig, ServerProcess, free_port

KEYS = int(os.environ.get("CUTOVER_KEYS", "20000"))
WAIT_MAX_S = 300
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


def peer(variable: str = "VALKEY", *flags: str, password: str | None = None) -> Node:
    config = NodeConfig(redis=os.environ[variable], password=password)
    return Node(config, ["--repl-diskless-sync-delay", "0", *flags])


def url_of(server: Node) -> str:
    return f"redis://{server.host}:{server.port}"


def command(node: Node, *words: str) -> list[str]:
    return [str(node.config.velodrome), "data", *words, "--connect", f"{node.host}:{node.port}"]


def data(node: Node, *words: str, answer: str = "") -> tuple[int, str]:
    done = subprocess.run(
        command(node, *words), check=False, input=answer, capture_output=True, text=True, timeout=WAIT_MAX_S
    )
    return done.returncode, done.stdout + done.stderr


def succeeds(node: Node, *words: str, answer: str = "") -> str:
    code, text = data(node, *words, answer=answer)
    equal(code, 0, text)
    return text


def fill(client: Any, keys: int) -> None:
    for start in range(0, keys, 5000):
        client.mset({f"page:{it}": "x" * 100 for it in range(start, min(keys, start + 5000))})
    client.function_load(LIBRARY)
    client.xadd("events", {"a": 1, "b": 2})
    client.hset("fields", mapping={"stays": 1, "expires": 2})
    client.hexpire("fields", 10_000, "expires")


class Application:
    """Pushes and pops jobs, and writes sessions, until its server refuses that."""

    def __init__(self) -> None:
        self.ids = itertools.count()
        self.pushed: list[int] = []
        self.popped: list[int] = []
        self.refused_at: list[float] = []

    @contextlib.contextmanager
    def running(self, server: Node) -> Iterator[None]:
        stop = threading.Event()
        self.refused_at.clear()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            workers = [pool.submit(self._work, server.client(), stop) for _ in range(2)]
            try:
                yield
            finally:
                stop.set()
            for worker in workers:
                worker.result()

    def _work(self, client: Any, stop: threading.Event) -> None:
        while not stop.wait(0.001):
            job = next(self.ids)
            try:
                client.pipeline().rpush("jobs", job).set(f"session:{job}", job, ex=10_000).execute()
                self.pushed.append(job)
                client.set(f"lock:{job}", 1, px=50)
                self.popped += map(int, client.lpop("jobs", 1) if job % 4 else [])
            except redis.ResponseError as error:
                assert "NOREPLICAS" in str(error), error
                self.refused_at.append(time.monotonic())

    def is_whole_on(self, server: Node) -> None:
        client = server.client()
        equal(sorted(self.popped + [int(it) for it in client.lrange("jobs", 0, -1)]), sorted(self.pushed))
        equal(client.exists(*(f"session:{it}" for it in self.pushed)), len(self.pushed))
        equal((client.get(f"page:{KEYS - 1}"), client.xlen("events")), (b"x" * 100, 1))
        equal([it > 0 for it in client.httl("fields", "stays", "expires")], [False, True])
        equal(len(client.function_list()), 1)


def in_and_back(velodrome: str) -> None:
    application = Application()
    with Cluster(velodrome, flags=lambda _: ["--max-memory=512mb"]) as cluster, peer() as valkey:
        fill(valkey.client(), KEYS)
        for source, target, words in [
            (valkey, cluster[2], ["import", url_of(valkey)]),
            (cluster[2], valkey, ["export", url_of(valkey), "--replace"]),
        ]:
            with application.running(source):
                eventually(lambda: len(application.pushed) > 100, 20, "jobs flow")
                text = succeeds(cluster[1], *words, "--follow", "--cutover", answer="y\n")
                ended = time.monotonic()
                eventually(lambda: application.refused_at, 20, "the source refuses writes")
            print(f"  {words[0]}: {ended - min(application.refused_at):.2f} s without writes")
            assert "[y/N]" in text and "run there: CONFIG SET min-replicas-to-write 0" in text, text
            application.is_whole_on(target)
            raises(redis.ResponseError, "NOREPLICAS", source.client().set, "forgotten", 1)
            source.client().config_set("min-replicas-to-write", 0)
        succeeds(cluster[0], "import", url_of(valkey), "--verify")


def a_failure_leaves_the_source_writable(velodrome: str) -> None:
    with Node(NodeConfig(velodrome, shards=2)) as node, peer() as valkey:
        for source, target, way in [(valkey, node, "import"), (node, valkey, "export")]:
            words = [way, url_of(valkey), "--follow", "--cutover"]
            source.client().set("key", way)
            target.client().flushall()
            code, text = data(node, *words, answer="n\n")
            assert code == 1 and "the source is unchanged" in text, text
            target.client().flushall()
            process = subprocess.Popen(command(node, *words), stdin=subprocess.PIPE, stderr=subprocess.PIPE)
            assert process.stdin and process.stderr
            with process, Application().running(source):
                try:
                    seen = b""
                    while not seen.endswith(b"[y/N] "):
                        seen += (byte := process.stderr.read(1))
                        assert byte, seen
                    process.stdin.write(b"y\n")
                    process.stdin.flush()
                    seen = process.stderr.readline()
                    assert b"Holding" in seen, seen
                    target.process.send_signal(signal.SIGSTOP)
                    process.send_signal(signal.SIGINT)
                    code = process.wait(WAIT_MAX_S)
                finally:
                    process.kill()
                    target.process.send_signal(signal.SIGCONT)
            # On a busy machine the cutover may be over before the signal.
            equal(source.client().config_get("min-replicas-to-write").popitem()[1], "0" if code else "1000")
            source.client().config_set("min-replicas-to-write", 0)


def an_export_checks_its_target(velodrome: str) -> None:
    with Node(NodeConfig(velodrome, shards=2)) as node, peer() as valkey, Node(NodeConfig()) as redis_7:
        client = node.client()
        fill(client, 100)
        client.execute_command("JSON.SET", "document", "$", "{}")
        valkey.client().set("theirs", 1)
        for words, expected in [
            ([url_of(node), "--replace"], "is the cluster that is being exported"),
            ([url_of(valkey)], "pass --replace"),
            ([url_of(valkey), "--replace"], "ReJSON-RL (1): document"),
            ([url_of(redis_7)], "TTLs of hash fields (1): fields"),
        ]:
            code, text = data(node, "export", *words)
            assert code != 0 and expected in text, text
        equal((client.dbsize(), valkey.client().keys(), redis_7.client().keys()), (103, [b"theirs"], []))
        succeeds(node, "export", url_of(redis_7), "--skip-incompatible")
        equal((redis_7.client().dbsize(), redis_7.client().hlen("fields")), (102, 2))
        valkey.client().function_load(LIBRARY.replace("name=lib", "name=old"))
        succeeds(node, "export", url_of(valkey), "--replace", "--skip-incompatible")
        equal((len(valkey.client().function_list()), valkey.client().fcall("one", 0)), (1, 1))


def an_export_outlives_a_flush(velodrome: str) -> None:
    with Node(NodeConfig(velodrome, shards=2)) as node, peer("REDIS_8") as target:
        client, other = node.client(db=3), target.client(db=3)
        client.set("old", 1)
        with subprocess.Popen(command(node, "export", url_of(target), "--follow")) as process:
            try:
                eventually(lambda: other.keys() == [b"old"], 20, "the first copy")
                client.flushdb()
                client.rpush("list", 1)
                eventually(lambda: other.keys() == [b"list"], 20, "the second copy")
                client.rename("list", "renamed")
                process.send_signal(signal.SIGINT)
                equal((process.wait(WAIT_MAX_S), other.keys()), (0, [b"renamed"]))
            finally:
                process.kill()


def a_sentinel_is_a_source(velodrome: str) -> None:
    with Node(NodeConfig(velodrome)) as node, peer(password="secret") as valkey:
        valkey.client().set("key", 1)
        config, port = valkey.directory / "sentinel.conf", free_port()
        masters = f"sentinel monitor cache 127.0.0.1 {valkey.port} 1\nsentinel monitor idle 127.0.0.1 {node.port} 1\n"
        config.write_text(f"bind 127.0.0.1\nport {port}\n{masters}sentinel auth-pass cache secret\n")
        sentinel = ServerProcess([valkey.config.redis, config, "--sentinel"], config.with_suffix(".log"))
        try:
            url = f"redis://:secret@127.0.0.1:{port}"
            sentinel.wait_until_ready(lambda: "#NAME" in data(node, "import", url)[1])
            succeeds(node, "import", url + "#cache", "--follow", "--cutover", "--yes")
            equal(node.client().get("key"), b"1")
            text = succeeds(node, "import", url + "#cache", "--follow", "--cutover", "--yes")
            assert "again, run there: CONFIG SET min-replicas-to-write 0" in text, text
        finally:
            sentinel.kill()


CHECKS = {
    "in and back": in_and_back,
    "a failure": a_failure_leaves_the_source_writable,
    "the target of an export": an_export_checks_its_target,
    "a flush during an export": an_export_outlives_a_flush,
    "from a Sentinel": a_sentinel_is_a_source,
}
