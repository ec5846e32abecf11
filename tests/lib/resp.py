"""The RESP client of all suites.

A `Stream` sends requests and parses replies, which keep their wire types. Its subclasses only present them differently:
`Connection` as they are, `raw_client.RawClient` as exact bytes, and `faults.client.Connection` as text.
"""

import select
import socket
from collections.abc import Sequence
from typing import NamedTuple, Self, TypeAlias

REPLY_WAIT_MAX_S = 30
# Requests sent before their replies are read. A node stops reading from a client that does not read.
PIPELINE_DEPTH_MAX = 256


class Frame(NamedTuple):
    """Any reply other than a bulk string, an integer or an array; `kind` is its first byte."""

    kind: bytes
    value: "bytes | list[Reply]"


Reply: TypeAlias = "bytes | int | Frame | list[Reply]"
Words: TypeAlias = Sequence[bytes | str | int]

OK = Frame(b"+", b"OK")
QUEUED = Frame(b"+", b"QUEUED")
NULLS = (Frame(b"$", b"-1"), Frame(b"*", b"-1"), Frame(b"_", b""))


class Unavailable(OSError):
    """A node has lost contact with the others."""


def error_of(reply: Reply) -> bytes | None:
    """The text of an error reply."""
    if isinstance(reply, Frame) and reply.kind == b"-" and isinstance(reply.value, bytes):
        return reply.value
    return None


def elements_of(reply: Reply) -> list[Reply] | None:
    """The elements of an array, set, map or push; those of a map are alternating keys and values."""
    inner = reply.value if isinstance(reply, Frame) else reply
    return inner if isinstance(inner, list) else None


def as_list(reply: Reply) -> list[Reply]:
    elements = elements_of(reply)
    assert elements is not None, f"not an aggregate: {reply!r}"
    return elements


def as_bytes(reply: Reply) -> bytes:
    inner = reply.value if isinstance(reply, Frame) and not error_of(reply) else reply
    assert isinstance(inner, bytes), f"not a string: {reply!r}"
    return inner


def as_map(reply: Reply) -> dict[bytes, Reply]:
    elements = as_list(reply)
    return dict(zip(map(as_bytes, elements[::2]), elements[1::2], strict=True))


def show(reply: object) -> str:
    """A reply on one line."""
    if isinstance(reply, Frame):
        inner = reply.value
        return reply.kind.decode() + (repr(inner)[2:-1] if isinstance(inner, bytes) else show(inner))
    if isinstance(reply, list):
        return f"[{', '.join(map(show, reply))}]"
    return repr(reply).removeprefix("b") if isinstance(reply, bytes) else str(reply)


def encode(words: Words) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join([b"$%d\r\n%b\r\n" % (len(it), it) for it in parts])


class Parser:
    """Parses the replies in a buffer."""

    def __init__(self, data: bytes = b"") -> None:
        self._input = data
        self._consumed = 0

    def line(self) -> bytes:
        """The next line. For an aggregate, that is only its header."""
        while (end := self._input.find(b"\r\n", self._consumed)) < 0:
            self._receive(1)
        start, self._consumed = self._consumed, end + 2
        return self._input[start:end]

    def parse(self) -> Reply:
        """The next reply or push message."""
        line = self.line()
        kind, rest = line[:1], line[1:]
        if kind == b"$" and rest != b"-1":
            return self._parse_string(int(rest))
        if kind == b":":
            return int(rest)
        if kind == b"*" and rest != b"-1":
            return [self.parse() for _ in range(int(rest))]
        if kind in b"~>%":
            return self._frame(kind, [self.parse() for _ in range(int(rest) * (2 if kind == b"%" else 1))])
        if kind == b"=":
            return Frame(kind, self._parse_string(int(rest)))
        assert kind in b"+-_#,($*", f"not the start of a reply: {line!r}"
        return self._frame(kind, rest)

    def _frame(self, kind: bytes, value: "bytes | list[Reply]") -> Reply:
        return Frame(kind, value)

    def _parse_string(self, length: int) -> bytes:
        start, self._consumed = self._consumed, self._consumed + length + 2
        if self._consumed > len(self._input):
            self._receive(self._consumed - len(self._input))
        return self._input[start : start + length]

    def _receive(self, len_min: int) -> None:
        raise AssertionError(f"{len_min} bytes are missing after {self._input[-200:]!r}")


