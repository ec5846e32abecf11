"""No client may fare worse through a rolling restart and a crash than beside a Valkey that restarts.

A cell is a library, what its connection does, and how it arrives. All cells of one `--moving-address` share a cluster,
and those of one library a process: `programs/restarted.py` or `restarted.mjs`. It reads lines of `[names, token]`.
Without a token, those cells prepare for a disruption. With one, they try until they see it in the key `token`, on the
channel `news` or in their list of jobs. It then prints each cell's failed commands and faults so far.
"""

import contextlib
import functools
import itertools
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import uuid
from collections.abc import Collection, Iterator, Sequence
from types import SimpleNamespace
from typing import Any, NamedTuple

from cluster.job_queues import CLIENTS
from cluster.restarts import counting, is_served, sign
from harness import Skipped, eventually
from node import Cluster, Node, NodeConfig, ServerProcess, free_port
from raw_client import RawClient, parsed

EXAMPLE = pathlib.Path(__file__).parents[3] / "deploy" / "haproxy" / "haproxy.cfg"
PROGRAMS = {
    "redis-py": [sys.executable, str(CLIENTS / "restarted.py")],
    "node-redis": ["node", str(CLIENTS / "restarted.mjs"), "node-redis"],
    "ioredis": ["node", str(CLIENTS / "restarted.mjs"), "ioredis"],
}
BEHAVIOURS = ["busy", "idle", "subscribed", "blocked", "watching", "reselected", "tracking"]
ALL_NODES, PROXY = "cache.test", "proxy.test"
FORWARD_HOST, PROXY_HOST = "127.0.0.8", "127.0.0.9"
URLS = {
    "address": "redis://127.0.0.1:{port}",
    "name": f"redis://{ALL_NODES}:{{port}}",
    "name+TLS": f"rediss://{ALL_NODES}:{{tls_port}}",
    "forward": f"redis://{FORWARD_HOST}:{{port}}",
    "HAProxy": f"redis://{PROXY}:{{port}}",
    "HAProxy+TLS": f"rediss://{PROXY}:{{tls_port}}",
}
# These lead only to the first node.
TO_ONE_NODE = {"address", "forward"}
# The arrivals that the manual allows with each setting.
ARRIVALS = {
    "off": list(URLS),
    "auto": ["address", "name", "name+TLS"],
    PROXY: [it for it in URLS if it != "forward"],
}
# The commands that a busy cell has under way, and the connections of `programs/counting.py`.
BUSY_COMMANDS = 2
MEMCACHED_CONNECTIONS = 4
WAIT_MAX_S = 30


class Cell(NamedTuple):
    library: str
    behaviour: str
    arrival: str

    def __str__(self) -> str:
        return "/".join(self)


Reports = dict[Cell, Any]


