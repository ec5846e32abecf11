"""`velodrome data import`: the keys of a real Redis and of a real memcached.

Owns what is in the other cache and what must arrive. Invariant: values, hashes, client flags and times to
live arrive; types that Velodrome does not have are counted. Cost: a second.
"""

import subprocess

import memcached_histories as histories
from checks.memcached import Oracle
from harness import Skipped, check, equal, eventually
from node import Node, Shape


def run_import(node, source, *flags):
    if not node.is_velodrome:
        raise Skipped("Redis imports nothing")
    command = [node.shape.velodrome, "data", "import", source, "--connect", f"{node.host}:{node.port}", *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


@check
def keys_of_redis(node):
    other = Node(Shape())
    try:
        source = other.client()
        source.mset({f"k{i}": i for i in range(3000)})
        source.set("brief", "v", ex=1000)
        source.hset("h", mapping={"a": 1, "b": 2})
        source.expire("h", 1000)
        source.rpush("list", 1, 2)
        source.zadd("z", {"a": 1.5})
        source.xadd("events", {"a": 1}, id="5-1")
        source.xgroup_create("events", "g", id="0")
        source.function_load("#!lua name=lib\nredis.register_function('five', function() return 5 end)")
        told = run_import(node, f"redis://{other.host}:{other.port}")
        assert "3,005 keys copied" in told and "1 library of functions copied" in told, told
        check_keys(node)
        node.client().flushall()
        node.client().function_flush()
        source.save()
        path = f"{source.config_get('dir')['dir']}/{source.config_get('dbfilename')['dbfilename']}"
        assert "3,005 keys copied" in run_import(node, path)
        check_keys(node)
    finally:
        other.close()


def check_keys(node):
    client = node.client()
    equal(client.get("k2999"), b"2999")
    equal(client.hgetall("h"), {b"a": b"1", b"b": b"2"})
    equal(client.lrange("list", 0, -1), [b"1", b"2"])
    equal(client.zrange("z", 0, -1, withscores=True), [(b"a", 1.5)])
    equal(client.xreadgroup("g", "c", {"events": ">"}), [[b"events", [(b"5-1", {b"a": b"1"})]]])
    equal(client.fcall("five", 0), 5)
    assert 900 < client.ttl("brief") <= 1000 and 900 < client.ttl("h") <= 1000


@check
def changes_of_redis(node):
    if not node.is_velodrome:
        raise Skipped("Redis imports nothing")
    other, here = Node(Shape()), node.client()
    source = other.client()
    source.mset({f"k{i}": i for i in range(3000)})
    command = [node.shape.velodrome, "data", "import", f"redis://{other.host}:{other.port}", "--follow"]
    command += ["--connect", f"{node.host}:{node.port}"]
    follower = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        eventually(lambda: here.dbsize() == 3000, 20, "the keys are there")
        # Redis replicates what scripts and transactions do, and when keys expire.
        source.eval("redis.call('incr', 'k1') redis.call('rpush', 'list', 1, 2)", 0)
        with source.pipeline() as transaction:
            transaction.set("brief", "v", ex=1000).delete("k2").incr("k1").execute()
        source.execute_command("SELECT", 3)
        source.set("elsewhere", "v" * 100_000)
        eventually(lambda: node.client(db=3).get("elsewhere"), 20, "the last change is there")
        equal(here.mget("k1", "k2"), [b"3", None])
        equal(here.lrange("list", 0, -1), [b"1", b"2"])
        assert 900 < here.ttl("brief") <= 1000
    finally:
        other.close()
    told, _ = follower.communicate(timeout=20)
    equal(follower.returncode, 0, told)
    assert "3,000 keys copied" in told and "All of them are here" in told, told


@check
def keys_of_memcached(node):
    host, port = Oracle.get()
    peer = histories.Peer((host, port))
    peer.ask("flush_all\r\n")
    for i in range(300):
        peer.ask(f"set m{i} {i} 1000 2\r\nab\r\n")
    told = run_import(node, f"memcached://{host}:{port}")
    # Other checks may have left some.
    assert int(told.split()[0]) >= 300, told
    client = node.client()
    version, ttl_ms, flags, value = client.execute_command("GETITEM", "m299")
    assert 900_000 < ttl_ms <= 1_000_000 and version, (ttl_ms, version)
    equal((flags, value), (299, b"ab"))
