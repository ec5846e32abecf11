"""`data import --cutover` and `data export --cutover` under a queue's load. CUTOVER_KEYS and CUTOVER_JOBS set the size."""

import base64
import concurrent.futures
import contextlib
import functools
import itertools
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import redis  # type: ignore[import-not-found, unused-ignore]

from cluster.job_queues import CLIENTS
from harness import equal, eventually, raises
from node import Cluster, Node, NodeConfig, ServerProcess, free_port

KEYS = int(os.environ.get("CUTOVER_KEYS", "20000"))
JOBS = int(os.environ.get("CUTOVER_JOBS", "20000"))
WAIT_MAX_S = 300
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
CELERY = [sys.executable, str(CLIENTS / "celery_jobs.py")]
QUESTION = "[y/N] "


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


class Migration:
    """A `data` command that runs beside the test."""

    def __init__(self, node: Node, *words: str) -> None:
        self.log = node.directory / "migration.log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command(node, *words), stdin=subprocess.PIPE, stdout=log, stderr=log)

    def wait_for(self, text: str) -> str:
        eventually(lambda: self.process.poll() is not None or text in self.log.read_text(), WAIT_MAX_S, text)
        output = self.log.read_text()
        assert text in output, output
        return output

    def end(self, code: int, answer: bytes = b"") -> str:
        self.process.communicate(answer, WAIT_MAX_S)
        equal(self.process.returncode, code, output := self.log.read_text())
        return output

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


def migration(node: Node, *words: str) -> contextlib.closing[Migration]:
    return contextlib.closing(Migration(node, *words))


def hold_of(server: Node) -> str:
    return str(server.client().config_get("min-replicas-to-write").popitem()[1])


def wait_for_replica(replica: Node) -> None:
    eventually(lambda: replica.client().info().get("master_link_status") == "up", WAIT_MAX_S, "it synchronises")


@contextlib.contextmanager
def sentinel_of(server: Node, *lines: str) -> Iterator[int]:
    """Yields the port of a Sentinel that knows the server as `cache`."""
    config, port = server.directory / "sentinel.conf", free_port()
    # The quorum is never reached, so a slow machine causes no failover.
    config.write_text("\n".join(["bind 127.0.0.1", f"port {port}", f"sentinel monitor cache 127.0.0.1 {server.port} 2", *lines]))
    sentinel = ServerProcess([server.config.redis, config, "--sentinel"], config.with_suffix(".log"))
    try:
        sentinel.wait_until_ready(lambda: "+monitor" in sentinel.log())
        yield port
    finally:
        sentinel.kill()


class CeleryQueue:
    """A backlog, and a real worker. Jobs are copies of one that Celery has made, because it makes them slowly."""

    def __init__(self, server: Node, log: pathlib.Path) -> None:
        self.log, client = log, server.client()
        log.touch()
        subprocess.run([*CELERY, "enqueue", url_of(server), "1"], check=True, timeout=WAIT_MAX_S)
        self.model = json.loads(client.rpop("celery"))
        for start in range(0, JOBS, 1000):
            client.lpush("celery", *(self.message(-1 - it) for it in range(start, min(JOBS, start + 1000))))

    def message(self, job: int) -> str:
        body = base64.b64encode(json.dumps([[job], {}, {}]).encode()).decode()
        headers = self.model["headers"] | {"id": str(job)}
        properties = self.model["properties"] | {"delivery_tag": str(job)}
        return json.dumps(self.model | {"body": body, "headers": headers, "properties": properties})

    @contextlib.contextmanager
    def worked_on(self, server: Node) -> Iterator[None]:
        before, env = len(self.done()), os.environ | {"JOBS_LOG": str(self.log)}
        worker = ServerProcess([*CELERY, "work", url_of(server), "0"], self.log.with_suffix(".worker"), env=env)
        try:
            worker.wait_until_ready(lambda: len(self.done()) > before, WAIT_MAX_S)
            yield
            equal(worker.terminate(WAIT_MAX_S), 0, worker.log_tail())
        finally:
            worker.kill()

    def done(self) -> set[int]:
        return set(map(int, self.log.read_text().split()))

    def lost_on(self, server: Node, pushed: list[int]) -> set[int]:
        client = server.client()
        waiting = [json.loads(it) for at in range(0, client.llen("celery"), 1000) for it in client.lrange("celery", at, at + 999)]
        waiting += [json.loads(it)[0] for it in client.hvals("unacked")]
        return {*range(-JOBS, 0), *pushed} - self.done() - {int(it["headers"]["id"]) for it in waiting}


