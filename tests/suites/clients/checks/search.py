"""The replies, errors, limits and permissions of FT.*. `cluster.semantic_caches` runs the libraries that use them."""

import shlex
import struct
from typing import Any

from clients.checks.newer_commands import only_velodrome
from harness import check, equal, show
from node import Node
from raw_client import RawClient, parsed

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
CREATE = f"FT.CREATE index PREFIX 1 doc: SCHEMA kind TAG n AS number NUMERIC text TEXT NOSTEM v {VECTOR}"
DOCUMENTS = 20


def call(conn: RawClient, line: str, *more: object) -> Any:
    return parsed(conn.call(*shlex.split(line), *more))


def fails(conn: RawClient, line: str, text: str, *more: object) -> None:
    reply = conn.call(*shlex.split(line), *more)
    assert reply.startswith(b"-") and text.encode() in reply, f"{show(line)}: found {show(reply)}, expected {text!r}"


def as_dict(pairs: list[Any]) -> dict[bytes, Any]:
    return {name.removeprefix(b"+"): value for name, value in zip(pairs[::2], pairs[1::2], strict=True)}


def texts(words: list[Any]) -> str:
    """Flattens an array, and drops the RESP types of its elements."""
    return " ".join(
        texts(it) if isinstance(it, list) else str(it) if isinstance(it, int) else it.decode().lstrip("+")
        for it in words
    )


def vector(x: float) -> bytes:
    return struct.pack("<2f", x, 0)


def indexed(node: Node, protocol: int = 2) -> RawClient:
    """A connection to a node that has `index`, in which document n has the vector (n, 0)."""
    only_velodrome(node)
    conn = RawClient(node, protocol)
    equal(call(conn, CREATE), b"+OK")
    for n in range(DOCUMENTS):
        call(conn, f"HSET doc:{n} kind {'odd' if n % 2 else 'even'} n {n} text 'Row {n}' v", vector(n))
    return conn


@check(protocols=True)
def results(node: Node, protocol: int) -> None:
    with indexed(node, protocol) as conn:
        query = "FT.SEARCH index '@kind:{odd}=>[KNN 2 @v $v AS d]' RETURN 1 d SORTBY d DIALECT 2 PARAMS 2 v"
        reply = call(conn, query, vector(4.5))
        if protocol == 2:
            equal(reply, [2, b"doc:5", [b"d", b"0.25"], b"doc:3", [b"d", b"2.25"]])
        else:
            rows = "id doc:5 extra_attributes d 0.25 values  id doc:3 extra_attributes d 2.25 values "
            equal(texts(reply), f"attributes  format STRING results {rows} total_results 2 warning ")


@check
def a_search_has_its_duration_in_the_statistics(node: Node) -> None:
    with indexed(node) as conn:
        call(conn, "CONFIG RESETSTAT")
        call(conn, "FT.SEARCH index row")
        assert node.client().info("commandstats")["cmdstat_ft.search"]["usec"] > 0


@check(protocols=True)
def info_has_the_layout_that_redisvl_reads_by_position(node: Node, protocol: int) -> None:
    with indexed(node, protocol) as conn:
        equal(call(conn, "HSET doc:wrong n many"), 1)
        equal(conn.call("FT.INFO", "index")[:1], b"*" if protocol == 2 else b"%")
        info = as_dict(call(conn, "FT.INFO index"))
    flags, one = ("", "1") if protocol == 2 else (" flags ", ",1")
    equal(texts(info[b"index_definition"]), f"key_type HASH prefixes doc: default_score {one} indexes_all false")
    attributes = [
        f"identifier kind attribute kind type TAG SEPARATOR ,{flags}",
        f"identifier n attribute number type NUMERIC{flags}",
        f"identifier text attribute text type TEXT WEIGHT {one}{flags or ' '}NOSTEM",
        f"identifier v attribute v type VECTOR algorithm FLAT data_type FLOAT32 dim 2 distance_metric L2{flags}",
    ]
    equal([texts(it) for it in info[b"attributes"]], attributes)
    equal((info[b"num_docs"], info[b"hash_indexing_failures"]), (DOCUMENTS, 1))
    equal(as_dict(info[b"Index Errors"])[b"last indexing error key"], b"doc:wrong")


@check
def info_has_the_positions_that_node_redis_4_reads(node: Node) -> None:
    with indexed(node) as conn:
        info = call(conn, "FT.INFO index")
    equal((len(info), info[9]), (68, DOCUMENTS))


