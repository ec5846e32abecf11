"""Compares the metadata from COMMAND and ACL CAT with a real Redis.

Cluster clients route by these rows, and ACL rules grant by these categories.
"""

import os
import shlex
from typing import Any

from clients.checks.differential import Oracle
from harness import Skipped, check, equal
from node import Node
from raw_client import RawClient, parsed

Rows = dict[str, dict[str, Any]]

COLUMNS = ("arity", "flags", "first key", "last key", "step", "categories", "tips", "key specs")
# Columns in which we follow Redis 7.2 and later. They are compared with Redis 8 instead.
NEWER = {("zrank", "arity"), ("zrevrank", "arity")}
NEWER |= {(name, "flags") for name in ("blpop", "brpop", "brpoplpush", "blmove", "bzpopmin", "bzpopmax")}
# As in Redis 7.2: scripts may call WAIT, and users without @blocking too.
BETWEEN = {("wait", "flags")}
# Velodrome commands that share only their name with a Redis command.
UNRELATED = {"hotkeys", "cluster|failover"}
KEYS = """
ZUNIONSTORE d 2 a b | ZUNIONSTORE d 3 a b | ZDIFFSTORE d 1 a | ZINTER 2 a b | SPUBLISH a b | SSUBSCRIBE a
SORT a BY b* GET c* STORE d | SORT a STORE b STORE c | SORT a GET store LIMIT 0 1 | SORT a LIMIT 0 1 STORE b
SORT a STORE | GEORADIUS a 1 1 1 m STORE b STOREDIST c | XREADGROUP GROUP streams streams STREAMS a 0
EVAL x 0 | EVAL x 5 a | FCALL_RO f 1 a | BLMPOP 0 1 a LEFT | SET a GET | SET a b GET | BITFIELD a GET u8 0
"""


def rows_of(server: Node) -> Rows:
    """The columns of each command and subcommand, without the prose in key specs."""
    with RawClient(server) as conn:
        commands = parsed(conn.call("COMMAND"))
    rows = {}
    for row in commands + [subcommand for command in commands for subcommand in command[9]]:
        specs = [{k: v for k, v in zip(spec[::2], spec[1::2]) if k != b"notes"} for spec in row[8]]
        rows[row[0].decode()] = dict(zip(COLUMNS, [*row[1:8], specs]))
    return rows


def assert_same(ours: Rows, theirs: Rows, cells: set[tuple[str, str]]) -> None:
    mismatches = [
        f"{name}, {column}: {ours[name][column]}, Redis {theirs[name][column]}"
        for name, column in sorted(cells)
        if name not in UNRELATED and ours[name][column] != theirs[name][column]
    ]
    assert not mismatches, f"{len(mismatches)} of {len(cells)} differ:\n" + "\n".join(mismatches)


@check
def command_metadata_matches_redis(node: Node) -> None:
    ours, theirs = rows_of(node), rows_of(Oracle.get())
    common = ours.keys() & theirs.keys()
    assert len(common) > 300, sorted(common)
    assert_same(ours, theirs, {(name, column) for name in common for column in COLUMNS} - NEWER - BETWEEN)


@check
def newer_command_metadata_matches_redis_8(node: Node) -> None:
    program = os.environ.get("REDIS_8", "")
    if not os.access(program, os.X_OK) or not node.is_velodrome:
        raise Skipped("Redis 8 is not installed")
    ours, theirs = rows_of(node), rows_of(Oracle.get(program))
    newer = (ours.keys() & theirs.keys()) - rows_of(Oracle.get()).keys()
    assert_same(ours, theirs, {(name, column) for name in newer for column in COLUMNS} | NEWER)


@check
def acl_categories_match_redis(node: Node) -> None:
    redis = Oracle.get()
    common = {name.encode() for name in rows_of(node).keys() & rows_of(redis).keys()}
    with RawClient(node) as ours, RawClient(redis) as theirs:
        for category in parsed(theirs.call("ACL", "CAT")):
            found, expected = [common & set(parsed(conn.call("ACL", "CAT", category))) for conn in (ours, theirs)]
            equal(found ^ expected, set(), category)


@check
def movable_keys_match_redis(node: Node) -> None:
    with RawClient(node) as ours, RawClient(Oracle.get()) as theirs:
        for request in (row for line in KEYS.strip().splitlines() for row in line.split(" | ")):
            words = ["COMMAND", "GETKEYSANDFLAGS", *shlex.split(request)]
            equal(ours.call(*words), theirs.call(*words), request)
