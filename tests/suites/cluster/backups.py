"""`velodrome cluster backup` and `restore` as an operator runs them: unattended, under load, and to S3."""

import contextlib
import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any, Self

from cluster.operating import http_get
from harness import Skipped, equal, eventually, seed
from node import HOST, Cluster, Node, NodeConfig, ServerProcess, free_port
from raw_client import RawClient

WAIT_MAX_S = 90
# Three pages of SCAN.
ACCOUNTS = 1_200
ROUNDS = 6
KEY_ID, SECRET = "backup", "a/secret+key"
LIBRARY = "#!lua name=lib\nredis.register_function('answer', function() return %d end)"
SETTINGS = {
    "colocate-databases": "1",
    "default-ttl": "86400",
    "keep-databases": "1",
    "keep-memory-max": "40%",
    "maxmemory-policy": "allkeys-lfu",
    "notify-keyspace-events": "gE",
    "proto-max-bulk-len": "33554432",
    "search-timeout": "60000",
    "stream-node-max-entries": "50",
    "unclean-failover": "no",
}
TRANSFER = "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])"


class Relay:
    """Stands for a node, and runs `interfere` after the second SCAN of each attempt to back up, while that waits."""

    def __init__(self, node: Node, interfere: Callable[[], object]) -> None:
        self.node, self.interfere, self.attempts, self.scans = node, interfere, 0, 0
        self.listener = socket.create_server((HOST, 0))
        self.host, self.port = self.listener.getsockname()
        self.pool = ThreadPoolExecutor(1)
        self.interferences: list[Future[object]] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.pool.shutdown()
        for interference in self.interferences:
            interference.result()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            for _ in range(100):
                client = self.listener.accept()[0]
                server = socket.create_connection((self.node.host, self.node.port))
                for source, sink, inspect in (client, server, self._count), (server, client, self._stall):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._copy, args=(source, sink, inspect), daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket, inspect: Callable[..., bytes]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(inspect(data, sink))
            sink.shutdown(socket.SHUT_WR)

    def _count(self, requests: bytes, _: socket.socket) -> bytes:
        if b"\r\nBEGIN\r\n" in requests:
            self.attempts, self.scans = self.attempts + 1, 0
        self.scans += b"\r\nSCAN\r\n" in requests
        return requests

    def _stall(self, replies: bytes, client: socket.socket) -> bytes:
        """Passes on a byte each second meanwhile, so that the client does not time out."""
        if self.scans == 2 and len(self.interferences) < self.attempts:
            self.interferences.append(self.pool.submit(self.interfere))
            while wait(self.interferences, 1).not_done:
                client.sendall(replies[:1])
                replies = replies[1:]
        return replies


class Tool:
    """Runs sub-commands in a directory of their own, without this machine's AWS settings and proxies."""

    def __init__(self, velodrome: str, directory: str) -> None:
        self.velodrome = velodrome
        self.directory = pathlib.Path(directory)
        # No request may leave this machine, whatever a check gets wrong.
        nowhere = f"http://{HOST}:{free_port()}"
        self.env = {"HOME": directory, "AWS_ENDPOINT_URL": nowhere, "AWS_EC2_METADATA_SERVICE_ENDPOINT": nowhere}

    def command(self, args: Sequence[object], node: Node | Relay | None) -> list[str]:
        return [self.velodrome, *map(str, args), *([f"--connect={node.host}:{node.port}"] if node else [])]

    def run(
        self,
        *args: str,
        node: Node | Relay | None = None,
        code: int = 0,
        says: str = "",
        stdin: bytes = b"",
        env: dict[str, str] | None = None,
    ) -> bytes:
        """Returns standard output."""
        command, env = self.command(args, node), self.env | (env or {})
        done = subprocess.run(
            command, input=stdin, capture_output=True, check=False, cwd=self.directory, env=env, timeout=WAIT_MAX_S
        )
        text = (done.stderr + (b"" if done.stdout.startswith(b"REDIS") else done.stdout)).decode()
        assert done.returncode == code and says in text, f"{args}: exit {done.returncode}, expected {says!r}: {text}"
        return done.stdout

    def names(self, path: str) -> list[str]:
        return sorted(entry.name for entry in (self.directory / path).glob("*"))


