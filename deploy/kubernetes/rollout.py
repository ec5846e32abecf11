"""Simulates a rolling update, scale-up and scale-down of the StatefulSet. No write may fail after retries or be lost.

    tests/lib/sandbox python3 deploy/kubernetes/rollout.py VELODROME SETTINGS

Each pod is a process with its own network namespace, host name and volume. It restarts under the same name with a
new address. SETTINGS is the pods' environment, as JSON.
"""

import json
import os
import pathlib
import random
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "tests" / "lib"))

from harness import equal, eventually, join_all
from node import ServerProcess
from raw_client import RawClient

HOSTS = pathlib.Path("/etc/hosts")
NETWORK_LOCK = threading.RLock()
READY_WAIT_MAX_S = 60
GRACE_S = 60  # terminationGracePeriodSeconds without preStop
WRITERS = 4
KEYS_PER_WRITER = 100
# How long a client retries a write.
RETRY_MAX_S = 10
RETRY_DELAY_S = 0.05


def sh(command):
    subprocess.run(command, shell=True, check=True)


def set_address(name, address):
    with NETWORK_LOCK:
        lines = HOSTS.read_text().splitlines()
        if (entry := f"{address} {name}") not in lines:
            others = [line for line in lines if name not in line.split()]
            # In one write and without truncating, because the nodes read the file meanwhile.
            with HOSTS.open("r+") as file:
                file.write("\n".join([*others, entry, ""]).ljust(HOSTS.stat().st_size))


class Pod:
    """A node, which clients reach at `host` and `port`."""

    starts = 1
    port = 6379

    def __init__(self, name, velodrome, settings, domain=".velodrome-nodes"):
        self.name, self.domain = name, domain
        self.velodrome = velodrome
        self.settings = settings | {"VELODROME_NODE_ID": name}
        self.is_ready = False
        self.start()

    def start(self):
        with NETWORK_LOCK:
            Pod.starts += 1
            network, self.host = f"pod{Pod.starts}", f"10.1.0.{Pod.starts}"
            sh(f"ip netns add {network} && ip link add {network} type veth peer name eth0 netns {network} &&"
               f"ip link set {network} master pods up && ip -n {network} link set lo up &&"
               f"ip -n {network} address add {self.host}/24 dev eth0 && ip -n {network} link set eth0 up")
        self.network = network
        # As in Kubernetes, other pods cannot resolve the bare host name.
        set_address(self.name + self.domain, self.host)
        volume = f"/volumes/{self.name}"
        script = f"mkdir -p /data {volume} && mount --bind {volume} /data && hostname {self.name} && exec {self.velodrome}"
        self.process = ServerProcess(
            ["sh", "-c", script],
            pathlib.Path(f"/{self.name}.log"),
            prefix=["ip", "netns", "exec", network, "unshare", "--uts", "--mount"],
            env={"PATH": os.environ["PATH"]} | self.settings,
        )

    def probe(self, path):
        """Whether an HTTP probe of this path succeeds."""
        try:
            with urllib.request.urlopen(f"http://{self.host}:8080{path}", timeout=2):
                return True
        except (urllib.error.URLError, OSError):
            return False

    def wait_until_ready(self):
        self.process.wait_until_ready(lambda: self.probe("/serving"), READY_WAIT_MAX_S)
        self.is_ready = True

    def delete(self):
        self.is_ready = False
        equal(self.process.terminate(GRACE_S), 0, f"exit code of {self.name}")


class Client(threading.Thread):
    """Writes to a random ready pod, as through a Service, and retries on failure."""

    def __init__(self, name, pods):
        super().__init__(daemon=True)
        self.prefix, self.pods = name, pods
        self.password = pods[0].settings["VELODROME_REQUIREPASS"]
        self.conn, self.written, self.retries, self.gap_s = None, {}, 0, 0
        self.stop_event, self.failure = threading.Event(), None

    def run(self):
        number = 0
        while not self.stop_event.is_set() and not self.failure:
            number += 1
            self.write(f"{self.prefix}:{number % KEYS_PER_WRITER}", number)

    def write(self, key, number):
        started_s = time.monotonic()
        while not (reply := self.attempt("SET", key, number)) == b"+OK\r\n":
            self.retries += 1
            if time.monotonic() - started_s > RETRY_MAX_S:
                self.failure = f"{key}: {reply}"
                return
            time.sleep(RETRY_DELAY_S)
        self.written[key] = number
        self.gap_s = max(self.gap_s, time.monotonic() - started_s)

    def attempt(self, *words):
        try:
            if not self.conn:
                self.conn = RawClient(random.choice([pod for pod in self.pods if pod.is_ready]))
                self.conn.call("AUTH", self.password)
            return self.conn.call(*words)
        except (OSError, AssertionError) as error:
            self.conn = None
            return error


def make_network():
    sh("ip link add pods type bridge && ip address add 10.1.0.1/24 dev pods && ip link set pods up")


def main():
    velodrome, settings = sys.argv[1], json.loads(sys.argv[2])
    make_network()
    pods = [Pod("velodrome-0", velodrome, settings)]
    eventually(lambda: pods[0].probe("/health"), READY_WAIT_MAX_S, "a node without peers is live")
    assert not pods[0].probe("/serving"), "a node without peers is not ready"
    pods += [Pod(f"velodrome-{number}", velodrome, settings) for number in (1, 2)]
    for pod in pods:
        pod.wait_until_ready()
    clients = [Client(f"client{number}", pods) for number in range(WRITERS)]
    for client in clients:
        client.start()
    for pod in reversed(pods):
        pod.delete()
        pod.start()
        pod.wait_until_ready()
    # Scale up by one pod, then back down.
    fourth = Pod("velodrome-3", velodrome, settings)
    fourth.wait_until_ready()
    fourth.delete()
    forget = [velodrome, "cluster", "forget", fourth.name, "--connect", pods[0].host]
    is_forgotten = lambda: subprocess.run(forget, env=settings, capture_output=True).returncode == 0
    eventually(is_forgotten, READY_WAIT_MAX_S, "the deleted pod can be forgotten")
    for client in clients:
        client.stop_event.set()
    join_all(clients)
    for client in clients:
        equal(client.failure, None, "a write that failed in spite of retries")
    for pod in pods:
        with RawClient(pod) as conn:
            conn.call("AUTH", settings["VELODROME_REQUIREPASS"])
            for key, number in (item for client in clients for item in client.written.items()):
                equal(conn.call("GET", key), b"$%d\r\n%d\r\n" % (len(str(number)), number), f"{key} at {pod.name}")
    retries, gap_s = sum(client.retries for client in clients), max(client.gap_s for client in clients)
    for pod in pods:
        pod.process.kill()
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait_until_ready()
    print(f"pods replaced, added and removed: {retries} retries, the longest write took {gap_s:.2f} s")


if __name__ == "__main__":
    main()
