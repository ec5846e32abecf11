"""Client-side caching: CLIENT TRACKING conversations compared with Redis, and redis-py's cache.

An invalidation may arrive shortly after the writer's reply, so the check waits for it. A spurious invalidation
fails the next step.
"""

import random
import threading

from clients.checks.differential import Oracle
from clients.checks.pubsub import Clients, words
from harness import Skipped, check, equal, eventually, join_all, seed
from raw_client import RawClient, parsed

# Steps of connections a, b and c; {a} and so on are their ids.
CONVERSATIONS = [
    """a: CLIENT TRACKING ON
    a: GET k
    b: SET k 1
    b: SET k 2
    a: MGET k l {{t}}m
    a: EXISTS n
    b: DEL k
    b: MSET l 1 {{t}}m 2
    b: INCR n
    a: TTL n
    b: EXPIRE n 100
    a: GET n
    a: SET n 5
    a: STRLEN n
    b: RENAME n o
    a: GET o
    b: GETSET o 1
    a: GET o; GET l; CLIENT TRACKING OFF
    b: SET o 2
    a: CLIENT TRACKING ON
    a: GET l
    b: FLUSHALL
    a: GET l
    a: RESET
    b: SET l 1""",
    """a: CLIENT TRACKING ON NOLOOP
    a: GET k
    a: SET k 1
    b: SET k 2
    a: GET k
    b: SET k 3
    a: MULTI; GET k; SET l 1; GET l; EXEC
    b: SET l 2
    b: SET k 2
    a: CLIENT TRACKINGINFO
    a: CLIENT GETREDIR""",
    """a: CLIENT TRACKING ON OPTIN
    a: GET k
    b: SET k 1
    a: CLIENT CACHING YES; CLIENT TRACKINGINFO; GET k
    a: CLIENT CACHING YES
    a: GET k
    a: GET l
    b: SET l 1
    b: SET k 2
    a: CLIENT CACHING YES; MULTI; GET k; GET l; EXEC
    b: SET k 3
    b: SET l 4
    a: GET k
    b: SET k 5
    a: CLIENT TRACKING OFF; CLIENT TRACKING ON OPTOUT
    a: CLIENT CACHING NO
    a: GET k
    b: SET k 1
    a: GET k
    b: SET k 2""",
    """a: CLIENT TRACKING ON BCAST PREFIX user: PREFIX cart:
    b: SET user:1 a
    b: SET other 1
    b: DEL user:1
    a: SET cart:1 x
    a: CLIENT TRACKING ON BCAST NOLOOP PREFIX x
    a: CLIENT TRACKINGINFO
    a: SET cart:1 y
    b: SET cart:1 z
    b: SET x 1
    a: CLIENT TRACKING OFF
    b: SET x 2
    a: CLIENT TRACKING ON BCAST
    a: CLIENT TRACKINGINFO
    b: SET anything 1""",
    """c: SUBSCRIBE __redis__:invalidate
    a: CLIENT TRACKING ON REDIRECT {c}
    a: GET k
    b: SET k 1
    a: CLIENT GETREDIR
    a: GET k
    b: FLUSHALL""",
    """a: CLIENT TRACKINGINFO
    a: CLIENT GETREDIR
    a: CLIENT CACHING YES
    a: CLIENT CACHING FOO
    a: CLIENT TRACKING ON FOO
    a: CLIENT TRACKING FOO
    a: CLIENT TRACKING ON REDIRECT x
    a: CLIENT TRACKING ON REDIRECT 999999
    a: CLIENT TRACKING ON REDIRECT 0
    a: CLIENT TRACKING ON REDIRECT {b} REDIRECT {c}
    a: CLIENT TRACKING ON REDIRECT
    a: CLIENT TRACKING ON PREFIX a
    a: CLIENT TRACKING ON BCAST OPTIN
    a: CLIENT TRACKING ON OPTIN OPTOUT
    a: CLIENT TRACKING ON BCAST PREFIX a PREFIX ab
    a: CLIENT TRACKING ON BCAST PREFIX a PREFIX b
    a: CLIENT TRACKING ON BCAST PREFIX ab
    a: CLIENT TRACKING ON
    a: CLIENT TRACKING OFF
    a: CLIENT TRACKING ON OPTIN
    a: CLIENT TRACKING ON OPTOUT
    a: CLIENT CACHING NO
    a: CLIENT CACHING FOO
    a: CLIENT TRACKING ON
    a: CLIENT CACHING YES""",
]


