"""Records what a module of Redis replies, for CI, which has no such module.

    PYTHONPATH=tests/lib:tests/suites python3 -m clients.record bloom REDIS_SERVER redisbloom.so

tests/data/recordings/NAME.txt has a request on each line, written as in the cases of the matrix. This program puts
the reply after it, and that in RESP3 too if it differs. It saves the resulting keys in NAME.rdb.
"""

import hashlib
import pathlib
import shutil
import sys

from matrix.table import words_of
from node import Node, NodeConfig
from raw_client import RawClient

DIRECTORY = pathlib.Path(__file__).parents[2] / "data" / "recordings"
SEPARATOR = "  =>  "
REPLY_LEN_MAX = 200


def transcript(server: Node, lines: list[str]) -> list[str]:
    """The lines with this server's replies. The server keeps the resulting keys."""
    rows = [[line.split(SEPARATOR)[0]] for line in lines]
    for protocol in (2, 3):
        with RawClient(server, protocol) as conn:
            conn.call("FLUSHALL")
            for row in rows:
                if row[0] and not row[0].startswith("#"):
                    reply = shown(conn.call(*words_of(row[0])))
                    row += [] if reply in row[1:] else [reply]
    return [SEPARATOR.join(row) for row in rows]


def shown(reply: bytes) -> str:
    text = repr(reply.removesuffix(b"\r\n").replace(b"\r\n", b" "))[2:-1]
    return text if len(text) <= REPLY_LEN_MAX else f"{len(reply)} bytes, SHA-1 {hashlib.sha1(reply).hexdigest()}"


def main(name: str, redis: str, module: str) -> None:
    path = DIRECTORY / f"{name}.txt"
    with Node(NodeConfig(redis=redis), ["--loadmodule", str(pathlib.Path(module).resolve())]) as server:
        path.write_text("\n".join(transcript(server, path.read_text().splitlines())) + "\n")
        with RawClient(server) as conn:
            conn.call("SAVE")
        shutil.copy(server.directory / "dump.rdb", path.with_suffix(".rdb"))


if __name__ == "__main__":
    main(*sys.argv[1:])
