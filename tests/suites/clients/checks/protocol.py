"""RESP at the byte level: handshakes, inline commands, protocol errors, and requests split at every position."""

import random
import re

from harness import check, equal
from raw_client import RawClient, encode

# Malformed requests, each with the error sent before the connection is closed.
MALFORMED = [
    (b"*1x\r\n", b"-ERR Protocol error: invalid multibulk length\r\n"),
    (b"*99999999999\r\n", b"-ERR Protocol error: invalid multibulk length\r\n"),
    (b"*1\r\nPING\r\n", b"-ERR Protocol error: expected '$', got 'P'\r\n"),
    (b"*1\r\n:4\r\n", b"-ERR Protocol error: expected '$', got ':'\r\n"),
    (b"*1\r\n$x\r\n", b"-ERR Protocol error: invalid bulk length\r\n"),
    (b"*1\r\n$-2\r\n", b"-ERR Protocol error: invalid bulk length\r\n"),
    (b"*1\r\n$99999999999\r\n", b"-ERR Protocol error: invalid bulk length\r\n"),
    (b'SET k "open\r\n', b"-ERR Protocol error: unbalanced quotes in request\r\n"),
    (b"a" * 70_000, b"-ERR Protocol error: too big inline request\r\n"),
    (b"*" + b"1" * 70_000, b"-ERR Protocol error: too big mbulk count string\r\n"),
    (b"*1\r\n$" + b"1" * 70_000, b"-ERR Protocol error: too big bulk count string\r\n"),
]

# Inline requests with their replies; empty lines get no reply.
INLINE = [
    (b"PING\r\n", b"+PONG\r\n"),
    (b"\r\n\r\nPING\n", b"+PONG\r\n"),
    (b"  ping   \r\n", b"+PONG\r\n"),
    (b'SET k "a\\x00b\\r\\n"\r\n', b"+OK\r\n"),
    (b"GET k\r\n", b"$5\r\na\0b\r\n\r\n"),
    (b"SET k 'it\\'s'\r\n", b"+OK\r\n"),
    (b"GET 'k'\r\n", b"$4\r\nit's\r\n"),
    (b'ECHO ""\r\n', b"$0\r\n\r\n"),
    (b"*0\r\n*-1\r\nPING\r\n", b"+PONG\r\n"),
    (b"GET\r\n", b"-ERR wrong number of arguments for 'get' command\r\n"),
]


@check
def inline_requests(node):
    with RawClient(node) as conn:
        for request, expected in INLINE:
            conn.send(request)
            equal(conn.reply(), expected, request)
        conn.send(b"".join(request for request, _ in INLINE))
        for request, expected in INLINE:
            equal(conn.reply(), expected, request)


@check
def protocol_errors_close_the_connection(node):
    for request, expected in MALFORMED:
        with RawClient(node) as conn:
            # The valid request before the malformed one gets its reply first.
            try:
                conn.send(encode("PING") + request)
            except ConnectionError:
                pass
            assert conn.is_closed(), f"{request[:40]}: the connection stays open"
            found, complete = conn.unread, b"+PONG\r\n" + expected
            # If the server closes with unread input, the TCP reset may discard the reply.
            assert found == complete or len(request) > 60_000 and complete.startswith(found), (
                f"{request[:40]}: found {found!r}, expected {complete!r}"
            )


@check
def every_split_point(node):
    request = encode("SET", "key", "value\r\n$3") + encode("GET", "key") + b"PING\r\n"
    expected = [b"+OK\r\n", b"$9\r\nvalue\r\n$3\r\n", b"+PONG\r\n"]
    with RawClient(node) as conn:
        for cut in range(len(request) + 1):
            conn.send(request[:cut])
            # A second connection's round trip lets the first part arrive on its own.
            if cut % 8 == 0:
                with RawClient(node) as other:
                    other.call("PING")
            conn.send(request[cut:])
            equal([conn.reply() for _ in range(3)], expected, f"cut at {cut}")
        for byte in range(len(request)):
            conn.send(request[byte : byte + 1])
        equal([conn.reply() for _ in range(3)], expected, "byte by byte")


