"""`velodrome data import --follow` and `data export`, with a real Redis 8 on the other side."""

import contextlib
import os
import random
import signal
import subprocess

from harness import Skipped, check, equal, eventually
from node import Node, NodeConfig

WAIT_MAX_S = 30


def redis_8(node, *flags):
    program = os.environ.get("REDIS_8", "")
    if not node.is_velodrome or not os.path.exists(program):
        raise Skipped("needs Velodrome and Redis 8")
    return Node(NodeConfig(redis=program), ["--repl-diskless-sync-delay", "0", *flags])


def data_command(node, *words):
    return [node.config.velodrome, "data", *words, "--connect", f"{node.host}:{node.port}"]


@contextlib.contextmanager
def following(node, redis):
    """Follows while the block runs. Then the follower must stop cleanly, and both sides must be equal."""
    command = data_command(node, "import", f"redis://{redis.host}:{redis.port}", "--follow")
    follower = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        eventually(lambda: redis.client().info()["connected_slaves"], WAIT_MAX_S, "the follower connects")
        yield follower
        redis.client().set("last", 1)
        eventually(lambda: node.client().get("last") or follower.poll() is not None, WAIT_MAX_S, "it catches up")
        follower.send_signal(signal.SIGINT)
        output, _ = follower.communicate(timeout=WAIT_MAX_S)
        equal(follower.returncode, 0, output)
        equal(contents(node), contents(redis))
    finally:
        follower.kill()


def contents(server):
    """The value of each key in the first two databases, and whether it expires."""
    found = {}
    for database in (0, 1):
        client = server.client(db=database)
        readers = {
            b"string": client.get,
            b"hash": lambda key, it=client: {
                field: (value, it.hpttl(key, field)[0] > 0) for field, value in it.hgetall(key).items()
            },
            b"list": lambda key, it=client: it.lrange(key, 0, -1),
            b"set": client.smembers,
            b"zset": lambda key, it=client: it.zrange(key, 0, -1, withscores=True),
            b"stream": lambda key, it=client: (it.xrange(key), [group["pending"] for group in it.xinfo_groups(key)]),
        }
        for key in client.scan_iter(count=1000):
            found[database, key] = readers[client.type(key)](key), client.pttl(key) > 0
    return found


def write_at_random(server, rng, count):
    """Writes of every type, some of which Velodrome does not know."""
    pipeline = server.client().pipeline(transaction=False)
    for _ in range(count):
        a, b = rng.randrange(20), rng.randrange(20)
        lines = rng.choice([
            f"SET s{a} {b}", f"SET s{a} {b} EX 1000", f"INCR s{a}", f"DEL s{a} l{b}", f"RENAME s{a} s{b}",
            f"RPUSH l{a} {b}", f"LMOVE l{a} l{b} LEFT RIGHT", f"SADD set{a} {b}", f"SUNIONSTORE set{a} set{b}",
            f"HINCRBY h{a} {b} 1", f"HEXPIRE h{a} 1000 FIELDS 1 {b}", f"ZINCRBY z{a} 1.5 {b}", f"EXPIRE z{a} 1000",
            f"XADD x{a} * f {b}", f"XGROUP CREATE x{a} g 0", f"XREADGROUP GROUP g ann COUNT 1 STREAMS x{a} >",
            f"XTRIM x{a} MAXLEN 5 DELREF", f"BITOP DIFF bits{a} s{a} s{b}", f"MOVE set{a} 1",
            f"MULTI;INCR s{a};SELECT 1;INCR s{b};SELECT 0;EXEC",
        ])  # fmt: skip
        for line in lines.split(";"):
            pipeline.execute_command(*line.split())
    pipeline.response_callbacks = {}
    pipeline.execute(raise_on_error=False)


@check
def follow_random_writes_across_lost_links(node):
    rng = random.Random(1)
    with redis_8(node, "--repl-backlog-size", "100kb") as redis:
        source = redis.client()
        write_at_random(redis, rng, 1000)
        source.set("doomed", 1)
        with following(node, redis) as follower:
            eventually(lambda: node.client().get("doomed"), WAIT_MAX_S, "the snapshot arrives")
            write_at_random(redis, rng, 1000)
            eventually(lambda: source.wait(1, 100), WAIT_MAX_S, "the follower acknowledges")
            source.client_kill_filter(_type="replica")
            write_at_random(redis, rng, 100)
            eventually(lambda: source.info()["sync_partial_ok"], WAIT_MAX_S, "it resumes")
            # More than the backlog holds.
            follower.send_signal(signal.SIGSTOP)
            source.client_kill_filter(_type="replica")
            source.delete("doomed")
            source.set("large", "x" * 500_000)
            write_at_random(redis, rng, 1000)
            follower.send_signal(signal.SIGCONT)
            eventually(lambda: source.info()["sync_full"] == 2, WAIT_MAX_S, "it synchronises again")
            write_at_random(redis, rng, 1000)


@check
def follow_keeps_keys_that_are_renewed_during_the_snapshot(node):
    with redis_8(node, "--rdb-key-save-delay", "3000000") as redis:
        source = redis.client()
        source.hset("session", mapping={"user": "ann", "visits": 1})
        source.pexpire("session", 2500)
        with following(node, redis):
            eventually(lambda: source.info()["rdb_bgsave_in_progress"], WAIT_MAX_S, "the snapshot begins")
            source.hincrby("session", "visits")
            source.expire("session", 3600)


@check
def follow_fails_when_the_source_is_gone(node):
    with redis_8(node) as redis:
        redis.client().set("a", 1)
        command = data_command(node, "import", f"redis://{redis.host}:{redis.port}", "--follow")
        follower = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
        eventually(lambda: node.client().get("a"), WAIT_MAX_S, "the snapshot arrives")
    _, output = follower.communicate(timeout=WAIT_MAX_S)
    assert follower.returncode == 1 and "may be missing" in output, output


@check
def export_loads_into_redis_and_back(node):
    with redis_8(node) as redis:
        write_at_random(node, random.Random(2), 2000)
        expected = contents(node)
        for reader in ("valkey", "redis8"):
            path = redis.directory / f"{reader}.rdb"
            subprocess.run(data_command(node, "export", path, "--for", reader), check=True, capture_output=True)
            node.client().flushall()
            subprocess.run(data_command(node, "import", path), check=True, capture_output=True)
            equal(contents(node), expected, reader)
        with redis_8(node, "--dir", str(redis.directory), "--dbfilename", "redis8.rdb") as loaded:
            equal(contents(loaded), expected)
        command = data_command(node, "export", redis.directory / "7.rdb")
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        assert done.returncode == 1 and "--for redis8" in done.stderr, done.stderr
        with Node(NodeConfig(), ["--dir", str(redis.directory), "--dbfilename", "7.rdb"]) as redis_7:
            equal(redis_7.client().dbsize(), node.client().dbsize())
