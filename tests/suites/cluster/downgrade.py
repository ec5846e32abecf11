"""Earlier releases on the files of this one: they serve the same data, or refuse to start and change nothing.

If a change of format makes the previous release serve other data, raise `FORMAT` in engine/src/aof.rs.
"""

import pathlib
import shutil
import tempfile

from harness import equal
from node import Node, NodeConfig, ServerProcess, free_port
from releases import OUTDATED, PREVIOUS, release_binary
from resp import Connection, Frame, as_list, as_map

# Each data type, in its short and in its long form. {n} counts the repetitions.
WRITES = (
    "SET {key} value{n} EXAT 4000000000",
    "INCR {key}",
    "APPEND {key} {n}-a-text-that-becomes-long",
    "HSET {key} field{n} value",
    "HSETEX {key} EXAT 4000000000 FIELDS 1 field{n} value",
    "RPUSH {key} element{n}",
    "SADD {key} member{n}",
    "ZADD {key} {n}.5 member{n}",
    "XADD {key} {n}-1 item pen count {n}",
    "PFADD {key} {n}",
    "SETBIT {key} {n}000 1",
    "BF.ADD {key} {n}",
    'JSON.MERGE {key} $ {{"field{n}":[{n},"text"]}}',
)
REPETITIONS = (2, 500)
DAMAGED = 4


def write_data(node: Node) -> None:
    with Connection(node.port) as connection:
        for number, write in enumerate(WRITES):
            for count in REPETITIONS:
                key = f"{{tag}}{number}:{count}"
                for n in range(1, count + 1):
                    connection.require(*write.format(key=key, n=n).split())
                connection.require("COPY", key, "{tag}new")
                connection.require("RENAME", "{tag}new", f"{key}:renamed")


def read_value(connection: Connection, key: str) -> object:
    """The order of a large hash or set differs from one process to the next."""
    kind = connection.require("TYPE", key)
    if kind == Frame(b"+", b"hash"):
        return as_map(connection.require("HGETALL", key)), connection.require("HEXPIRETIME", key, "FIELDS", 1, "field1")
    if kind == Frame(b"+", b"set"):
        return set(as_list(connection.require("SMEMBERS", key)))
    return connection.require("DUMP", key), connection.require("EXPIRETIME", key)


def read_data(node: Node) -> dict[str, object]:
    keys = [f"{{tag}}{number}:{count}" for number in range(len(WRITES)) for count in REPETITIONS]
    with Connection(node.port) as connection:
        data = {key + end: read_value(connection, key + end) for key in keys for end in ("", ":renamed")}
        return data | {"count": connection.require("DBSIZE")}


def data_files(directory: pathlib.Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.glob("0*")}


def check_downgrade(velodrome: str) -> None:
    for persistence in ("--appendonly", "--save=3600 1"):
        with Node(NodeConfig(velodrome), [persistence]) as node, tempfile.TemporaryDirectory() as copy:
            write_data(node)
            written = read_data(node)
            node.process.terminate()
            files = data_files(node.directory)
            for name in files:
                shutil.copy(node.directory / name, copy)
            ports = [f"--resp-port={free_port()}", "--memcached-port=0", "--http-port=0"]
            refusing = ServerProcess(
                [release_binary(OUTDATED), f"--data-dir={copy}", persistence, *ports],
                pathlib.Path(copy, "output"),
            )
            equal(refusing.wait_for_exit(), DAMAGED, f"the exit code of the release before the last, {persistence}")
            equal(data_files(pathlib.Path(copy)) == files, True, "it leaves the files unchanged")
            node.config = NodeConfig(release_binary(PREVIOUS))
            node.restart()
            differing = [key for key, value in read_data(node).items() if value != written[key]]
            equal(differing, [], f"keys that the previous release reads otherwise, {persistence}")
