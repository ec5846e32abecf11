"""Blocking commands: the order in which blocked clients are served, and what else unblocks them.

A scenario continues once INFO shows its clients blocked, so it does not depend on timing.
"""

from harness import check, equal, eventually
from raw_client import RawClient, encode, parsed

WRONG_TYPE = b"-WRONGTYPE Operation against a key holding the wrong kind of value"
NO_GROUP = b"-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"
# What Redis 7.0 returns instead when the stream is deleted or replaced.
GONE = b"-UNBLOCKED the stream key no longer exists"
# As in Redis 8 and Valkey. Redis 7.0 serves the key that became ready first.
FIRST_KEY_WINS = "of several ready keys, the one that the client named first is served"
WAIT_MAX_S = 5
# Each step is (client, request, expected reply). A step without a reply blocks the client, and a later step
# without a request gives the reply that it then receives.
SCENARIOS = {
    "the longest-blocked client is served first": [
        ("a", "BLPOP q 0"),
        ("b", "BRPOP other q 0"),
        ("c", "RPUSH q 1 2 3", 3),
        ("a", None, [b"q", b"1"]),
        ("b", None, [b"q", b"3"]),
        ("c", "LRANGE q 0 -1", [b"2"]),
    ],
    FIRST_KEY_WINS: [
        ("a", "BLPOP {k}1 {k}2 0"),
        ("c", "MULTI", b"+OK"),
        ("c", "RPUSH {k}2 b", b"+QUEUED"),
        ("c", "RPUSH {k}1 a", b"+QUEUED"),
        ("c", "EXEC", [1, 1]),
        ("a", None, [b"{k}1", b"a"]),
    ],
    "BLMOVE wakes a client blocked on its destination": [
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
        ("a", None, WRONG_TYPE),
        ("c", "LRANGE q 0 -1", [b"1", b"2"]),
    ],
    "a source of another type leaves the client blocked": [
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
    "a stream that is overwritten": [
        ("c", "XADD s 1-1 f v", b"1-1"),
        ("c", "XGROUP CREATE s g $", b"+OK"),
        ("a", "XREADGROUP GROUP g me BLOCK 0 STREAMS s >"),
        ("c", "SET s text", b"+OK"),
        ("a", None, WRONG_TYPE),
    ],
    "a stream that is flushed": [
        ("c", "XGROUP CREATE s g $ MKSTREAM", b"+OK"),
        ("a", "XREADGROUP GROUP g me BLOCK 0 STREAMS s >"),
        ("c", "FLUSHALL", b"+OK"),
        ("a", None, NO_GROUP),
    ],
    "SWAPDB wakes a blocked client": [
        ("a", "BLPOP q 0"),
        ("c", "SELECT 1", b"+OK"),
        ("c", "RPUSH q 1", 1),
        ("c", "SWAPDB 0 1", b"+OK"),
        ("a", None, [b"q", b"1"]),
    ],
    "every XREAD client receives the entry": [
        ("a", "XREAD BLOCK 0 STREAMS s $"),
        ("b", "XREAD BLOCK 0 STREAMS s $"),
        ("c", "XADD s 1-1 f v", b"1-1"),
        ("a", None, [[b"s", [[b"1-1", [b"f", b"v"]]]]]),
        ("b", None, [[b"s", [[b"1-1", [b"f", b"v"]]]]]),
    ],
    "a client that timed out pops nothing": [
        ("a", "BLPOP q 0.01", None),
        ("c", "RPUSH q 1", 1),
        ("a", "BLPOP q 0", [b"q", b"1"]),
    ],
}


def wait_until_blocked(client, count):
    expected_line = b"blocked_clients:%d\r" % count
    eventually(lambda: expected_line in client.call("INFO", "clients"), WAIT_MAX_S, expected_line)


@check
def blocked_clients_are_served_in_order(node):
    for name, steps in SCENARIOS.items():
        if name == FIRST_KEY_WINS and not node.is_velodrome:
            continue
        clients = {client_name: RawClient(node) for client_name in "abc"}
        clients["c"].call("FLUSHALL")
        blocked = 0
        for client_name, request, *expected in steps:
            if request is not None:
                clients[client_name].send(encode(*request.split()))
            if not expected:
                blocked += 1
                wait_until_blocked(clients["c"], blocked)
                continue
            found = clients[client_name].reply()
            blocked -= request is None
            is_error = expected[0] in (WRONG_TYPE, NO_GROUP) and found.startswith((expected[0], GONE))
            found = expected[0] if is_error else parsed(found)
            equal(found, expected[0], f"{name}: {request or 'unblocked reply'}")
        for client in clients.values():
            client.close()
