"""A pipelining RESP connection whose replies keep their wire types."""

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


class Connection:
    """One connection to a port on loopback."""

    def __init__(self, port: int, protocol: int = 2) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=REPLY_WAIT_MAX_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = b""
        self._consumed = 0
        # The payloads of the invalidation messages that `read` has skipped.
        self.invalidations: list[Reply] = []
        if protocol != 2:
            self.require("HELLO", protocol)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._socket.close()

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
        self._socket.sendall(b"".join(map(encode, requests)))

    def read(self) -> Reply:
        while (end := self._input.find(b"\r\n", self._consumed)) < 0:
            self._receive()
        line, self._consumed = self._input[self._consumed : end], end + 2
        kind, rest = line[:1], line[1:]
        if kind == b"$" and rest != b"-1":
            return self._read_string(int(rest))
        if kind == b":":
            return int(rest)
        if kind == b"*" and rest != b"-1":
            return [self.read() for _ in range(int(rest))]
        if kind in b"~>%":
            elements = [self.read() for _ in range(int(rest) * (2 if kind == b"%" else 1))]
            # Invalidation messages may arrive at any time.
            if kind == b">" and elements[0] == b"invalidate":
                self.invalidations.append(elements[1])
                return self.read()
            return Frame(kind, elements)
        if kind == b"=":
            return Frame(kind, self._read_string(int(rest)))
        if kind == b"-" and rest.startswith((b"NOQUORUM", b"UNCERTAIN", b"CLUSTERDOWN")):
            raise Unavailable(rest.decode())
        assert kind in b"+-_#,($*", f"not the start of a reply: {line!r}"
        return Frame(kind, rest)

    def _read_string(self, length: int) -> bytes:
        while len(self._input) < self._consumed + length + 2:
            self._receive()
        start, self._consumed = self._consumed, self._consumed + length + 2
        return self._input[start : start + length]

    def _receive(self) -> None:
        received = self._socket.recv(1 << 16)
        if not received:
            raise ConnectionError("the server closed the connection")
        self._input, self._consumed = self._input[self._consumed :] + received, 0

    def has_input(self) -> bool:
        return self._consumed < len(self._input) or bool(select.select([self], [], [], 0)[0])

    def fileno(self) -> int:
        return self._socket.fileno()


def first_readable(connections: list[Connection]) -> Connection:
    for connection in connections:
        if connection.has_input():
            return connection
    readable, _, _ = select.select(connections, [], [], REPLY_WAIT_MAX_S)
    if not readable:
        raise TimeoutError("no message arrived")
    return readable[0]
