"""What a web shop keeps in its cache: 300,000 keys of every type, some large, some with odd names."""

import contextlib
import itertools
import threading

from harness import eventually
from wire import Wire, encode

KEYS = 300_000
BATCH = 1000
PASSING = (b"-NOQUORUM", b"-TRYAGAIN", b"-UNCERTAIN", b"-CLUSTERDOWN", b"-ISOLATED")


def fill(node):
    commands = itertools.islice(_commands(), KEYS)
    with Wire(node) as wire:
        while batch := list(itertools.islice(commands, BATCH)):
            eventually(lambda: _write(wire, batch), 60, "a batch is written")


def _write(wire, batch):
    """Leaves in the batch what a cluster on a busy machine wants to be sent again."""
    wire.send(b"".join(encode(*command) for command in batch))
    refused = [(command, reply) for command in batch if (reply := wire.reply()).startswith(b"-")]
    for command, reply in refused:
        assert reply.startswith(PASSING), (command[:2], reply)
    batch[:] = [command for command, _ in refused]
    return not batch


def _commands():
    """Each makes one key."""
    for name in ["", b"\xff\x00binary", "two words", "grüße:世界", "long" * 100, "a/b/c", "<b>:bold"]:
        yield "SET", name, "odd"
    yield "SET", "image:banner", bytes(range(256)) * 2000
    yield "RPUSH", "queue:mail", *range(20_000)
    for i in itertools.count():
        yield "SET", f"session:{i * 2654435761 % 2**32:08x}", "s" * 60, "EX", 3600 + i
        yield "SET", f"product:{i}", f'{{"id":{i},"name":"Saddle","price":{i % 90}}}'
        yield "INCRBY", f"views:{i % 30}:{i}", i
        yield "HSET", f"user:{i}:profile", "name", "Ann", "visits", i
        if i % 4 == 0:
            yield "RPUSH", f"user:{i}:cart", 1, 2, 3
            yield "SADD", f"tags:{i}", "red", "light"
            yield "ZADD", f"ranking:{i}", 1, "ann", 2, "bob"
            yield "XADD", f"orders:{i}", "*", "state", "paid"


@contextlib.contextmanager
def visitors(node):
    """Reads keys meanwhile, of which some are hot and some are missing."""
    is_over = threading.Event()

    def visit():
        with Wire(node) as wire:
            wire.call("CLIENT", "SETNAME", "storefront-7d9c5b6f4-x2x9q")
            for i in itertools.takewhile(lambda _: not is_over.wait(0.02), itertools.count()):
                wire.call("GET", f"product:{i * 7919 % 65_000}")
                wire.call("MGET", *(f"product:{n % 3}" for n in range(30)))
                wire.call("HGETALL", f"user:{i % 5}:profile")

    thread = threading.Thread(target=visit)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
