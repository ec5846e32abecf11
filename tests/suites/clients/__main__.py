"""Runs the checks in `checks/` against a standalone node, in several configurations of driver and shard count.

The first configuration runs every check. A second process concurrently runs the configuration-dependent checks on
the others. Checks share a server, which is flushed before each.
"""

import argparse
import importlib
import os
import pathlib
import random
import socket
import subprocess
import sys

import harness
from node import Node, NodeConfig

PASSWORD = "correct horse"
# These modules add no configuration-dependent coverage.
FIRST_CONFIG_ONLY = {"benchmark", "celery_results", "cli", "compression", "frameworks", "imports", "ioredis", "migration"}
FIRST_CONFIG_ONLY |= {"live_migration", "newer_commands"}
FIRST_CONFIG_ONLY |= {"bloom", "dictionaries", "documents", "kept_databases", "newer_files", "recordings", "search"}
FIRST_CONFIG_ONLY |= {"acl", "key_statistics", "memcached", "metadata", "sharing"}
OTHER_CONFIGS_WAIT_MAX_S = 600


def parse_args():
    parser = argparse.ArgumentParser(description=__doc__)
    server = parser.add_mutually_exclusive_group(required=True)
    server.add_argument("--velodrome", help="path of the velodrome binary")
    server.add_argument("--against-redis", action="store_true", help="validate the checks against redis-server")
    parser.add_argument("--only", default="", help="only checks whose name contains this")
    subset = parser.add_mutually_exclusive_group()
    subset.add_argument("--quick", action="store_true", help="only the first configuration")
    subset.add_argument("--others", action="store_true", help="only the other configurations")
    parser.add_argument("--sample", type=int, metavar="SEED", help="only one of the others, which this seed chooses")
    parser.add_argument("--seed", type=int, help="seed of the random checks")
    return parser.parse_args()


def configs(options):
    if options.against_redis:
        return [NodeConfig()]
    pairs = [("io_uring", 1), ("epoll", 1), ("epoll", 2)] if options.others else [("io_uring", 2)]
    if options.sample is not None:
        pairs = [random.Random(options.sample).choice(pairs)]
    return [NodeConfig(velodrome=options.velodrome, driver=d, shards=n) for d, n in pairs]


def selected(only, *, others):
    """The name, check and arguments of each variant to run, in the first configuration or in the others."""
    return [
        (name, check, arguments)
        for check in harness.CHECKS
        if not (others and check.module in FIRST_CONFIG_ONLY)
        for name, arguments in check.variants()
        if only in name
    ]


class Servers:
    """The servers of one configuration. Each starts on first use, and again after a crash."""

    def __init__(self, config):
        self.config = config
        self.running = {}

    def get(self, needs):
        # Velodrome serves standalone and cluster clients from the same node.
        needs = "plain" if self.config.velodrome and needs == "cluster" else needs
        node = self.running.get(needs)
        if node is None or not node.process.is_running() or needs == "own":
            if node is not None:
                node.close()
            node = self.running[needs] = self._start(needs)
        return node

    def _start(self, needs):
        changes = {
            "plain": {},
            "own": {},
            "cluster": {"cluster": True},
            "password": {"password": PASSWORD},
        }
        return Node(NodeConfig(**{**vars(self.config), **changes[needs]}))

    def close(self):
        for node in self.running.values():
            node.close()


def flush(node):
    """Sends FLUSHALL on a bare socket, so that no client library can mask a failure."""
    with socket.create_connection((node.host, node.port), timeout=20) as stream:
        auth = f'AUTH "{node.config.password}"\r\n' if node.config.password else ""
        stream.sendall(f"{auth}FLUSHALL\r\n".encode())
        expected = b"+OK\r\n" * (2 if auth else 1)
        found = b""
        while len(found) < len(expected):
            chunk = stream.recv(256)
            assert chunk, f"connection closed after {found}"
            found += chunk
        assert found == expected, found


def run_one(servers, check, arguments):
    node = servers.get(check.needs)
    try:
        flush(node)
    except (OSError, AssertionError) as error:
        # One shard may have crashed while another still responds.
        node.process.kill()
        raise AssertionError(f"the server cannot be flushed:\n{node.process.log_tail()}") from error
    try:
        check.function(node, *arguments)
    except harness.Skipped:
        raise
    except Exception as error:
        if check.needs != "own":
            assert_serves(node, error)
        raise
    if check.needs != "own":
        assert_serves(node, None)


def assert_serves(node, cause):
    """Fails if the server is unresponsive, and kills it so that the next check gets a new one."""
    if node.process.is_running() and node.responds():
        return
    state = "hangs" if node.process.is_running() else f"exited with {node.process.exit_code}"
    text = f"the server {state}:\n{node.process.log_tail()}"
    node.process.kill()
    raise AssertionError(text) from cause


def run_others(process):
    assert process.wait(OTHER_CONFIGS_WAIT_MAX_S) == 0, "some checks failed in another configuration"


def main():
    options = parse_args()
    if options.seed is not None:
        os.environ["INTEROP_SEED"] = str(options.seed)
    directory = pathlib.Path(__file__).parent / "checks"
    for path in sorted(directory.glob("*.py")):
        importlib.import_module(f"clients.checks.{path.stem}")
    others = None
    if not (options.against_redis or options.quick or options.others) and selected(options.only, others=True):
        others = subprocess.Popen([sys.executable, "-m", "clients", *sys.argv[1:], "--others"])
    tally = harness.Tally()
    for config in configs(options):
        print(f"== {config}", flush=True)
        servers = Servers(config)
        try:
            for name, check, arguments in selected(options.only, others=options.others):
                tally.run(f"{name} ({config})", run_one, servers, check, arguments)
        finally:
            servers.close()
    if others:
        tally.run("the other configurations", run_others, others)
    tally.close()


if __name__ == "__main__":
    main()
