"""A connection as a client has it: every wait has an end, and an error is not a lost connection."""

import socket

CONNECT_S_MAX = 1.0


class Refused(Exception):
    """The node has answered with an error."""

    @property
    def may_have_happened(self):
        return str(self).startswith("UNCERTAIN")


class Connection:
    """Raises `OSError` when an answer does not come within `timeout_s` or the connection ends."""

    def __init__(self, address, timeout_s):
        self.socket = socket.create_connection(address, min(timeout_s, CONNECT_S_MAX))
        self.socket.settimeout(timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.answers = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.answers.close()
        self.socket.close()

    def call(self, *words):
        """Sends a command and returns its answer; raises `Refused` if that is an error."""
        self.send(words)
        answer = self.read()
        if isinstance(answer, Refused):
            raise answer
        return answer

    def send(self, *commands):
        self.socket.sendall(b"".join(map(encode, commands)))

    def read(self):
        """The next answer. An error is returned, as it may be one of many in an array."""
        line = self.answers.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionResetError("closed")
        kind, rest = line[:1], line[1:-2].decode()
        if kind == b"-":
            return Refused(rest)
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if rest == "-1" else self._bytes(int(rest)).decode()
        if kind == b"*":
            return None if rest == "-1" else [self.read() for _ in range(int(rest))]
        return rest

    def _bytes(self, count):
        data = self.answers.read(count + 2)
        if len(data) < count + 2:
            raise ConnectionResetError("closed")
        return data[:-2]


def encode(words):
    parts = [b"*%d\r\n" % len(words)]
    for word in words:
        word = str(word).encode()
        parts.append(b"$%d\r\n%s\r\n" % (len(word), word))
    return b"".join(parts)