@check
def hello(node):
    with RawClient(node) as conn:
        assert conn.call("HELLO").startswith(b"*14\r\n$6\r\nserver\r\n")
        assert conn.call("HELLO", 2).startswith(b"*14\r\n$6\r\nserver\r\n")
        found = conn.call("HELLO", 3)
        assert found.startswith(b"%7\r\n$6\r\nserver\r\n"), found
        parts = found.split(b"\r\n")
        for field in (b"server", b"version", b"proto", b"id", b"mode", b"role", b"modules"):
            assert field in parts, f"{field} is missing in {found}"
        assert b"$5\r\nproto\r\n:3\r\n" in found, found
        assert b"$10\r\nstandalone\r\n" in found and b"$6\r\nmaster\r\n" in found, found
        # Clients enable features based on the Redis version reported here.
        version = re.search(rb"\$7\r\nversion\r\n\$\d+\r\n([\d.]+)\r\n", found)[1]
        assert b"redis_version:%s\r\n" % version in conn.call("INFO", "server"), version
        for version in (1, 4, 99):
            found = conn.call("HELLO", version)
            equal(found, b"-NOPROTO unsupported protocol version\r\n")
        found = conn.call("HELLO", "x")
        not_a_number = b"-ERR Protocol version is not an integer or out of range\r\n"
        equal(found, not_a_number)
        assert conn.call("HELLO", 3, "NOSUCH").startswith(b"-ERR Syntax error in HELLO option")
        assert conn.call("HELLO", 3, "SETNAME", "a b").startswith(b"-ERR Client names cannot")
        assert conn.call("HELLO", 3, "SETNAME", "me").startswith(b"%7")
        equal(conn.call("CLIENT", "GETNAME"), b"$2\r\nme\r\n")
        equal(conn.call("GET", "nothing"), b"_\r\n")
        assert conn.call("HELLO", 2).startswith(b"*14")
        equal(conn.call("GET", "nothing"), b"$-1\r\n")


@check
def reset_and_quit(node):
    with RawClient(node, protocol=3) as conn:
        conn.call("SELECT", 3)
        conn.call("CLIENT", "SETNAME", "x")
        conn.call("MULTI")
        equal(conn.call("RESET"), b"+RESET\r\n")
        equal(conn.call("EXEC"), b"-ERR EXEC without MULTI\r\n")
        equal(conn.call("CLIENT", "GETNAME"), b"$-1\r\n", "back to RESP2 and nameless")
        found = conn.call("CLIENT", "INFO")
        assert b" db=0 " in found, found
        conn.send(encode("SET", "k", "v") + encode("QUIT") + encode("SET", "k", "after"))
        equal((conn.reply(), conn.reply()), (b"+OK\r\n", b"+OK\r\n"))
        assert conn.is_closed()
        equal(conn.unread, b"", "nothing is executed after QUIT")
    equal(node.client().get("k"), b"v")


@check(protocols=True)
def client_reply_modes(node, protocol):
    with RawClient(node, protocol) as conn:
        conn.send(encode("CLIENT", "REPLY", "OFF") + encode("SET", "k", "1") + encode("NOSUCH"))
        equal(conn.call("CLIENT", "REPLY", "ON"), b"+OK\r\n")
        # Pub/sub messages are delivered even with replies off.
        conn.send(encode("CLIENT", "REPLY", "OFF") + encode("SUBSCRIBE", "news"))
        equal(conn.reply()[1:], b"3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n")
        conn.send(encode("UNSUBSCRIBE"))
        equal(conn.reply()[1:], b"3\r\n$11\r\nunsubscribe\r\n$4\r\nnews\r\n:0\r\n")
        equal(conn.call("CLIENT", "REPLY", "ON"), b"+OK\r\n")
        conn.send(encode("CLIENT", "REPLY", "SKIP") + encode("INCR", "k"))
        equal(conn.call("GET", "k"), b"$1\r\n2\r\n")


