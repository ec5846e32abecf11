"""Pub/sub conversations between several connections, compared with Redis byte for byte.

After each step every connection sends a PING, so the messages received before its reply belong to that step.
"""

import queue

from clients.checks.differential import Oracle
from harness import check, equal, eventually, join_all
from raw_client import RawClient, encode, parsed

# One step per line, by connection a, b or c. The requests of a step are pipelined.
CONVERSATIONS = [
    """a: SUBSCRIBE news
    b: PUBLISH news hello
    b: PUBLISH other hello
    a: SUBSCRIBE news more
    a: PSUBSCRIBE n* [x-z]
    b: PUBLISH news twice
    b: PUBLISH x ""
    c: PUBSUB CHANNELS n*
    c: PUBSUB NUMSUB news nobody more
    c: PUBSUB NUMPAT
    a: UNSUBSCRIBE news
    b: PUBLISH news once
    a: UNSUBSCRIBE
    a: UNSUBSCRIBE
    a: UNSUBSCRIBE x y
    a: PUNSUBSCRIBE n* n*
    a: PUNSUBSCRIBE
    b: PUBLISH news nobody
    a: GET k""",
    """a: SUBSCRIBE a
    b: PSUBSCRIBE *
    c: SUBSCRIBE a
    a: PUBLISH a own
    a: PING
    a: PING there
    a: GET k
    a: CLIENT GETNAME
    a: CLIENT NOSUCH
    a: GET
    a: NOSUCH
    a: MULTI; DISCARD
    a: SSUBSCRIBE s
    b: SUNSUBSCRIBE
    a: SUNSUBSCRIBE s
    a: RESET
    a: PUBLISH a after
    a: GET k
    b: PUNSUBSCRIBE
    b: GET k
    b: SUBSCRIBE a
    b: ECHO x""",
    """a: SSUBSCRIBE s t
    b: SUBSCRIBE s
    c: SPUBLISH s sharded
    c: PUBLISH s plain
    c: PUBSUB SHARDCHANNELS t
    c: PUBSUB SHARDNUMSUB s t u
    c: PUBSUB CHANNELS
    c: PUBSUB NUMSUB
    a: SUNSUBSCRIBE t
    a: SUNSUBSCRIBE
    a: GET k""",
    """a: SUBSCRIBE c
    b: MULTI; SET k v; PUBLISH c within; PUBLISH none x; GET k; EXEC
    b: MULTI; PUBLISH c never; DISCARD
    b: PUBLISH c; PUBLISH c 1; PUBLISH c 2; GET k; PUBLISH c 3
    b: SUBSCRIBE
    b: PUBSUB
    b: PUBSUB NOSUCH
    b: PUBSUB NUMPAT x
    b: PUBSUB CHANNELS x y
    b: PUBSUB NUMSUB""",
]

# Commands whose events are compared, in this order.
NOTIFYING_COMMANDS = """SET k v | SET k v EX 100 | SET k v KEEPTTL | SET k w GET | GETSET k 1 | SETEX k 100 1
PSETEX k 100000 1 | SETNX k 1 | SETNX n 1 | MSET a 1 b 2 | MSETNX a 1 c 3 | MSETNX c 1 d 3 | INCR k
DECR k | INCRBY k 5 | DECRBY k 2 | INCRBYFLOAT k 1.5 | APPEND k x | SETRANGE k 0 y | SETBIT k 3 0
BITFIELD k SET u8 0 5 | BITFIELD k GET u8 0 | BITOP NOT dest k | GETEX k EX 10 | GETEX k PERSIST
GETEX k | GETDEL k | GETDEL k | EXPIRE a 100 | EXPIRE a 100 NX | PEXPIRE a 100000 | PERSIST a
PERSIST a | EXPIRE a -1 | EXPIREAT b 1 | RENAME c cc | RENAME cc cc | RENAMENX cc c | RENAME c f
COPY f d REPLACE | COPY f e | COPY f g | MOVE f 1 | DEL d nothing e | UNLINK n | GET nothing
SET s 1 PX 200 | MULTI | SET m 1 | INCR m | RENAME m mm | EXEC | SELECT 1 | SET one 1 | DEL one
SELECT 0 | SET last 1""".replace("\n", " | ").split(" | ")


class Clients:
    """Connections to one server."""

    def __init__(self, server, protocol):
        self.conns = {name: RawClient(server, protocol) for name in "abc"}

    def close(self):
        for conn in self.conns.values():
            conn.close()

    def step(self, name, requests, marker):
        """Sends requests on one connection, and returns what each connection receives."""
        self.conns[name].send(b"".join(encode(*request) for request in requests))
        order = sorted(self.conns, key=lambda other: other != name)
        return {other: self.received(self.conns[other], marker) for other in order}

    def received(self, conn, marker):
        conn.send(encode("PING", marker))
        replies = []
        while not (replies and marker in replies[-1]):
            replies.append(conn.reply())
        return replies[:-1]


