"""The launcher for every server that the Python tests start.

    ServerProcess   any command line: environment, command prefix, log capture, readiness, signals
    Node            Velodrome or redis-server on free loopback ports, with a temporary data directory
    Cluster         Velodrome nodes that form one cluster

    with Node(NodeConfig(velodrome=binary, shards=2), ["--max-memory=64mb"], http=True) as node:
        with RawClient(node) as conn:
            conn.call("PING")

`Node` and `Cluster` return from their constructors ready to serve. Each class signals only the processes that it
started. The module needs only the standard library, except for `Node.client`.
"""

import contextlib
import dataclasses
import ipaddress
import itertools
import json
import os
import pathlib
import random
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Self, TypeAlias

from harness import equal, eventually
from raw_client import RawClient, parsed

START_WAIT_MAX_S = 15
STOP_WAIT_MAX_S = 15
REPLY_WAIT_MAX_S = 20
CLUSTER_WAIT_MAX_S = 60
LOG_TAIL_LEN = 2000
HOST = "127.0.0.1"
# A node serves cluster clients on its RESP port plus this offset.
CLUSTER_PORT_OFFSET = 10_000
# Below 32,768, so that no outgoing connection gets the port before the server binds it. Shuffled, so that concurrent
# runs rarely try the same one. INTEROP_PORTS gives a run a part of the range for itself.
PORT_RANGE = range(*map(int, os.environ.get("INTEROP_PORTS", "11000-21000").split("-")))
PORTS = itertools.cycle(random.sample(PORT_RANGE, len(PORT_RANGE)))

Command: TypeAlias = Sequence[str | pathlib.Path]


class ServerProcess:
    """A child process whose stdout and stderr are appended to `log_path`.

    `prefix` is a wrapper such as `nsenter --net=…`. It must exec the command, so that signals reach the server.
    `env` replaces the whole environment, and defaults to `clean_environment()`.
    """

    def __init__(
        self,
        command: Command,
        log_path: pathlib.Path,
        *,
        prefix: Command = (),
        env: Mapping[str, str] | None = None,
        cwd: pathlib.Path | None = None,
    ) -> None:
        self.command = [str(word) for word in (*prefix, *command)]
        self.log_path = log_path
        with open(log_path, "ab", buffering=0) as log:
            log.write(f"--- started at {time.time():.3f}\n".encode())
            self._log_offset = log.tell()
            self._child = subprocess.Popen(
                self.command,
                cwd=cwd,
                env=clean_environment() if env is None else env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )
        self.pid = self._child.pid

    def wait_until_ready(self, probe: Callable[[], object], wait_max_s: float = START_WAIT_MAX_S) -> None:
        """Polls `probe` until it succeeds. Fails with the server log on a timeout, or if the process exits."""

        def is_ready() -> object:
            assert self.is_running(), f"exited with {self.exit_code}"
            return probe()

        try:
            eventually(is_ready, wait_max_s, "the server is ready")
        except AssertionError as error:
            raise AssertionError(f"{' '.join(self.command)}: {error}\n{self.log_tail()}") from None

    @property
    def exit_code(self) -> int | None:
        """None while the process runs."""
        return self._child.poll()

    def is_running(self) -> bool:
        return self.exit_code is None

    def log(self) -> str:
        """The output of this process, without that of earlier ones in the same file."""
        return self.log_path.read_bytes()[self._log_offset :].decode(errors="replace")

    def log_tail(self) -> str:
        return self.log()[-LOG_TAIL_LEN:]

    def send_signal(self, number: int) -> None:
        self._child.send_signal(number)

    def wait_for_exit(self, wait_max_s: float = STOP_WAIT_MAX_S) -> int:
        """Returns the exit code. On a timeout, kills the process and raises `subprocess.TimeoutExpired`."""
        try:
            return self._child.wait(wait_max_s)
        except subprocess.TimeoutExpired:
            self.kill()
            raise

    def terminate(self, wait_max_s: float = STOP_WAIT_MAX_S) -> int:
        """Sends SIGTERM, then behaves as `wait_for_exit`."""
        self._child.terminate()
        return self.wait_for_exit(wait_max_s)

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()


