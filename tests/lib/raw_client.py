"""A connection that exposes the exact bytes of requests and replies."""

import resp

WAIT_MAX_S = 20


def encode(*args):
    """Encodes a request as an array of bulk strings."""
    return resp.encode(args)


def parsed(reply):
    """Decodes a reply into lists, bytes, integers and None. Errors and simple strings keep their type prefix."""
    return _plain(resp.Parser(reply).parse())


def _plain(reply):
    if isinstance(reply, list):
        return [_plain(element) for element in reply]
    if not isinstance(reply, resp.Frame):
        return reply
    if reply in resp.NULLS:
        return None
    return _plain(reply.value) if reply.kind in b"=~>%" else reply.kind + reply.value


class RawClient(resp.Stream):
    """One connection, to `node.host` and `node.port` or to the Unix socket at `path`."""

    def __init__(self, node, protocol=2, path=None):
        super().__init__((node.host, node.port) if path is None else str(path), WAIT_MAX_S)
        if protocol == 3:
            assert self.call("HELLO", 3).startswith(b"%")

    def send(self, data):
        self.socket.sendall(data)

    def call(self, *args):
        """Sends one command and returns its reply's exact bytes."""
        self.send(encode(*args))
        return self.reply()

    def reply(self):
        """Reads exactly one reply or push message, as raw bytes."""
        return self.next_reply()[1]