class Stream(Parser):
    """A connection to a host and port, or to a Unix socket. Raises `OSError` if it closes or times out."""

    def __init__(self, address: tuple[str, int] | str, timeout_s: float) -> None:
        super().__init__()
        if isinstance(address, str):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.settimeout(timeout_s)
            self.socket.connect(address)
        else:
            self.socket = socket.create_connection(address, timeout_s)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.socket.close()

    def next_reply(self) -> tuple[Reply, bytes]:
        """The next reply or push message, and its bytes."""
        if 2 * self._consumed > len(self._input):
            self._input, self._consumed = self.unread, 0
        start = self._consumed
        return self.parse(), self._input[start : self._consumed]

    @property
    def unread(self) -> bytes:
        return self._input[self._consumed :]

    def has_input(self) -> bool:
        return self._consumed < len(self._input) or bool(select.select([self], [], [], 0)[0])

    def is_closed(self) -> bool:
        """Waits for the server to close the connection. What arrives first stays `unread`."""
        try:
            while True:
                self._receive(1)
        except ConnectionError:
            return True
        except TimeoutError:
            return False

    def fileno(self) -> int:
        return self.socket.fileno()

    def _receive(self, len_min: int) -> None:
        chunks = [self._input]
        while len_min > 0:
            chunks.append(self.socket.recv(max(1 << 16, len_min, len(self._input))))
            if not chunks[-1]:
                raise ConnectionResetError(f"connection closed; unread: {self.unread[:200]!r}")
            len_min -= len(chunks[-1])
        self._input = b"".join(chunks)


class Connection(Stream):
    """A pipelining connection to a port on loopback."""

    def __init__(self, port: int, protocol: int = 2) -> None:
        super().__init__(("127.0.0.1", port), REPLY_WAIT_MAX_S)
        # The payloads of the invalidation messages that `read` has skipped.
        self.invalidations: list[Reply] = []
        if protocol != 2:
            self.require("HELLO", protocol)

    def call(self, *words: bytes | str | int) -> Reply:
        self.send([words])
        return self.read()

    def require(self, *words: bytes | str | int) -> Reply:
        """Calls a command that must succeed."""
        reply = self.call(*words)
        assert not error_of(reply), f"{words}: {show(reply)}"
        return reply

    def pipeline(self, requests: Sequence[Words]) -> list[Reply]:
        replies: list[Reply] = []
        for start in range(0, len(requests), PIPELINE_DEPTH_MAX):
            chunk = requests[start : start + PIPELINE_DEPTH_MAX]
            self.send(chunk)
            replies += [self.read() for _ in chunk]
        return replies

    def send(self, requests: Sequence[Words]) -> None:
        self.socket.sendall(b"".join(map(encode, requests)))

    def read(self) -> Reply:
        return self.next_reply()[0]

    def _frame(self, kind: bytes, value: "bytes | list[Reply]") -> Reply:
        # Invalidation messages may arrive at any time.
        if kind == b">" and value[0] == b"invalidate":
            self.invalidations.append(value[1])
            return self.parse()
        if kind == b"-" and isinstance(value, bytes) and value.startswith((b"NOQUORUM", b"UNCERTAIN", b"CLUSTERDOWN")):
            raise Unavailable(value.decode())
        return Frame(kind, value)


def first_readable(connections: list[Connection]) -> Connection:
    for connection in connections:
        if connection.has_input():
            return connection
    readable, _, _ = select.select(connections, [], [], REPLY_WAIT_MAX_S)
    if not readable:
        raise TimeoutError("no message arrived")
    return readable[0]
