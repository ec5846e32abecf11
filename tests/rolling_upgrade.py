"""A cluster of the release before becomes one of this release, node by node, while clients use it.

    python3 tests/update.py --velodrome target/release/velodrome

Owns the order of the replacements. Invariant: no acknowledged write is lost, and a client that tries a
second time never sees an error. Cost: half a minute; needs redis-py. `released/velodrome.xz` is the
binary of the release before, for x86-64.
"""

import argparse
import lzma
import pathlib
import platform
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).parent))

import redis

from failover import Writer, check_numbers
from harness import Skipped, equal
from node import Shape
from nodes import Nodes

RELEASED = pathlib.Path(__file__).parent / "released" / "velodrome.xz"


class Persistent:
    """A client that tries once more, at the next node, when something goes wrong."""

    def __init__(self, ports):
        self.clients = [redis.Redis(port=port, socket_timeout=10, retry=None) for port in ports]

    def set(self, key, value):
        try:
            self.clients[0].set(key, value)
        except (redis.RedisError, OSError):
            self.clients.append(self.clients.pop(0))
            self.clients[0].set(key, value)


def nobody_notices_an_update(velodrome):
    if platform.machine() != "x86_64":
        raise Skipped("the release before was kept for x86-64 only")
    with tempfile.TemporaryDirectory(prefix="velodrome-interop-") as folder:
        before = pathlib.Path(folder) / "velodrome"
        before.write_bytes(lzma.decompress(RELEASED.read_bytes()))
        before.chmod(0o755)
        nodes = Nodes(str(before))
        try:
            update(nodes, str(before), velodrome)
        finally:
            nodes.close()


def update(nodes, before, velodrome):
    ports = [node.port for node in nodes.nodes]
    # One for each node, so that each is used while it stops.
    writers = [Writer(f"w{i}", ports[i], {}) for i in range(len(ports))]
    for i, writer in enumerate(writers):
        writer.client = Persistent(ports[i:] + ports[:i])
        writer.start()
    try:
        # The way back is open until the last node is new.
        for index, binary in [(0, velodrome), (1, velodrome), (1, before), (1, velodrome), (2, velodrome)]:
            nodes.terminate(index)
            nodes.shape = Shape(velodrome=binary, shards=2)
            nodes.restart(index)
            nodes.wait_until_complete()
    finally:
        for writer in writers:
            writer.is_over.set()
        for writer in writers:
            writer.join()
    for writer in writers:
        check_numbers(nodes, writer.numbers)
    equal([error for writer in writers for error in writer.errors], [], "errors after a second try")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    nobody_notices_an_update(parser.parse_args().velodrome)


if __name__ == "__main__":
    main()