@check
def glide_gets_arrays_in_resp3(node: Node) -> None:
    with indexed(node, 3) as conn, RawClient(node) as resp2:
        equal(call(conn, "CLIENT SETINFO LIB-NAME GlidePy"), b"+OK")
        for request in ("FT.SEARCH", "index", "*"), ("FT.INFO", "index"):
            equal(conn.call(*request), resp2.call(*request))
        equal(conn.call("HGETALL", "doc:1")[:1], b"%")


@check
def the_node_reports_the_module(node: Node) -> None:
    with indexed(node) as conn:
        equal(call(conn, "FT.SEARCH index * LIMIT 0 0"), [DOCUMENTS])
        assert b"search" in [as_dict(it)[b"name"] for it in call(conn, "MODULE LIST")]
        commands = [b"ft._list", b"ft.create", b"ft.dropindex", b"ft.info", b"ft.search"]
        equal(sorted(call(conn, "ACL CAT search")), commands)
    assert node.client().info("memory")["search_index_bytes"] > 0


@check(protocols=True)
def errors_name_their_cause(node: Node, protocol: int) -> None:
    with indexed(node, protocol) as conn:
        for line, text in [
            # Libraries match these texts.
            (CREATE, "Index already exists"),
            ("FT.INFO none", "Unknown index name"),
            ("FT.INFO none", "not found"),
            ("FT.SEARCH none *", "no such index"),
            ("FT.DROPINDEX none", "no such index"),
            ("FT.SEARCH index * SCORER BM25", "does not support the option SCORER"),
            ("FT.SEARCH index * WITHSCORES", "does not support the option WITHSCORES"),
            ("FT.SEARCH index %row%", "does not support fuzzy words"),
            ("FT.SEARCH index '-row @kind:{odd}'", "dialects 1 and 2 read this query differently"),
            ("FT.SEARCH index @none:{a}", "Unknown field"),
            ("FT.SEARCH index '*=>[KNN 1 @v $v]' PARAMS 2 v short DIALECT 2", "must have 2 finite FLOAT32"),
            ("FT.CREATE other SCHEMA place GEO", "GEO"),
            (f"FT.CREATE other SCHEMA v {VECTOR.replace('FLOAT32', 'FLOAT16')}", "FLOAT16"),
            ("FT.AGGREGATE index *", "FT.AGGREGATE"),
            ("FT.ALIASADD alias index", "FT.ALIASADD"),
        ]:
            fails(conn, line, text)
        equal(call(conn, "FT._LIST"), [b"index"])


@check
def each_limit_is_reached_but_not_exceeded(node: Node) -> None:
    with indexed(node) as conn:
        for maximum, line_of in [
            (128, lambda n: "FT.CREATE wide SCHEMA " + " ".join(f"f{it} TAG" for it in range(n))),
            (32_768, lambda n: f"FT.CREATE long SCHEMA v {VECTOR.replace('DIM 2', f'DIM {n}')}"),
            (1_000_000, lambda n: f"FT.SEARCH index * LIMIT 1 {n - 1}"),
            (1_000_000, lambda n: f"FT.SEARCH index '*=>[KNN {n} @v $v]' PARAMS 2 v AAAAAAAA DIALECT 2"),
            (64, lambda n: f"FT.SEARCH index {'(' * n}row{')' * n}"),
            (64, lambda n: f"FT.SEARCH index {'x' * (n << 10)}"),
        ]:
            fails(conn, line_of(maximum + 1), str(maximum))
            reply = call(conn, line_of(maximum))
            assert reply == b"+OK" or isinstance(reply, list), reply
        for number in range(64 - len(call(conn, "FT._LIST"))):
            equal(call(conn, f"FT.CREATE index{number} PREFIX 1 none SCHEMA n TAG"), b"+OK")
        fails(conn, "FT.CREATE last SCHEMA n TAG", "64")


@check
def transactions_and_scripts_refuse_them(node: Node) -> None:
    with indexed(node) as conn:
        for line in (CREATE, "FT.SEARCH index *", "FT.INFO index", "FT.DROPINDEX index", "FT._LIST"):
            call(conn, "MULTI")
            fails(conn, line, "not allowed inside a transaction")
            fails(conn, "EXEC", "EXECABORT")
            fails(conn, f"EVAL 'return redis.call(unpack(ARGV))' 0 {line}", "not allowed from script")
        equal(call(conn, "FT._LIST"), [b"index"])


