"""`velodrome data import` from a real Redis and a real memcached: values, client flags and TTLs are preserved."""

import subprocess

import memcached_differential as differential
from clients.checks.memcached import Oracle
from harness import Skipped, check, equal
from node import Node, NodeConfig


def run_import(node, source, *flags):
    if not node.is_velodrome:
        raise Skipped("Redis has no import command")
    command = [node.config.velodrome, "data", "import", source, "--connect", f"{node.host}:{node.port}", *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


@check
def import_from_redis(node):
    redis = Node(NodeConfig())
    try:
        source = redis.client()
        source.mset({f"k{i}": i for i in range(3000)})
        source.set("brief", "v", ex=1000)
        source.hset("h", mapping={"a": 1, "b": 2})
        source.expire("h", 1000)
        source.rpush("list", 1, 2)
        source.zadd("z", {"a": 1.5})
        source.xadd("events", {"a": 1}, id="5-1")
        source.xgroup_create("events", "g", id="0")
        source.function_load("#!lua name=lib\nredis.register_function('five', function() return 5 end)")
        output = run_import(node, f"redis://{redis.host}:{redis.port}")
        assert "3,005 keys copied" in output and "1 function library copied" in output, output
        check_keys(node)
        node.client().flushall()
        node.client().function_flush()
        source.save()
        path = f"{source.config_get('dir')['dir']}/{source.config_get('dbfilename')['dbfilename']}"
        assert "3,005 keys copied" in run_import(node, path)
        check_keys(node)
    finally:
        redis.close()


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
def import_from_memcached(node):
    host, port = Oracle.get()
    connection = differential.Connection((host, port))
    connection.call("flush_all\r\n")
    for i in range(300):
        connection.call(f"set m{i} {i} 1000 2\r\nab\r\n")
    output = run_import(node, f"memcached://{host}:{port}")
    # Other checks may have left some.
    assert int(output.split()[0]) >= 300, output
    client = node.client()
    version, ttl_ms, flags, value = client.execute_command("GETITEM", "m299")
    assert 900_000 < ttl_ms <= 1_000_000 and version, (ttl_ms, version)
    equal((flags, value), (299, b"ab"))
    with Node(node.config, ["--memcached-database=3"]) as shared:
        shared.client().set("m299", "of a Redis client")
        for words in [], ["--verify"]:
            run_import(shared, f"memcached://{host}:{port}", *words)
        equal([shared.client(db=it).get("m299") for it in (0, 3)], [b"of a Redis client", b"ab"])