@contextlib.contextmanager
def tool_in_scratch(velodrome: str) -> Iterator[Tool]:
    with tempfile.TemporaryDirectory(prefix="velodrome-test-") as directory:
        yield Tool(velodrome, directory)


def contents(node: Node) -> dict[tuple[int, bytes], tuple[bytes, int]]:
    """Every key of databases 0 to 2 with its value and expiry time, which nodes convert with rounding."""
    found: dict[tuple[int, bytes], tuple[bytes, int]] = {}
    for db in range(3):
        client = node.client(db=db)
        keys, pipeline = client.keys(), client.pipeline(transaction=False)
        for key in keys:
            pipeline.dump(key).execute_command("EXPIRETIME", key)
        replies = pipeline.execute()
        found |= {(db, key): (dump, round(at / 100)) for key, dump, at in zip(keys, replies[::2], replies[1::2])}
    return found


def open_accounts(node: Node) -> None:
    pipeline = node.client().pipeline(transaction=False).flushall()
    for number in range(ACCOUNTS):
        pipeline.set(f"account:{number}", 100)
        if number % 50 == 0:
            pipeline.execute()
    pipeline.execute()


def fill_with_all_kinds(node: Node, large_len: int) -> None:
    open_accounts(node)
    pipeline = node.client().pipeline(transaction=False)
    for n in range(ROUNDS):
        pipeline.rpush(f"list:{n}", "a", "b").hset(f"hash:{n}", "f", 1).sadd(f"set:{n}", "a")
        pipeline.zadd(f"sorted:{n}", {"a": 1}).set(f"brief:{n}", 1, exat=4_000_000_000).set(f"{{{n}}}tagged", 1)
    pipeline.rpush("long", *range(5_000)).set("large", random.Random(seed("large")).randbytes(large_len))
    pipeline.execute()
    node.client(db=1).mset({f"other:{n}": n for n in range(ROUNDS)})


def change_on_all_routes(nodes: list[Node]) -> None:
    """Changes keys before and behind the scan: bare, in MULTI and in scripts, on one shard and on several."""
    for n, node in zip(range(ROUNDS), itertools.cycle(nodes)):
        client, other = node.client(), node.client(db=1)
        names = iter([f"account:{n * 20 + offset}" for offset in range(20)])
        client.incr(next(names))
        client.delete(next(names), next(names))
        client.rename(next(names), f"renamed:{n}")
        client.mset({next(names): "m", next(names): "m", f"new:{n}": "m"})
        client.move(next(names), 2)
        client.copy(next(names), f"other:{n}", destination_db=1, replace=True)
        client.expire(next(names), 1_000)
        client.persist(f"brief:{n}")
        client.pipeline().decr(next(names)).incr(next(names)).hset(f"hash:{n}", "f", 2).execute()
        client.pipeline().incr(f"{{{n}}}tagged").set(f"{{{n}}}new", 1).execute()
        client.eval(TRANSFER, 2, next(names), next(names), 5)
        client.eval("redis.call('DEL', ARGV[1])", 0, next(names))
        client.blmove(f"list:{n}", f"moved:{n}", 1)
        client.smove(f"set:{n}", f"set:{n + 1}", "a")
        client.zunionstore(f"sorted:{n}", [f"sorted:{n}", f"sorted:{(n + 1) % ROUNDS}"])
        other.delete(f"other:{n}")
        with socket.create_connection((node.host, node.memcached_port), timeout=WAIT_MAX_S) as memcached:
            memcached.sendall(f"set {next(names)} 0 0 1\r\nx\r\n".encode())
            equal(memcached.recv(100), b"STORED\r\n")
    client.ltrim("long", 0, 0)
    client.setrange("large", 5_000, "changed")
    client.delete(*(f"account:{number}" for number in range(ROUNDS * 20, ROUNDS * 20 + 30)))


