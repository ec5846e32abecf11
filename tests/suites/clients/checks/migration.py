"""Moving in and out: `velodrome data import` and `data export`, with a real Redis 8 or Valkey on the other side."""

import contextlib
import os
import random
import shutil
import signal
import subprocess
import time

from harness import Skipped, check, equal, eventually
from node import Cluster, Node, NodeConfig

WAIT_MAX_S = 30
PEERS = ("REDIS_8", "VALKEY")


def peer(node, name, *flags):
    program = os.environ.get(name, "")
    if not node.is_velodrome or not os.path.exists(program):
        raise Skipped(f"needs Velodrome and {name}")
    return Node(NodeConfig(redis=program), ["--repl-diskless-sync-delay", "0", *flags])


def redis_8(node, *flags):
    return peer(node, "REDIS_8", *flags)


def run_data(node, *words):
    """The exit code and the output of a `data` command."""
    done = subprocess.run(data_command(node, *words), check=False, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def succeeds(node, *words):
    code, output = run_data(node, *words)
    equal(code, 0, output)


def data_command(node, *words):
    return [node.config.velodrome, "data", *words, "--connect", f"{node.host}:{node.port}"]


@contextlib.contextmanager
def following(node, redis, through=None):
    """Follows while the block runs. Then the follower must stop cleanly, and both sides must be equal."""
    command = data_command(through or node, "import", f"redis://{redis.host}:{redis.port}", "--follow")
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
        succeeds(node, "import", f"redis://{redis.host}:{redis.port}", "--verify")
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
    """Writes of every type. Each server rejects those that only another one knows."""
    pipeline = server.client().pipeline(transaction=False)
    for _ in range(count):
        a, b = rng.randrange(20), rng.randrange(20)
        lines = rng.choice([
            f"SET s{a} {b}", f"SET s{a} {b} EX 1000", f"INCR s{a}", f"DEL s{a} l{b}", f"RENAME s{a} s{b}",
            f"RPUSH l{a} {b}", f"LMOVE l{a} l{b} LEFT RIGHT", f"SADD set{a} {b}", f"SUNIONSTORE set{a} set{b}",
            f"HINCRBY h{a} {b} 1", f"HEXPIRE h{a} 1000 FIELDS 1 {b}", f"ZINCRBY z{a} 1.5 {b}", f"EXPIRE z{a} 1000",
            f"XADD x{a} * f {b}", f"XGROUP CREATE x{a} g 0", f"XREADGROUP GROUP g ann COUNT 1 STREAMS x{a} >",
            f"XTRIM x{a} MAXLEN 5 DELREF", f"BITOP DIFF bits{a} s{a} s{b}", f"MOVE set{a} 1",
            f"XACKDEL x{a} g ACKED IDS 1 {b}", f"XADD x{a} IDMP p {b} * f {b}", f"XADD x{a} ACKED MAXLEN ~ 1 * f {b}",
            f"XADD x{a} 1-{b} f v;XCLAIM x{a} g bob 0 1-{b} FORCE;XNACK x{a} g FAIL IDS 1 1-{b}",
            f"XREADGROUP GROUP g bob COUNT 1 CLAIM 0 STREAMS x{a} >", f"XDELEX x{a} DELREF IDS 1 1-{b}",
            f"INCREX s{a} UBOUND 15 SATURATE EX 1000", f"HSETEX h{a} XX EX 1000 FIELDS 1 {b} 1", f"SPOP set{a}",
            f"HGETEX h{a} PERSIST FIELDS 1 {b}", f"PFADD p{a} {b}", f"GEOADD z{a} {a} {b} {b}", f"COPY l{a} l{b} DB 1",
            f"PUBLISH news {b}",
            f"MULTI;INCR s{a};SELECT 1;INCR s{b};SELECT 0;EXEC", f"XADD x{a} MAXLEN ~ 2 LIMIT 200 * f {b}",
        ])  # fmt: skip
        for line in lines.split(";"):
            pipeline.execute_command(*line.split())
    pipeline.response_callbacks = {}
    pipeline.execute(raise_on_error=False)


@check
def follow_random_writes_across_lost_links(node):
    for seed, name in enumerate(PEERS):
        node.client().flushall()
        with peer(node, name, "--repl-backlog-size", "100kb") as redis:
            follow_across_lost_links(node, redis, random.Random(seed))
            with peer(node, name, "--replicaof", redis.host, str(redis.port)) as replica:
                eventually(lambda it=replica: it.client().info()["master_link_status"] == "up", WAIT_MAX_S, "it synchronises")
                equal(contents(node), contents(replica), f"a replica of {name}")


def follow_across_lost_links(node, redis, rng):
    source = redis.client()
    write_at_random(redis, rng, 1000)
    source.set("doomed", 1)
    with following(node, redis) as follower:
        eventually(lambda: node.client().get("doomed"), WAIT_MAX_S, "the snapshot arrives")
        # The patterns of SORT may name any key, so its result is repaired.
        source.pipeline().rpush("unsorted", 2, 1).sort("unsorted", store="sorted").execute()
        write_at_random(redis, rng, 1000)
        eventually(lambda: source.wait(1, 100), WAIT_MAX_S, "the follower acknowledges")
        source.client_kill_filter(_type="replica")
        write_at_random(redis, rng, 100)
        eventually(lambda: source.info()["sync_partial_ok"], WAIT_MAX_S, "it resumes")
        # More than the backlog holds.
        follower.send_signal(signal.SIGSTOP)
        source.client_kill_filter(_type="replica")
        source.delete("doomed")
        source.set("large", "x" * 2_000_000, ex=1000)
        write_at_random(redis, rng, 1000)
        follower.send_signal(signal.SIGCONT)
        eventually(lambda: source.info()["sync_full"] == 2, WAIT_MAX_S, "it synchronises again")
        write_at_random(redis, rng, 2000)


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
def follow_moves_keys_between_databases(node):
    with redis_8(node) as redis:
        source = redis.client()
        source.set("moved", 1)
        with following(node, redis):
            eventually(lambda: node.client().get("moved"), WAIT_MAX_S, "the snapshot arrives")
            source.pipeline(transaction=False).rpush("list", 1).move("moved", 1).swapdb(0, 1).execute()
            source.pipeline().move("moved", 1).swapdb(0, 1).swapdb(1, 0).execute()


@check
def follow_outlasts_the_node_that_it_feeds(node):
    with redis_8(node) as redis, Cluster(node.config.velodrome) as cluster:
        source, rng = redis.client(), random.Random(4)
        source.set("first", 1)
        with following(cluster[1], redis, through=cluster[0]):
            eventually(lambda: cluster[1].client().get("first"), WAIT_MAX_S, "the snapshot arrives")
            write_at_random(redis, rng, 500)
            cluster[0].process.kill()
            write_at_random(redis, rng, 500)


@check
def long_stream_values_move_between_all_releases(node):
    """Redis 8.8 and Valkey 9.1 have changed the back length of listpack entries of 2^14 - 1 and 2^21 - 1 bytes."""
    lengths = [(1 << bits) - 6 + step for bits in (7, 14, 21) for step in (-1, 0, 1)]
    for reader, name in (("redis8", "REDIS_8"), ("valkey", "VALKEY"), ("redis7", None)):
        def start(*flags, name=name):
            return peer(node, name, *flags) if name else Node(NodeConfig(), list(flags))

        with start() as redis:
            for length in lengths:
                redis.client().xadd("stream", {"field": "x" * length})
            node.client().flushall()
            succeeds(node, "import", f"redis://{redis.host}:{redis.port}")
            succeeds(node, "export", redis.directory / "back.rdb", "--for", reader)
            with start("--dir", str(redis.directory), "--dbfilename", "back.rdb") as loaded:
                assert loaded.client().xrevrange("stream")[::-1] == redis.client().xrange("stream"), reader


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
        fetch = ["redis-cli", "-h", node.host, "-p", str(node.port), "--rdb", redis.directory / "fetched.rdb"]
        subprocess.run(fetch, check=True, capture_output=True, timeout=WAIT_MAX_S)
        for name, file in (("REDIS_8", "redis8.rdb"), ("REDIS_8", "fetched.rdb"), ("VALKEY", "valkey.rdb")):
            with peer(node, name, "--dir", str(redis.directory), "--dbfilename", file) as loaded:
                equal(contents(loaded), expected, file)
        command = data_command(node, "export", redis.directory / "7.rdb")
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        assert done.returncode == 1 and "--for redis8" in done.stderr, done.stderr
        with Node(NodeConfig(), ["--dir", str(redis.directory), "--dbfilename", "7.rdb"]) as redis_7:
            equal(redis_7.client().dbsize(), node.client().dbsize())


@check
def export_names_what_others_cannot_load(node):
    with peer(node, "VALKEY") as valkey, Node(node.config) as source:
        client, path = source.client(), valkey.directory / "back.rdb"
        loading = ["--dir", str(valkey.directory), "--dbfilename", path.name]
        client.set("plain", 1)
        client.function_load("#!lua name=dialect\nserver.register_function('one', function() return 1 end)")
        fetch = ["redis-cli", "-h", source.host, "-p", str(source.port), "--rdb", path]
        subprocess.run(fetch, check=True, capture_output=True, timeout=WAIT_MAX_S)
        with peer(node, "VALKEY", *loading) as loaded:
            equal(loaded.client().fcall("one", 0), 1)
        client.execute_command("BF.ADD", "seen", "a")
        client.execute_command("JSON.SET", "document", "$", "{}")
        for reader, config in ("redis7", NodeConfig()), ("valkey", valkey.config):
            for flags, says in ([], "Warning"), (["--skip-incompatible"], "Left out"):
                code, text = run_data(source, "export", path, "--for", reader, *flags)
                assert code == 0 and all(it in text for it in (says, ": seen", ": document")), text
                equal(": dialect" in text, reader != "valkey", text)
            with Node(config, loading) as loaded:
                equal(loaded.client().keys(), [b"plain"])


def write_append_only_file(redis, rng):
    """Leaves a base file and an incremental one, in which only a later command keeps a key from expiring."""
    source = redis.client()
    write_at_random(redis, rng, 1000)
    source.bgrewriteaof()
    eventually(lambda: not source.info()["aof_rewrite_in_progress"], WAIT_MAX_S, "the rewrite ends")
    source.function_load("#!lua name=lib\nredis.register_function('one', function() return 1 end)")
    source.pipeline().set("renewed", 1, px=200).expire("renewed", 1000).set("expired", 1, px=200).execute()
    write_at_random(redis, rng, 2000)
    time.sleep(0.2)


@check
def import_append_only_files(node):
    for seed, (name, preamble) in enumerate([("REDIS_8", "yes"), ("REDIS_8", "no"), ("VALKEY", "yes")]):
        flags = ["--appendonly", "yes", "--appendfsync", "always", "--aof-timestamp-enabled", "yes"]
        with peer(node, name, *flags, "--aof-use-rdb-preamble", preamble) as redis:
            write_append_only_file(redis, random.Random(seed))
            directory = redis.directory / "appendonlydir"
            # One file, as before Redis 7, whose last write is torn.
            parts = [*directory.glob("*.base.*"), *directory.glob("*.incr.aof")]
            single = redis.directory / "single.aof"
            single.write_bytes(b"".join(it.read_bytes() for it in parts) + b"*1\r\n$5\r\nMULTI\r\n*1\r\n$8\r\nFLUSHALL\r\n*1")
            for path in (directory, single):
                node.client().flushall()
                node.client().function_flush()
                succeeds(node, "import", path)
                equal(contents(node), contents(redis), f"{name} {path}")
                equal(node.client().fcall("one", 0), 1)
                succeeds(node, "import", path, "--verify")
            single.write_bytes(b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\ngarbage\r\n")
            code, output = run_data(node, "import", single)
            assert code == 4 and "after command 1" in output, output


@check
def start_loads_the_newest_files_of_redis_once(node):
    for name, newest in (("REDIS_8", "AOF"), ("VALKEY", "single AOF"), ("VALKEY", "snapshot")):
        with peer(node, name, "--appendonly", "yes", "--appendfsync", "always") as redis:
            source = redis.client()
            write_append_only_file(redis, random.Random(3))
            source.save()
            if newest == "snapshot":
                source.config_set("appendonly", "no")
            source.set("only in the newest", 1)
            if newest == "snapshot":
                # File times advance in ticks of up to 10 ms.
                time.sleep(0.02)
                source.save()
            before = (redis.directory / "dump.rdb").read_bytes()
            for appendonly in ("yes", "no"):
                with Node(node.config, ["--appendonly", appendonly]) as loaded:
                    loaded.process.kill()
                    for own in loaded.directory.glob("0*"):
                        own.unlink()
                    shutil.copytree(redis.directory / "appendonlydir", loaded.directory / "appendonlydir")
                    shutil.copy2(redis.directory / "dump.rdb", loaded.directory)
                    if newest == "single AOF":
                        # As before Redis 7, and with a torn last write.
                        directory = loaded.directory / "appendonlydir"
                        parts = [*directory.glob("*.base.*"), *directory.glob("*.incr.aof")]
                        (loaded.directory / "appendonly.aof").write_bytes(b"".join(it.read_bytes() for it in parts) + b"*2\r\n$3")
                        shutil.rmtree(directory)
                    loaded.restart()
                    equal(contents(loaded), contents(redis), f"{newest}, appendonly {appendonly}")
                    loaded.client().flushall()
                    loaded.client().save()
                    loaded.restart()
                    equal(loaded.client().dbsize(), 0)
                    equal((loaded.directory / "dump.rdb").read_bytes(), before)
            if newest == "snapshot":
                succeeds(node, "import", redis.directory)
                equal(contents(node), contents(redis))


@check
def start_refuses_data_that_redis_has_since_replaced(node):
    with redis_8(node) as redis, Node(node.config) as own:
        own.client().pipeline(transaction=False).set("side", "node").save().execute()
        own.process.terminate()
        time.sleep(0.02)
        redis.client().set("side", "redis")
        redis.client().save()
        shutil.copy2(redis.directory / "dump.rdb", own.directory)
        command = [node.config.velodrome, f"--data-dir={own.directory}", f"--resp-port={own.port}"]
        command += ["--memcached-port=0", "--http-port=0", "--shards=1"]
        for _ in range(2):
            done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=WAIT_MAX_S)
            assert done.returncode == 5 and "Redis has written" in done.stderr, done.stderr
        for file in own.directory.glob("0*"):
            file.unlink()
        own.restart()
        equal(own.client().get("side"), b"redis")


@check
def keep_adds_only_missing_keys(node):
    with redis_8(node) as redis:
        source, target = redis.client(), node.client()
        for key in ("long", "long and there"):
            source.rpush(key, *["x" * 2000] * 5000)
        source.pipeline().rpush("short", 1).rpush("short and there", 1).execute()
        target.pipeline().rpush("long and there", 2).rpush("short and there", 2).execute()
        # The variable keeps the password off the command line.
        source.config_set("requirepass", "secret")
        env = os.environ | {"VELODROME_IMPORT_URL": f"redis://:secret@{redis.host}:{redis.port}"}
        output = subprocess.run(data_command(node, "import", "--keep"), check=True, capture_output=True, text=True, env=env).stdout
        assert "2 keys copied" in output and "2 not overwritten" in output, output
        equal([target.lrange(key, 0, -1) for key in ("long and there", "short and there", "short")], [[b"2"], [b"2"], [b"1"]])
        equal(target.llen("long"), 5000)


@check
def verify_names_each_difference(node):
    with redis_8(node) as redis:
        url, target = f"redis://{redis.host}:{redis.port}", node.client()
        redis.client().pipeline().mset({"same": 1, "gone": 1, "ttl": 1}).rpush("order", 1, 2).execute()
        redis.client().pfadd("counted", 1)
        succeeds(node, "import", url)
        # This caches the cardinality in the value.
        redis.client().pfcount("counted")
        succeeds(node, "import", url, "--verify")
        target.pipeline().delete("gone").expire("ttl", 100).set("extra", 1).lmove("order", "order").execute()
        code, output = run_data(node, "import", url, "--verify")
        lines = ["1 missing on the node: gone", "1 only on the node: extra", "1 with a different TTL: ttl"]
        equal((code, output.splitlines()[1:]), (1, ["2 equal", *lines, "1 with a different value: order"]))
        equal(target.exists("gone"), 0)


@check
def import_goes_on_after_keys_that_it_cannot_copy(node):
    with redis_8(node) as redis, Node(node.config, ["--value-len-max", "16mb", "--max-memory", "200mb"]) as small:
        source = redis.client()
        for number in range(10):
            source.execute_command("ARSET", f"array{number}", 300, "text", 7, 1.5, "a longer string than the first")
            source.execute_command("ARINSERT", f"ring{number}", number)
            source.set(f"key{number}", number)
        source.set("too long", "x" * (17 << 20))
        source.rpush("compresses well", *["x" * 2000] * 30_000)
        source.save()
        code, output = run_data(small, "import", redis.directory / "dump.rdb")
        assert code == 1 and "20 skipped" in output and "16,777,216 bytes; raise --value-len-max" in output, output
        equal((small.client().dbsize(), small.client().llen("compresses well")), (11, 30_000))
        source.acl_setuser("reports", enabled=True)
        url = f"redis://{redis.host}:{redis.port}"
        for words, keys in ([url, "--follow"], 0), ([url], 11):
            small.client().flushall()
            code, output = run_data(small, "import", *words)
            # Before the summary, which only a plain import reaches.
            warning = output.split("keys copied")[0]
            assert code == 1 and "type array (20): " in warning and "--value-len-max (1): too long" in warning, output
            equal(small.client().dbsize(), keys)
        assert "ACL SETUSER: reports." in output, output
