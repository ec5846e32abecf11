"""The connection handshakes of client libraries that are not installed here, taken from their source code.

Each request must get exactly one reply, in order, of the type that the library requires.
"""

from harness import check, equal
from raw_client import RawClient, encode

# A reply's first byte: "%" map, "*" array, "+" simple, "$" bulk, "=" verbatim, ":" integer, "-"
# error; several are alternatives, "" is anything. A second entry overrides the first for Velodrome.
LIBRARIES = {
    "go-redis": [
        ("HELLO 3", "%"),
        ("SELECT 1", "+"),
        ("CLIENT SETNAME mine", "+"),
        ("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type internal-ip", "-", "+"),
        ("CLIENT SETINFO LIB-NAME go-redis(,go1.25)", "-", "+"),
        ("CLIENT SETINFO LIB-VER 9.22.0", "-", "+"),
        ("PING", "+"),
    ],
    "go-redis cluster": [
        ("HELLO 3", "%"),
        ("READONLY", "-", "+"),
        ("CLUSTER SLOTS", "-", "*"),
        ("COMMAND", "*"),
        ("GET k", "_"),
    ],
    "JuiceFS": [("HELLO 3", "%"), ("SELECT 1", "+"), ("CLUSTER INFO", "-")],
    "Lettuce": [
        ("HELLO 3 SETNAME mine", "%"),
        ("CLIENT SETINFO lib-name Lettuce", "-", "+"),
        ("CLIENT SETINFO lib-ver 7.0", "-", "+"),
        ("CLIENT MAINT_NOTIFICATIONS on", "-", "+"),
        ("CLUSTER NODES", "-", "=$"),
        ("INFO", "=$"),
        ("GET k", "_"),
    ],
    "Jedis": [
        ("HELLO 3", "%"),
        ("CLIENT SETNAME mine", "+"),
        ("CLIENT SETINFO LIB-NAME jedis", "-", "+"),
        ("CLUSTER SLOTS", "-", "*"),
        ("GET k", "_"),
    ],
    "StackExchange.Redis": [
        ("HELLO 3", "%"),
        ("CLIENT SETNAME machine", "+"),
        ("CLIENT SETINFO lib-name SE.Redis", "-", "+"),
        ("CLIENT ID", ":"),
        ("CONFIG GET timeout", "%"),
        ("CONFIG GET replica-read-only", "%"),
        ("CONFIG GET databases", "%"),
        ("SENTINEL MASTERS", "-"),
        ("INFO replication", "=$"),
        ("INFO server", "=$"),
        ("CLUSTER NODES", "-"),
        ("GET __Booksleeve_TieBreak", "_"),
        ("ECHO 0123456789abcdef", "$"),
    ],
    "go-redis through Sentinel": [
        ("HELLO 3", "%"),
        ("SENTINEL get-master-addr-by-name mymaster", "-", "*"),
        ("SENTINEL sentinels mymaster", "-", "*"),
    ],
    "redis-py through Sentinel": [
        ("CLIENT SETINFO LIB-NAME redis-py", "-", "+"),
        ("SENTINEL MASTERS", "-", "*"),
        ("SENTINEL SLAVES mymaster", "-", "*"),
    ],
    "redis-py 4 through Sentinel, with a client name": [("CLIENT SETNAME mine", "+"), ("SENTINEL MASTERS", "-", "*")],
    "RedisInsight": [("CLIENT SETNAME redisinsight", "+"), ("INFO", "$"), ("SENTINEL MASTERS", "-")],
    "rueidis": [
        ("HELLO 3", "%"),
        ("CLIENT TRACKING ON OPTIN", "+"),
        ("CLIENT SETINFO LIB-NAME rueidis", "-", "+"),
        ("CLUSTER SLOTS", "-"),
    ],
    "redis-rs": [
        ("HELLO 3", "%"),
        ("SELECT 2", "+"),
        ("CLIENT SETINFO LIB-NAME redis-rs", "-", "+"),
        ("READONLY", "-", "+"),
        ("ASKING", "-", "+"),
        ("GET k", "_"),
    ],
    "old hiredis": [("PING", "+"), ("SELECT 0", "+"), ("GET k", "$"), ("INFO", "$")],
    "redis_exporter": [
        ("CLIENT SETNAME redis_exporter", "+"),
        ("CONFIG GET *", "*"),
        ("INFO ALL", "$"),
        ("CLIENT LIST", "$"),
        ("SLOWLOG LEN", ":"),
        ("SLOWLOG GET 1", "*"),
        ("LATENCY LATEST", "*"),
        ("LATENCY HISTOGRAM", ""),
        ("CLUSTER INFO", "-"),
        ("MEMORY USAGE k", "$"),
        ("DBSIZE", ":"),
    ],
}


def run_handshake(node, library, rows, pipelined):
    """Sends the requests one by one or as a pipeline, and checks the type of each reply."""
    with RawClient(node) as conn:
        if pipelined:
            conn.send(b"".join(encode(*row[0].split()) for row in rows))
        for request, *kinds in rows:
            if not pipelined:
                conn.send(encode(*request.split()))
            kind = kinds[-1] if node.is_velodrome else kinds[0]
            found = conn.reply()
            assert not kind or found[:1].decode() in kind, (
                f"{library}: {request} returned {found[:100]!r}, expected one of {kind!r}"
            )
        equal(conn.call("ECHO", "still in step"), b"$13\r\nstill in step\r\n", library)


@check
def libraries_connect(node):
    for library, rows in LIBRARIES.items():
        run_handshake(node, library, rows, pipelined=False)
        run_handshake(node, library, rows, pipelined=True)


@check(needs="password")
def every_request_after_a_failed_auth_gets_a_reply(node):
    with RawClient(node) as conn:
        requests = ["AUTH wrong", "CLIENT ID", "HELLO 3", "CONFIG GET timeout", "GET k"]
        conn.send(b"".join(encode(*request.split()) for request in requests))
        for request in requests:
            assert conn.reply().startswith((b"-NOAUTH", b"-WRONGPASS")), request
        equal(conn.call("AUTH", node.config.password), b"+OK\r\n")