@contextlib.contextmanager
def transfers(nodes: list[Node]) -> Iterator[None]:
    """Moves amounts between accounts through each node, in transactions and scripts."""
    is_done, counts = threading.Event(), [0] * len(nodes)

    def work(index: int) -> None:
        client, draw = nodes[index].client(), random.Random(seed("transfers", index))
        while not is_done.is_set():
            one, other = (f"account:{number}" for number in draw.sample(range(ACCOUNTS), 2))
            amount = draw.randrange(1, 1_000)
            if counts[index] % 2:
                client.pipeline().decrby(one, amount).incrby(other, amount).execute()
            else:
                client.eval(TRANSFER, 2, one, other, amount)
            counts[index] += 1

    with ThreadPoolExecutor(len(nodes)) as pool:
        workers = [pool.submit(work, index) for index in range(len(nodes))]
        try:
            eventually(lambda: min(counts) > 10 or any(it.done() for it in workers), WAIT_MAX_S, "transfers run")
            yield
        finally:
            is_done.set()
        for worker in workers:
            worker.result()


def check_point_in_time(tool: Tool, nodes: list[Node], target: Node) -> None:
    def restore(backup: bytes) -> None:
        target.client().flushall()
        tool.run("cluster", "restore", "-", node=target, stdin=backup, says="(point in time)")

    # The larger one takes several replies to fetch.
    fill_with_all_kinds(nodes[0], 10_000 if len(nodes) > 1 else 3 << 20)
    with transfers(nodes if len(nodes) > 1 else nodes * 3):
        backup = tool.run("cluster", "backup", "-", node=nodes[0])
    restore(backup)
    balances = list(map(int, target.client().mget([f"account:{number}" for number in range(ACCOUNTS)])))
    equal((sum(balances), len(set(balances)) > 10), (100 * ACCOUNTS, True))

    before = contents(nodes[0])
    with Relay(nodes[-1], lambda: change_on_all_routes(nodes)) as relay:
        backup = tool.run("cluster", "backup", "-", node=relay)
    equal(nodes[0].client().llen("long"), 1, "the keys have changed meanwhile")
    restore(backup)
    equal(sorted({key for key, _ in contents(target).items() ^ before.items()}), [], "keys that differ")


def is_a_point_in_time(primaries: str | None, velodrome: str) -> None:
    """Without `primaries`, on a standalone node."""
    config = NodeConfig(velodrome=velodrome, shards=3)
    source = Cluster(velodrome, primaries=primaries) if primaries else Node(config)
    with source, tool_in_scratch(velodrome) as tool, Node(config) as target:
        check_point_in_time(tool, source.nodes if isinstance(source, Cluster) else [source], target)


def starts_again_or_says_that_it_is_fuzzy(velodrome: str) -> None:
    with tool_in_scratch(velodrome) as tool, Cluster(velodrome, shards=1, primaries="together") as cluster:
        open_accounts(cluster[0])
        client, scratch = cluster[2].client(), cluster[2].client(db=5)

        def fail_over_once() -> None:
            if relay.attempts == 1:
                primary = cluster.status()["primary"]
                client.execute_command("CLUSTER", "FAILOVER", primary)
                # The status names the next primary before that has any group.
                eventually(
                    lambda: any(it["primaries"] for it in cluster.status()["nodes"] if it["name"] != primary),
                    WAIT_MAX_S,
                    "a new primary",
                )

        with Relay(cluster[2], fail_over_once) as relay:
            tool.run("cluster", "backup", "failover", node=relay, says="Starting again")
        tool.run("data", "verify", "failover", says="keys 1,200, users 1, function libraries 0, scripts 0 (point in")

        with Relay(cluster[2], lambda: scratch.set("key", 1) and scratch.flushdb()) as relay:
            tool.run("cluster", "backup", "flushes", node=relay, code=1, says="fuzzy, because a database was flushed")
            equal(relay.attempts, 3)
            tool.run("cluster", "backup", "-", node=relay, code=1, says="--fuzzy")
        tool.run("cluster", "backup", "asked", "--fuzzy", node=cluster[2])
        for name in "flushes", "asked":
            tool.run("data", "verify", name, says="keys 1,200, users 1, function libraries 0, scripts 0 (fuzzy)")

        client.execute_command("ACL", "SETUSER", "narrow", "on", "nopass", "~*", "+@all", "-export")
        env = {"VELODROME_REQUIREPASS": "any"}
        tool.run("cluster", "backup", "narrow", "--user=narrow", node=cluster[2], env=env, says="may not run EXPORT")

    with Node(NodeConfig(velodrome=velodrome), ["--client-memory-max=8mb"]) as node, RawClient(node) as conn:
        values = {number: random.Random(number).randbytes(1 << 19) for number in range(16)}
        for number, value in values.items():
            conn.call("SET", number, value)
        conn.call("EXPORT", "BEGIN", 1)
        conn.call("DEL", 0)
        first = conn.call("EXPORT", "CHANGES", 1, 1)
        conn.call("DEL", 1)
        equal(conn.call("EXPORT", "CHANGES", 1, 1)[-1000:], first[-1000:], "a repeated round")
        conn.call("DEL", *values)
        assert b"raise client-memory-max" in conn.call("EXPORT", "CHANGES", 1, 2), "the images are bounded"