def words(text):
    return [word.replace('""', "") for word in text.split()]


@check(protocols=True)
def conversations_match_redis(node, protocol):
    for conversation in CONVERSATIONS:
        servers = [Clients(server, protocol) for server in (node, Oracle.get())]
        try:
            for number, line in enumerate(conversation.splitlines()):
                name, text = line.strip().split(": ")
                requests = [words(request) for request in text.split("; ")]
                found, expected = [
                    clients.step(name, requests, b"mark-%d-" % number) for clients in servers
                ]
                # Redis 7.0 sends a publisher its own message before the reply, and later releases after it.
                if node.is_velodrome and text == "PUBLISH a own":
                    expected[name].sort(key=lambda reply: reply.startswith(b">"))
                equal(found, expected, line.strip())
        finally:
            for clients in servers:
                clients.close()


@check(protocols=True)
def subscription_statistics(node, protocol):
    with RawClient(node, protocol) as one, RawClient(node, protocol) as other, RawClient(node) as admin:
        for conn in (one, other):
            conn.call("SUBSCRIBE", "both")
        other.call("PSUBSCRIBE", "p*")
        other.call("SSUBSCRIBE", "s")
        info = admin.call("INFO", "stats")
        for field in (b"pubsub_channels:1", b"pubsub_patterns:1", b"pubsubshard_channels:1"):
            assert field in info, f"{field} is not in {info}"
        clients = admin.call("CLIENT", "LIST", "TYPE", "pubsub")
        equal(clients.count(b"id="), 2)
        assert b" flags=P " in clients and b" sub=1 psub=1 ssub=1 " in clients, clients
        equal(admin.call("CLIENT", "LIST", "TYPE", "normal").count(b"id="), 1)
        equal(admin.call("CLIENT", "KILL", "TYPE", "pubsub"), b":2\r\n")
        gone = lambda: admin.call("PUBSUB", "NUMSUB", "both").endswith(b":0\r\n")
        eventually(gone, 5, "closed connections have no subscriptions")


def events_of(server, protocol):
    """The events of each key in order, and the keys of each event name."""
    with RawClient(server, protocol) as conn, RawClient(server, protocol) as subscriber:
        equal(conn.call("CONFIG", "SET", "notify-keyspace-events", "KEA"), b"+OK\r\n")
        subscriber.call("PSUBSCRIBE", "__key*")
        for request in NOTIFYING_COMMANDS:
            reply = conn.call(*request.split())
            assert not reply.startswith(b"-"), f"{request}: {reply}"
        by_key, by_name, awaited = {}, {}, {b"last", b"s"}
        while awaited:
            _, _, channel, text = parsed(subscriber.reply())
            if channel.startswith(b"__keyspace"):
                by_key.setdefault(channel, []).append(text)
            else:
                by_name[channel] = sorted(by_name.get(channel, []) + [text])
                awaited -= {text} if text == b"last" or channel.endswith(b":expired") else set()
        conn.call("CONFIG", "SET", "notify-keyspace-events", "")
        return by_key, by_name


@check(protocols=True)
def keyspace_notifications_match_redis(node, protocol):
    found, expected = [events_of(server, protocol) for server in (node, Oracle.get())]
    for ours, theirs in zip(found, expected):
        differing = {it for it in ours.keys() | theirs.keys() if ours.get(it) != theirs.get(it)}
        equal({it: ours.get(it) for it in differing}, {it: theirs.get(it) for it in differing})


@check
def a_slow_subscriber_is_disconnected(node):
    with RawClient(node) as idle, RawClient(node) as publisher:
        idle.call("SUBSCRIBE", "flood")
        text, sent = "x" * (1 << 20), 0
        while publisher.call("PUBLISH", "flood", text) == b":1\r\n":
            sent += 1
            assert sent < 200, "the subscriber was not disconnected"
        assert sent > 20, f"closed after {sent} MiB"
    equal(node.client().ping(), True)


@check(protocols=True)
def redis_py_receives_messages(node, protocol):
    c = node.client(protocol=protocol, decode_responses=True)
    received = queue.Queue()
    pubsub = c.pubsub(ignore_subscribe_messages=True)
    pubsub.subscribe(**{"orders": received.put})
    pubsub.psubscribe(**{"log:*": received.put})
    # Confirms both subscriptions.
    eventually(lambda: pubsub.get_message(timeout=1) or c.pubsub_numpat() == 1, 5, "subscribed")
    thread = pubsub.run_in_thread(sleep_time=0.01, daemon=True)
    try:
        equal([c.publish("orders", number) for number in range(100)], [1] * 100)
        equal(c.publish("log:error", "bad"), 1)
        found = [received.get(timeout=5) for _ in range(101)]
        equal([it["data"] for it in found], [str(number) for number in range(100)] + ["bad"])
        equal((found[-1]["pattern"], found[-1]["channel"]), ("log:*", "log:error"))
    finally:
        thread.stop()
        join_all([thread])
        pubsub.close()
