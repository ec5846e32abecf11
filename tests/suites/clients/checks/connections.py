"""Many concurrent and short-lived connections: accounting, fairness and file descriptor leaks."""

import contextlib
import os

from harness import check, equal, eventually, run_in_threads
from raw_client import RawClient, encode

CONNECTIONS = 1_000


@check
def a_thousand_connections(node):
    conns = [RawClient(node) for _ in range(CONNECTIONS)]
    try:
        for number, conn in enumerate(conns):
            conn.send(encode("SET", f"k{number}", number) + encode("GET", f"k{number}"))
        for number, conn in enumerate(conns):
            text = str(number).encode()
            expected = [b"+OK\r\n", b"$%d\r\n%s\r\n" % (len(text), text)]
            equal([conn.reply(), conn.reply()], expected)
        assert node.client().info("clients")["connected_clients"] >= CONNECTIONS
    finally:
        for conn in conns:
            conn.close()
    clients = lambda: node.client().info("clients")["connected_clients"] < 20
    eventually(clients, 10, "closed connections leave connected_clients")


@check
def connection_churn_leaks_no_descriptors(node):
    directory = f"/proc/{node.process.pid}/fd"

    def visit(count):
        for _ in range(count):
            with RawClient(node) as conn:
                equal(conn.call("INCR", "visits")[:1], b":")

    connected = lambda: node.client().info("clients")["connected_clients"]
    # Some clients of earlier checks are still connected.
    baseline = connected()
    visit(20)
    eventually(lambda: connected() <= baseline + 5, 10, "the connections close")
    before = len(os.listdir(directory))
    visit(500)
    settled = lambda: len(os.listdir(directory)) <= before + 10
    eventually(settled, 10, f"descriptors fall back to about {before}")
    equal(node.client().get("visits"), b"520")


@check
def threads_share_counters(node):
    def work():
        client = node.client()
        for i in range(300):
            client.incr("n")
            client.incr(f"n:{i % 10}")

    run_in_threads([work] * 20)
    client = node.client()
    equal(client.get("n"), b"6000")
    equal(sum(map(int, client.mget([f"n:{i}" for i in range(10)]))), 6_000)


@check
def a_slow_reader_does_not_block_others(node):
    node.client().set("large", b"x" * (1 << 20))
    with RawClient(node) as slow:
        slow.send(encode("GET", "large") * 64)
        other = node.client()
        for _ in range(50):
            equal(other.ping(), True)
        # The slow client either receives all its replies or was disconnected at its output buffer limit.
        with contextlib.suppress(ConnectionError):
            for _ in range(64):
                equal(len(slow.reply()), (1 << 20) + len("$1048576\r\n") + 2)
    equal(node.client().ping(), True)


@check
def maxclients_is_enforced(node):
    client = node.client(single_connection_client=True)
    old = client.config_get("maxclients")["maxclients"]
    client.config_set("maxclients", 20)
    conns = []
    try:
        for _ in range(60):
            conns.append(RawClient(node))
        rejections = []
        for conn in conns:
            try:
                conn.send(b"PING\r\n")
                found = conn.reply()
            except ConnectionError:
                found = b"closed"
            if found != b"+PONG\r\n":
                rejections.append(found)
        assert rejections, "60 clients were served although 20 is the limit"
        text = b"-ERR max number of clients reached\r\n"
        assert all(found in (text, b"closed") for found in rejections), rejections[0]
        assert text in rejections, rejections[0]
    finally:
        for conn in conns:
            conn.close()
        client.config_set("maxclients", old)
    equal(client.ping(), True)
