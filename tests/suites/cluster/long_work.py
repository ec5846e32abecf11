"""Long JSON commands and searches give the right replies on every route, and end with their clients."""

import json
import os
import pathlib
import socket
import time

from filling import OK, pipeline
from harness import equal, eventually
from node import Node
from raw_client import RawClient, encode, parsed

DOCUMENTS = 10_300
# Each of the wildcards is tried on each tag, which takes many seconds.
ENDLESS = ("FT.SEARCH", "tagged", "@tags:{" + "|".join(f"*x{n}*" for n in range(1000)) + "}")


def run(node: Node, nodes: list[Node]) -> None:
    with RawClient(node) as conn:
        long_paths(conn)
        large_values(conn)
        long_replies(conn)
        late_pages(conn)
        endless_search(conn, nodes)


def long_paths(conn: RawClient) -> None:
    order = json.dumps({"wanted": list(range(199, 300)), "items": [{"id": n} for n in range(200)]})
    path = "$.items[?(@.id == $.wanted[*])].id"
    for keys in ("a", "b"), ("{a}1", "{a}2"):
        get = ("JSON.MGET", *keys, "missing{a}", path)
        replies = pipeline(conn, [("MULTI",), *(("JSON.SET", key, "$", order) for key in keys), get, ("EXEC",)])
        equal(parsed(replies[-1])[-1][:2], [b"[199]"] * 2)
        assert conn.call("JSON.MSET", keys[0], path, 1, keys[1], path, "{").startswith(b"-")
        equal(conn.call("JSON.MSET", keys[0], path, 200, keys[1], path, 201), OK)
        equal(parsed(conn.call("JSON.NUMINCRBY", keys[1], path, 1)), b"[202]")
        for request in get, ("EVAL", "return redis.call(unpack(ARGV))", 0, *get):
            equal(parsed(conn.call(*request))[:2], [b"[200]", b"[202]"])


def large_values(conn: RawClient) -> None:
    text = b'"' + b"x" * (2 << 20) + b'"'
    writes = [("JSON.SET", "large", "$", b'{"a": ' + text + b"}"), ("JSON.SET", "large", "$.b", text)]
    get = ("JSON.GET", "large", ".b")
    replies = pipeline(conn, [*writes, get, ("EVAL", "return redis.call(unpack(ARGV))", 0, *get), get[:2]])
    equal([parsed(it) for it in replies], [b"+OK", b"+OK", text, text, b'{"a":%b,"b":%b}' % (text, text)])


def long_replies(conn: RawClient) -> None:
    """Searches meet these documents before they are indexed, and their results are too long to copy at once."""
    equal(conn.call("FT.CREATE", "long", "ON", "JSON", "PREFIX", 1, "long:", "SCHEMA", "$.n", "AS", "n", "NUMERIC"), OK)
    pad = b"x" * (1 << 20)
    texts = {b"long:%d" % n: b'{"pad":"%b","n":%d}' % (pad, n) for n in range(3)}
    pipeline(conn, (("JSON.SET", key, "$", text) for key, text in texts.items()))
    results = [it for key, text in texts.items() for it in (key, [b"n", key[-1:], b"$", text])]
    assert parsed(conn.call("FT.SEARCH", "long", "*", "SORTBY", "n")) == [3, *results]
    for request, expected in (
        (("JSON.RESP", "long:1", "$.*"), [pad, 1]),
        (("JSON.MGET", "long:2", "long:0", "."), [texts[b"long:2"], texts[b"long:0"]]),
    ):
        replies = pipeline(conn, [request, ("MULTI",), request, ("PING",), ("EXEC",)])
        assert [parsed(replies[0]), parsed(replies[-1])] == [expected, [expected, b"+PONG"]], request
        assert parsed(conn.call("EVAL", "return redis.call(unpack(ARGV))", 0, *request)) == expected, request


def late_pages(conn: RawClient) -> None:
    equal(conn.call("FT.CREATE", "people", "PREFIX", 1, "person:", "SCHEMA", "age", "NUMERIC"), OK)
    people = sorted((n % 90, b"person:%d" % n) for n in range(DOCUMENTS))
    pipeline(conn, (("HSET", key, "age", age) for age, key in people))
    for offset in 9_900, 10_001, 10_200, 20_000:
        page = [it for age, key in people[offset : offset + 200] for it in (key, [b"age", b"%d" % age])]
        equal(parsed(conn.call("FT.SEARCH", "people", "*", "SORTBY", "age", "LIMIT", offset, 200)), [DOCUMENTS, *page])


def endless_search(conn: RawClient, nodes: list[Node]) -> None:
    equal(conn.call("FT.CREATE", "tagged", "PREFIX", 1, "tagged:", "SCHEMA", "tags", "TAG"), OK)
    pipeline(conn, (("HSET", f"tagged:{n}", "tags", "abcdefgh," * 20_000) for n in range(40)))
    assert b"Timeout" in conn.call(*ENDLESS, "TIMEOUT", 20)
    equal(conn.call("CONFIG", "SET", "search-timeout", 20), OK)
    assert b"Timeout" in conn.call(*ENDLESS)
    conn.send(encode(*ENDLESS, "TIMEOUT", 0))
    conn.socket.shutdown(socket.SHUT_WR)
    assert b"cancelled" in conn.reply()
    before_s = cpu_s(nodes)

    def is_idle() -> bool:
        began_s = cpu_s(nodes)
        time.sleep(0.3)
        return cpu_s(nodes) - began_s < 0.1

    eventually(is_idle, 60, "the scans end")
    assert cpu_s(nodes) - before_s < 5, "the scans have run on"
    with RawClient(nodes[0]) as other:
        equal(other.call("CONFIG", "SET", "search-timeout", 0), OK)


def cpu_s(nodes: list[Node]) -> float:
    stats = (pathlib.Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split() for node in nodes)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")
