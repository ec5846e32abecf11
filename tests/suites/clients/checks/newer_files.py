"""Imports of files that Redis 8.12 and Valkey 9.2 have written. conda-forge lacks both, so the files are recorded:

    PYTHONPATH=tests/lib:tests/suites python -m clients.checks.newer_files REDIS_SERVER VALKEY_SERVER
"""

import pathlib
import shutil
import sys
from typing import Any

from clients.checks.migration import contents, run_data
from clients.checks.newer_commands import only_velodrome
from harness import check, equal
from node import Node, NodeConfig

DIRECTORY = pathlib.Path(__file__).parents[3] / "data/peers"
# Each reads the same on Velodrome.
COMMON = ["SET text value", "RPUSH list a b", "ZADD sorted 1 a", "XADD stream 1-1 f v", "SETRANGE long 90000 end"]
REDIS = [
    *(f"HSET user:{it} name user{it} age {it}" for it in range(3)),
    f"HSET profile name {'n' * 100} age 5",
    f"HSET odd {'f' * 100} 1 age 5",
    # A container of each kind: an array, a bitset and runs. The last byte has no bit.
    *(f"SETBIT bits {it} 1" for it in (0, 9, 65_535, 4 << 16)),
    "BITFIELD bits " + " ".join(f"SET i64 #{1024 + it} {0x5555_5555_5555_5553}" for it in range(200)),
    "BITFIELD bits " + " ".join(f"SET i64 {(2 << 16) + 3 + 64 * it} -1" for it in range(1100)),
    "SETBIT bits 300000 0",
    "SETBIT few 77 1",
    "BITOP OR union bits few",
    "SADD online ann bob",
]
ONLY_ON_REDIS = [
    "HIMPORT PREPARE fields name age",
    "HIMPORT SET imported fields ann 3",
    "BLESS SET text NO-EVICT",
    "SADD brief ann bob",
    "SPEXPIREAT brief 4000000000000 MEMBERS 1 ann",
    "SADD many " + " ".join(f"member{it}" for it in range(200)),
    "SPEXPIREAT many 4000000000000 MEMBERS 1 member7",
]


def run(server: Node, lines: list[str]) -> None:
    pipeline: Any = server.client().pipeline(transaction=False)
    for line in lines:
        pipeline.execute_command(*line.split())
    pipeline.execute()


def record(redis_server: str, valkey_server: str) -> None:
    flags = ["--hash-min-template-entries", "2", "--bitmap-default-roaring", "yes", "--appendonly", "yes"]
    with Node(NodeConfig(redis=redis_server), [*flags, "--appendfsync", "always"]) as redis:
        run(redis, [*COMMON, *REDIS, *ONLY_ON_REDIS[:2]])
        shutil.copy(next(redis.directory.glob("appendonlydir/*.incr.aof")), DIRECTORY / "redis-8.12.aof")
        run(redis, [*ONLY_ON_REDIS[2:], "SPEXPIREAT online 4000000000000 MEMBERS 1 ann", "SPERSIST online MEMBERS 1 ann", "SAVE"])
        shutil.copy(redis.directory / "dump.rdb", DIRECTORY / "redis-8.12.rdb")
    with Node(NodeConfig(redis=valkey_server), ["--rdbcompression", "lz4"]) as valkey:
        run(valkey, [*COMMON, "PHSET tree path FIELDS 1 f v", "SAVE"])
        shutil.copy(valkey.directory / "dump.rdb", DIRECTORY / "valkey-9.2-lz4.rdb")


@check
def import_files_of_newer_releases(node: Node) -> None:
    only_velodrome(node)
    of_redis = [*COMMON, *REDIS, "HSET imported name ann age 3"]
    for name, lines, skipped in [
        ("redis-8.12.rdb", of_redis, "TTLs of set members (2): "),
        ("redis-8.12.aof", of_redis, ""),
        ("valkey-9.2-lz4.rdb", COMMON, "path hashes (1): tree"),
    ]:
        run(node, ["FLUSHALL", *lines])
        expected = contents(node)
        run(node, ["FLUSHALL"])
        code, output = run_data(node, "import", DIRECTORY / name)
        assert code == bool(skipped) and skipped in output.split("keys copied")[0], output
        assert contents(node) == expected, name
    cut = node.directory / "cut.rdb"
    cut.write_bytes((DIRECTORY / "valkey-9.2-lz4.rdb").read_bytes()[:-40])
    code, output = run_data(node, "import", cut)
    equal(code, 4, output)


if __name__ == "__main__":
    record(*sys.argv[1:])
