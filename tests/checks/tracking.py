"""CLIENT TRACKING: conversations compared with Redis, and libraries that cache what they read.

Owns the conversations. Invariant: an invalidation may come a moment after the reply to the writer, so it is
waited for, and what comes without need shows in the next step. Cost: a second.
"""

import random
import threading

from harness import Skipped, check, equal, eventually, seed
from checks.pubsub import Party, words
from checks.side_by_side import Oracle
from wire import Wire, parsed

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


def once(replies):
    """Each core says that all is stale; once is enough."""
    is_new = lambda at: at == 0 or b"invalidate" not in replies[at] or replies[at] != replies[at - 1]
    return [reply for at, reply in enumerate(replies) if is_new(at)]


@check(protocols=True)
def conversations_are_those_of_redis(node, protocol):
    for conversation in CONVERSATIONS:
        parties = [Party(server, protocol) for server in (Oracle.get(), node)]
        ids = [
            {name: parsed(wire.call("CLIENT", "ID")) for name, wire in party.wires.items()}
            for party in parties
        ]
        try:
            parties[0].wires["b"].call("FLUSHALL")
            parties[1].wires["b"].call("FLUSHALL")
            for number, line in enumerate(conversation.splitlines()):
                name, text = line.strip().split(": ", 1)
                heard = []
                for party, known in zip(parties, ids):
                    requests = [words(it) for it in text.format(**known).split("; ")]
                    heard.append(party.step(name, requests, b"mark-%d-" % number))
                expected, found = heard
                # Redis sends what concerns prefixes only when it has nothing else to do.
                for it, wire in parties[0].wires.items():
                    expected[it] += parties[0].heard(wire, b"settled-%d-" % number)
                complete = lambda: all(
                    len(once(found[it])) >= len(once(expected[it])) for it in expected
                )
                for again in range(100):
                    if complete():
                        break
                    for it, wire in parties[1].wires.items():
                        found[it] += parties[1].heard(wire, b"again-%d-" % again)
                if "GETREDIR" in text or "INFO" in text:
                    for side, known in zip(heard, ids):
                        for it in side:
                            redirected = b":%d\r\n" % known["c"]
                            side[it] = [reply.replace(redirected, b":c\r\n") for reply in side[it]]
                equal(
                    {it: once(found[it]) for it in found},
                    {it: once(expected[it]) for it in expected},
                    line.strip(),
                )
        finally:
            for party in parties:
                party.close()


@check
def an_expired_key_is_told(node):
    with Wire(node, 3) as wire, Wire(node) as other:
        wire.call("CLIENT", "TRACKING", "ON")
        other.call("SET", "brief", "x", "PX", 300)
        equal(wire.call("GET", "brief"), b"$1\r\nx\r\n")
        equal(parsed(wire.reply()), [b"invalidate", [b"brief"]])
        equal(wire.call("GET", "brief"), b"_\r\n")


@check
def redis_py_caches_near_the_application(node):
    if not node.is_velodrome:
        raise Skipped("redis-py wants Redis 7.4 for it")
    from redis.cache import CacheConfig

    c = node.client(protocol=3, decode_responses=True, cache_config=CacheConfig(max_size=1000))
    writer = node.client(decode_responses=True)
    rng = random.Random(seed(node.shape))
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
    thread.join(5)
    truth = writer.mget(keys)
    fresh = lambda: [c.get(key) for key in keys] == truth
    eventually(fresh, 2, "the cache has what the server has")
    before = node.client().info("commandstats")["cmdstat_get"]["calls"]
    equal([c.get(key) for key in keys], truth)
    after = node.client().info("commandstats")["cmdstat_get"]["calls"]
    equal(after, before, "reads that the cache should have answered")