def fill(client: Any, keys: int) -> None:
    for start in range(0, keys, 5000):
        client.mset({f"page:{it}": "x" * 100 for it in range(start, min(keys, start + 5000))})
    client.function_load(LIBRARY)
    client.xadd("events", {"a": 1, "b": 2})
    client.hset("fields", mapping={"stays": 1, "expires": 2})
    client.hexpire("fields", 10_000, "expires")


class Application:
    """Pushes and pops jobs, and writes sessions, until its server refuses that."""

    def __init__(self, celery: CeleryQueue | None = None) -> None:
        self.celery = celery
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
                pipeline = client.pipeline().rpush("jobs", job).set(f"session:{job}", job, ex=10_000)
                (pipeline.lpush("celery", self.celery.message(job)) if self.celery else pipeline).execute()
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
    """The procedure of the migration guide, from a Sentinel."""
    memory = f"--max-memory={512 + JOBS // 200}mb"
    with (
        Cluster(velodrome, flags=lambda _: [memory]) as cluster,
        peer() as valkey,
        peer("VALKEY", "--replicaof", valkey.host, str(valkey.port)) as replica,
        sentinel_of(valkey) as port,
    ):
        fill(valkey.client(), KEYS)
        celery = CeleryQueue(valkey, valkey.directory / "jobs")
        application, url = Application(celery), f"redis://127.0.0.1:{port}"
        for source, target, words in [
            (valkey, cluster[2], ["import", url]),
            (cluster[2], valkey, ["export", url, "--replace"]),
        ]:
            wait_for_replica(replica)
            with application.running(source), contextlib.ExitStack() as stack:
                with celery.worked_on(source):
                    running = stack.enter_context(migration(cluster[1], *words, "--follow", "--cutover"))
                    assert "Stop the queue workers" in (text := running.wait_for(QUESTION)), text
                text = running.end(0, b"y\n")
                ended = time.monotonic()
                eventually(lambda: application.refused_at, 20, "the source refuses writes")
            lost = celery.lost_on(target, application.pushed)
            expected, took = re.findall(r"(?:take about|took) ([\d.]+) s", text)
            print(f"  {words[0]}: {ended - min(application.refused_at):.2f} s without writes", end="")
            print(f" (expected {expected} s, reported {took} s), {len(lost)} jobs lost")
            # What a worker drops as it stops is missing on the source too.
            equal(lost, celery.lost_on(source, application.pushed))
            application.is_whole_on(target)
            raises(redis.ResponseError, "NOREPLICAS", source.client().set, "forgotten", 1)
            equal(hold_of(replica), "1000" if source is valkey else "0", text)
            assert "CONFIG SET min-replicas-to-write 0" in text, text
            source.client().config_set("min-replicas-to-write", 0)
        succeeds(cluster[0], "import", url, "--verify")


