"""Strings, keys and expiry through redis-py, where a line in the matrix cannot show it."""

import random

from redis.exceptions import ResponseError

from harness import check, equal, eventually, raises


def assert_expires(client, key):
    """Waits until a key with a TTL of a few milliseconds has expired."""
    eventually(lambda: client.get(key) is None, 5, f"{key} expires")
    equal((client.exists(key), client.ttl(key), client.pttl(key)), (0, -2, -2))


@check(protocols=True)
def short_ttls(node, protocol):
    c = node.client(protocol=protocol)
    c.set("k", "v", px=1)
    assert_expires(c, "k")
    c.psetex("k", 1, "v")
    assert_expires(c, "k")
    c.set("k", "v")
    equal(c.pexpire("k", 1), True)
    assert_expires(c, "k")
    c.set("k", "v")
    equal(c.getex("k", px=1), b"v")
    assert_expires(c, "k")
    c.set("k", "old", px=1)
    eventually(lambda: c.set("k", "new", nx=True), 5, "NX succeeds once the key has expired")
    equal((c.get("k"), c.ttl("k")), (b"new", -1))
    c.set("n", "41", px=1)
    eventually(lambda: c.incr("n") == 1 or c.delete("n") < 0, 5, "INCR restarts from zero")
    c.mset({f"brief:{i}": i for i in range(100)})
    with c.pipeline(transaction=False) as pipe:
        for i in range(100):
            pipe.pexpire(f"brief:{i}", 1 + i % 5)
        pipe.execute()
    eventually(lambda: c.dbsize() == 2, 10, "unread items are removed too")


@check(protocols=True)
def many_keys(node, protocol):
    c = node.client(protocol=protocol)
    values = {f"k{i}": f"v{i}" for i in range(1_000)}
    equal(c.mset(values), True)
    equal(c.mget(list(values)), [v.encode() for v in values.values()])
    equal(c.mget("k1", "nothing", "k1"), [b"v1", None, b"v1"])
    equal(c.exists("k1", "k1", "nothing"), 2)
    equal(c.touch("k1", "k2", "nothing"), 2)
    equal(c.unlink("k1", "nothing"), 1)
    equal(c.delete("k2", "k2", "k3"), 2)
    equal(c.dbsize(), 997)
    equal(c.delete(*values), 997)
    c.set("k", "once")
    equal(c.execute_command("MSET", "k", "1", "k", "2"), True)
    equal(c.get("k"), b"2")


@check(protocols=True)
def keyspace(node, protocol):
    c = node.client(protocol=protocol)
    names = ["one", "two", "three", "thirty", "h[x]", "a*b", "back\\slash"]
    c.mset({name: 1 for name in names})
    patterns = {
        "*": names, "t*": ["two", "three", "thirty"], "t?o": ["two"],
        "th[ir]*": ["three", "thirty"],
        "[^t]*": ["one", "h[x]", "a*b", "back\\slash"], "[a-h]*": ["h[x]", "a*b", "back\\slash"],
        "h\\[x\\]": ["h[x]"], "a\\*b": ["a*b"], "back\\\\slash": ["back\\slash"], "": [], "on": [],
        "*e": ["one", "three"], "*hr*e": ["three"],
    }
    for pattern, expected in patterns.items():
        found = sorted(key.decode() for key in c.keys(pattern))
        equal(found, sorted(expected), pattern)
        found = sorted(key.decode() for key in c.scan_iter(match=pattern or None, count=3))
        equal(found, sorted(expected if pattern else names), f"SCAN {pattern}")
    equal((c.type("one"), c.type("nothing")), (b"string", b"none"))
    assert c.randomkey().decode() in names
    equal((c.flushdb(), c.dbsize(), c.randomkey(), c.keys()), (True, 0, None, []))
    c.set("k", 1)
    equal((c.flushall(asynchronous=True), c.dbsize()), (True, 0))