@check
def only_database_0_is_indexed(node: Node) -> None:
    with indexed(node) as conn:
        call(conn, "SELECT 1")
        fails(conn, "FT.CREATE other SCHEMA n TAG", "Cannot create index on db != 0")
        call(conn, "HSET doc:elsewhere n 1")
        call(conn, "SELECT 0")
        equal(call(conn, "FT.SEARCH index '@number:[1 1]' NOCONTENT"), [1, b"doc:1"])
        call(conn, "SWAPDB 0 1")
        equal(call(conn, "FT.SEARCH index * NOCONTENT"), [1, b"doc:elsewhere"])


@check
def flushing_database_0_drops_indexes(node: Node) -> None:
    only_velodrome(node)
    for lines, remaining in [
        ("FLUSHALL", []),
        ("FLUSHDB ASYNC", []),
        ("MULTI; FLUSHALL; EXEC", []),
        ("MULTI; FLUSHDB; SELECT 1; EXEC", []),
        ("SELECT 1; FLUSHALL", []),
        ("EVAL \"return redis.call('FLUSHALL')\" 0", []),
        ("MULTI; FLUSHALL; DISCARD", [b"index"]),
        ("MULTI; SELECT 1; FLUSHDB; SELECT 0; EXEC", [b"index"]),
        ("SELECT 1; FLUSHDB", [b"index"]),
    ]:
        with RawClient(node) as conn:
            call(conn, CREATE)
            equal(call(conn, "FT._LIST"), [b"index"])
            for line in lines.split("; "):
                call(conn, line)
            equal(call(conn, "FT._LIST"), remaining, lines)


@check
def a_user_needs_access_to_all_prefixes(node: Node) -> None:
    only_velodrome(node)
    with Node(node.config) as server, RawClient(server) as admin, RawClient(server) as user:
        create = "FT.CREATE {} PREFIX 2 a: b: SCHEMA n TAG"
        call(admin, create.format("index"))
        call(admin, "HSET b:1 n 1")
        call(admin, "ACL SETUSER ann on >secret +@search ~a:* ~b:1* %W~b:*")
        call(user, "AUTH ann secret")
        for line in ("FT.SEARCH index *", "FT.INFO index", "FT.DROPINDEX index", create.format("other")):
            call(admin, "ACL LOG RESET")
            fails(user, line, "NOPERM")
            (entry,) = map(as_dict, call(admin, "ACL LOG"))
            equal((entry[b"username"], entry[b"reason"], entry[b"object"]), (b"ann", b"key", b"b:"), line)
        call(admin, "ACL SETUSER ann resetkeys ~a:* %R~b*")
        equal(call(user, "FT.SEARCH index * NOCONTENT"), [1, b"b:1"])
        fails(user, "FT.DROPINDEX index DD", "NOPERM")
        equal(call(admin, "FT.SEARCH index * NOCONTENT"), [1, b"b:1"])
        call(admin, "ACL SETUSER ann resetkeys ~a:* ~b:*")
        equal((call(user, "FT.DROPINDEX index DD"), call(admin, "DBSIZE")), (b"+OK", 0))


@check
def dropping_documents_notifies(node: Node) -> None:
    with indexed(node) as conn, RawClient(node) as subscriber:
        call(conn, "MSET doc:string 1 other 1")
        call(conn, "CONFIG SET notify-keyspace-events Eg")
        try:
            call(subscriber, "SUBSCRIBE __keyevent@0__:del")
            equal(call(conn, "FT.DROPINDEX index DD"), b"+OK")
            deleted = {parsed(subscriber.reply())[2] for _ in range(DOCUMENTS)}
        finally:
            call(conn, "CONFIG SET notify-keyspace-events ''")
        equal(deleted, {b"doc:%d" % n for n in range(DOCUMENTS)})
        equal(sorted(call(conn, "KEYS *")), [b"doc:string", b"other"])


@check
def only_a_result_counts_as_a_use_of_its_key(node: Node) -> None:
    only_velodrome(node)
    with Node(node.config) as server, indexed(server) as conn:
        equal(call(conn, "CONFIG SET maxmemory-policy allkeys-lfu"), b"+OK")
        # Up to 5, an LFU counter rises with each use.
        for key in ("doc:1", "doc:2"):
            equal(call(conn, f"RESTORE {key} 0", call(conn, f"DUMP {key}"), "REPLACE", "FREQ", 0), b"+OK")
        for no_touch, expected in (("ON", [0, 0]), ("OFF", [1, 0])):
            call(conn, f"CLIENT NO-TOUCH {no_touch}")
            equal(call(conn, "FT.SEARCH index '@text:\"row 1\"' RETURN 1 n"), [1, b"doc:1", [b"n", b"1"]])
            equal([call(conn, f"OBJECT FREQ doc:{n}") for n in (1, 2)], expected, f"NO-TOUCH {no_touch}")
