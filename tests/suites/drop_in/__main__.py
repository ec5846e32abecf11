"""Nodes started with the variables and flags of the caches that Velodrome replaces must form one cluster.

    tests/run VELODROME drop-in

The nodes use default ports, so the test runs in its own network namespace.
"""

import argparse
import ctypes
import fcntl
import json
import os
import pathlib
import signal
import socket
import struct
import sys
import tempfile
import time
import urllib.error
import urllib.request

from harness import eventually
from node import ServerProcess

READY_WAIT_MAX_S = 60
STOP_WAIT_MAX_S = 30
CLONE_NEWNET, CLONE_NEWUSER = 0x40000000, 0x10000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def enter_network_namespace():
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNET | (CLONE_NEWUSER if os.geteuid() else 0)):
        sys.exit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", IFF_UP))


def request_json(port, path, body=None):
    """The JSON response, or None if the node is unreachable or returns an error."""
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            return json.loads(response.read())
    except (OSError, urllib.error.HTTPError, ValueError):
        return None


class Deployment:
    """A context manager that stops its nodes on exit, and prints their logs after a failure."""

    def __init__(self, velodrome):
        self.velodrome, self.directory, self.nodes = velodrome, tempfile.TemporaryDirectory(), []

    def start(self, *flags, **env):
        directory = pathlib.Path(self.directory.name)
        log_path = directory / f"{len(self.nodes)}.log"
        self.nodes.append(ServerProcess([self.velodrome, *flags], log_path, env=env, cwd=directory))
        return self.nodes[-1]

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for node in self.nodes:
            node.send_signal(signal.SIGTERM)
        for node in self.nodes:
            node.wait_for_exit(STOP_WAIT_MAX_S)
            if failure:
                print(f"== {node.command}", node.log(), sep="\n")
        self.directory.cleanup()


def assert_one_cluster(ports):
    def has_joined(port):
        status = request_json(port, "/cluster/status")
        return status and len(status["nodes"]) == len(ports) and request_json(port, "/ready")

    eventually(lambda: all(map(has_joined, ports)), READY_WAIT_MAX_S, f"{ports} form one cluster")
    assert request_json(ports[0], "/cache/greeting", {"value": "hello"}), "a value can be written"
    assert [request_json(port, "/cache/greeting")["value"] for port in ports] == ["hello"] * len(ports)


def coordinator_with_cache_nodes(velodrome):
    with Deployment(velodrome) as deployment:
        ports = [3001, 3002, 3003]
        nodes = [deployment.start(PORT=str(port), NODE_ID=f"node-{port - 3000}") for port in ports]
        for node, port in zip(nodes, ports):
            node.wait_until_ready(lambda: request_json(port, "/ready"), READY_WAIT_MAX_S)
        deployment.start(CACHE_NODES=",".join(f"http://localhost:{port}" for port in ports))
        assert_one_cluster([*ports, 8080])
        # A restarted node has no record of its cluster, so the coordinator must add it again.
        nodes[0].kill()
        deployment.start(PORT="3001", NODE_ID="node-1")
        assert_one_cluster([*ports, 8080])


def restarted_members_do_not_stay_standalone(velodrome):
    with Deployment(velodrome) as deployment:
        ports, flags = [3001, 3002], [[], ["--data-dir=data"]]
        nodes = [deployment.start(*own, PORT=str(port)) for port, own in zip(ports, flags)]
        coordinator = deployment.start(CACHE_NODES=",".join(f"http://localhost:{port}" for port in ports))
        assert_one_cluster([*ports, 8080])
        # Without invitations, one node serves standalone and takes a key. The other finds its peers in its directory.
        coordinator.send_signal(signal.SIGSTOP)
        try:
            for node in nodes:
                node.kill()
            deployment.start(PORT="3001")
            eventually(lambda: request_json(3001, "/cache/stray", {"value": "1"}), READY_WAIT_MAX_S, "it serves")
            deployment.start(*flags[1], PORT="3002")
            eventually(lambda: "waiting for the other" in deployment.nodes[-1].log(), READY_WAIT_MAX_S, "it resumes")
        finally:
            coordinator.send_signal(signal.SIGCONT)
        assert_one_cluster([*ports, 8080])


def static_peer_list(velodrome):
    with Deployment(velodrome) as deployment:
        ports = [8080, 8081, 8082]
        for index, port in enumerate(ports):
            others = ",".join(f"http://localhost:{other}" for other in ports if other != port)
            deployment.start(f"--port=:{port}", f"--node-id=node{index + 1}", f"--peers={others}")
        assert_one_cluster(ports)
        eventually(
            lambda: all(node["primaries"] for node in request_json(8080, "/cluster/status")["nodes"]),
            READY_WAIT_MAX_S,
            "every node is the primary of some keys",
        )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    binary = parser.parse_args().velodrome
    enter_network_namespace()
    for check in (coordinator_with_cache_nodes, restarted_members_do_not_stay_standalone, static_peer_list):
        started_s = time.monotonic()
        check(binary)
        print(f"{check.__name__}: {time.monotonic() - started_s:.1f} s", flush=True)