def runs_unattended_and_alerts(velodrome: str) -> None:
    def infos(field: str) -> list[Any]:
        return [node.client().info("persistence")[field] for node in cluster.nodes]

    def alert(node: Node) -> str:
        active = json.loads(http_get(node, "/alerts?cluster=true")[1])["active"]
        return "".join(it["text"] for it in active if it["name"] == "backup")

    with tool_in_scratch(velodrome) as tool, Cluster(velodrome, shards=1, http=True) as cluster:
        equal((infos("backup_last_status"), infos("backup_age_sec")), (["none"] * 3, [-1] * 3))
        cluster[0].client().set("day", "monday")
        for stray in "notes", "2020-01-01T00-00-00Z":
            (tool.directory / "series" / stray).mkdir(parents=True)
        (tool.directory / "series/2020-01-01T00-00-00Z/backup.rdb.partial").touch()
        command = tool.command(["cluster", "backup", tool.directory / "series", "--every=1s", "--keep=2"], cluster[1])
        schedule = ServerProcess(command, tool.directory / "output", env=tool.env)
        try:
            eventually(lambda: schedule.log().count("keys written") >= 3, WAIT_MAX_S, "three backups")
        finally:
            equal(schedule.terminate(), 0, schedule.log())
        eventually(lambda: "Backup overdue" in alert(cluster[2]), WAIT_MAX_S, "the alert of a schedule that has died")
        assert "\nvelodrome_backup_max_age_seconds 2\n" in http_get(cluster[2], "/metrics")[1]

        cluster[0].client().set("day", "tuesday")
        tool.run("cluster", "backup", "series", "--keep=2", "--max-age=26h", node=cluster[0], says="Deleted series/2")
        names = tool.names("series")
        equal((len(names), names[2]), (3, "notes"), str(names))
        for location, day in (f"series/{names[0]}", b"monday"), ("series", b"tuesday"):
            tool.run("cluster", "restore", location, "--merge", node=cluster[2])
            equal(cluster[0].client().get("day"), day)
        eventually(lambda: infos("backup_max_age_sec") == [26 * 3600] * 3, WAIT_MAX_S, "all nodes know it")
        equal(infos("backup_last_status"), ["ok"] * 3)

        tool.run("cluster", "backup", "output/below", "--keep=1", node=cluster[0], code=5, says="Not a directory")
        eventually(lambda: "Not a directory" in alert(cluster[2]), WAIT_MAX_S, "the alert of a failure")
        metrics = http_get(cluster[2], "/metrics")[1]
        assert "\nvelodrome_backup_failed 1\n" in metrics and "\nvelodrome_backup_age_seconds " in metrics
        tool.run("cluster", "backup", "series", node=cluster[0], code=1, says="--keep")
        tool.run("cluster", "backup", "-", "--keep=1", node=cluster[0], code=2, says="need a directory")
        equal(tool.names("series"), names, "a failure deletes nothing")


