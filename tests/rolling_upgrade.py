"""Upgrades a cluster from the previous release node by node, under write load.

    python3 tests/rolling_upgrade.py --velodrome target/release/velodrome

No acknowledged write may be lost, and a client that retries once must see no error. Takes about 30 s and needs
redis-py. `released/velodrome.xz` is the previous release's x86-64 binary.
"""

import argparse
import pathlib
import platform
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).parent))

import redis

from failover import Writer, check_counters
from harness import Skipped, equal
from node import Cluster, extract_previous_release


class RetryingClient:
    """Retries a failed write once, on the next node."""

    def __init__(self, ports):
        self.clients = [redis.Redis(port=port, socket_timeout=10, retry=None) for port in ports]

    def set(self, key, value):
        try:
            self.clients[0].set(key, value)
        except (redis.RedisError, OSError):
            self.clients.append(self.clients.pop(0))
            self.clients[0].set(key, value)


def rolling_upgrade_causes_no_errors(velodrome):
    if platform.machine() != "x86_64":
        raise Skipped("the previous release is available for x86-64 only")
    with tempfile.TemporaryDirectory(prefix="velodrome-test-") as directory:
        previous = extract_previous_release(pathlib.Path(directory))
        with Cluster(previous) as cluster:
            upgrade(cluster, previous, velodrome)


def upgrade(cluster, previous, velodrome):
    ports = [node.port for node in cluster.nodes]
    # One writer per node, so that every node is in use when it shuts down.
    writers = [Writer(f"w{i}", ports[i], {}) for i in range(len(ports))]
    for i, writer in enumerate(writers):
        writer.client = RetryingClient(ports[i:] + ports[:i])
        writer.start()
    try:
        # Rollback must work until the last node is upgraded.
        for index, binary in [(0, velodrome), (1, velodrome), (1, previous), (1, velodrome), (2, velodrome)]:
            cluster[index].process.terminate()
            cluster[index].replace(binary)
            cluster.wait_until_healthy()
    finally:
        for writer in writers:
            writer.stop_event.set()
        for writer in writers:
            writer.join()
    for writer in writers:
        check_counters(cluster, writer.counters)
    equal([error for writer in writers for error in writer.errors], [], "errors after one retry")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    rolling_upgrade_causes_no_errors(parser.parse_args().velodrome)


if __name__ == "__main__":
    main()
