"""What a node sends to its clients when it stops. `restart_table.py` tests what the libraries make of it."""

import contextlib
import json
import pathlib
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import Any

from cluster.job_queues import CLIENTS
from harness import equal, eventually
from node import Cluster, Node, NodeConfig, free_port
from raw_client import RawClient, encode, parsed

BLOCKING_COMMANDS = [
    "BLPOP a 0",
    "BRPOP a b 600",
    "BLMOVE a b LEFT LEFT 0",
    "BRPOPLPUSH a b 0",
    "BLMPOP 0 1 a LEFT",
    "BZPOPMIN a 0",
    "BZPOPMAX a 0",
    "BZMPOP 0 1 a MIN",
    "XREAD BLOCK 0 STREAMS a $",
    "XREADGROUP GROUP group me BLOCK 0 STREAMS stream >",
]
# After each of these, a connection gets no notice.
STATES = [
    ["SUBSCRIBE news"],
    ["SELECT 3"],
    ["MULTI"],
    ["WATCH key"],
    ["WATCH key", "UNWATCH"],
    ["CLIENT TRACKING ON"],
    ["BLPOP none 0.001"],
    ["RPUSH full 1", "BLPOP full 0"],
    ["RPUSH full 1", "BLMOVE full taken LEFT LEFT 0"],
    ["READONLY"],
    ["CLIENT MAINT_NOTIFICATIONS OFF"],
]


@contextlib.contextmanager
def counting(cluster: Cluster, urls: Mapping[str, str], errors_max: Mapping[str, int]) -> Iterator[None]:
    """Runs a client of each library meanwhile, and then checks its errors and its counter."""
    clients = {}
    try:
        for library, url in urls.items():
            command = [sys.executable, str(CLIENTS / "counting.py"), library, url, library]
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
        assert seen["acknowledged"], f"{library} has made no increment"
        assert len(seen["errors"]) <= errors_max.get(library, 0), (library, seen["errors"][:5])
        equal(int(cluster[-1].client().get(library)), seen["acknowledged"], library)


@contextlib.contextmanager
def sign(*names: str) -> Iterator[tuple[pathlib.Path, pathlib.Path]]:
    """A self-signed certificate for these names, and its key."""
    with tempfile.TemporaryDirectory(prefix="velodrome-test-") as directory:
        certificate, key = (pathlib.Path(directory, name) for name in ("node.pem", "node.key"))
        alternatives = "subjectAltName=" + ",".join(f"DNS:{name}" for name in names)
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
            + ["-subj", "/CN=test", "-addext", alternatives, "-keyout", str(key), "-out", str(certificate)],
            check=True,
            capture_output=True,
        )
        yield certificate, key


def is_served(url: str) -> bool:
    try:
        with urllib.request.urlopen(url + "/serving", timeout=5):
            return True
    except OSError:
        return False


def clients_of_a_leaving_node_move(velodrome: str) -> None:
    with Cluster(velodrome, 4, shards=1, has_equal_ports=True, flags=lambda _: ["--moving-address=auto"]) as cluster:
        address = f"{cluster[0].host}:{cluster[0].port}"
        with counting(cluster, {"redis-py": f"redis://{address}"}, {}):
            command = [velodrome, "cluster", "leave", "node-1", "--connect", address]
            subprocess.run(command, check=True, capture_output=True, timeout=120)
            equal(cluster[0].process.wait_for_exit(60), 0)


def asking(
    node: Node, library: str, commands: Sequence[str] = (), endpoint_type: str = "internal-ip", tls_port: int = 0
) -> RawClient:
    """A connection that has asked for notices, and has then sent these commands."""
    client = RawClient(SimpleNamespace(host=node.host, port=tls_port or node.port))
    if tls_port:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        client.socket = context.wrap_socket(client.socket)
    handshake = ["HELLO 3", f"CLIENT SETINFO LIB-NAME {library}"]
    handshake += [f"CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type {endpoint_type}"]
    for command in [*handshake, *commands]:
        assert not client.call(*command.split()).startswith(b"-"), command
    return client


def rest_of(client: RawClient) -> list[Any]:
    """What arrives until the node closes the connection."""
    replies = []
    with contextlib.suppress(OSError, AssertionError):
        for _ in range(10):
            replies.append(parsed(client.reply()))
    return replies


def addresses_sent(node: Node, busy: Mapping[str, RawClient], idle: Mapping[str, RawClient]) -> dict[str, bytes | None]:
    """Stops the node, and returns the address for each client that gets a notice."""
    addresses = {}

    def has_stopped() -> bool:
        for name, client in busy.items():
            with contextlib.suppress(OSError, AssertionError):
                if (reply := client.call("PING")).startswith(b">"):
                    addresses[name] = parsed(reply)[3]
                    client.socket.close()
        return not node.process.is_running()

    node.process.send_signal(signal.SIGTERM)
    eventually(has_stopped, 20, "the node stops")
    for name, client in idle.items():
        if notices := rest_of(client):
            addresses[name] = notices[0][3]
    for client in [*busy.values(), *idle.values()]:
        client.socket.close()
    return addresses