@check(protocols=True)
def scan(node, protocol):
    c = node.client(protocol=protocol)
    names = {f"key:{i}".encode() for i in range(5_000)}
    c.mset({name: 1 for name in names})
    for count in (None, 1, 100, 10_000):
        found = list(c.scan_iter(count=count)) if count != 1 else list(c.scan_iter(count=17))
        equal(set(found), names)
        equal(len(found), len(names), "no key twice while nothing changes")
    equal(set(c.scan_iter(_type="string", count=500)), names)
    equal(list(c.scan_iter(_type="hash", count=5_000)), [])
    cursor, some = c.scan(0, count=10)
    assert isinstance(cursor, int) and len(some) < 5_000
    # Keys that exist throughout the scan are returned, despite concurrent inserts and deletes.
    stable = {name for name in names if name.endswith(b"7")}
    found, cursor, step = set(), 0, 0
    while True:
        cursor, some = c.scan(cursor, count=100)
        found.update(some)
        c.mset({f"new:{step}:{i}": 1 for i in range(50)})
        c.delete(*[name for name in list(names - stable)[step * 40:step * 40 + 40]] or [b"-"])
        step += 1
        if cursor == 0:
            break
        assert step < 10_000, "the cursor does not come back to 0"
    assert stable <= found, f"{len(stable - found)} stable keys were missed"


@check(protocols=True)
def binary_keys_and_values(node, protocol):
    c = node.client(protocol=protocol)
    seed = 20_260
    rng = random.Random(seed)
    every_byte = bytes(range(256))
    pairs = {every_byte: every_byte, b"\r\n": b"$-1\r\n", b"": b"empty key", b"\0": b"\0\0"}
    for length in (1, 15, 16, 255, 256, 1_000, 4_096, 60_000):
        pairs[rng.randbytes(length)] = rng.randbytes(length * 3)
    for key, value in pairs.items():
        equal(c.set(key, value), True)
    for key, value in pairs.items():
        equal(c.get(key), value, f"seed {seed}")
    equal(c.mget(list(pairs)), list(pairs.values()))
    equal(sorted(c.keys()), sorted(pairs))
    equal(sorted(c.scan_iter()), sorted(pairs))
    equal(c.delete(*pairs), len(pairs))


@check(protocols=True)
def large_values(node, protocol):
    c = node.client(protocol=protocol)
    value = random.Random(8).randbytes(8 << 20)
    equal(c.set("large", value), True)
    assert c.get("large") == value
    equal(c.strlen("large"), len(value))
    assert c.getrange("large", 1_000_000, 1_000_099) == value[1_000_000:1_000_100]
    assert c.set("large", value[::-1], get=True) == value
    assert c.mget("large", "nothing", "large") == [value[::-1], None, value[::-1]]
    for length in (65_535, 65_536, 1 << 20, (1 << 20) + 1):
        c.set("middle", value[:length])
        assert c.get("middle") == value[:length], length
    equal(c.append("middle", "tail"), (1 << 20) + 5)
    equal(c.getrange("middle", -5, -1), value[1 << 20:(1 << 20) + 1] + b"tail")
    with c.pipeline(transaction=False) as pipe:
        # The client sends everything before it reads, so the replies must fit in the output buffer limit.
        for i in range(6):
            pipe.set(f"large:{i}", value[: (1 << 20) - i])
            pipe.get(f"large:{i}")
        found = pipe.execute()
    assert [len(v) for v in found[1::2]] == [(1 << 20) - i for i in range(6)]
    equal(c.delete("large", "middle", *[f"large:{i}" for i in range(6)]), 8)


@check(protocols=True)
def databases_are_isolated(node, protocol):
    zero, one = node.client(protocol=protocol), node.client(protocol=protocol, db=1)
    zero.set("k", "zero")
    equal(one.get("k"), None)
    equal((one.set("k", "one"), zero.get("k"), one.get("k")), (True, b"zero", b"one"))
    equal((zero.dbsize(), one.dbsize(), one.keys(), list(one.scan_iter())), (1, 1, [b"k"], [b"k"]))
    equal(node.client(db=15).dbsize(), 0)
    raises(ResponseError, "DB index is out of range", node.client(db=16, protocol=protocol).ping)
    equal((one.flushdb(), zero.get("k"), one.get("k")), (True, b"zero", None))
    one.set("k", "one")
    found = zero.info("keyspace")
    equal((found["db0"]["keys"], found["db1"]["keys"], found["db0"]["expires"]), (1, 1, 0))
    equal((zero.flushall(), one.dbsize()), (True, 0))
