"""A sample data set for the dashboard: 300,000 web shop keys of every type, some large or with unusual names."""

import contextlib
import itertools
import threading

from harness import eventually
from raw_client import RawClient, encode

KEYS = 300_000
BATCH = 1000
RETRYABLE_ERRORS = (b"-NOQUORUM", b"-TRYAGAIN", b"-UNCERTAIN", b"-CLUSTERDOWN", b"-ISOLATED")


def fill(node):
    commands = itertools.islice(_commands(), KEYS)
    with RawClient(node) as conn:
        while batch := list(itertools.islice(commands, BATCH)):
            eventually(lambda: _write(conn, batch), 60, "a batch is written")


def _write(conn, batch):
    """Sends the batch, and leaves in it the commands that failed with a retryable error."""
    conn.send(b"".join(encode(*command) for command in batch))
    rejected = [(command, reply) for command in batch if (reply := conn.reply()).startswith(b"-")]
    for command, reply in rejected:
        assert reply.startswith(RETRYABLE_ERRORS), (command[:2], reply)
    batch[:] = [command for command, _ in rejected]
    return not batch


def _commands():
    """Each command creates one key."""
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
def read_traffic(node):
    """Generates background reads, including hot keys and misses."""
    stop_event = threading.Event()

    def read_keys():
        with RawClient(node) as conn:
            conn.call("CLIENT", "SETNAME", "storefront-7d9c5b6f4-x2x9q")
            for i in itertools.takewhile(lambda _: not stop_event.wait(0.02), itertools.count()):
                conn.call("GET", f"product:{i * 7919 % 65_000}")
                conn.call("MGET", *(f"product:{n % 3}" for n in range(30)))
                conn.call("HGETALL", f"user:{i % 5}:profile")

    thread = threading.Thread(target=read_keys)
    thread.start()
    try:
        yield
    finally:
        stop_event.set()
        thread.join()
