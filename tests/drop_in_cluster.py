"""Several nodes on one machine, started as the caches that Velodrome replaces were: they must become one cache.

`python3 old_nodes.py VELODROME`. The nodes use default ports, in a network of their own.
"""

import ctypes
import fcntl
import json
import os
import socket
import struct
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

READY_WAIT_MAX_S = 60
CLONE_NEWNET, CLONE_NEWUSER = 0x40000000, 0x10000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def own_network():
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNET | (CLONE_NEWUSER if os.geteuid() else 0)):
        sys.exit(f"no network of its own: {os.strerror(ctypes.get_errno())}")
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", IFF_UP))


def ask(port, path, body=None):
    """The JSON that a node answers; None while it does not, or answers an error."""
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=5) as answer:
            return json.loads(answer.read())
    except (OSError, urllib.error.HTTPError, ValueError):
        return None


def wait_until(is_so, what):
    end = time.monotonic() + READY_WAIT_MAX_S
    while not is_so():
        assert time.monotonic() < end, f"not in time: {what}"
        time.sleep(0.05)


class Started:
    """Nodes that end with this block; their logs are shown if it fails."""

    def __init__(self, velodrome):
        self.velodrome, self.folder, self.nodes = velodrome, tempfile.TemporaryDirectory(), []

    def start(self, *flags, **env):
        log = open(f"{self.folder.name}/{len(self.nodes)}", "wb")
        command = [self.velodrome, *flags]
        self.nodes.append(subprocess.Popen(command, env=env, stdout=log, stderr=log, cwd=self.folder.name))
        return self.nodes[-1]

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for node in self.nodes:
            node.terminate()
        for at, node in enumerate(self.nodes):
            node.wait(30)
            if failure:
                print(f"== {node.args}", open(f"{self.folder.name}/{at}", errors="replace").read(), sep="\n")
        self.folder.cleanup()


def check_is_one_cache(ports):
    def is_complete(port):
        status = ask(port, "/cluster/status")
        return status and len(status["nodes"]) == len(ports) and ask(port, "/ready")

    wait_until(lambda: all(map(is_complete, ports)), f"{ports} are one cluster")
    assert ask(ports[0], "/cache/greeting", {"value": "hello"}), "a value can be written"
    assert [ask(port, "/cache/greeting")["value"] for port in ports] == ["hello"] * len(ports)


def a_coordinator_and_its_nodes(velodrome):
    with Started(velodrome) as started:
        ports = [3001, 3002, 3003]
        nodes = [started.start(PORT=str(port), NODE_ID=f"node-{port - 3000}") for port in ports]
        wait_until(lambda: all(ask(port, "/ready") for port in ports), "the nodes serve alone")
        started.start(CACHE_NODES=",".join(f"http://localhost:{port}" for port in ports))
        check_is_one_cache([*ports, 8080])
        # A node that starts again has forgotten its cluster.
        nodes[0].kill()
        nodes[0].wait()
        started.start(PORT="3001", NODE_ID="node-1")
        check_is_one_cache([*ports, 8080])


def nodes_that_know_each_other(velodrome):
    with Started(velodrome) as started:
        ports = [8080, 8081, 8082]
        for at, port in enumerate(ports):
            others = ",".join(f"http://localhost:{other}" for other in ports if other != port)
            started.start(f"--port=:{port}", f"--node-id=node{at + 1}", f"--peers={others}")
        check_is_one_cache(ports)


if __name__ == "__main__":
    binary = os.path.abspath(sys.argv[1])
    own_network()
    for check in (a_coordinator_and_its_nodes, nodes_that_know_each_other):
        began = time.monotonic()
        check(binary)
        print(f"{check.__name__}: {time.monotonic() - began:.1f} s", flush=True)
