"""JSON documents through redis-py, and where they differ from Redis's. `recordings` compares the other replies."""

import redis

from clients.checks.newer_commands import only_velodrome
from harness import check, equal, raises
from raw_client import RawClient, parsed


@check(protocols=True)
def redis_py(node, protocol):
    only_velodrome(node)
    client = node.client(protocol=protocol, decode_responses=True)
    documents = client.json()
    user = {"name": "Zoë", "visits": 1, "tags": ["a"], "address": {"city": "Rome"}}
    equal(documents.set("user", "$", user), True)
    equal((documents.get("user"), documents.get("user", "$.address.city")), (user, ["Rome"]))
    client.expire("user", 1000)
    with documents.pipeline() as pipeline:
        pipeline.numincrby("user", "$.visits", 2).arrappend("user", "$.tags", "b").delete("user", "$.address")
        equal(pipeline.execute(), [[3], [2], 1])
    equal(documents.get("user"), {"name": "Zoë", "visits": 3, "tags": ["a", "b"]})
    equal(documents.mset([("user", ".", {"n": 1}), ("other", ".", {"n": 2})]), True)
    equal(documents.mget(["user", "none", "other"], ".n"), [1, None, 2])
    assert 900 < client.ttl("user") <= 1000, "setting the root keeps the TTL"
    raises(redis.ResponseError, "new objects must be created at the root", documents.set, "none", "$.a", 1)


@check
def large_document(node):
    """Commands on it run in steps, and change it by splices."""
    only_velodrome(node)
    rows = [{"id": number, "text": f'row "{number}"'} for number in range(20_000)]
    documents = node.client().json()
    equal(documents.set("large", "$", {"rows": rows, "count": 0}), True)
    equal(documents.numincrby("large", "$.count", 5), [5])
    equal(documents.delete("large", "$.rows[?(@.id >= 10 && @.id < 5000)]"), 4990)
    equal(documents.get("large", "$"), [{"rows": rows[:10] + rows[5000:], "count": 5}])


@check
def intentional_differences(node):
    """Each is listed in docs/reference/json.md."""
    only_velodrome(node)
    start = '{"a":[1,2],"b":[418.25],"c":{"d":[0]}}'
    deep = "[" * 127 + "]" * 127
    for request, reply, document in [
        (["DEL", "$.a"], 1, '{"b":[418.25],"c":{"d":[0]}}'),
        (["DEL", "$.a[0,0]"], 1, start.replace("1,2", "2")),
        (["CLEAR", "$..*"], 3, '{"a":[],"b":[],"c":{}}'),
        (["GET", ".c", ".b"], b'{".c":{"d":[0]},".b":[418.25]}', start),
        (["GET", ".a", "a["], b"-Error occurred at position 2", start),
        (["TYPE", "a["], b"-Error occurred at position 2", start),
        (["GET", "FORMAT", "EXPAND"], b"-ERR only FORMAT STRING is supported", start),
        (["GET", r'$.a[?("7" =~ "\\d")]'], b"[1,2]", start),
        (["ARRPOP", "$.a", "x"], b"-Couldn't parse as integer", start),
        (["ARRINSERT", "$.*", 2, 0], b"-ERR index out of bounds", start),
        (["NUMMULTBY", "$.a[*]", 2**62], b"-ERR numeric overflow", start),
        (["SET", "$.a", deep], b"-ERR recursion limit exceeded", start),
        (["SET", "$", '[2.123456,"a"]', "FPHA", "FP16"], b"+OK", '[2.123456,"a"]'),
    ]:
        with RawClient(node) as conn:
            conn.call("JSON.SET", "k", "$", start)
            found = parsed(conn.call(f"JSON.{request[0]}", "k", *request[1:]))
            equal(found.partition(b", expected")[0] if isinstance(found, bytes) else found, reply, request)
            equal(parsed(conn.call("JSON.GET", "k")).decode(), document, request)
            equal(parsed(conn.call("JSON.DEBUG", "MEMORY", "k")), len(document))
