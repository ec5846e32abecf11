"""Bloom filters, and through them what all packed types share: persistence, replication and undo."""

import random

from clients.checks.newer_commands import only_velodrome, raw
from clients.checks.recordings import dumps
from harness import check, equal
from node import Cluster, Node
from raw_client import RawClient

WAIT_MAX_S = 30


def add_at_random(node, rng, count):
    """Adds to filters that are short, that grow, and that are longer than a segment."""
    pipeline = node.client().pipeline(transaction=False)
    for _ in range(count):
        number = rng.randrange(12)
        items = [rng.randrange(10**6) for _ in range(rng.choice([1, 1, 20]))]
        pipeline.execute_command("BF.INSERT", f"f{number}", "CAPACITY", [5, 5000, 200_000][number % 3], "ITEMS", *items)
        if rng.random() < 0.01:
            pipeline.execute_command("COPY", f"f{number}", f"f{rng.randrange(12, 15)}", "REPLACE")
            pipeline.execute_command("DEL", f"f{rng.randrange(12)}")
    pipeline.execute()


@check(protocols=True)
def redis_py_copies_a_filter_in_chunks(node, protocol):
    only_velodrome(node)
    client = node.client(protocol=protocol)
    assert any(b"bf" in module.values() for module in client.module_list())
    bloom = client.bf()
    bloom.create("source", 0.001, 1000, expansion=1000)
    bloom.madd("source", *range(3000))
    position, chunk = bloom.scandump("source", 0)
    while position:
        bloom.loadchunk("copy", position, chunk)
        position, chunk = bloom.scandump("source", position)
    assert all(bloom.mexists("copy", *range(3000)))
    assert client.dump("copy") == client.dump("source")


@check
def settings_apply_to_new_filters(node):
    only_velodrome(node)
    with Node(node.config, ["--bf-initial-size=7"]) as server:
        send = raw(server)
        send("CONFIG SET bf-expansion-factor 5")
        for number in range(8):
            send(f"BF.ADD f{number} a")
            equal(send(f"BF.INFO f{number} CAPACITY") + send(f"BF.INFO f{number} EXPANSION"), [7, 5])


@check
def a_user_needs_the_category_and_the_key(node):
    only_velodrome(node)
    with Node(node.config) as server, RawClient(server) as conn:
        conn.call("ACL", "SETUSER", "ann", "on", ">secret", "~seen:*", "+@bloom")
        conn.call("AUTH", "ann", "secret")
        equal(conn.call("BF.ADD", "seen:1", "a"), b":1\r\n")
        for request in (("BF.ADD", "other", "a"), ("DEL", "seen:1")):
            assert conn.call(*request).startswith(b"-NOPERM"), request


@check
def filters_survive_a_crash_and_the_aof_has_only_their_changes(node):
    only_velodrome(node)
    rng = random.Random(1)
    with Node(node.config, ["--appendonly=yes", "--appendfsync=always"]) as server:
        client = server.client()
        client.execute_command("BF.RESERVE", "huge", 0.001, 10_000_000)
        for item in range(100):
            client.execute_command("BF.ADD", "huge", item)
        assert client.info()["aof_written_bytes"] < 100_000
        client.delete("huge")
        for rewrites in (False, True):
            add_at_random(server, rng, 300)
            if rewrites:
                server.client().bgrewriteaof()
            add_at_random(server, rng, 300)
            expected = dumps(server)
            server.process.kill()
            server.restart()
            assert dumps(server) == expected


@check
def filters_survive_the_replacement_of_nodes(node):
    only_velodrome(node)
    rng = random.Random(2)
    with Cluster(node.config.velodrome) as cluster:
        for index in range(2):
            add_at_random(cluster[index], rng, 300)
            expected = dumps(cluster[index])
            cluster[index].replace()
            cluster.wait_until_healthy()
            assert dumps(cluster[index]) == expected
