"""A connection whose replies are text, and whose error replies are exceptions."""

import resp

CONNECT_S_MAX = 1.0


class ErrorReply(Exception):
    """The node replied with an error."""

    @property
    def is_uncertain(self):
        return str(self).startswith("UNCERTAIN")


class Connection(resp.Stream):
    """Raises `OSError` if no reply arrives within `timeout_s` or the connection closes."""

    def __init__(self, address, timeout_s):
        super().__init__(address, min(timeout_s, CONNECT_S_MAX))
        self.socket.settimeout(timeout_s)

    def call(self, *words):
        """Sends a command and returns its reply. Raises `ErrorReply` for an error."""
        self.send(words)
        reply = self.read()
        if isinstance(reply, ErrorReply):
            raise reply
        return reply

    def send(self, *commands):
        self.socket.sendall(b"".join(map(resp.encode, commands)))

    def read(self):
        """Reads one reply. An error is returned instead of raised, because it may be an element of an array."""
        return _text(self.next_reply()[0])


def _text(reply):
    if isinstance(reply, bytes):
        return reply.decode()
    if isinstance(reply, list):
        return [_text(element) for element in reply]
    if isinstance(reply, int):
        return reply
    if reply in resp.NULLS:
        return None
    return (ErrorReply if reply.kind == b"-" else str)(reply.value.decode())