@dataclasses.dataclass(frozen=True)
class NodeConfig:
    """Which server a `Node` runs, and its basic settings."""

    velodrome: str | None = None  # path of the binary; None starts `redis`
    shards: int = 1
    driver: str = "auto"
    password: str | None = None
    redis: str = "redis-server"
    cluster: bool = False  # cluster mode of Redis; Velodrome always serves cluster clients
    has_sentinel_port: bool = False

    def __str__(self) -> str:
        if self.velodrome:
            return f"velodrome, {self.driver}, {self.shards} shard(s)"
        return self.redis + (", cluster" if self.cluster else "")


class Node:
    """A running server. `http=True` also opens an HTTP port, at `http_url`. `env` adds environment variables.

    With `after`, it has the ports of that node, on the next loopback address.
    """

    def __init__(
        self,
        config: NodeConfig,
        flags: Sequence[str] = (),
        *,
        http: bool = False,
        env: Mapping[str, str] | None = None,
        after: "Node | None" = None,
    ) -> None:
        self.config = config
        self.is_velodrome = config.velodrome is not None
        self.host: str = str(ipaddress.ip_address(after.host) + 1) if after else HOST
        self.port: int = after.port if after else free_port()
        self.memcached_port: int = after.memcached_port if after else free_port() if self.is_velodrome else 0
        self.http_port: int = after.http_port if after else free_port() if http else 0
        # It must be equally far from the Redis port on all nodes, so it takes the cluster port's number.
        self.sentinel_port = self.port + CLUSTER_PORT_OFFSET if config.has_sentinel_port else 0
        if self.sentinel_port:
            flags = [*flags, f"--sentinel-port={self.sentinel_port}", f"--cluster-port={free_port()}"]
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="velodrome-test-"))
        self.unix_socket = self.directory / "socket"
        self._flags = list(flags)
        self._env = dict(env or {})
        self._start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def http_url(self) -> str:
        assert self.http_port, "start the node with http=True"
        return f"http://{self.host}:{self.http_port}"

    def responds(self) -> bool:
        """Whether a new connection gets PONG, which it does not while the node loads its data."""
        try:
            with RawClient(self) as conn:
                if self.config.password:
                    conn.call("AUTH", self.config.password)
                return bool(conn.call("PING") == b"+PONG\r\n")
        except (OSError, AssertionError):
            return False

    def client(self, **options: Any) -> Any:
        """A redis-py client with its own connection pool."""
        import redis  # type: ignore[import-not-found, unused-ignore]

        options.setdefault("password", self.config.password)
        options.setdefault("protocol", 2)
        options.setdefault("socket_timeout", REPLY_WAIT_MAX_S)
        # A retry would hide a dropped connection.
        options.setdefault("retry", None)
        return redis.Redis(host=self.host, port=self.port, **options)

    def restart(self) -> None:
        """Shuts the server down gracefully, and starts it again on the same ports and data directory."""
        self.process.terminate()
        self._start()

    def replace(self, velodrome: str | None = None) -> None:
        """Starts an empty server on the same ports in place of this one, optionally from another binary."""
        self.close()
        self.directory.mkdir(mode=0o700)
        self.config = dataclasses.replace(self.config, velodrome=velodrome or self.config.velodrome)
        self._start()

    def close(self) -> None:
        """Stops the server, by force if necessary, and deletes its data directory."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.terminate()
        shutil.rmtree(self.directory, ignore_errors=True)

    def _start(self) -> None:
        command = self._command() + self._flags
        # HTTP is off by default. The variable, unlike the flag, can be overridden by `flags`.
        env = clean_environment() | {"VELODROME_HTTP_PORT": "0"} | self._env
        # However few CPUs there are, every shard serves clients, as on a large machine.
        env["VELODROME_CONNECTION_SHARDS"] = str(self.config.shards)
        self.process = ServerProcess(command, self.directory / "output", env=env, cwd=self.directory)
        try:
            self.process.wait_until_ready(self.responds)
            if self.config.cluster and not self.is_velodrome:
                self._assign_all_slots()
        except BaseException:
            self.close()
            raise

    def _command(self) -> list[str]:
        config = self.config
        if config.velodrome:
            command = [
                config.velodrome,
                f"--shards={config.shards}",
                f"--driver={config.driver}",
                f"--bind={self.host}",
                f"--resp-port={self.port}",
                f"--memcached-port={self.memcached_port}",
                f"--unix-socket={self.unix_socket}",
                f"--data-dir={self.directory}",
            ]
            if config.password:
                command.append(f"--requirepass={config.password}")
            if self.http_port:
                command.append(f"--http-port={self.http_port}")
            return command
        command = [config.redis, "--bind", self.host, "--port", str(self.port), "--save", ""]
        command += ["--unixsocket", str(self.unix_socket), "--dir", str(self.directory)]
        if config.password:
            command += ["--requirepass", config.password]
        if config.cluster:
            command += ["--cluster-enabled", "yes", "--cluster-announce-ip", self.host]
        return command

    def _assign_all_slots(self) -> None:
        with RawClient(self) as conn:
            equal(conn.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383), b"+OK\r\n")
            self.process.wait_until_ready(lambda: b"cluster_state:ok" in conn.call("CLUSTER", "INFO"))


class Cluster:
    """`count` nodes named node-1, node-2 and so on. `flags` maps a node's index to its additional flags."""

    def __init__(
        self,
        velodrome: str,
        count: int = 3,
        *,
        shards: int = 2,
        flags: Callable[[int], Sequence[str]] = lambda _: (),
        http: bool = False,
        primaries: str | None = None,
        has_sentinel_port: bool = False,
        replicas: int = 3,
        has_equal_ports: bool = False,
        password: str | None = None,
    ) -> None:
        config = NodeConfig(velodrome=velodrome, shards=shards, password=password, has_sentinel_port=has_sentinel_port)
        peer_ports = [free_port() for _ in range(count)]
        peers = ",".join(f"127.0.0.{1 + at * has_equal_ports}:{port}" for at, port in enumerate(peer_ports))
        self.nodes: list[Node] = []
        # The replication factor that `wait_until_healthy` expects.
        self.replicas = replicas
        try:
            for index, peer_port in enumerate(peer_ports):
                membership = [f"--node-id=node-{index + 1}", f"--peers={peers}", f"--peer-port={peer_port}"]
                membership += [f"--primaries={primaries}"] if primaries else []
                after = self.nodes[-1] if has_equal_ports and index else None
                self.nodes.append(Node(config, [*membership, *flags(index)], http=http, after=after))
            self.wait_until_healthy()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, index: int) -> Node:
        return self.nodes[index]

    def status(self, index: int = 0) -> Any:
        """One node's CLUSTER STATUS, or None if the node cannot report it."""
        try:
            with RawClient(self.nodes[index]) as conn:
                if password := self.nodes[index].config.password:
                    conn.call("AUTH", password)
                reply = parsed(conn.call("CLUSTER", "STATUS"))
            return None if reply.startswith(b"-") else json.loads(reply)
        except (OSError, AssertionError):
            return None

    def wait_until_healthy(self) -> None:
        """Waits until every node reports all nodes up, and all groups fully replicated and placed."""
        try:
            eventually(self._is_healthy, CLUSTER_WAIT_MAX_S, "all groups are fully replicated")
        except AssertionError as error:
            logs = "\n".join(f"== {node.port}\n{node.process.log_tail()}" for node in self.nodes)
            raise AssertionError(f"{error}\n{json.dumps(self.status())}\n{logs}") from None

    def close(self) -> None:
        for node in self.nodes:
            # A graceful shutdown would spend seconds on handovers.
            node.process.kill()
            node.close()

    def _is_healthy(self) -> bool:
        count = len(self.nodes)
        return all(
            status
            and len(status["nodes"]) == count
            and all(node["state"] == "up" for node in status["nodes"])
            and not (status["groups_misplaced"] or status["groups_unserved"])
            and sum(node["copies"] for node in status["nodes"]) == status["groups"] * min(self.replicas, count)
            for status in map(self.status, range(count))
        )


def free_port() -> int:
    """An unused loopback port whose port for cluster clients is unused too."""
    for port in itertools.islice(PORTS, len(PORT_RANGE)):
        with socket.socket() as listener, socket.socket() as cluster_listener:
            try:
                listener.bind((HOST, port))
                cluster_listener.bind((HOST, port + CLUSTER_PORT_OFFSET))
            except OSError:
                continue
            return port
    raise OSError(f"no free port in {PORT_RANGE}")


def clean_environment() -> dict[str, str]:
    """This process's environment without the variables that configure Velodrome."""
    return {name: value for name, value in os.environ.items() if not name.startswith("VELODROME")}