def check_last_good_backup_stays(tool: Tool, node: Node, series: str, members: Callable[[], list[str]]) -> None:
    """Through a run that fails and is repeated, a flush, and the return of the keys."""
    backup, restore = ("cluster", "backup", series, "--keep=1"), ("cluster", "restore", "--merge")
    client, scratch = node.client(), node.client(db=5)
    open_accounts(node)
    # Larger than the keys, so that the size of a file does not show their loss.
    client.script_load("--" + random.Random(0).randbytes(50_000).hex())
    tool.run(*backup, node=node)
    (good,) = members()
    for _ in range(2):
        with Relay(node, lambda: scratch.set("key", 1) and scratch.flushdb()) as relay:
            tool.run(*backup, node=relay, code=1, says="complete but fuzzy")
        equal((members()[0], len(members())), (good, 2))
    assert b"(point in time)" in tool.run(*restore, series, node=node, says=f"{members()[1]} is newer")

    client.flushall()
    for _ in range(2):
        tool.run(*backup, node=node, says=f"Kept {series}/{good}")
    tool.run(*restore, series, node=node, code=1, says=f"the last one with keys is {series}/{good}")
    tool.run("data", "verify", series, says="has no keys")
    client.set("visits", 1)
    tool.run(*backup, node=node, says=f"Kept {series}/{good}")
    tool.run(*restore, series, node=node, says=f"{good} has over 10 times")
    tool.run(*restore, f"{series}/{good}", node=node)
    equal(client.dbsize(), ACCOUNTS + 1)
    tool.run(*backup, node=node, says=f"Deleted {series}/{good}")
    equal(len(members()), 1)


def series_keeps_its_last_good_backup(velodrome: str) -> None:
    with tool_in_scratch(velodrome) as tool, Node(NodeConfig(velodrome=velodrome)) as node:
        check_last_good_backup_stays(tool, node, "series", lambda: tool.names("series"))
        # A later run overtakes a slow one.
        backup = "cluster", "backup", "series", "--keep=1"
        with Relay(node, lambda: tool.run(*backup, node=node)) as relay:
            tool.run(*backup, node=relay)
        tool.run("data", "verify", "series", says="keys 1,201,")


def schedule_outlives_its_node(velodrome: str) -> None:
    with tool_in_scratch(velodrome) as tool, Cluster(velodrome, shards=1) as cluster:
        tool.run("cluster", "backup", "series/2999-01-01T00-00-00Z", node=cluster[2])
        for interval in "24h", "1s":
            command = tool.command(["cluster", "backup", tool.directory / "series", f"--every={interval}"], cluster[2])
            schedule = ServerProcess(command, tool.directory / interval, env=tool.env)
            try:
                wait_for_backups(schedule, 1)
                assert "dated in the future" in schedule.log()
                if interval == "1s":
                    cluster[2].process.send_signal(signal.SIGKILL)
                    cluster[2].process.wait_for_exit()
                    wait_for_backups(schedule, schedule.log().count("keys written") + 2)
                    cluster[2].restart()
            finally:
                equal(schedule.terminate(), 0, schedule.log())


def wait_for_backups(schedule: ServerProcess, count: int) -> None:
    eventually(lambda: schedule.log().count("keys written") >= count, WAIT_MAX_S, f"{count} backups")


def dry_run_predicts_the_restore(velodrome: str) -> None:
    config, restore = NodeConfig(velodrome=velodrome, shards=1), ("cluster", "restore", "at-03:00")
    with tool_in_scratch(velodrome) as tool, Node(config, ["--keep-databases=2", "--colocate-databases=2"]) as source:
        source.client(db=2).mset({f"job:{number}": "x" * 10_000 for number in range(200)})
        source.client().execute_command("FT.CREATE", "a\x1b[2K\nb", "SCHEMA", "kind", "TAG")
        tool.run("cluster", "backup", "at-03:00", node=source)
        for flag in "--keep-memory-max=1mb", "--max-items=50", "--databases=2", "--value-len-max=4kb":
            with Node(config, [flag]) as target:
                tool.run(*restore, "--dry-run", node=target, code=1, says=flag.split("=")[0])
                equal(target.client().config_get("keep-databases"), {"keep-databases": ""})
                tool.run(*restore, node=target, code=1)
        for flags, kept, says in (["--keep-memory-max=3mb"], "2", "applies"), (["--keep-databases=1"], "1", "differs"):
            with Node(config, flags) as target:
                tool.run(*restore, "--dry-run", node=target, says=f"keep-databases: the backup's '2' {says}")
                assert rb"'a\x1b[2K\x0ab'" in tool.run(*restore, node=target, says="--colocate-databases 2")
                equal(target.client().config_get("keep-databases"), {"keep-databases": kept})
        # As after a cutover.
        source.client().config_set("min-replicas-to-write", 1000)
        tool.run("cluster", "backup", "read-only", node=source)
        with Node(config) as target:
            tool.run("cluster", "restore", "read-only", node=target, says="'1000' is not applied")
            equal((target.client(db=2).dbsize(), target.client().set("key", 1)), (200, True))