def deduplicated(replies):
    """Collapses repeated invalidations: after a flush, every shard sends one."""
    is_new = lambda at: at == 0 or b"invalidate" not in replies[at] or replies[at] != replies[at - 1]
    return [reply for at, reply in enumerate(replies) if is_new(at)]


@check(protocols=True)
def conversations_match_redis(node, protocol):
    for conversation in CONVERSATIONS:
        servers = [Clients(server, protocol) for server in (Oracle.get(), node)]
        ids = [
            {name: parsed(conn.call("CLIENT", "ID")) for name, conn in clients.conns.items()}
            for clients in servers
        ]
        try:
            servers[0].conns["b"].call("FLUSHALL")
            servers[1].conns["b"].call("FLUSHALL")
            for number, line in enumerate(conversation.splitlines()):
                name, text = line.strip().split(": ", 1)
                received = []
                for clients, client_ids in zip(servers, ids):
                    requests = [words(it) for it in text.format(**client_ids).split("; ")]
                    received.append(clients.step(name, requests, b"mark-%d-" % number))
                expected, found = received
                # Redis sends BCAST invalidations only at the end of its event-loop iteration.
                for it, conn in servers[0].conns.items():
                    expected[it] += servers[0].received(conn, b"settled-%d-" % number)
                complete = lambda: all(
                    len(deduplicated(found[it])) >= len(deduplicated(expected[it])) for it in expected
                )
                for attempt in range(100):
                    if complete():
                        break
                    for it, conn in servers[1].conns.items():
                        found[it] += servers[1].received(conn, b"again-%d-" % attempt)
                if "GETREDIR" in text or "INFO" in text:
                    for side, client_ids in zip(received, ids):
                        for it in side:
                            redirected = b":%d\r\n" % client_ids["c"]
                            side[it] = [reply.replace(redirected, b":c\r\n") for reply in side[it]]
                equal(
                    {it: deduplicated(found[it]) for it in found},
                    {it: deduplicated(expected[it]) for it in expected},
                    line.strip(),
                )
        finally:
            for clients in servers:
                clients.close()


@check
def expiry_sends_an_invalidation(node):
    with RawClient(node, 3) as conn, RawClient(node) as other:
        conn.call("CLIENT", "TRACKING", "ON")
        other.call("SET", "brief", "x", "PX", 300)
        equal(conn.call("GET", "brief"), b"$1\r\nx\r\n")
        equal(parsed(conn.reply()), [b"invalidate", [b"brief"]])
        equal(conn.call("GET", "brief"), b"_\r\n")


@check
def redis_py_client_side_caching(node):
    if not node.is_velodrome:
        raise Skipped("redis-py requires Redis 7.4 for client-side caching")
    from redis.cache import CacheConfig

    c = node.client(protocol=3, decode_responses=True, cache_config=CacheConfig(max_size=1000))
    writer = node.client(decode_responses=True)
    rng = random.Random(seed(node.config))
    keys = [f"cached:{number}" for number in range(50)]
    stop = threading.Event()

    def write():
        while not stop.is_set():
            writer.set(rng.choice(keys), rng.random())

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    for _ in range(3000):
        c.get(random.choice(keys))
    stop.set()
    join_all([thread])
    stored = writer.mget(keys)
    fresh = lambda: [c.get(key) for key in keys] == stored
    eventually(fresh, 2, "the cache matches the server")
    before = node.client().info("commandstats")["cmdstat_get"]["calls"]
    equal([c.get(key) for key in keys], stored)
    after = node.client().info("commandstats")["cmdstat_get"]["calls"]
    equal(after, before, "reads that the cache should have served")
