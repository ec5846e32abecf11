"""Several applications on one server: invalidation by pattern, reserves, and memcached beside Redis."""

import contextlib
import subprocess
from typing import Any

import pymemcache  # type: ignore[import-not-found, unused-ignore]
import redis  # type: ignore[import-not-found, unused-ignore]

from cluster.job_queues import primary_of
from cluster.operating import doctor, http_get
from cluster.topologies import everywhere
from harness import equal, eventually, raises
from node import Cluster, Node, NodeConfig

VALUE = "x" * 1000
RESERVE_FLAGS = ["--max-memory=48mb", "--reserve-databases=2=30%"]
SESSIONS = 8000


def put(client: Any, prefix: str, numbers: range, value: str = "x", ttl_s: int | None = None) -> None:
    for start in numbers[::500]:
        pipeline = client.pipeline(transaction=False)
        for number in range(start, min(start + 500, numbers.stop)):
            pipeline.set(f"{prefix}{number}", value, ex=ttl_s)
        pipeline.execute()


def remove(client: Any, *options: object, cursor: int = 0) -> tuple[int, int]:
    """Runs RM to the end, and returns its calls and its deletions."""
    deleted = 0
    for calls in range(1, 10_000):
        text, count = client.execute_command("RM", cursor, *options)
        cursor, deleted = int(text), deleted + count
        if not cursor:
            return calls, deleted
    raise AssertionError("the loop does not end")


def patterns(node: Node, _: list[Node]) -> None:
    client = node.client()
    for prefix, count in ("page:", 40_000), ("a[1]:", 300), ("{tag}:", 50), ("b:", 1500):
        put(client, prefix, range(count))
    client.hset("b:hash", "f", 1)
    cursor = None
    pages: list[list[bytes]] = []
    while cursor != 0 and len(pages) < 100:
        cursor, page = client.scan(cursor or 0, r"a\[1\]:*")
        pages.append(page)
    equal(sorted(key for page in pages for key in page), sorted(b"a[1]:%d" % it for it in range(300)))
    equal((len(client.keys("{tag}:*")), len(client.keys("*:1?"))), (50, 40))
    equal(remove(client, "MATCH", "{tag}:*"), (1, 50))
    equal(remove(client, "MATCH", "b:*", "TYPE", "hash")[1], 1)

    client.execute_command("ACL", "SETUSER", "app", "reset", "on", ">app", "~b:*", "+@all")
    app = node.client(username="app", password="app")
    raises(redis.exceptions.NoPermissionError, "this user may not delete all keys", remove, app, "COUNT", 100_000)
    equal(client.dbsize(), 41_800)
    eventually(lambda: any(it["reason"] == "key" for it in client.acl_log()), 10, "ACL LOG has the denial")
    [(cursor, in_multi)] = app.pipeline().execute_command("RM", 0, "MATCH", "b:*", "COUNT", 10).execute()
    cursor, in_script = app.eval("return redis.call('RM', ARGV[1], 'MATCH', 'b:*', 'COUNT', 10)", 0, cursor)
    equal(in_multi + in_script + remove(app, "MATCH", "b:*", cursor=int(cursor))[1], 1500)
    client.execute_command("ACL", "SETUSER", "two", "reset", "on", ">two", "~page:*", "+@all", "(~a* +unlink)")
    equal((remove(node.client(username="two", password="two"))[1], client.dbsize()), (40_300, 0))


def a_loop_outlives_a_failover(velodrome: str) -> None:
    with Cluster(velodrome) as cluster:
        primary = primary_of(cluster, "key")
        client = next(it for it in cluster.nodes if it is not primary).client()
        put(client, "old:", range(5000))
        put(client, "other:", range(100))
        cursor = int(client.execute_command("RM", 0, "MATCH", "old:*")[0])
        primary.process.kill()

        def finishes() -> bool:
            with contextlib.suppress(redis.RedisError):
                return bool(remove(client, "MATCH", "old:*", cursor=cursor))
            return False

        eventually(finishes, 60, "the loop ends")
        equal((client.keys("old:*"), client.dbsize()), ([], 100))


def survives_a_flood(node: Node, first: int = 0) -> None:
    put(node.client(db=0), "crawl:", range(first, first + 80_000), VALUE, 10_000)
    equal(node.client(db=2).exists(*(f"session:{it}" for it in range(SESSIONS))), SESSIONS)