def check_round_trip(tool: Tool, source: Node, location: str) -> None:
    """With the role `backup`, and into a new cluster: every key, user, index and setting."""

    def state(node: Node) -> list[object]:
        client = node.client()
        found = client.execute_command("FT.SEARCH", "index", "@f:{1}", "LIMIT", 0, 0)
        return [client.config_get(*SETTINGS), sorted(client.acl_list()), found, client.fcall("answer", 0), contents(node)]

    client = source.client()
    fill_with_all_kinds(source, 10_000)
    client.execute_command("FT.CREATE", "index", "PREFIX", 1, "hash:", "SCHEMA", "f", "TAG")
    client.function_load(LIBRARY % 1)
    tool.run("cluster", "colocate", "1", node=source)
    client.config_set(*itertools.chain(*SETTINGS.items()))
    for role, code, says in ("read", 1, "backup to back up"), ("backup", 0, "keys written"):
        env = {"VELODROME_REQUIREPASS": tool.run("api-key", role, f"--role={role}", node=source).decode().strip()}
        tool.run("cluster", "backup", location, f"--user={role}", node=source, env=env, code=code, says=says)
    with RawClient(source) as conn:
        conn.call("AUTH", "backup", env["VELODROME_REQUIREPASS"])
        for request in "SET a b", "FLUSHALL", "CONFIG GET *", "ACL SETUSER x", "FUNCTION FLUSH":
            assert conn.call(*request.split()).startswith(b"-NOPERM"), request
    with Cluster(tool.velodrome, shards=1) as target:
        for flags in ["--dry-run"], []:
            tool.run("cluster", "restore", location, *flags, node=target[0], says="(point in time)")
        for restored, original in zip(state(target[1]), state(source), strict=True):
            equal(restored, original)


def restore_names_what_changes(velodrome: str) -> None:
    def logins() -> list[bool]:
        with RawClient(cluster[1]) as conn:
            pairs = ("shop", "old"), ("shop", "new"), ("leaver", "old")
            return [conn.call("AUTH", *pair) == b"+OK\r\n" for pair in pairs]

    with tool_in_scratch(velodrome) as tool, Cluster(velodrome, shards=1, primaries="together") as cluster:
        client = cluster[0].client()
        client.set("key", 1)
        client.function_load(LIBRARY % 1)
        for user in "shop", "leaver", "reader", "same":
            client.execute_command("ACL", "SETUSER", user, "on", ">old", "~*", "+@all")
        tool.run("cluster", "backup", "monday", node=cluster[2])
        for change in "SETUSER shop resetpass >new", "DELUSER leaver", "SETUSER reader -@write", "SETUSER newcomer":
            client.execute_command("ACL", *change.split())
        client.function_load(LIBRARY % 2, replace=True)
        tool.run("cluster", "restore", "monday", "--dry-run", node=cluster[2], code=1, says="would fail")
        client.flushall()

        for flags, state in [
            (["--dry-run"], (None, 2, [False, True, False])),
            (["--keys-only"], (b"1", 2, [False, True, False])),
            (["--merge"], (b"1", 1, [True, False, True])),
        ]:
            text = tool.run("cluster", "restore", "monday", *flags, node=cluster[2]).decode()
            equal((client.get("key"), client.fcall("answer", 0), logins()), state, text)
            for line in "shop: the backup's passwords", "leaver: does not exist", "reader: `", "newcomer", ": lib.":
                equal(line in text, flags != ["--keys-only"], text)
            assert "same" not in text and "#" not in text, text


