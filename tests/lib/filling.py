"""Pipelined writes that fill a node, and the INFO fields that show the result."""

from collections.abc import Iterable, Sequence

from harness import equal
from raw_client import RawClient, encode, parsed

OK = b"+OK\r\n"


def pipeline(conn: RawClient, requests: Iterable[Sequence[object]]) -> list[bytes]:
    encoded = [encode(*request) for request in requests]
    conn.send(b"".join(encoded))
    return [conn.reply() for _ in encoded]


def info(conn: RawClient, *sections: str) -> dict[str, str]:
    lines = parsed(conn.call("INFO", *sections)).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


class Flood:
    """Writes new keys, none of which may be refused."""

    VALUE = b"c" * 4000
    BATCH = 50

    def __init__(self, conn: RawClient) -> None:
        self.conn = conn
        self.keys = 0

    def write(self, size: int = 1) -> None:
        """Writes at least `size` bytes."""
        for _ in range(0, size, self.BATCH * len(self.VALUE)):
            replies = pipeline(self.conn, (("SET", f"cache:{self.keys + n}", self.VALUE) for n in range(self.BATCH)))
            equal(set(replies), {OK}, f"the cache, after {self.keys} keys")
            self.keys += self.BATCH
