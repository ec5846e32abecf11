"""What clients see when a node of a cluster stops. RESTARTS sets the number of restarts under load."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Collection, Iterator, Mapping

from cluster.job_queues import CLIENTS
from cluster.operating import http_get
from harness import Skipped, equal, eventually
from node import Cluster, Node, ServerProcess, free_port
from raw_client import RawClient, encode, parsed

RESTARTS = int(os.environ.get("RESTARTS", "3"))
REDIS_LIBRARIES = ["redis-py", "node-redis", "ioredis"]
EXAMPLE = pathlib.Path(__file__).parents[3] / "deploy" / "haproxy" / "haproxy.cfg"
# Those of programs/counting.py.
MEMCACHED_CONNECTIONS = 4


@contextlib.contextmanager
def counting(cluster: Cluster, urls: Mapping[str, str], errors_max: Mapping[str, int]) -> Iterator[None]:
    """Runs a client of each library meanwhile, and then checks its errors and its counter."""
    if shutil.which("node") is None:
        raise Skipped("node is not installed")
    clients = {}
    try:
        for library, url in urls.items():
            is_node = library in ("node-redis", "ioredis")
            program = ["node", CLIENTS / "counting.mjs"] if is_node else [sys.executable, CLIENTS / "counting.py"]
            command = [*map(str, program), library, url, library]
            clients[library] = it = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            assert it.stdout and it.stdout.readline() == "ready\n", library
        yield
        reports = {library: json.loads(it.communicate(timeout=60)[0]) for library, it in clients.items()}
    finally:
        for it in clients.values():
            it.kill()
            it.wait()
    for library, seen in reports.items():
        errors = len(seen["errors"])
        print(f"  {library}: {seen['acknowledged']} increments, {errors} errors, longest {seen['stall_s']:.2f} s")
    for library, seen in reports.items():
        assert len(seen["errors"]) <= errors_max.get(library, 0), (library, seen["errors"][:5])
        equal(int(cluster[-1].client().get(library)), seen["acknowledged"], library)


def restart_in_turn(cluster: Cluster) -> None:
    for turn in range(RESTARTS):
        node = cluster[turn % len(cluster.nodes)]
        node.restart()
        cluster.wait_until_healthy()
        eventually(lambda it=node: http_get(it, "/ready")[0] == 200, 60, "the node is ready")
        # A load balancer takes a moment to use it again.
        time.sleep(1)


def clients_of_one_node_move(velodrome: str) -> None:
    with Cluster(velodrome, shards=1, http=True, has_equal_ports=True) as cluster:
        url = f"redis://{cluster[0].host}:{cluster[0].port}"
        with counting(cluster, dict.fromkeys(REDIS_LIBRARIES, url), {}):
            restart_in_turn(cluster)


def clients_of_a_leaving_node_move(velodrome: str) -> None:
    with Cluster(velodrome, 4, shards=1, has_equal_ports=True) as cluster:
        address = f"{cluster[0].host}:{cluster[0].port}"
        with counting(cluster, dict.fromkeys(REDIS_LIBRARIES, f"redis://{address}"), {}):
            command = [velodrome, "cluster", "leave", "node-1", "--connect", address]
            subprocess.run(command, check=True, capture_output=True, timeout=120)
            equal(cluster[0].process.wait_for_exit(60), 0)


def clients_of_haproxy_move(velodrome: str) -> None:
    proxy = {6379: free_port(), 11211: free_port(), 8080: free_port()}
    flags = [f"--moving-address=127.0.0.1:{proxy[6379]}"]
    with Cluster(velodrome, shards=1, http=True, has_equal_ports=True, flags=lambda _: flags) as cluster:
        ports = {6379: cluster[0].port, 11211: cluster[0].memcached_port, 8080: cluster[0].http_port}
        text = re.sub(
            r"(bind :|port |10\.0\.0\.(\d):)(\d+)",
            lambda it: {"bind :": f"bind 127.0.0.1:{proxy[int(it[3])]}", "port ": f"port {ports[8080]}"}.get(
                it[1], f"127.0.0.{it[2]}:{ports[int(it[3])]}"
            ),
            EXAMPLE.read_text(),
        )
        config = cluster[0].directory / "haproxy.cfg"
        config.write_text(text)
        haproxy = ServerProcess(["haproxy", "-db", "-n", "256", "-f", config], config.with_suffix(".log"))
        try:
            http_url = f"http://127.0.0.1:{proxy[8080]}"
            haproxy.wait_until_ready(lambda: is_served(http_url))
            urls = dict.fromkeys(REDIS_LIBRARIES, f"redis://127.0.0.1:{proxy[6379]}")
            urls |= {"HTTP": http_url, "pymemcache": f"memcached://127.0.0.1:{proxy[11211]}"}
            with counting(cluster, urls, {"pymemcache": MEMCACHED_CONNECTIONS * RESTARTS}):
                restart_in_turn(cluster)
        finally:
            haproxy.kill()


def is_served(url: str) -> bool:
    try:
        with urllib.request.urlopen(url + "/serving", timeout=5):
            return True
    except OSError:
        return False


def asking(node: Node, endpoint_type: str, library: str = "other") -> RawClient:
    client = RawClient(node, 3)
    equal(client.call("CLIENT", "SETINFO", "LIB-NAME", library), b"+OK\r\n")
    equal(client.call("CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", endpoint_type), b"+OK\r\n")
    return client


def rest_of(client: RawClient) -> list[object]:
    """What arrives until the node closes the connection."""
    replies = []
    with contextlib.suppress(OSError, AssertionError):
        for _ in range(10):
            replies.append(parsed(client.reply()))
    return replies


def only_certain_addresses_are_sent(velodrome: str) -> None:
    flags = [[], ["--moving-address=off"], ["--moving-address=cache.example"]]
    with Cluster(velodrome, shards=1, flags=lambda index: flags[index]) as cluster:
        others = {f"{node.host}:{node.port}".encode() for node in cluster.nodes[1:]}
        proxy = {b"cache.example:%d" % cluster[2].port}
        # redis-py would keep its port, on which no other node listens.
        for node, usual, of_redis_py in zip(cluster.nodes, [others, set(), proxy], [set(), set(), proxy], strict=True):
            expected: list[tuple[RawClient, Collection[bytes | None]]] = [
                (asking(node, "internal-ip"), usual),
                (asking(node, "external-fqdn", "redis-py"), of_redis_py),
                (asking(node, "none"), {None}),
                (RawClient(node, 3), set()),
            ]
            node.restart()
            for client, addresses in expected:
                with client:
                    notices = rest_of(client)
                equal(len(notices), int(bool(addresses)), notices)
                assert all(isinstance(it, list) and it[0] == b"MOVING" and it[3] in addresses for it in notices), (
                    notices
                )
            cluster.wait_until_healthy()


def blocked_clients_lose_no_job(velodrome: str) -> None:
    with Cluster(velodrome, http=True) as cluster, contextlib.ExitStack() as stack:
        workers = [stack.enter_context(asking(cluster[0], "internal-ip")) for _ in range(20)]
        workers += [stack.enter_context(RawClient(cluster[0], 3)) for _ in range(20)]
        for worker in workers:
            worker.send(encode("BLPOP", "jobs", 0))
        producer = cluster[1].client()
        eventually(lambda: cluster[0].client().info("clients")["blocked_clients"] == len(workers), 20, "all wait")
        cluster[0].process.send_signal(signal.SIGTERM)
        eventually(lambda: not is_served(cluster[0].http_url), 20, "/serving fails")
        for job in range(len(workers)):
            producer.rpush("jobs", job)
            time.sleep(0.04)
        equal(cluster[0].process.wait_for_exit(), 0)
        answers = [[it for it in rest_of(worker) if not it or it[0] != b"MOVING"] for worker in workers]  # type: ignore[index]
        equal([len(it) for it in answers], [1] * len(workers), "every request has its reply")
        taken = [it[1] for [it] in answers if isinstance(it, list)]
        equal(sorted(map(int, taken + producer.lrange("jobs", 0, -1))), list(range(len(workers))))


CHECKS = {
    "clients of one node": clients_of_one_node_move,
    "clients of a leaving node": clients_of_a_leaving_node_move,
    "clients of HAProxy": clients_of_haproxy_move,
    "addresses in notices": only_certain_addresses_are_sent,
    "blocked clients": blocked_clients_lose_no_job,
}