class Applications(contextlib.ExitStack):
    """The running cells."""

    def __init__(self, nodes: Sequence[Node], tls_port: int, certificate: pathlib.Path, arrivals: list[str]) -> None:
        super().__init__()
        self.cells = [Cell(*it) for it in itertools.product(PROGRAMS, BEHAVIOURS, arrivals)]
        self.processes = {}
        hosts = {ALL_NODES: [node.host for node in nodes], PROXY: [PROXY_HOST]}
        env = {"HOSTS": json.dumps(hosts), "NODE_EXTRA_CA_CERTS": str(certificate), "WAIT_MAX_S": str(WAIT_MAX_S)}
        env["SERVER_NAME"] = "redis" if nodes[0].is_velodrome else "valkey"
        urls = {arrival: url.format(port=nodes[0].port, tls_port=tls_port) for arrival, url in URLS.items()}
        nodes[0].client().set("token", "first")
        for library, program in PROGRAMS.items():
            cells = [(str(it), it.behaviour, urls[it.arrival]) for it in self.cells if it.library == library]
            process = subprocess.Popen(
                [*program, json.dumps(cells)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                env=os.environ | env,
            )
            self.processes[library] = self.enter_context(process)
            self.callback(process.kill)

    def prepare(self) -> Reports:
        return self._ask(self.cells, None)

    def verify(self, node: Node, without: Collection[str] = ()) -> Reports:
        """Sends a new token through `node` until the cells have seen it, except those of some arrivals."""
        token, is_done = uuid.uuid4().hex, threading.Event()
        cells = [it for it in self.cells if it.arrival not in without]
        eventually(lambda: answers(node, "SET", "token", token) == b"+OK", WAIT_MAX_S, "the node takes writes")

        def send() -> None:
            while not is_done.is_set():
                answers(node, "PUBLISH", "news", token)
                for cell in cells:
                    if cell.behaviour == "blocked":
                        answers(node, "LPUSH", str(cell), token)
                is_done.wait(0.3)

        sender = threading.Thread(target=send)
        sender.start()
        try:
            return self._ask(cells, token)
        finally:
            is_done.set()
            sender.join()

    def _ask(self, cells: list[Cell], token: str | None) -> Reports:
        for library, process in self.processes.items():
            names = [str(it) for it in cells if it.library == library]
            print(json.dumps([names, token]), file=process.stdin, flush=True)
        reports: dict[str, Any] = {}
        # A program that hangs is ended, and its output with it.
        watchdog = threading.Timer(3 * WAIT_MAX_S, self._kill)
        watchdog.start()
        try:
            for library, process in self.processes.items():
                line = process.stdout and process.stdout.readline()
                assert line, f"{library} has not answered"
                reports |= json.loads(line)
        finally:
            watchdog.cancel()
        return {it: reports[str(it)] for it in cells}

    def _kill(self) -> None:
        for process in self.processes.values():
            process.kill()


def answers(node: Node | SimpleNamespace, *words: object) -> Any:
    """The reply, or None if a failover takes it."""
    with contextlib.suppress(OSError, AssertionError), RawClient(node) as client:
        return parsed(client.call(*words))
    return None


@contextlib.contextmanager
def haproxy(text: str, first: Node) -> Iterator[None]:
    """Runs HAProxy with this configuration, and a plain port forward to the first node."""
    with tempfile.TemporaryDirectory(prefix="velodrome-test-") as directory:
        config = pathlib.Path(directory, "haproxy.cfg")
        config.write_text(text + forward(FORWARD_HOST, first.port))
        process = ServerProcess(["haproxy", "-db", "-n", "1000", "-f", config], config.with_suffix(".log"))
        try:
            forwarded = SimpleNamespace(host=FORWARD_HOST, port=first.port)
            process.wait_until_ready(lambda: answers(forwarded, "PING") == b"+PONG")
            yield
        finally:
            process.kill()


def forward(host: str, port: int) -> str:
    return f"\ndefaults\n mode tcp\nlisten {host}-{port}\n bind {host}:{port}\n server first 127.0.0.1:{port}\n"


def example_for(first: Node, tls_port: int) -> str:
    """The example on loopback addresses, with its Redis section repeated for the TLS port."""
    text = EXAMPLE.read_text()
    section = re.findall(r"listen redis\n.*?\n\n", text, re.DOTALL)[0]
    text += "\n" + section.replace("redis", "tls").replace("6379", "6380")
    ports = {"6379": first.port, "6380": tls_port, "11211": first.memcached_port, "8080": first.http_port}
    text = re.sub(rf"\b({'|'.join(ports)})\b", lambda it: str(ports[it[0]]), text)
    return text.replace("10.0.0.", "127.0.0.").replace("bind :", f"bind {PROXY_HOST}:")


@functools.cache
def beside_valkey() -> tuple[Reports, Reports]:
    """The reports after a restart of Valkey, and after a crash too."""
    valkey = os.environ.get("VALKEY", "")
    if not (shutil.which(valkey) and shutil.which("node")):
        raise Skipped("Valkey or node is not installed")
    with contextlib.ExitStack() as stack:
        certificate, key = stack.enter_context(sign(ALL_NODES, PROXY))
        tls_port = free_port()
        flags = ["--tls-port", str(tls_port), "--tls-auth-clients", "no"]
        flags += ["--tls-cert-file", str(certificate), "--tls-key-file", str(key)]
        node = stack.enter_context(Node(NodeConfig(redis=valkey), flags))
        stack.enter_context(haproxy(forward(PROXY_HOST, node.port) + forward(PROXY_HOST, tls_port), node))
        applications = stack.enter_context(Applications([node], tls_port, certificate, list(URLS)))
        applications.prepare()
        node.restart()
        restarted = applications.verify(node)
        applications.prepare()
        node.process.kill()
        node.restart()
        crashed = applications.verify(node)
    cut_off = {str(cell): it["errors"][-1:] for cell, it in crashed.items() if "cut off" in it["faults"]}
    assert not cut_off, f"these do not even work with Valkey: {cut_off}"
    return restarted, crashed


def restart(cluster: Cluster, node: Node) -> None:
    node.restart()
    cluster.wait_until_healthy()
    eventually(lambda: is_served(node.http_url), WAIT_MAX_S, "the node serves")


def errors_max(setting: str, cell: Cell, valkey: Any) -> float:
    """How many commands of a cell may fail in the rolling restart."""
    is_behind_proxy = cell.arrival.startswith("HAProxy")
    match cell.behaviour, cell.library:
        case "idle", _:
            return len(valkey["errors"])
        case "busy", "redis-py" if setting == PROXY or setting == "auto" and "TLS" not in cell.arrival:
            return 0
        case "busy", "ioredis" if is_behind_proxy:
            return 0
        case "busy", _ if is_behind_proxy:
            # Each of the three nodes closes a connection once.
            return 3 * BUSY_COMMANDS
    return float("inf")


def show(title: str, reports: Reports) -> None:
    arrivals = list(dict.fromkeys(it.arrival for it in reports))
    print(f"  {title + ': failed commands':32}" + "".join(f"{it:>13}" for it in arrivals))
    for library, behaviour in itertools.product(PROGRAMS, BEHAVIOURS):
        row = [reports[Cell(library, behaviour, it)] for it in arrivals]
        counts = "".join(f"{len(it['errors']):13}" for it in row)
        faults = ", ".join(sorted({fault for it in row for fault in it["faults"]}))
        print(f"  {library:12}{behaviour:20}{counts}  {faults}".rstrip())


def assert_no_worse(reports: Reports, valkey: Reports, when: str) -> None:
    worse = {str(cell): it["faults"] for cell, it in reports.items() if set(it["faults"]) - set(valkey[cell]["faults"])}
    assert not worse, f"worse than with Valkey {when}: {worse}"


def no_cell_is_worse_than_with_valkey(setting: str, velodrome: str) -> None:
    valkey_restarted, valkey_crashed = beside_valkey()
    with contextlib.ExitStack() as stack:
        certificate, key = stack.enter_context(sign(ALL_NODES, PROXY))
        tls_port = free_port()
        flags = [f"--tls-port={tls_port}", f"--tls-cert-file={certificate}", f"--tls-key-file={key}"]
        flags += [] if setting == "off" else [f"--moving-address={setting}"]
        cluster = stack.enter_context(Cluster(velodrome, http=True, has_equal_ports=True, flags=lambda _: flags))
        first = cluster[0]
        stack.enter_context(haproxy(example_for(first, tls_port), first))
        others = {
            "HTTP": f"http://{PROXY_HOST}:{first.http_port}",
            "pymemcache": f"memcached://{PROXY_HOST}:{first.memcached_port}",
        }
        eventually(lambda: is_served(others["HTTP"]), WAIT_MAX_S, "HAProxy serves")
        applications = stack.enter_context(Applications(cluster.nodes, tls_port, certificate, ARRIVALS[setting]))

        applications.prepare()
        with counting(cluster, others, {"pymemcache": 3 * MEMCACHED_CONNECTIONS}):
            for node in cluster.nodes:
                restart(cluster, node)
        reports = applications.verify(first)
        show("Valkey", valkey_restarted)
        show(setting, reports)
        assert_no_worse(reports, valkey_restarted, "after the rolling restart")
        for cell, report in reports.items():
            assert len(report["errors"]) <= errors_max(setting, cell, valkey_restarted[cell]), (cell, report)

        # Wherever a client has ended up, one of these crashes hits it.
        for node in reversed(cluster.nodes):
            applications.prepare()
            node.process.kill()
            survivor, without = (cluster[1], TO_ONE_NODE) if node is first else (first, set())
            assert_no_worse(applications.verify(survivor, without), valkey_crashed, f"while {node.host} is dead")
            restart(cluster, node)
        assert_no_worse(applications.verify(first), valkey_crashed, "after the crashes")


CHECKS = {
    f"table with {name}": functools.partial(no_cell_is_worse_than_with_valkey, setting)
    for name, setting in {"off": "off", "auto": "auto", "an address": PROXY}.items()
}
