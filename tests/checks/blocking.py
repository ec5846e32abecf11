"""Clients that wait for elements, and others who bring them, or something else.

Owns the order in which they are served. Invariant: a scene goes on only once its clients wait, never
after some time. Cost: a few seconds.
"""

from harness import check, equal, eventually
from wire import Wire, encode, parsed

WRONG = b"-WRONGTYPE Operation against a key holding the wrong kind of value"
NO_GROUP = b"-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"
# What Redis 7.0 says instead where a stream is no stream any more.
GONE = b"-UNBLOCKED the stream key no longer exists"
WAIT_MAX_S = 5
# Each line has a client, its request and the reply. Without a reply the client waits, and a later line
# without a request has what it hears then.
SCENES = {
    "who has waited longest is first": [
        ("a", "BLPOP q 0"),
        ("b", "BRPOP other q 0"),
        ("c", "RPUSH q 1 2 3", 3),
        ("a", None, [b"q", b"1"]),
        ("b", None, [b"q", b"3"]),
        ("c", "LRANGE q 0 -1", [b"2"]),
    ],
    "keys are served in the order in which they got something": [
        ("a", "BLPOP {k}1 {k}2 0"),
        ("c", "MULTI", b"+OK"),
        ("c", "RPUSH {k}2 b", b"+QUEUED"),
        ("c", "RPUSH {k}1 a", b"+QUEUED"),
        ("c", "EXEC", [1, 1]),
        ("a", None, [b"{k}2", b"b"]),
    ],
    "an element moves on": [
        ("a", "BLMOVE q next LEFT RIGHT 0"),
        ("b", "BLPOP next 0"),
        ("c", "RPUSH q 1", 1),
        ("a", None, b"1"),
        ("b", None, [b"next", b"1"]),
    ],
    "a target of another type is an error": [
        ("c", "SET target text", b"+OK"),
        ("a", "BRPOPLPUSH q target 0"),
        ("c", "RPUSH q 1 2", 2),
        ("a", None, WRONG),
        ("c", "LRANGE q 0 -1", [b"1", b"2"]),
    ],
    "a source of another type is nothing yet": [
        ("a", "BLPOP q 0"),
        ("c", "SET q text", b"+OK"),
        ("c", "DEL q", 1),
        ("c", "RPUSH q 2", 1),
        ("a", None, [b"q", b"2"]),
    ],
    "members with the lowest scores": [
        ("a", "BZMPOP 0 2 y z MIN COUNT 2"),
        ("c", "ZADD z 3 c 1 a 2 b", 3),
        ("a", None, [b"z", [[b"a", b"1"], [b"b", b"2"]]]),
    ],
    "a stream that becomes something else": [
        ("c", "XADD s 1-1 f v", b"1-1"),
        ("c", "XGROUP CREATE s g $", b"+OK"),
        ("a", "XREADGROUP GROUP g me BLOCK 0 STREAMS s >"),
        ("c", "SET s text", b"+OK"),
        ("a", None, WRONG),
    ],
    "a stream that is flushed": [
        ("c", "XGROUP CREATE s g $ MKSTREAM", b"+OK"),
        ("a", "XREADGROUP GROUP g me BLOCK 0 STREAMS s >"),
        ("c", "FLUSHALL", b"+OK"),
        ("a", None, NO_GROUP),
    ],
    "elements that come with another database": [
        ("a", "BLPOP q 0"),
        ("c", "SELECT 1", b"+OK"),
        ("c", "RPUSH q 1", 1),
        ("c", "SWAPDB 0 1", b"+OK"),
        ("a", None, [b"q", b"1"]),
    ],
    "an entry for everybody": [
        ("a", "XREAD BLOCK 0 STREAMS s $"),
        ("b", "XREAD BLOCK 0 STREAMS s $"),
        ("c", "XADD s 1-1 f v", b"1-1"),
        ("a", None, [[b"s", [[b"1-1", [b"f", b"v"]]]]]),
        ("b", None, [[b"s", [[b"1-1", [b"f", b"v"]]]]]),
    ],
    "who has given up takes nothing": [
        ("a", "BLPOP q 0.01", None),
        ("c", "RPUSH q 1", 1),
        ("a", "BLPOP q 0", [b"q", b"1"]),
    ],
}


def until_waiting(client, count):
    told = b"blocked_clients:%d\r" % count
    eventually(lambda: told in client.call("INFO", "clients"), WAIT_MAX_S, told)


@check
def waiting_clients_are_served_in_order(node):
    for name, scene in SCENES.items():
        clients = {who: Wire(node) for who in "abc"}
        clients["c"].call("FLUSHALL")
        waiting = 0
        for who, request, *expected in scene:
            if request is not None:
                clients[who].send(encode(*request.split()))
            if not expected:
                waiting += 1
                until_waiting(clients["c"], waiting)
                continue
            found = clients[who].reply()
            waiting -= request is None
            is_error = expected[0] in (WRONG, NO_GROUP) and found.startswith((expected[0], GONE))
            found = expected[0] if is_error else parsed(found)
            equal(found, expected[0], f"{name}: {request or 'hears'}")
        for client in clients.values():
            client.close()
