"""A cluster with one network namespace per node, so that any link can be blocked in either direction.

```text
  clients ── bridge ─┬─ node 0, 10.77.0.10
                     ├─ node 1, 10.77.0.11     packets from peers are dropped at the receiving node,
                     └─ node 2, 10.77.0.12     so clients reach every node during any partition
```

No cleanup is needed on exit: everything lives in namespaces that end with this program.
"""

import collections
import contextlib
import itertools
import json
import pathlib
import shutil
import signal
import subprocess
import sys
import time

from faults.client import Connection, ErrorReply
from node import ServerProcess

CLIENT_PORT, PEER_PORT = 6379, 7946
START_S_MAX = 60
STOP_S_MAX = 60
# How long a cluster may take to become healthy after the last fault.
RECOVERY_S_MAX = 90


class RecoveryTimeout(Exception):
    """The cluster did not reach the expected state in time."""


def run(*words, **options):
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, **options)
    if done.returncode:
        raise RuntimeError(f"{words}: {done.stdout}{done.stderr}")


def build_bridge():
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "bridge", "type", "bridge")
    run("ip", "address", "add", "10.77.0.1/24", "dev", "bridge")
    run("ip", "link", "set", "bridge", "up")


class NamespacedCluster:
    """Starts with three nodes, which run `previous_binary` if given. `prefixes` maps a node to a command prefix."""

    def __init__(self, binary, directory, flags=(), prefixes=None, previous_binary=None):
        self.binary, self.previous_binary, self.directory = binary, previous_binary, pathlib.Path(directory)
        self.flags, self.prefixes = flags, prefixes or {}
        self.initial_nodes = [0, 1, 2]
        self.addresses = {}
        self.processes = {}  # of all nodes that should run
        self.paused = set()
        self.left = set()
        self.crashes = []
        self.secret = self.directory / "secret"
        self.secret.write_text("0123456789abcdef" * 2)
        for node in self.initial_nodes:
            self.assign_address(node, f"10.77.0.{10 + node}")
        for node in self.initial_nodes:
            self.start(node, binary=previous_binary)
        self.require_healthy(START_S_MAX)

    # Nodes and their addresses.

    def assign_address(self, node, address):
        """Assigns a node's address, or changes it."""
        nsenter = self.nsenter(node)
        if node not in self.addresses:
            run("ip", "netns", "add", f"n{node}")
            run("ip", "link", "add", f"v{node}", "type", "veth", "peer", "name", "eth0", "netns", f"n{node}")
            run("ip", "link", "set", f"v{node}", "master", "bridge", "up")
            run(*nsenter, "ip", "link", "set", "lo", "up")
        run(*nsenter, "ip", "address", "flush", "dev", "eth0")
        run(*nsenter, "ip", "address", "add", f"{address}/24", "dev", "eth0")
        run(*nsenter, "ip", "link", "set", "eth0", "up")
        self.addresses[node] = address

    def nsenter(self, node):
        return ["nsenter", f"--net=/run/netns/n{node}"]

    def data_directory(self, node):
        return self.directory / f"data-{node}"

    def start(self, node, join=(), binary=None):
        """Starts a node. With `join`, it starts as a new member that contacts those nodes."""
        self.data_directory(node).mkdir(exist_ok=True)
        others = ",".join(f"{self.addresses[it]}:{PEER_PORT}" for it in join or self.initial_nodes if it != node)
        command = [binary or self.binary, "--max-memory=256mb", "--log-format=pretty"]
        command += [f"--bind={self.addresses[node]}", "--insecure", f"--cluster-secret-file={self.secret}"]
        command += [f"--node-id=n{node}", f"--data-dir={self.data_directory(node)}"]
        command += [f"--join={others}" if join else f"--peers={others}", *self.flags]
        given = {flag.partition("=")[0] for flag in self.flags}
        command += [it for it in ("--primaries=spread", "--memcached-port=0") if it.partition("=")[0] not in given]
        prefix = [*self.nsenter(node), *self.prefixes.get(node, [])]
        self.processes[node] = ServerProcess(command, self.directory / f"n{node}.log", prefix=prefix)

    def stop(self, nodes, signal_number=signal.SIGKILL):
        """Signals all the nodes, then waits for them to exit."""
        self.record_crashes(nodes)
        for node in nodes:
            self.processes[node].send_signal(signal_number)
            self.paused.discard(node)
        for node in nodes:
            try:
                self.processes[node].wait_for_exit(STOP_S_MAX)
            except subprocess.TimeoutExpired:
                self.crashes.append(f"node {node} did not exit within {STOP_S_MAX} s of {signal_number.name}")

    def record_crashes(self, nodes):
        """Records which of these nodes have exited unexpectedly."""
        for node in nodes:
            if (code := self.processes[node].exit_code) is not None:
                self.crashes.append(f"node {node} exited unexpectedly with {code}")

    def pause(self, node):
        self.processes[node].send_signal(signal.SIGSTOP)
        self.paused.add(node)

    def resume(self, node):
        self.processes[node].send_signal(signal.SIGCONT)
        self.paused.discard(node)

    def close(self):
        """Kills all nodes, and deletes their namespaces and data."""
        self.stop(list(self.processes))
        for node in self.addresses:
            run("ip", "link", "delete", f"v{node}")
            run("ip", "netns", "delete", f"n{node}")
            shutil.rmtree(self.data_directory(node), ignore_errors=True)

    # Network faults.

    def block(self, pairs):
        """Drops all packets from the first node of each pair to the second."""
        senders = collections.defaultdict(list)
        for sender, receiver in pairs:
            senders[receiver].append(self.addresses[sender])
        for receiver, addresses in senders.items():
            self.drop(receiver, f"ip saddr {{ {', '.join(addresses)} }}")

    def isolate(self, node):
        """Partitions a node from all others."""
        others = [it for it in self.running() if it != node]
        self.block([(node, other) for other in others] + [(other, node) for other in others])

    def drop_packets(self, percent):
        """Drops a percentage of the packets between nodes."""
        for node in self.running():
            self.drop(node, f"ip saddr 10.77.0.10-10.77.0.254 numgen random mod 100 < {percent}")

    def drop(self, receiver, match):
        rules = f"table ip cut {{ chain in {{ type filter hook input priority 0; {match} drop; }}; }}"
        run(*self.nsenter(receiver), "nft", "-f", "-", input=rules)

    @contextlib.contextmanager
    def delayed(self, round_trip_s):
        """Routes all packets between nodes through a delay line."""
        command = [sys.executable, pathlib.Path(__file__).with_name("delay_line.py"), str(round_trip_s / 2)]
        routes = [(node, f"{self.addresses[peer]}/32") for node, peer in itertools.permutations(self.addresses, 2)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as line:
            line.stdout.readline()
            for device, name in itertools.product(("all", "bridge", "delay"), ("forwarding", "rp_filter")):
                pathlib.Path(f"/proc/sys/net/ipv4/conf/{device}/{name}").write_text(str(int(name == "forwarding")))
            run("ip", "link", "set", "delay", "txqueuelen", 10000, "up")
            run("ip", "route", "add", "default", "dev", "delay", "table", 1)
            run("ip", "rule", "add", "iif", "bridge", "table", 1)
            for node, peer in routes:
                run(*self.nsenter(node), "ip", "route", "add", peer, "via", "10.77.0.1")
            yield
            for node, peer in routes:
                run(*self.nsenter(node), "ip", "route", "delete", peer)
            run("ip", "rule", "delete", "iif", "bridge", "table", 1)
            time.sleep(round_trip_s)

    def round_trip_s(self, sender, receiver):
        """The time in which a node's host connects to another node."""
        script = "import socket, sys, time; s = time.time();"
        script += "socket.create_connection(tuple(sys.argv[1:])); print(time.time() - s)"
        command = [*self.nsenter(sender), sys.executable, "-c", script, *map(str, self.address(receiver))]
        return float(subprocess.run(command, capture_output=True, check=True, timeout=30).stdout)

    def heal(self):
        for node in self.addresses:
            run(*self.nsenter(node), "nft", "flush", "ruleset")

    # Cluster state.

    def running(self):
        """The nodes that have neither exited nor been paused."""
        return [node for node, process in self.processes.items() if process.is_running() and node not in self.paused]

    def address(self, node):
        return self.addresses[node], CLIENT_PORT

    def status(self, node=None):
        """One node's CLUSTER STATUS, or None if the node cannot report it."""
        try:
            with Connection(self.address(self.running()[0] if node is None else node), 10) as connection:
                return json.loads(connection.call("CLUSTER", "STATUS"))
        except (OSError, ErrorReply, IndexError):
            return None

    def leader(self):
        nodes = (self.status() or {"nodes": []})["nodes"]
        return next((int(node["name"][1:]) for node in nodes if node["is_leader"]), self.running()[0])

    def sole_primary(self):
        [name] = [node["name"] for node in self.status()["nodes"] if node["primaries"]]
        return int(name.removeprefix("n"))

    def wait_until(self, condition, wait_max_s):
        """Returns the seconds waited, or None on a timeout."""
        started_s = time.monotonic()
        while not condition():
            if time.monotonic() - started_s > wait_max_s:
                return None
            time.sleep(0.05)
        return time.monotonic() - started_s

    def is_healthy(self):
        """Whether every node reports all nodes in sync, and no group unserved, resynchronising or moving."""
        for node in self.processes:
            status = self.status(node) if node in self.running() else None
            if (
                status is None
                or any(status[it] for it in ("groups_unserved", "groups_copying", "groups_moving"))
                or len(status["nodes"]) != len(self.processes)
                or any((other["state"], other.get("sync", "in sync")) != ("up", "in sync") for other in status["nodes"])
            ):
                return False
        return True

    def wait_until_healthy(self, wait_max_s=RECOVERY_S_MAX):
        return self.wait_until(self.is_healthy, wait_max_s)

    def require_healthy(self, wait_max_s=RECOVERY_S_MAX):
        if self.wait_until_healthy(wait_max_s) is None:
            raise RecoveryTimeout(f"the cluster is not healthy after {wait_max_s} s: {self.summary()}")

    def require_failover(self, dead, wait_max_s):
        """Waits until every group has a primary that is not one of these nodes."""
        names = {f"n{node}" for node in dead}

        def has_failed_over():
            status = self.status()
            is_served = status is not None and not status["groups_unserved"]
            return is_served and not any(it["primaries"] for it in status["nodes"] if it["name"] in names)

        if self.wait_until(has_failed_over, wait_max_s) is None:
            raise RecoveryTimeout(f"no failover within {wait_max_s} s: {self.summary()}")

    def summary(self):
        """The state of the groups and nodes, as the first running node reports it."""
        status = self.status()
        if status is None:
            return "no reply"
        groups = [f"{status[it]} {it}" for it in status if it.startswith("groups_") and status[it]]
        nodes = [f"{it['name']} {it['state']} with {it['copies']} replicas" for it in status["nodes"]]
        return ", ".join(groups + nodes)

    # Membership changes.

    def join(self, node):
        """Adds a node, and waits until rebalancing has finished."""

        def is_rebalanced():
            status = self.status(0)
            pending = ("groups_moving", "groups_copying", "groups_misplaced")
            return (
                status is not None
                and len(status["nodes"]) == len(self.processes)
                and all(other["copies"] for other in status["nodes"])
                and not any(status[it] for it in pending)
            )

        self.start_new(node, join=[0])
        if self.wait_until(is_rebalanced, RECOVERY_S_MAX) is None:
            raise RecoveryTimeout(f"node {node} is still joining after {RECOVERY_S_MAX} s: {self.summary()}")

    def start_new(self, node, join):
        shutil.rmtree(self.data_directory(node), ignore_errors=True)
        if node not in self.addresses:
            self.assign_address(node, f"10.77.0.{10 + node}")
        if node in self.left:
            # Otherwise the cluster would remove it again.
            self.run_cluster_command("stay", node)
            self.left.discard(node)
        self.start(node, join)

    def run_cluster_command(self, command, node, via=0):
        address = f"{self.addresses[via]}:{CLIENT_PORT}"
        run(self.binary, "cluster", command, f"n{node}", "--connect", address)

    def leave(self, node, via=0, meanwhile=lambda: None):
        """Removes a node from the cluster, then stops it. Calls `meanwhile` while the node drains."""

        def is_gone():
            status = self.status(via)
            return status is not None and all(other["name"] != f"n{node}" for other in status["nodes"])

        self.run_cluster_command("leave", node, via)
        meanwhile()
        if self.wait_until(is_gone, RECOVERY_S_MAX) is None:
            raise RecoveryTimeout(f"node {node} has not left after {RECOVERY_S_MAX} s: {self.summary()}")
        # A node that has left may already have exited cleanly.
        if self.processes[node].exit_code != 0:
            self.stop([node], signal.SIGTERM)
        del self.processes[node]
        self.left.add(node)