@check
def garbage_never_breaks_the_server(node):
    seed = 77
    rng = random.Random(seed)
    alphabet = [b"*", b"$", b"\r\n", b"\n", b"1", b"3", b"-1", b"SET", b"k", b"\0", b'"', b" "]
    for number in range(150):
        with RawClient(node) as conn:
            conn.socket.settimeout(5)
            garbage = b"".join(rng.choice(alphabet) for _ in range(rng.randrange(1, 200)))
            try:
                conn.send(garbage)
            except ConnectionError:
                pass
    equal(node.client().ping(), True, f"seed {seed}")


@check
def replies_keep_the_order_of_requests(node):
    # Keys in many slots, so that most are on another shard if there are several.
    seed = 5
    rng = random.Random(seed)
    with RawClient(node) as conn:
        for _ in range(20):
            keys = [f"k{rng.randrange(10_000)}" for _ in range(500)]
            conn.send(b"".join(encode("ECHO", k) + encode("SET", k, k) + encode("GET", k)
                               + encode("MGET", k, "none") for k in keys))
            for k in keys:
                bulk = b"$%d\r\n%s\r\n" % (len(k), k.encode())
                both = b"*2\r\n" + bulk + b"$-1\r\n"
                found = [conn.reply() for _ in range(4)]
                equal(found, [bulk, b"+OK\r\n", bulk, both], f"seed {seed}")


@check(needs="password")
def before_authentication(node):
    with RawClient(node) as conn:
        noauth = b"-NOAUTH Authentication required.\r\n"
        for args in (["GET", "k"], ["PING"], ["MULTI"], ["INFO"], ["CLIENT", "ID"], ["SHUTDOWN"]):
            equal(conn.call(*args), noauth, args)
        found = conn.call("HELLO", 3)
        assert found.startswith(b"-NOAUTH HELLO must be called with the client already auth"), found
        wrong = b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
        equal(conn.call("AUTH", "wrong"), wrong)
        equal(conn.call("AUTH", "default", "wrong"), wrong)
        equal(conn.call("AUTH", "nobody", node.config.password), wrong)
        equal(conn.call("HELLO", 3, "AUTH", "default", "wrong"), wrong)
        equal(conn.call("GET", "k"), noauth)
        found = conn.call("HELLO", 3, "AUTH", "default", node.config.password)
        assert found.startswith(b"%7\r\n"), found
        equal(conn.call("GET", "k"), b"_\r\n")
        equal(conn.call("RESET"), b"+RESET\r\n")
        equal(conn.call("GET", "k"), noauth)
        equal(conn.call("AUTH", node.config.password), b"+OK\r\n")
        equal(conn.call("SET", "k", "v"), b"+OK\r\n")
    oversized = [
        (b"*11\r\n", b"-ERR Protocol error: unauthenticated multibulk length\r\n"),
        (b"*2\r\n$16385\r\n", b"-ERR Protocol error: unauthenticated bulk length\r\n"),
    ]
    for request, expected in oversized:
        with RawClient(node) as conn:
            conn.send(request)
            assert conn.is_closed(), request
            equal(conn.unread, expected)
    with RawClient(node) as conn:
        conn.send(encode("AUTH", node.config.password) + encode("SET", "k", "x" * 20_000))
        equal((conn.reply(), conn.reply()), (b"+OK\r\n", b"+OK\r\n"), "in one batch")


@check
def auth_without_a_configured_password(node):
    with RawClient(node) as conn:
        found = conn.call("AUTH", "something")
        assert found.startswith(b"-ERR AUTH <password> called without any password"), found
        equal(conn.call("AUTH", "default", "anything"), b"+OK\r\n")
        equal(conn.call("PING"), b"+PONG\r\n")
