"""A RESP client with timeouts that distinguishes error replies from connection failures."""

import socket

CONNECT_S_MAX = 1.0


class ErrorReply(Exception):
    """The node replied with an error."""

    @property
    def is_uncertain(self):
        return str(self).startswith("UNCERTAIN")


class Connection:
    """Raises `OSError` if no reply arrives within `timeout_s` or the connection closes."""

    def __init__(self, address, timeout_s):
        self.socket = socket.create_connection(address, min(timeout_s, CONNECT_S_MAX))
        self.socket.settimeout(timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.reader.close()
        self.socket.close()

    def call(self, *words):
        """Sends a command and returns its reply. Raises `ErrorReply` for an error."""
        self.send(words)
        reply = self.read()
        if isinstance(reply, ErrorReply):
            raise reply
        return reply

    def send(self, *commands):
        self.socket.sendall(b"".join(map(encode, commands)))

    def read(self):
        """Reads one reply. An error is returned instead of raised, because it may be an element of an array."""
        line = self.reader.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionResetError("closed")
        kind, rest = line[:1], line[1:-2].decode()
        if kind == b"-":
            return ErrorReply(rest)
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if rest == "-1" else self._bytes(int(rest)).decode()
        if kind == b"*":
            return None if rest == "-1" else [self.read() for _ in range(int(rest))]
        return rest

    def _bytes(self, count):
        data = self.reader.read(count + 2)
        if len(data) < count + 2:
            raise ConnectionResetError("closed")
        return data[:-2]


def encode(words):
    parts = [b"*%d\r\n" % len(words)]
    for word in words:
        word = str(word).encode()
        parts.append(b"$%d\r\n%s\r\n" % (len(word), word))
    return b"".join(parts)
