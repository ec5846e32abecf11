"""Upgrades clusters of the previous release node by node, under a load of transactions, scripts and queues.

    tests/run target/release/velodrome upgrade

No acknowledged write may be lost, no transaction torn and no request left hanging, and a client that retries a SET
once must see no error. Takes about two minutes and needs redis-py. `lib/releases.py` finds the release.
"""

import argparse
import collections
import contextlib
import json
import pathlib
import re
import subprocess
import tomllib

import redis

from cluster import passwords
from cluster.downgrade import check_downgrade
from cluster.failover import Writer, check_counters
from cluster.settings import check_during_upgrade
from cluster.upgrade_load import Client, Load
from cluster.upgrade_workloads import (
    Batches,
    MovedJobs,
    PoppedJobs,
    RelaxedBatches,
    Renames,
    RestrictedScripts,
    Streams,
    Transfers,
    Unions,
    UntaggedKeys,
)
from harness import Tally, equal, eventually
from node import Cluster
from raw_client import RawClient
from releases import PREVIOUS, release_binary

WORKSPACE = pathlib.Path(__file__).parents[3] / "Cargo.toml"
SHARDS = 4
# Steps of each workload through each node, for each combination of versions.
CROSS_SHARD_STEPS = 30
STEPS_BETWEEN_RESTARTS = 10
# Enough to find a hash tag for every shard of every node.
TAG_CANDIDATES = 500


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


def replacements_of(previous, velodrome):
    """Each node's index with its next binary.

    The previous release returns once all nodes have run the new one, and must read all that they have written.
    """
    return [(0, velodrome), (1, velodrome), (2, velodrome), (1, previous), (1, velodrome)]


def with_one_primary(velodrome):
    previous, keys = release_binary(PREVIOUS), [f"{{tag}}{number}" for number in range(SHARDS)]
    workloads = [Transfers(keys), MovedJobs(keys), PoppedJobs(keys), Batches(), UntaggedKeys(), RestrictedScripts()]
    with (
        Cluster(previous) as cluster,
        retrying_writers(cluster),
        Load(cluster, workloads, tolerates_failover=True) as load,
    ):
        for index, binary in replacements_of(previous, velodrome):
            load.wait_for_steps(STEPS_BETWEEN_RESTARTS)
            cluster[index].process.terminate()
            cluster[index].replace(binary)
            cluster.wait_until_healthy()
        load.wait_for_steps(STEPS_BETWEEN_RESTARTS)


def with_spread_primaries(velodrome):
    previous = release_binary(PREVIOUS)
    with Cluster(previous, shards=SHARDS, flags=lambda _: ["--primaries=spread"]) as cluster:
        upgrade(cluster, previous, velodrome)


def upgrade(cluster, previous, velodrome):
    # Only keys with a common hash tag are atomic through a failover. Each node begins as the primary of one tag.
    tagged = [[f"{tags[0]}{number}" for number in range(SHARDS)] for tags in tags_by_node(cluster, "tagged")]
    workloads = [kind(keys) for keys in tagged for kind in (Transfers, MovedJobs, PoppedJobs)]
    replacements = replacements_of(previous, velodrome)
    builds = [build_of(previous)] * 3
    equal(build_of(velodrome)[0], tomllib.loads(WORKSPACE.read_text())["workspace"]["package"]["version"])
    with (
        retrying_writers(cluster),
        Load(cluster, [*workloads, Batches(), UntaggedKeys()], tolerates_failover=True) as load,
    ):
        for phase, (index, binary) in enumerate(replacements):
            load.wait_for_steps(STEPS_BETWEEN_RESTARTS)
            release = "previous" if binary == previous else "new"
            print(f"  node-{index + 1} restarts with the {release} release", flush=True)
            cluster[index].process.terminate()
            cluster[index].replace(binary)
            cluster.wait_until_healthy()
            builds[index] = build_of(binary)
            check_versions(cluster, builds)
            # With one, three and two upgraded nodes, the last after the rollback.
            if phase in (0, 2, 3):
                check_cross_shard_commands(cluster, f"phase{phase}")
            equal(cluster.status()["primaries"], "spread")
            check_during_upgrade(cluster, ("allkeys-lfu", "allkeys-lru")[phase % 2])
        with RawClient(cluster[0]) as conn:
            conn.call("CLUSTER", "PRIMARIES", "TOGETHER")
        eventually(lambda: any(it["primaries"] == 512 for it in cluster.status()["nodes"]), 30, "one primary")
        load.wait_for_steps(STEPS_BETWEEN_RESTARTS)


def build_of(velodrome):
    """The version and the commit that `--version` prints."""
    printed = subprocess.run([velodrome, "--version"], capture_output=True, text=True, check=True).stdout
    found = re.fullmatch(r"velodrome (\S+) \(([0-9a-f]{8})\)\n", printed)
    assert found, printed
    return found.groups()


def check_versions(cluster, builds):
    """Each node reports its own build and that of the others."""
    for index, build in enumerate(builds):
        with redis.Redis(port=cluster[index].port) as conn:
            nodes = lambda: json.loads(conn.execute_command("CLUSTER", "STATUS"))["nodes"]
            eventually(lambda: [(it["version"], it["commit"]) for it in nodes()] == builds, 30, f"builds {builds}")
        with RawClient(cluster[index]) as conn:
            fields = "velodrome_version:{}\r\nvelodrome_commit:{}\r\n".format(*build)
            assert fields.encode() in conn.call("INFO", "server")


def check_cross_shard_commands(cluster, name):
    """Uses keys on different shards of each node through all nodes at once, so that the versions meet in each role."""
    workloads = []
    for tags in tags_by_node(cluster, name):
        kinds = (MovedJobs, PoppedJobs, RelaxedBatches, Renames, Streams, Transfers, Unions)
        workloads += [kind(tags) for kind in kinds]
    with Load(cluster, workloads, tolerates_failover=False) as load:
        load.wait_for_steps(CROSS_SHARD_STEPS)


def tags_by_node(cluster, name):
    """For each node, a hash tag on each of its shards."""
    tags = collections.defaultdict(dict)
    with Client(cluster[0], "locate") as client:
        for number in range(TAG_CANDIDATES):
            tag = f"{{{name}:{number}}}"
            primary = json.loads(client.call("CLUSTER", "LOCATE", tag))["primary"]
            tags[primary["node"]][primary["core"]] = tag
    by_node = [list(tags[node_id].values()) for node_id in sorted(tags)]
    equal([len(it) for it in by_node], [SHARDS] * len(cluster.nodes), "shards with a tag")
    return by_node


@contextlib.contextmanager
def retrying_writers(cluster):
    """One writer per node, so that every node is in use when it shuts down."""
    ports = [node.port for node in cluster.nodes]
    writers = [Writer(f"w{i}", ports[i], {}) for i in range(len(ports))]
    for i, writer in enumerate(writers):
        writer.client = RetryingClient(ports[i:] + ports[:i])
        writer.start()
    try:
        yield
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
    tally, velodrome = Tally(), parser.parse_args().velodrome
    tally.run("spread primaries", with_spread_primaries, velodrome)
    tally.run("one primary", with_one_primary, velodrome)
    tally.run("password rotation", passwords.rotate, velodrome, release_binary(PREVIOUS))
    tally.run("earlier releases on these files", check_downgrade, velodrome)
    tally.close()


if __name__ == "__main__":
    main()