def is_loaded_or_recognised(velodrome: str) -> None:
    config = NodeConfig(velodrome=velodrome)
    with tool_in_scratch(velodrome) as tool, Node(config) as node:
        node.client().set("greeting", "hello")
        tool.run("cluster", "backup", "monday", node=node)
        tool.run("cluster", "backup", "series", "--keep=1", node=node)
        for location, says in ("gs://bucket/x", "s3://BUCKET"), ("host:/backup", "s3://BUCKET"), ("s3:/x", "expected"):
            for action in "backup", "restore":
                tool.run("cluster", action, location, node=node, code=2, says=says)
        tool.run("cluster", "backup", "s3://bucket/x", node=node, code=2, says="AWS_ACCESS_KEY_ID")
        for location in "minio:bkt/x", "minio1:9000/x", "s3//bkt/x", "arn:aws:s3:::bkt/x":
            for command in ("cluster", "backup"), ("cluster", "restore"), ("data", "export"):
                tool.run(*command, location, node=node, code=2, says="s3://BUCKET")
        tool.run("data", "export", "s3://bucket/x", node=node, code=2, says="cluster backup")
        tool.run("data", "verify", "-", stdin=tool.run("data", "export", "-", node=node), says="keys 1,")
        for location in "monday", "series", "monday/backup.rdb":
            tool.run("data", "verify", location, says="the backup is complete")
            tool.run("data", "dump", location, code=5, says="is a backup")
            tool.run("data", "repair", location, code=5, says="is a backup")
            node.client().flushall()
            tool.run("data", "import", location, node=node, says="1 key copied")

        ports = [f"--bind={HOST}", f"--resp-port={free_port()}", "--memcached-port=0", "--http-port=0"]
        peers = [f"--peer-port={(port := free_port())}", f"--peers={HOST}:{port}", "--node-id=one"]
        tool.run(*ports, *peers, "--data-dir=monday", code=5, says="cluster restore monday")
        tool.run(*ports, "--data-dir=series", code=5, says="cluster restore series")
        tool.run(*ports, "--data-dir=s3://bucket/x", code=5, says="must be local")
        equal((tool.names("."), tool.names("monday")), (["monday", "series"], ["backup.rdb"]))

        with Node(config) as loaded:
            equal(loaded.process.terminate(), 0)
            shutil.rmtree(loaded.directory)
            shutil.copytree(tool.directory / "monday", loaded.directory)
            loaded.restart()
            client = loaded.client()
            equal(client.get("greeting"), b"hello")
            client.set("greeting", "changed")
            tool.run("cluster", "backup", "tuesday", "--max-age=1d", node=loaded)
            eventually((loaded.directory / "last-backup.json").exists, WAIT_MAX_S, "the report is on disk")
            client.save()
            loaded.restart()
            client = loaded.client()
            equal((client.get("greeting"), client.info()["backup_max_age_sec"]), (b"changed", 86_400))
            loaded.process.terminate()
            tool.run("data", "verify", str(loaded.directory), says="nothing is missing")


