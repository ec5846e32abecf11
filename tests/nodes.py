"""A cluster of nodes on this machine.

Owns the nodes' ports, so that a node comes back where it was, but without its memory and its files.
Invariant: `close` ends every node. Cost: some seconds to start.
"""

import json
import signal

from harness import eventually
from node import Node, Shape, free_port
from wire import Wire, parsed

READY_WAIT_MAX_S = 60


class Nodes:
    """`count` nodes that start together. `flags` returns those of one node."""

    def __init__(self, velodrome, count=3, flags=lambda index: []):
        self.shape = Shape(velodrome=velodrome, shards=2)
        self.flags = flags
        self.ports = [(free_port(), free_port()) for _ in range(count)]
        self.peers = ",".join(f"127.0.0.1:{peer_port}" for _, peer_port in self.ports)
        self.nodes = []
        try:
            for index in range(count):
                self.nodes.append(self._start(index))
            self.wait_until_complete()
        except BaseException:
            self.close()
            raise

    def _start(self, index):
        port, peer_port = self.ports[index]
        flags = [f"--node-id=node-{index + 1}", f"--peers={self.peers}", f"--peer-port={peer_port}"]
        return Node(self.shape, flags + self.flags(index), port)

    def __getitem__(self, index):
        return self.nodes[index]

    def restart(self, index):
        """Starts a node again that has ended."""
        self.nodes[index].close()
        self.nodes[index] = self._start(index)

    def terminate(self, index):
        """Stops a node in order."""
        self.nodes[index].process.send_signal(signal.SIGTERM)
        self.nodes[index].wait_for_exit()

    def status(self, index=0):
        """What a node says of the cluster; None while it does not answer."""
        try:
            with Wire(self.nodes[index]) as wire:
                reply = parsed(wire.call("CLUSTER", "STATUS"))
            return None if reply.startswith(b"-") else json.loads(reply)
        except (OSError, AssertionError):
            return None

    def wait_until_complete(self):
        """Waits until every node is up and has all its copies."""
        try:
            eventually(self._is_complete, READY_WAIT_MAX_S, "every node has its copies")
        except AssertionError as error:
            logs = "\n".join(f"== {node.port}\n{node.tail()}" for node in self.nodes)
            raise AssertionError(f"{error}\n{json.dumps(self.status())}\n{logs}") from None

    def _is_complete(self):
        for index in range(len(self.nodes)):
            status = self.status(index)
            if not status or len(status["nodes"]) != len(self.nodes):
                return False
            copies = sum(node["copies"] for node in status["nodes"])
            at_rest = ("groups_misplaced", "groups_unserved")
            if (
                any(status[name] for name in at_rest)
                or any(node["state"] != "up" for node in status["nodes"])
                or copies != status["groups"] * min(3, len(self.nodes))
            ):
                return False
        return True

    def close(self):
        for node in self.nodes:
            node.close()
