"""Pipelines, MULTI and WATCH through redis-py. Atomicity is checked by results, never by timing."""

from functools import partial

from redis.exceptions import ResponseError, WatchError

from harness import check, equal, raises, run_in_threads
from raw_client import RawClient


@check(protocols=True)
def long_pipelines(node, protocol):
    c = node.client(protocol=protocol)
    with c.pipeline(transaction=False) as pipe:
        for i in range(10_000):
            pipe.set(f"k{i}", i).get(f"k{i}")
        found = pipe.execute()
    equal(found[0::2], [True] * 10_000)
    equal(found[1::2], [str(i).encode() for i in range(10_000)])


@check(protocols=True)
def an_error_in_a_pipeline_affects_only_its_command(node, protocol):
    c = node.client(protocol=protocol)
    with c.pipeline(transaction=False) as pipe:
        pipe.set("k", "x").incr("k").execute_command("NOSUCH").get("k").execute_command("GET")
        pipe.set("k", "y").get("k")
        found = pipe.execute(raise_on_error=False)
    equal([type(value) for value in found[1:3]], [ResponseError, ResponseError])
    equal((found[0], found[3], found[5], found[6]), (True, b"x", True, b"y"))
    assert "unknown command 'NOSUCH'" in str(found[2]), found[2]
    assert "wrong number of arguments for 'get' command" in str(found[4]), found[4]


@check(protocols=True)
def transactions(node, protocol):
    c = node.client(protocol=protocol)
    with c.pipeline() as pipe:
        pipe.set("a", 1).incr("a").get("a").mset({"b": 2, "c": 3}).mget("a", "b", "none")
        pipe.delete("b").dbsize().expire("c", 100).exists("a", "b", "c")
        found = pipe.execute()
    equal(found, [True, 2, b"2", True, [b"2", b"2", None], 1, 2, True, 2])
    with c.pipeline() as pipe:
        equal(pipe.execute(), [])
        pipe.set("k", "x").incr("k").set("k", "y")
        found = pipe.execute(raise_on_error=False)
        equal((found[0], type(found[1]), found[2], c.get("k")), (True, ResponseError, True, b"y"))


@check(protocols=True)
def watch(node, protocol):
    c, other = node.client(protocol=protocol), node.client(protocol=protocol)
    modifying = {
        "set": lambda: other.set("w", "2"), "delete": lambda: other.delete("w"),
        "same value": lambda: other.set("w", "1"), "incr": lambda: other.incr("w"),
        "mset": lambda: other.mset({"x": 1, "w": 3}), "flushall": lambda: other.flushall(),
        "expire": lambda: other.expire("w", 100), "append": lambda: other.append("w", "1"),
        "past": lambda: other.expireat("w", 1), "flushdb": lambda: other.flushdb(),
        "transaction": lambda: other.pipeline().set("w", 5).execute(),
    }
    for name, touch in modifying.items():
        c.set("w", "1")
        with c.pipeline() as pipe:
            pipe.watch("unrelated", "w")
            touch()
            pipe.multi()
            pipe.set("done", name)
            raises(WatchError, "", pipe.execute)
        equal(c.get("done"), None, name)
    non_modifying = {
        "get": lambda: other.get("w"), "other key": lambda: other.set("z", 1),
        "other database": lambda: node.client(db=3).set("w", 1),
        "failed nx": lambda: other.set("w", "2", nx=True), "touch": lambda: other.touch("w"),
        "delete nothing": lambda: other.delete("nothing"),
    }
    for name, act in non_modifying.items():
        c.set("w", "1")
        with c.pipeline() as pipe:
            pipe.watch("w")
            act()
            pipe.multi()
            pipe.set("done", name)
            equal(pipe.execute(), [True], name)
    with c.pipeline() as pipe:
        pipe.watch("w")
        other.set("w", "changed")
        pipe.unwatch()
        pipe.multi()
        pipe.set("done", "unwatched")
        equal(pipe.execute(), [True])
    with c.pipeline() as pipe:
        pipe.watch("absent")
        other.set("absent", "here now")
        pipe.multi()
        pipe.get("absent")
        raises(WatchError, "", pipe.execute)


@check(protocols=True)
def optimistic_counters_lose_nothing(node, protocol):
    clients = [node.client(protocol=protocol) for _ in range(4)]

    def increment(pipe):
        now = int(pipe.get("n") or 0)
        pipe.multi()
        pipe.set("n", now + 1)

    def add(client):
        for _ in range(50):
            client.transaction(increment, "n")

    run_in_threads(partial(add, client) for client in clients)
    equal(clients[0].get("n"), b"200")


@check(protocols=True)
def transactions_over_many_keys_are_atomic(node, protocol):
    keys = [f"account:{i}" for i in range(16)]
    node.client().mset({key: 100 for key in keys})

    def move(offset):
        client = node.client(protocol=protocol)
        for i in range(150):
            source, target = keys[(i * 7 + offset) % 16], keys[(i * 3 + 5 * offset + 1) % 16]
            # Transactions that lock keys in opposite orders must neither deadlock nor be partially visible.
            client.pipeline().decrby(source, 3).incrby(target, 3).execute()

    def read_balances():
        client = node.client(protocol=protocol)
        for i in range(150):
            order = keys if i % 2 else keys[::-1]
            if i % 3:
                values = client.mget(order)
            else:
                pipe = client.pipeline()
                for key in order:
                    pipe.get(key)
                values = pipe.execute()
            equal(sum(map(int, values)), 1_600, f"a torn read of {values}")

    run_in_threads([*(partial(move, offset) for offset in range(3)), read_balances, read_balances])
    equal(sum(map(int, node.client().mget(keys))), 1_600)


@check(protocols=True)
def disconnecting_discards_an_open_transaction(node, protocol):
    for _ in range(20):
        with RawClient(node, protocol) as conn:
            conn.call("WATCH", "k")
            conn.call("MULTI")
            conn.call("SET", "k", "never")
    equal(node.client().get("k"), None)
    equal(node.client().set("k", "v"), True)