@contextlib.contextmanager
def seaweedfs(tool: Tool) -> Iterator[tuple[str, str]]:
    """An S3 server on loopback with the bucket `bucket`. Yields its HTTP and its HTTPS URL."""
    weed, directory = os.environ.get("SEAWEEDFS", ""), tool.directory / "weed"
    if not os.path.exists(weed):
        raise Skipped("SeaweedFS is not installed")
    directory.mkdir()
    identity = {"name": "backup", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem"
    extensions = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=critical,CA:FALSE"]
    command = [*certificate.split(), "-subj", "/CN=s3", *extensions]
    subprocess.run(command, cwd=directory, check=True, capture_output=True)
    # Each part also listens on its port plus 10,000, which `free_port` has checked.
    ports = {name: free_port() for name in ("master.port", "volume.port", "filer.port", "s3.port", "s3.port.https")}
    command = [weed, "server", f"-ip={HOST}", f"-ip.bind={HOST}", "-dir=.", "-master.telemetry=false", "-s3"]
    command += ["-s3.config=s3.json", "-s3.cert.file=cert.pem", "-s3.key.file=key.pem", "-s3.port.iceberg=0"]
    command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-master.electionTimeout=1s"]
    command += ["-master.volumeSizeLimitMB=100", "-volume.max=30", "-volume.minFreeSpace=0"]
    command += [f"-{name}={port}" for name, port in ports.items()]
    server = ServerProcess(command, directory / "output", env={"HOME": str(directory)}, cwd=directory)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def stores_a_file() -> object:
        url = f"http://{HOST}:{ports['filer.port']}/buckets/bucket/stray"
        with contextlib.suppress(OSError), socket.create_connection((HOST, ports["s3.port.https"])):
            return direct.open(urllib.request.Request(url, b"x" * 10_000, method="PUT"), timeout=WAIT_MAX_S).read()
        return None

    try:
        server.wait_until_ready(stores_a_file, WAIT_MAX_S)
        yield f"http://{HOST}:{ports['s3.port']}", f"https://{HOST}:{ports['s3.port.https']}"
    finally:
        server.send_signal(signal.SIGKILL)
        server.wait_for_exit()


def goes_to_s3(velodrome: str) -> None:
    with (
        tool_in_scratch(velodrome) as tool,
        seaweedfs(tool) as (http, https),
        Cluster(velodrome, shards=1, primaries="together") as cluster,
        Node(NodeConfig(velodrome=velodrome)) as standalone,
    ):
        nowhere, series = tool.env["AWS_ENDPOINT_URL"], "s3://bucket/a b+ü/"
        (tool.directory / ".aws").mkdir()
        profile = f"[ops]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}\n"
        (tool.directory / ".aws/credentials").write_text(profile)
        tool.env |= {"AWS_ENDPOINT_URL": http, "AWS_PROFILE": "ops"}
        client, node = cluster[0].client(), cluster[1]
        for day in range(3):
            client.set("day", day)
            text = tool.run("cluster", "backup", series, "--keep=2", node=node).decode()
            equal("Deleted" in text, day == 2, text)
        tool.run("data", "verify", text.split("Deleted ")[1].rstrip(".\n"), code=5, says="has no backup.rdb")
        client.flushall()
        tool.run("cluster", "restore", series, node=node)
        equal(client.get("day"), b"2")
        check_round_trip(tool, node, "s3://bucket/all")

        # More than one part, over TLS.
        client, node = standalone.client(), standalone
        values = {f"large:{number}".encode(): random.Random(number).randbytes(1 << 20) for number in range(9)}
        for key, value in values.items():
            client.set(key, value)
        monday = ["s3://bucket/monday", f"--s3-endpoint={https}"]
        tool.run("cluster", "backup", *monday, node=node, code=5, says="AWS_CA_BUNDLE")
        env = {"AWS_CA_BUNDLE": "weed/cert.pem", "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET + "\n"}
        env["AWS_PROFILE"] = "none"
        tool.run("cluster", "backup", *monday, node=node, env=env, says="s3://bucket/monday/backup.rdb")
        tool.run("cluster", "backup", *monday, node=node, env=env, code=1, says="already has a backup")
        client.flushall()
        tool.run("cluster", "restore", *monday, node=node, env=env)
        assert all(client.get(key) == value for key, value in values.items())

        wrong = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": "wrong"}
        tool.run("cluster", "backup", "s3://bucket/x", node=node, env=wrong, code=5, says="AWS_SECRET_ACCESS_KEY")
        tool.run("data", "verify", "s3://missing/x", code=5, says="Create the bucket")
        tool.run("cluster", "backup", "s3://bucket/x", f"--s3-endpoint={nowhere}", node=node, code=5, says=nowhere)
        equal(node.client().info("persistence")["backup_last_status"], "err")
        equal(tool.names("."), [".aws", "weed"], "nothing is written locally")