def reserves_hold(velodrome: str) -> None:
    for shards, policy in (4, None), (1, "allkeys-lfu"), (2, "s3fifo"), (2, "volatile-ttl"):
        flags = RESERVE_FLAGS + ([f"--eviction={policy}"] if policy else [])
        with Node(NodeConfig(velodrome, shards=shards), flags, http=True) as node:
            sessions = node.client(db=2)
            put(sessions, "session:", range(SESSIONS), VALUE, 1000)
            survives_a_flood(node)
            # Above its reserve it takes what it can get, and gives that back.
            put(sessions, "more:", range(50_000), VALUE, 1000)
            put(node.client(), "crawl:", range(80_000), VALUE, 10_000)
            figures = sessions.info("keyspace")["memory_db2"]
            assert figures["evicted"], figures
            assert 0.95 < figures["bytes"] / figures["reserve"] < 2, (policy, figures)
            assert 'velodrome_database_reserve_bytes{db="2"}' in http_get(node, "/metrics")[1]
            raises(redis.ResponseError, "90% of max-memory", sessions.config_set, "reserve-databases", "2=50%,3=1gb")


def a_reserve_holds_after_a_failover(velodrome: str) -> None:
    with Cluster(velodrome, flags=lambda _: RESERVE_FLAGS[:1]) as cluster:
        primary = primary_of(cluster, "key")
        node = next(it for it in cluster.nodes if it is not primary)
        node.client().config_set("reserve-databases", "2=30%")
        put(node.client(db=2), "session:", range(SESSIONS), VALUE, 1000)
        survives_a_flood(node)
        primary.process.terminate()
        survives_a_flood(node, 80_000)


def memcached_has_its_own_user_and_database(velodrome: str) -> None:
    flags = ["--memcached-database=4", "--memcached-user=legacy"]
    with Node(NodeConfig(velodrome, shards=2, password="secret"), flags, http=True) as node:
        admin, own = node.client(), node.client(db=4)
        memcached = pymemcache.Client((node.host, node.memcached_port), default_noreply=False)
        raises(pymemcache.MemcacheError, "", memcached.get, "old:a")
        admin.execute_command("ACL", "SETUSER", "legacy", "on", "~old:*", "+@all")
        admin.set("old:a", "of Redis")
        equal((memcached.get("old:a"), memcached.set("old:a", "mine"), own.get("old:a")), (None, True, b"mine"))
        raises(pymemcache.MemcacheError, "", memcached.set, "other", 1)
        memcached.flush_all()
        equal((own.dbsize(), admin.get("old:a")), (0, b"of Redis"))
        raises(redis.AuthenticationError, "", node.client(password=None).ping)
        raises(redis.AuthenticationError, "", node.client(username="legacy", password="any").ping)
        (node.directory / "password").write_text("secret")
        assert "memcached port is open" in doctor(velodrome, node, f"--password-file={node.directory}/password")
    for flags, expected in [
        (["--memcached-user=default"], "would open everything"),
        (["--memcached-user=legacy", "--bind=192.0.2.1", "--requirepass=secret"], "set memcached-port explicitly"),
    ]:
        done = subprocess.run([velodrome, *flags], check=False, capture_output=True, text=True, timeout=20)
        assert done.returncode and expected in done.stderr, done


def the_doctor_names_the_cause(velodrome: str) -> None:
    with Node(NodeConfig(velodrome, shards=2), ["--max-memory=32mb", "--alert-p99-ms=1"], http=True) as node:
        client = node.client()
        for turn in range(8):
            missing = [
                it for it, value in enumerate(client.mget(f":1:catalog:{it}" for it in range(3000))) if not value
            ]
            client.mset({f":1:catalog:{it}": VALUE for it in [0, *missing]})
            put(client, ":1:crawler:", range(turn * 25_000, turn * 25_000 + 5000 * (1 + turn % 2 * 6)), VALUE)
        client.execute_command("ACL", "SETUSER", "reports", "on", ">reports", "~*", "+@all")
        heavy = node.client(username="reports", password="reports")
        spin = "local began = os.clock() while os.clock() < began + 0.05 do end"
        for number in range(40):
            heavy.eval(spin, 1, number)
        text = " ".join(doctor(velodrome, node).split())
        for expected in "Keys that begin with ':1:crawler:'", "s3fifo", "--keep-databases", "The user reports takes":
            assert expected in text, text
        assert 'velodrome_user_command_seconds_total{user="reports"}' in http_get(node, "/metrics")[1]


CHECKS = {
    "patterns": everywhere(patterns),
    "RM through a failover": a_loop_outlives_a_failover,
    "reserves": reserves_hold,
    "a reserve after a failover": a_reserve_holds_after_a_failover,
    "memcached": memcached_has_its_own_user_and_database,
    "the doctor": the_doctor_names_the_cause,
}
