"""A minimal RESP client that exposes the exact bytes of requests and replies. Not optimised for speed."""

import socket

WAIT_MAX_S = 20


def encode(*args):
    """Encodes a request as an array of bulk strings."""
    out = b"*%d\r\n" % len(args)
    for arg in args:
        arg = arg if isinstance(arg, bytes) else str(arg).encode()
        out += b"$%d\r\n%s\r\n" % (len(arg), arg)
    return out


def parsed(reply):
    """Decodes a reply into lists, bytes, integers and None. Errors and simple strings keep their type prefix."""
    return _parsed(reply, 0)[0]


def _parsed(reply, offset):
    end = reply.index(b"\r\n", offset)
    kind, rest = reply[offset : offset + 1], reply[offset + 1 : end]
    offset = end + 2
    if kind in (b"$", b"="):
        length = int(rest)
        return (None, offset) if length < 0 else (reply[offset : offset + length], offset + length + 2)
    if kind in (b"*", b"~", b">", b"%"):
        elements = []
        for _ in range(int(rest) * (2 if kind == b"%" else 1)):
            element, offset = _parsed(reply, offset)
            elements.append(element)
        return (None if rest == b"-1" else elements), offset
    return {b":": lambda: int(rest), b"_": lambda: None}.get(kind, lambda: kind + rest)(), offset


class RawClient:
    """One connection, to `node.host` and `node.port` or to the Unix socket at `path`."""

    def __init__(self, node, protocol=2, path=None):
        if path is None:
            self.stream = socket.create_connection((node.host, node.port), timeout=WAIT_MAX_S)
            self.stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        else:
            self.stream = socket.socket(socket.AF_UNIX)
            self.stream.settimeout(WAIT_MAX_S)
            self.stream.connect(str(path))
        self.buffer = b""
        if protocol == 3:
            assert self.call("HELLO", 3).startswith(b"%")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.stream.close()

    def send(self, data):
        self.stream.sendall(data)

    def call(self, *args):
        """Sends one command and returns its reply's exact bytes."""
        self.send(encode(*args))
        return self.reply()

    def reply(self):
        """Reads exactly one reply or push message, as raw bytes."""
        line = self.line()
        kind, rest = line[:1], line[1:-2]
        if kind in (b"$", b"=", b"!"):
            length = int(rest)
            return line if length < 0 else line + self._read_exactly(length + 2)
        if kind in (b"*", b"~", b">", b"%", b"|"):
            count = int(rest) * (2 if kind in (b"%", b"|") else 1)
            parts = [self.reply() for _ in range(max(count, 0))]
            out = line + b"".join(parts)
            return out + self.reply() if kind == b"|" else out
        assert kind in b"+-:_#,(", f"not the start of a reply: {line!r}"
        return line

    def elements(self, *args):
        """Sends a command whose reply is a flat array or set and returns its elements' bytes."""
        self.send(encode(*args))
        line = self.line()
        assert line[:1] in (b"*", b"~"), f"{args}: not an array: {line!r}"
        return [self.reply() for _ in range(int(line[1:-2]))]

    def is_closed(self):
        """Waits for the server to close the connection. Bytes that arrive first are kept in `buffer`."""
        try:
            while True:
                chunk = self.stream.recv(65536)
                if not chunk:
                    return True
                self.buffer += chunk
        except ConnectionError:
            return True
        except TimeoutError:
            return False

    def line(self):
        """Reads through the next CRLF. For an aggregate reply, that is only its header."""
        while (end := self.buffer.find(b"\r\n")) < 0:
            self._receive()
        line, self.buffer = self.buffer[: end + 2], self.buffer[end + 2 :]
        return line

    def _read_exactly(self, length):
        chunks = [self.buffer]
        received = len(self.buffer)
        while received < length:
            chunk = self.stream.recv(1 << 20)
            assert chunk, "connection closed inside a reply"
            chunks.append(chunk)
            received += len(chunk)
        data = b"".join(chunks)
        self.buffer = data[length:]
        return data[:length]

    def _receive(self):
        chunk = self.stream.recv(65536)
        assert chunk, f"connection closed; unread: {self.buffer[:200]!r}"
        self.buffer += chunk