@contextlib.contextmanager
def redis_cluster(variable: str) -> Iterator[list[Node]]:
    """Three primaries, and a replica of the first."""
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(peer(variable, "--cluster-enabled", "yes")) for _ in range(4)]
        clients = [it.client(decode_responses=True) for it in nodes]
        for at, client in enumerate(clients):
            client.execute_command("CLUSTER", "SET-CONFIG-EPOCH", at + 1)
            if at < 3:
                client.execute_command("CLUSTER", "ADDSLOTSRANGE", 16384 * at // 3, 16384 * (at + 1) // 3 - 1)
        for client, other in itertools.combinations(range(4), 2):
            clients[client].execute_command("CLUSTER", "MEET", nodes[other].host, nodes[other].port)
        for client in clients:
            eventually(lambda it=client: "cluster_state:ok" in it.execute_command("CLUSTER", "INFO"), 60, "it forms")
        clients[3].execute_command("CLUSTER", "REPLICATE", clients[0].execute_command("CLUSTER", "MYID"))
        wait_for_replica(nodes[3])
        yield nodes


def a_redis_cluster_moves_whole(variable: str, velodrome: str) -> None:
    with redis_cluster(variable) as nodes, Node(NodeConfig(velodrome, shards=2), [f"--max-memory={256 + JOBS // 200}mb"]) as node:
        source, target = redis.RedisCluster(nodes[0].host, nodes[0].port, protocol=2), node.client()
        source.mset_nonatomic({f"page:{it}": it for it in range(3000)})
        # Any address will do, also a replica's.
        assert "3,000 keys copied" in succeeds(node, "import", url_of(nodes[3]))
        target.delete(*(f"page:{it}" for it in range(30)))
        code, text = data(node, "import", url_of(nodes[0]), "--verify")
        assert code == 1 and "30 missing on the node" in text, text

        target.flushall()
        with migration(node, "import", url_of(nodes[0]), "--follow", "--cutover") as running:
            running.wait_for(QUESTION)
            other_id = nodes[1].client().execute_command("CLUSTER", "MYID")
            nodes[0].client().execute_command("CLUSTER", "SETSLOT", 0, "MIGRATING", other_id)
            assert "have moved or are moving" in (text := running.end(1, b"y\n")), text
        equal([hold_of(it) for it in nodes], ["0"] * 4)
        nodes[0].client().execute_command("CLUSTER", "SETSLOT", 0, "STABLE")

        target.flushall()
        for start in range(0, JOBS, 1000):
            source.rpush("backlog", *(f"{it:0900}" for it in range(start, start + 1000)))
        sessions: list[int] = []

        def write() -> float:
            """Until it is refused. SORT makes the importer read keys of many slots again."""
            try:
                for session in range(10_000_000):
                    source.set(f"session:{session}", session)
                    sessions.append(session)
                    source.lmove("backlog", "backlog")
                    source.rpush(f"{{{session % 50}}}in", session)
                    source.sort(f"{{{session % 50}}}in", start=0, num=3, desc=True, store=f"{{{session % 50}}}out")
            except redis.ResponseError as error:
                assert "NOREPLICAS" in str(error), error
            return time.monotonic()

        second = ["import", url_of(nodes[2]), "--follow"]
        with concurrent.futures.ThreadPoolExecutor() as pool, migration(node, "import", url_of(nodes[1]), "--follow", "--cutover") as running:
            writing = pool.submit(write)
            try:
                running.wait_for(QUESTION)
                eventually(lambda: len(sessions) > 100 or writing.done(), WAIT_MAX_S, "sessions are written")
                source.function_load(LIBRARY)
                code, text = data(node, *second)
                assert code == 1 and "another import is following" in text, text
                running.end(0, b"y\n")
            except BaseException:
                nodes[0].client().config_set("min-replicas-to-write", 1000)
                raise
            print(f"  import: {time.monotonic() - writing.result():.2f} s without writes")
        equal(target.exists(*(f"session:{it}" for it in sessions)), len(sessions))
        succeeds(node, "import", url_of(nodes[2]), "--verify")
        target.delete("page:0")
        for words in second, [*second, "--cutover", "--yes"]:
            code, text = data(node, *words)
            assert code == 1 and "after a cutover" in text, text
        equal((target.exists("page:0"), [hold_of(it) for it in nodes]), (0, ["1000"] * 4))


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
            equal(hold_of(source), "0" if code else "1000")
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


def an_export_outlives_flushes(velodrome: str) -> None:
    with Node(NodeConfig(velodrome, shards=2)) as node, peer("REDIS_8") as target:
        client, other = node.client(db=3), target.client(db=3)
        fill(node.client(), 100)
        with migration(node, "export", url_of(target), "--follow") as running:
            running.wait_for("Now following")
            for round_number in range(8):
                client.pipeline(transaction=False).flushdb().set(round_number, 1).execute()
                eventually(lambda it=round_number: other.keys() == [b"%d" % it], 20, "the database is copied again")
            client.pipeline(transaction=False).rename(7, "renamed").swapdb(3, 4).execute()
            running.process.send_signal(signal.SIGINT)
            assert "Copying all keys again" not in (text := running.end(0)), text
        succeeds(node, "import", url_of(target), "--verify")
        equal(target.client(db=4).keys(), [b"renamed"])


def an_export_postpones_large_keys(velodrome: str) -> None:
    """Each has 12 MB, and so would be copied only after a minute."""
    changes = {
        "queue": ["LPUSH queue first second", "RPOP queue 3", "RPUSH queue last"],
        "middle": ["LSET middle 600 other", "LPOP middle"],
        "emptied": ["DEL emptied", "RPUSH emptied new"],
        "retyped": ["SET retyped text"],
        "expiring": ["EXPIRE expiring 10000"],
    }
    with Node(NodeConfig(velodrome, shards=2), ["--max-memory=512mb"]) as node, peer("REDIS_8") as target:
        client, other = node.client(), target.client()
        for key in changes:
            client.rpush(key, *(f"{it:010000}" for it in range(1200)))
        with migration(node, "export", url_of(target), "--follow", "--cutover") as running:
            running.wait_for(QUESTION)
            other.config_resetstat()
            for line in itertools.chain(*changes.values()):
                client.execute_command(*line.split())
            client.set("small", 1)
            eventually(lambda: other.get("small"), WAIT_MAX_S, "small keys do not wait")
            running.wait_for("queue has 11.4 MiB and keeps changing")
            running.end(0, b"y\n")
        # Only `expiring` is sent whole, and half of `middle`.
        assert (sent := other.info()["total_net_input_bytes"]) < 20_000_000, sent
        succeeds(node, "import", url_of(target), "--verify")


def fill_large(client: Any) -> None:
    """A collection of each type, of 6 MB."""
    for start in range(0, 3000, 100):
        texts = {it: f"{it:02000}" for it in range(start, start + 100)}
        pipeline = client.pipeline(transaction=False)
        pipeline.rpush("list", *(text if it % 2 else "same" * 500 for it, text in texts.items()))
        pipeline.sadd("set", *texts.values()).hset("hash", mapping=texts)
        pipeline.zadd("zset", {text: it // 2 / 7 if it else "-inf" for it, text in texts.items()})
        for it, text in texts.items():
            pipeline.xadd("stream", {f"name {it % 3}": text, "number": it}, id=f"{it + 1}-1")
        pipeline.execute()
    for line in [
        "EXPIRE set 10000",
        "HEXPIRE hash 10000 FIELDS 2 7 2999",
        "XGROUP CREATE stream busy 0",
        "XGROUP CREATE stream idle 5",
        "XGROUP CREATECONSUMER stream idle unused",
        "XREADGROUP GROUP busy first COUNT 700 STREAMS stream >",
        "XREADGROUP GROUP busy second COUNT 700 STREAMS stream >",
        "XCLAIM stream busy second 0 3-1 IDLE 5000000 RETRYCOUNT 9",
        "XDEL stream 2-1 3000-1",
    ]:
        client.execute_command(*line.split())


def large_contents(client: Any) -> list[Any]:
    info = client.xinfo_stream("stream")
    pending = client.xpending_range("stream", "busy", "-", "+", 3000)
    return [
        client.lrange("list", 0, -1),
        client.smembers("set"),
        client.hgetall("hash"),
        client.zrange("zset", 0, -1, withscores=True),
        client.xrange("stream"),
        [client.ttl("set") > 9000, *(it > 9000 for it in client.httl("hash", 7, 8, 2999))],
        [info[it] for it in ("last-generated-id", "max-deleted-entry-id", "entries-added")],
        [[it[name] for name in ("name", "consumers", "last-delivered-id", "entries-read")] for it in client.xinfo_groups("stream")],
        [(it["message_id"], it["consumer"], it["times_delivered"], it["time_since_delivered"] // 1_000_000) for it in pending],
    ]


def large_collections_are_read_in_pages(velodrome: str) -> None:
    with Cluster(velodrome, flags=lambda _: ["--max-memory=512mb"]) as cluster, peer("REDIS_8") as target:
        client, other = cluster[0].client(protocol=2), target.client(protocol=2)
        fill_large(client)
        expected = large_contents(client)
        for node in cluster[1], cluster[2]:
            succeeds(node, "export", url_of(target), "--replace")
            equal([ours == theirs for ours, theirs in zip(expected, large_contents(other))], [True] * len(expected))
            succeeds(node, "import", url_of(target), "--verify")
            succeeds(node, "export", str(file := node.directory / "export.rdb"), "--for", "redis8")
            succeeds(node, "import", str(file), "--verify")
            assert "cmdstat_dumpitem" not in (counts := node.client().info("commandstats")), counts
        fetch = ["redis-cli", "-h", cluster[1].host, "-p", str(cluster[1].port), "--rdb", str(file)]
        subprocess.run(fetch, check=True, capture_output=True, timeout=WAIT_MAX_S)
        succeeds(cluster[1], "import", str(file), "--verify")


def pages_of_different_moments_are_not_mixed(velodrome: str) -> None:
    """A hash's counters are on all its pages, and change together."""
    counters = [f"counter {it}" for it in range(50)]

    def count(client: Any, stop: threading.Event) -> None:
        for number in itertools.takewhile(lambda _: not stop.is_set(), range(10_000_000)):
            pipeline = client.pipeline().hset("hash", mapping=dict.fromkeys(counters, number)).lmove("list", "list")
            pipeline.zadd("zset", {number % 100: number}).sadd("set", number % 100).srem("set", (number + 50) % 100)
            pipeline.xadd("stream", {"number": number}).xreadgroup("busy", "first", {"stream": ">"}, count=1).execute()

    with (
        Node(NodeConfig(velodrome, shards=2), ["--max-memory=512mb"]) as node,
        Node(NodeConfig(velodrome), ["--max-memory=512mb"]) as loaded,
        peer("REDIS_8") as target,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        fill_large(client := node.client())
        counting = pool.submit(count, node.client(), stop := threading.Event())
        try:
            eventually(lambda: client.hexists("hash", counters[0]), 20, "the counters change")
            succeeds(node, "export", url_of(target))
            equal(len(set(target.client().hmget("hash", counters))), 1)
            for name, flags in ("exact", []), ("fuzzy", ["--fuzzy"]):
                for server, words in (node, ["backup", *flags]), (loaded, ["restore"]):
                    line = [velodrome, "cluster", *words, str(node.directory / name), f"--connect={server.host}:{server.port}"]
                    subprocess.run(line, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_MAX_S)
                equal((len(set(loaded.client().hmget("hash", counters))), loaded.client().llen("list")), (1, 3000), name)
                loaded.client().flushall()
            with migration(node, "export", url_of(target), "--replace", "--follow", "--cutover") as running:
                running.wait_for(QUESTION)
                stop.set()
                counting.result()
                running.end(0, b"y\n")
        finally:
            stop.set()
        succeeds(node, "import", url_of(target), "--verify")


def blocked_clients_are_named(velodrome: str) -> None:
    with Node(NodeConfig(velodrome)) as node, peer() as valkey, concurrent.futures.ThreadPoolExecutor() as pool:
        for source, way in (valkey, "import"), (node, "export"):
            popping = pool.submit(source.client(client_name="mailer", socket_timeout=WAIT_MAX_S).brpop, "mails")
            try:
                eventually(lambda it=source: it.client().info()["blocked_clients"], 20, "the worker blocks")
                code, text = data(node, way, url_of(valkey), "--follow", "--cutover", answer="n\n")
                assert code == 1 and "BRPOP (1): mailer at 127.0.0.1:" in text, text
            finally:
                source.client().rpush("mails", 1)
            popping.result()


def a_sentinel_is_a_source(velodrome: str) -> None:
    with Node(NodeConfig(velodrome)) as node, peer(password="secret") as valkey:
        valkey.client().set("key", 1)
        with sentinel_of(valkey, f"sentinel monitor idle 127.0.0.1 {node.port} 2", "sentinel auth-pass cache secret") as port:
            url = f"redis://:secret@127.0.0.1:{port}"
            eventually(lambda: "#NAME" in data(node, "import", url)[1], 20, "the Sentinel names its masters")
            succeeds(node, "import", url + "#cache", "--follow", "--cutover", "--yes")
            equal(node.client().get("key"), b"1")
            text = succeeds(node, "import", url + "#cache", "--follow", "--cutover", "--yes")
            assert "again, run there: CONFIG SET min-replicas-to-write 0" in text, text


def a_managed_source_gets_advice_that_works(velodrome: str) -> None:
    forbidden = [word for name in ("CONFIG", "SYNC", "PSYNC", "COMMAND") for word in ("--rename-command", name, "")]
    with Node(NodeConfig(velodrome)) as node, peer("VALKEY", *forbidden) as valkey:
        fill(valkey.client(), 10)
        for flags in ["--follow"], ["--follow", "--cutover"]:
            code, text = data(node, "import", url_of(valkey), *flags)
            assert code == 2 and "without --follow and --cutover" in text, text
        succeeds(node, "import", url_of(valkey))
        equal([it > 0 for it in node.client().httl("fields", "stays", "expires")], [False, True])


def a_slow_import_stays_linked_and_explains_its_end(velodrome: str) -> None:
    with Node(NodeConfig(velodrome)) as node, peer("REDIS_8") as source:
        client = source.client()
        client.set("key", 1)
        node.client().client_pause(WAIT_MAX_S * 1000, all=False)
        with migration(node, "import", url_of(source), "--follow", "--cutover") as running:
            # The importer waits for the node, in the middle of the snapshot.
            eventually(lambda: client.info().get("slave0", {}).get("state") == "online", 20, "the snapshot is sent")
            received = client.client_list("replica")[0]["tot-net-in"]
            eventually(lambda: client.client_list("replica")[0]["tot-net-in"] != received, 8, "a keepalive arrives")
            running.process.send_signal(signal.SIGINT)
            assert "the source is unchanged" in (text := running.end(1)) and "empty it" in text, text
        node.client().client_unpause()


CHECKS = {
    "in and back": in_and_back,
    "a failure": a_failure_leaves_the_source_writable,
    "the target of an export": an_export_checks_its_target,
    "from a Redis Cluster": functools.partial(a_redis_cluster_moves_whole, "REDIS_8"),
    "from a Valkey Cluster": functools.partial(a_redis_cluster_moves_whole, "VALKEY"),
    "flushes during an export": an_export_outlives_flushes,
    "large keys in an export": an_export_postpones_large_keys,
    "large collections in pages": large_collections_are_read_in_pages,
    "large collections that change": pages_of_different_moments_are_not_mixed,
    "blocked clients": blocked_clients_are_named,
    "a managed source": a_managed_source_gets_advice_that_works,
    "a slow import": a_slow_import_stays_linked_and_explains_its_end,
    "from a Sentinel": a_sentinel_is_a_source,
}
