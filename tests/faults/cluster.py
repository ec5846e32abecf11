"""The nodes of a cluster. Each has a network namespace of its own, so that any link between two can be cut.

```text
  clients ── bridge ─┬─ node 0, 10.77.0.10
                     ├─ node 1, 10.77.0.11     what a node hears from another is dropped at its own end,
                     └─ node 2, 10.77.0.12     so clients reach all nodes whatever is cut
```

Nobody tidies up: all of it is in namespaces that end with this program.
"""

import collections
import json
import pathlib
import shutil
import signal
import subprocess
import time

from client import Connection, Refused

CLIENT_PORT, PEER_PORT = 6379, 7946
START_S_MAX = 60
STOP_S_MAX = 60
# Until a cluster that nobody disturbs any more must be well again.
RECOVERY_S_MAX = 90


class Stuck(Exception):
    """The cluster did not get where it should in time."""


def run(*words, **options):
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, **options)
    if done.returncode:
        raise RuntimeError(f"{words}: {done.stdout}{done.stderr}")


def build_bridge():
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "bridge", "type", "bridge")
    run("ip", "address", "add", "10.77.0.1/24", "dev", "bridge")
    run("ip", "link", "set", "bridge", "up")


class Cluster:
    """Three nodes at first, of the release before if `released` names its binary. `prefixes` has words that
    come before the command of a node."""

    def __init__(self, binary, folder, flags=(), prefixes=None, released=None):
        self.binary, self.released, self.folder = binary, released, pathlib.Path(folder)
        self.flags, self.prefixes = flags, prefixes or {}
        self.first = [0, 1, 2]
        self.addresses = {}
        self.processes = {}  # of all nodes that should run
        self.hanging = set()
        self.left = set()
        self.crashes = []
        self.secret = self.folder / "secret"
        self.secret.write_text("0123456789abcdef" * 2)
        for node in self.first:
            self.give_address(node, f"10.77.0.{10 + node}")
        for node in self.first:
            self.start(node, binary=released)
        self.require_well(START_S_MAX)

    # The nodes and their network.

    def give_address(self, node, address):
        """Gives a node an address, which may be another one than before."""
        inside = self.inside(node)
        if node not in self.addresses:
            run("ip", "netns", "add", f"n{node}")
            run("ip", "link", "add", f"v{node}", "type", "veth", "peer", "name", "eth0", "netns", f"n{node}")
            run("ip", "link", "set", f"v{node}", "master", "bridge", "up")
            run(*inside, "ip", "link", "set", "lo", "up")
        run(*inside, "ip", "address", "flush", "dev", "eth0")
        run(*inside, "ip", "address", "add", f"{address}/24", "dev", "eth0")
        run(*inside, "ip", "link", "set", "eth0", "up")
        self.addresses[node] = address

    def inside(self, node):
        return ["nsenter", f"--net=/run/netns/n{node}"]

    def data(self, node):
        return self.folder / f"data-{node}"

    def start(self, node, join=(), binary=None):
        """Starts a node; with `join`, as a new one that asks these for its part."""
        self.data(node).mkdir(exist_ok=True)
        others = ",".join(f"{self.addresses[it]}:{PEER_PORT}" for it in join or self.first if it != node)
        words = [*self.inside(node), *self.prefixes.get(node, []), binary or self.binary]
        words += ["--max-memory=256mb", "--memcached-port=0", "--log-format=pretty"]
        words += [f"--bind={self.addresses[node]}", "--insecure", f"--cluster-secret-file={self.secret}"]
        words += [f"--node-id=n{node}", f"--data-dir={self.data(node)}"]
        words += [f"--join={others}" if join else f"--peers={others}", *self.flags]
        with open(self.folder / f"n{node}.log", "a") as log:
            log.write(f"--- started at {time.time():.3f}\n")
            log.flush()
            self.processes[node] = subprocess.Popen(words, stdout=log, stderr=subprocess.STDOUT)

    def end(self, nodes, how=signal.SIGKILL):
        """Ends nodes together."""
        self.note_crashes(nodes)
        for node in nodes:
            self.processes[node].send_signal(how)
            self.hanging.discard(node)
        for node in nodes:
            try:
                self.processes[node].wait(STOP_S_MAX)
            except subprocess.TimeoutExpired:
                self.crashes.append(f"node {node} did not end within {STOP_S_MAX} s of {how.name}")
                self.processes[node].kill()
                self.processes[node].wait()

    def note_crashes(self, nodes):
        """Notes which of these nodes have ended by themselves."""
        for node in nodes:
            if (code := self.processes[node].poll()) is not None:
                self.crashes.append(f"node {node} had ended by itself with {code}")

    def hang(self, node):
        self.processes[node].send_signal(signal.SIGSTOP)
        self.hanging.add(node)

    def go_on(self, node):
        self.processes[node].send_signal(signal.SIGCONT)
        self.hanging.discard(node)

    def close(self):
        """Ends the cluster, and forgets what it had."""
        self.end(list(self.processes))
        for node, address in self.addresses.items():
            run("ip", "link", "delete", f"v{node}")
            run("ip", "netns", "delete", f"n{node}")
            shutil.rmtree(self.data(node), ignore_errors=True)

    # Faults of the network.

    def cut(self, pairs):
        """Drops what the first node of each pair sends to the second."""
        senders = collections.defaultdict(list)
        for sender, receiver in pairs:
            senders[receiver].append(self.addresses[sender])
        for receiver, addresses in senders.items():
            self.drop(receiver, f"ip saddr {{ {', '.join(addresses)} }}")

    def cut_off(self, node):
        """Cuts a node off from all others."""
        others = [it for it in self.alive() if it != node]
        self.cut([(node, other) for other in others] + [(other, node) for other in others])

    def lose(self, percent):
        """Loses a share of all packets between nodes."""
        for node in self.alive():
            self.drop(node, f"ip saddr 10.77.0.10-10.77.0.254 numgen random mod 100 < {percent}")

    def drop(self, receiver, what):
        rules = f"table ip cut {{ chain in {{ type filter hook input priority 0; {what} drop; }}; }}"
        run(*self.inside(receiver), "nft", "-f", "-", input=rules)

    def heal(self):
        for node in self.addresses:
            run(*self.inside(node), "nft", "flush", "ruleset")

    # What the cluster says of itself.

    def alive(self):
        running = [node for node, process in self.processes.items() if process.poll() is None]
        return [node for node in running if node not in self.hanging]

    def address(self, node):
        return self.addresses[node], CLIENT_PORT

    def status(self, node=None):
        """What a node says of the cluster; None while it does not answer."""
        try:
            with Connection(self.address(self.alive()[0] if node is None else node), 10) as connection:
                return json.loads(connection.call("CLUSTER", "STATUS"))
        except (OSError, Refused, IndexError):
            return None

    def leader(self):
        nodes = (self.status() or {"nodes": []})["nodes"]
        return next((int(node["name"][1:]) for node in nodes if node["is_leader"]), self.alive()[0])

    def wait_until(self, condition, s_max):
        """Returns how long it took, or None."""
        began_s = time.monotonic()
        while not condition():
            if time.monotonic() - began_s > s_max:
                return None
            time.sleep(0.05)
        return time.monotonic() - began_s

    def is_well(self):
        """Whether all nodes that should run agree that nothing is left to do."""
        for node in self.processes:
            status = self.status(node) if node in self.alive() else None
            if (
                status is None
                or any(status[it] for it in ("groups_unserved", "groups_copying", "groups_moving"))
                or len(status["nodes"]) != len(self.processes)
                or any(other["state"] != "up" for other in status["nodes"])
            ):
                return False
        return True

    def wait_until_well(self, s_max=RECOVERY_S_MAX):
        return self.wait_until(self.is_well, s_max)

    def require_well(self, s_max=RECOVERY_S_MAX):
        if self.wait_until_well(s_max) is None:
            raise Stuck(f"the cluster is not well after {s_max} s: {self.summary()}")

    def summary(self):
        """What is wrong, as far as the first node knows."""
        status = self.status()
        if status is None:
            return "no answer"
        groups = [f"{status[it]} {it}" for it in status if it.startswith("groups_") and status[it]]
        nodes = [f"{it['name']} {it['state']} with {it['copies']} copies" for it in status["nodes"]]
        return ", ".join(groups + nodes)

    # What an operator does.

    def join(self, node):
        """Lets a new node join, and waits until it has its part."""

        def has_its_part():
            status = self.status(0)
            at_rest = ("groups_moving", "groups_copying", "groups_misplaced")
            return (
                status is not None
                and len(status["nodes"]) == len(self.processes)
                and all(other["copies"] for other in status["nodes"])
                and not any(status[it] for it in at_rest)
            )

        self.start_new(node, join=[0])
        if self.wait_until(has_its_part, RECOVERY_S_MAX) is None:
            raise Stuck(f"node {node} has not got its part after {RECOVERY_S_MAX} s: {self.summary()}")

    def start_new(self, node, join):
        shutil.rmtree(self.data(node), ignore_errors=True)
        if node not in self.addresses:
            self.give_address(node, f"10.77.0.{10 + node}")
        if node in self.left:
            # Otherwise the others would still want it to leave.
            self.operate("stay", node)
            self.left.discard(node)
        self.start(node, join)

    def operate(self, command, node, via=0):
        address = f"{self.addresses[via]}:{CLIENT_PORT}"
        run(self.binary, "cluster", command, f"n{node}", "--connect", address)

    def leave(self, node, via=0, meanwhile=lambda: None):
        """Lets a node leave, and stops it once the others do without it."""

        def is_gone():
            status = self.status(via)
            return status is not None and all(other["name"] != f"n{node}" for other in status["nodes"])

        self.operate("leave", node, via)
        meanwhile()
        if self.wait_until(is_gone, RECOVERY_S_MAX) is None:
            raise Stuck(f"node {node} has not left after {RECOVERY_S_MAX} s: {self.summary()}")
        # It may have ended already, as it was told to.
        if self.processes[node].poll() != 0:
            self.end([node], signal.SIGTERM)
        del self.processes[node]
        self.left.add(node)