def only_harmless_notices_are_sent(velodrome: str) -> None:
    settings = [[], ["--moving-address=auto"], ["--moving-address=cache.test"], ["--moving-address=other.test"]]
    tls_port = free_port()
    with contextlib.ExitStack() as stack:
        certificate, key = stack.enter_context(sign("cache.test"))
        tls = [f"--tls-port={tls_port}", f"--tls-cert-file={certificate}", f"--tls-key-file={key}"]
        cluster = stack.enter_context(Cluster(velodrome, 4, has_equal_ports=True, flags=lambda at: tls + settings[at]))
        port = cluster[0].port
        others = [f"{it.host}:{port}".encode() for it in cluster.nodes if it is not cluster[1]]
        plain = ["redis-py", "redis-py(django_v1)", "ioredis", "idle ioredis"]
        expected: list[Mapping[str, Sequence[bytes | None]]] = [
            {},
            {"redis-py": others, "redis-py(django_v1)": others, "none": [None]},
            {name: [b"cache.test:%d" % port] for name in plain}
            | {"none": [None], "TLS": [b"cache.test:%d" % tls_port]},
            {name: [b"other.test:%d" % port] for name in plain} | {"none": [None]},
        ]
        for node, addresses in zip(cluster.nodes, expected, strict=True):
            equal("is not valid for" in node.process.log(), node is cluster[3], "the warning about the certificate")
            libraries = ["redis-py", "redis-py(django_v1)", "ioredis", "node-redis", "go-redis(,go1.26)", "other"]
            busy = {it: asking(node, it) for it in libraries}
            busy |= {f"{it} after {state}": asking(node, it, state) for it in plain[::2] for state in STATES}
            busy["none"] = asking(node, "redis-py", endpoint_type="none")
            busy["TLS"] = asking(node, "redis-py", tls_port=tls_port)
            sent = addresses_sent(node, busy, {f"idle {it}": asking(node, it) for it in ("redis-py", "ioredis")})
            equal(sorted(sent), sorted(addresses), node.host)
            assert all(sent[name] in addresses[name] for name in sent), sent
            node.restart()
            cluster.wait_until_healthy()


def waits_get_no_reply(node: Node, waits: Sequence[str]) -> None:
    with contextlib.ExitStack() as stack:
        node.client().xgroup_create("stream", "group", mkstream=True)
        clients = {(it, version): stack.enter_context(RawClient(node, version)) for it in waits for version in (2, 3)}
        for (wait, _), client in clients.items():
            client.send(encode("ECHO", "before") + encode(*wait.split()) + encode("ECHO", "after"))
            equal(parsed(client.reply()), b"before")
        blocked = 2 * len(BLOCKING_COMMANDS)
        eventually(lambda: node.client().info("clients")["blocked_clients"] == blocked, 20, "all wait")
        equal(node.process.terminate(), 0)
        for (wait, version), client in clients.items():
            equal(rest_of(client), [], f"{wait} over RESP{version}")


def a_stop_ends_waits_without_a_reply(velodrome: str) -> None:
    for shards, flags in ((1, []), (4, []), (2, ["--appendonly=yes"])):
        with Node(NodeConfig(velodrome, shards), flags) as node:
            waits_get_no_reply(node, BLOCKING_COMMANDS)
    with Cluster(velodrome, primaries="spread") as cluster:
        # The second replica would never confirm.
        cluster[2].process.kill()
        eventually(lambda: cluster.status()["nodes"][2]["state"] != "up", 20, "the node is down")
        eventually(lambda: not cluster.status()["groups_unserved"], 20, "the failover")
        waits_get_no_reply(cluster[0], [*BLOCKING_COMMANDS, "WAIT 2 0"])


def blocked_clients_lose_no_job(velodrome: str) -> None:
    with Cluster(velodrome, http=True) as cluster, contextlib.ExitStack() as stack:
        workers = [stack.enter_context(RawClient(cluster[0], 3)) for _ in range(60)]
        for worker in workers:
            worker.send(encode("BLPOP", "jobs", 0))
        producer, operator = cluster[1].client(), stack.enter_context(RawClient(cluster[0]))
        eventually(lambda: cluster[0].client().info("clients")["blocked_clients"] == len(workers), 20, "all wait")
        equal(operator.call("SHUTDOWN", "ABORT"), b"-ERR No shutdown in progress.\r\n")
        assert is_served(cluster[0].http_url)
        cluster[0].process.send_signal(signal.SIGTERM)
        eventually(lambda: not is_served(cluster[0].http_url), 20, "/serving fails")
        equal(operator.call("SHUTDOWN", "ABORT"), b"-ERR The shutdown is in progress, and cannot be aborted.\r\n")
        for job in range(len(workers)):
            producer.rpush("jobs", job)
            # This spreads the jobs over the drain.
            time.sleep(0.03)
        equal(cluster[0].process.wait_for_exit(), 0)
        taken = [job for worker in workers for _, job in rest_of(worker)]
        equal(sorted(map(int, taken + producer.lrange("jobs", 0, -1))), list(range(len(workers))))


CHECKS = {
    "clients of a leaving node": clients_of_a_leaving_node_move,
    "notices": only_harmless_notices_are_sent,
    "waits end without a reply": a_stop_ends_waits_without_a_reply,
    "blocked clients": blocked_clients_lose_no_job,
}
