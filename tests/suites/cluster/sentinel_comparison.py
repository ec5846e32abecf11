"""Three nodes against three Redis Sentinels with a primary and two replicas.

One script runs on both: the master's machine fails and returns, and an operator asks for a failover. After each step
it waits for the state that clients need, runs clients, and records replies and events. The records must be equal.
"""

import concurrent.futures
import contextlib
import dataclasses
import os
import pathlib
import re
import tempfile
from collections.abc import Callable, Iterator
from typing import Any

from harness import equal, eventually
from node import HOST, Cluster, Node, NodeConfig, ServerProcess, free_port
from raw_client import RawClient, encode, parsed

NAME = "mymaster"
# A Redis Sentinel that has been stalled does nothing for 30 s.
WAIT_MAX_S = 90
CLIENT_CHANNELS = {"+switch-master", "+slave", "+sentinel", "+sdown", "-sdown", "+odown"}


@dataclasses.dataclass(frozen=True)
class Address:
    port: int
    host: str = HOST


@dataclasses.dataclass
class Deployment:
    """Machines, each with a data server and a Sentinel. `kill` and `start` take a machine's index."""

    data_ports: list[int]
    sentinel_ports: list[int]
    kill: Callable[[int], None]
    start: Callable[[int], None]


def decoded(reply: Any) -> Any:
    if isinstance(reply, list):
        return [decoded(element) for element in reply]
    return reply.decode() if isinstance(reply, bytes) else reply


def ask(port: int, request: str, protocol: int = 2) -> Any:
    with RawClient(Address(port), protocol) as conn:
        return decoded(parsed(conn.call(*request.split())))


def fields(flat: list[Any]) -> dict[str, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def info(port: int, section: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in ask(port, f"INFO {section}").splitlines() if ":" in line)


def master_port(sentinel_port: int) -> int:
    return int(ask(sentinel_port, f"SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}")[1])


@contextlib.contextmanager
def redis_deployment() -> Iterator[Deployment]:
    program = os.environ["REDIS_8"] if os.path.exists(os.environ.get("REDIS_8", "")) else "redis-server"
    with contextlib.ExitStack() as stack:
        flags = ["--repl-diskless-sync-delay", "0"]
        servers = [stack.enter_context(Node(NodeConfig(redis=program), flags)) for _ in range(3)]
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="velodrome-test-")))
        ports = [free_port() for _ in servers]
        sentinels: dict[int, ServerProcess] = {}

        def follow(index: int, master: int) -> None:
            ask(servers[index].port, f"REPLICAOF {HOST} {master}")
            is_in_sync = lambda: info(servers[index].port, "replication")["master_link_status"] == "up"
            eventually(is_in_sync, WAIT_MAX_S, "the replica is in sync")

        def start_sentinel(index: int) -> None:
            log = directory / f"{index}.log"
            sentinels[index] = ServerProcess([program, directory / f"{index}.conf", "--sentinel"], log, cwd=directory)
            stack.callback(sentinels[index].kill)
            sentinels[index].wait_until_ready(lambda: responds(ports[index]))

        def kill(index: int) -> None:
            servers[index].process.kill()
            sentinels[index].kill()

        def start(index: int) -> None:
            servers[index].replace()
            # The Sentinels would do this too, but only after 8 s.
            follow(index, master_port(ports[index - 1]))
            start_sentinel(index)

        for index in (1, 2):
            follow(index, servers[0].port)
        for index, port in enumerate(ports):
            (directory / f"{index}.conf").write_text(
                f"bind {HOST}\nport {port}\nsentinel monitor {NAME} {HOST} {servers[0].port} 2\n"
                f"sentinel down-after-milliseconds {NAME} 2000\nsentinel failover-timeout {NAME} 5000\n"
            )
            start_sentinel(index)
        yield Deployment([server.port for server in servers], ports, kill, start)


def responds(port: int) -> bool:
    try:
        return bool(ask(port, "PING") == "+PONG")
    except OSError:
        return False


@contextlib.contextmanager
def velodrome_deployment(velodrome: str, count: int, **options: Any) -> Iterator[Deployment]:
    with Cluster(velodrome, count, **options) as cluster:

        def start(index: int) -> None:
            cluster[index].replace()
            has_joined = lambda: not ask(cluster[index].port, "SENTINEL MYID").startswith("-LOADING")
            eventually(has_joined, WAIT_MAX_S, "the node has joined")

        sentinel_ports = [node.sentinel_port or node.port for node in cluster.nodes]
        data_ports = [node.port for node in cluster.nodes]
        yield Deployment(data_ports, sentinel_ports, lambda index: cluster[index].process.kill(), start)


def settle(deployment: Deployment, dead: int | None = None, former_master: int | None = None) -> int:
    """Waits until all live Sentinels report the same master, and every other instance as it is. Returns the master."""
    data, sentinels = deployment.data_ports, deployment.sentinel_ports
    machines = range(len(data))
    live = [index for index in machines if index != dead]

    def state(instance: dict[str, str]) -> tuple[int, str]:
        text = instance["flags"]
        if text == "slave":
            text += " of {master-host}:{master-port} {master-link-status}".format_map(instance)
        return int(instance["port"]), text

    def found(index: int) -> list[list[tuple[int, str]]]:
        requests = ("MASTERS", f"REPLICAS {NAME}", f"SENTINELS {NAME}")
        return [sorted(state(fields(it)) for it in ask(sentinels[index], f"SENTINEL {what}")) for what in requests]

    def expected(index: int, master: int) -> list[list[tuple[int, str]]]:
        replica = f"slave of {HOST}:{data[master]} ok"
        replicas = [(data[it], "s_down,slave,disconnected" if it == dead else replica) for it in machines]
        others = [(sentinels[it], "s_down,sentinel,disconnected" if it == dead else "sentinel") for it in machines]
        del replicas[master], others[index]
        return [[(data[master], "master")], sorted(replicas), sorted(others)]

    def agreed() -> list[int]:
        master = data.index(master_port(sentinels[live[0]]))
        is_settled = master != former_master and all(found(it) == expected(it, master) for it in live)
        return [master] if is_settled else []

    try:
        return int(eventually(agreed, WAIT_MAX_S, "the Sentinels agree")[0])
    except AssertionError as error:
        raise AssertionError(f"{error}: {[found(index) for index in live]}") from None


def events_since(listener: RawClient) -> list[tuple[str, str]]:
    """The events that have arrived before the reply to a PING."""
    listener.send(encode("PING"))
    replies = iter(lambda: decoded(parsed(listener.reply())), ["pong", ""])
    return [(channel, message) for _, _, channel, message in replies]


class Listeners:
    """Subscribes to all events of some Sentinels, as Lettuce does."""

    def __init__(self, ports: list[int], stack: contextlib.ExitStack) -> None:
        self._connections = [stack.enter_context(RawClient(Address(port))) for port in ports]
        self._events: list[list[tuple[str, str]]] = [[] for _ in ports]
        for connection in self._connections:
            connection.call("PSUBSCRIBE", "*")

    def wait_for(self, channel: str, prefix: str) -> set[tuple[str, str]]:
        """Waits until each Sentinel has published such a message. Returns the events for clients so far."""

        def all_have_it() -> bool:
            for connection, events in zip(self._connections, self._events, strict=True):
                events += events_since(connection)
            return all(any(it[0] == channel and it[1].startswith(prefix) for it in seen) for seen in self._events)

        eventually(all_have_it, WAIT_MAX_S, f"{channel} {prefix}")
        return {event for events in self._events for event in events if event[0] in CLIENT_CHANNELS}


def run_clients(deployment: Deployment, master: int, dead: int | None = None) -> None:
    import redis.sentinel  # type: ignore[import-not-found, unused-ignore]
    import valkey.sentinel  # type: ignore[import-not-found, unused-ignore]

    live = [port for index, port in enumerate(deployment.sentinel_ports) if index != dead]
    for library in (redis.sentinel, valkey.sentinel):
        timeout = {"socket_timeout": WAIT_MAX_S}
        options = timeout | {"min_other_sentinels": 2, "sentinel_kwargs": timeout | {"client_name": "mine"}}
        sentinel = library.Sentinel([(HOST, port) for port in live], **options)
        equal(sentinel.discover_master(NAME), (HOST, deployment.data_ports[master]))
        equal(len(sentinel.discover_slaves(NAME)), len(live) - 1)
        equal(sentinel.master_for(NAME).set("key", "value"), True)
        replica = sentinel.slave_for(NAME)
        eventually(lambda it=replica: it.get("key") == b"value", WAIT_MAX_S, "a replica has the key")
    replay_java_clients(live[0], deployment.data_ports[master])


def replay_java_clients(port: int, master: int) -> None:
    """What Redisson and Lettuce's `MasterReplica` send to find their servers, and what they require."""
    equal(ask(port, f"SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}"), [HOST, str(master)], "Redisson")
    equal(fields(ask(port, f"SENTINEL MASTER {NAME}", 3))["port"], str(master), "Lettuce")
    for request, protocol in (("SLAVES", 2), ("REPLICAS", 3), ("SENTINELS", 2)):
        instances = [fields(it) for it in ask(port, f"SENTINEL {request} {NAME}", protocol)]
        usable = [it for it in instances if not re.search("down|disconnected", it["flags"])]
        assert usable and all(it["ip"] == HOST and responds(int(it["port"])) for it in usable), instances
        assert request == "SENTINELS" or all(it["master-port"] == str(master) for it in usable), instances


def record_replies(deployment: Deployment, master: int) -> dict[str, Any]:
    """Replies that do not depend on addresses or time, and the field names of the others."""
    port, data = deployment.sentinel_ports[0], deployment.data_ports
    replica = data[master - 1]
    record = {
        request: ask(port, f"SENTINEL {request}")
        for request in (f"CKQUORUM {NAME}", "PENDING-SCRIPTS", "FLUSHCONFIG", "RESET other*")
    }
    for protocol in (2, 3):
        for request in ("MASTERS", f"REPLICAS {NAME}", f"SLAVES {NAME}", f"SENTINELS {NAME}"):
            with RawClient(Address(port), protocol) as conn:
                reply = conn.call("SENTINEL", *request.split())
            record[f"{request} in RESP{protocol}"] = reply.split(b"\r\n")[:2], list(fields(parsed(reply)[0]))
    described = fields(ask(port, f"SENTINEL MASTER {NAME}"))
    record["counts"] = [described[name] for name in ("name", "num-slaves", "num-other-sentinels", "quorum")]
    for other in map(fields, ask(port, f"SENTINEL SENTINELS {NAME}")):
        equal(ask(int(other["port"]), "SENTINEL MYID"), other["runid"])
    if port not in data:
        record["summary"] = info(port, "sentinel")["master0"].replace(str(data[master]), "MASTER")
    record["INFO sentinel of a data server"] = ask(data[master], "INFO sentinel")
    role, _, replicas = ask(data[master], "ROLE")
    equal((role, {int(it[1]) for it in replicas}), ("master", set(data) - {data[master]}))
    equal(ask(replica, "ROLE")[:4], ["slave", HOST, data[master], "connected"])
    listed = [value for name, value in info(data[master], "replication").items() if re.fullmatch(r"slave\d+", name)]
    record["replicas in INFO"] = [re.sub(r"(port|offset|lag)=\d+", r"\1", line).split(",")[:5] for line in listed]
    return record


def record_roles(deployment: Deployment, master: int) -> dict[str, Any]:
    """What only Sentinels on ports of their own have in common."""
    port, data = deployment.sentinel_ports[0], deployment.data_ports
    requests = ("GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS", "SENTINELS", "CKQUORUM", "FAILOVER")
    record = {f"{request} other": ask(port, f"SENTINEL {request} other") for request in requests}
    record |= {"ROLE": ask(port, "ROLE"), "GET": ask(port, "GET key")[:20], "mode": info(port, "")["redis_mode"]}
    for name, it in (("Sentinel", port), ("master", data[master]), ("replica", data[master - 1])):
        hello, replication = fields(ask(it, "HELLO 3")), info(it, "replication")
        follows = replication.get("master_port") == str(data[master]), replication.get("master_link_status")
        record[name] = list(hello), hello["mode"], hello.get("role"), replication.get("role"), follows
    return record


def anonymised(message: str, names: dict[int, str]) -> str:
    """An event with names for its ports. Timing decides under which master a Sentinel's failure is reported."""
    message = re.sub(r"^sentinel \w{40} (.*) @ .*", r"sentinel \1", message)
    return re.sub(r"\b\d{4,5}\b", lambda port: names.get(int(port[0]), "OTHER"), message)


def record_failover(deployment: Deployment) -> dict[str, Any]:
    data, sentinels = deployment.data_ports, deployment.sentinel_ports
    old = settle(deployment)
    record = record_replies(deployment, old)
    if data != sentinels:
        record |= record_roles(deployment, old)
    run_clients(deployment, old)
    with contextlib.ExitStack() as stack:
        survivors = sentinels[:old] + sentinels[old + 1 :]
        listeners = Listeners(survivors, stack)
        deployment.kill(old)
        new = settle(deployment, dead=old, former_master=old)
        # Jedis acts on this message alone.
        listeners.wait_for("+switch-master", f"{NAME} {HOST} {data[old]} {HOST} {data[new]}")
        run_clients(deployment, new, dead=old)
        deployment.start(old)
        equal(settle(deployment), new, "there is no failback")
        listeners.wait_for("-sdown", "sentinel")
        events = listeners.wait_for("-sdown", "slave")

        names = {sentinels[old]: "OLD", data[old]: "OLD", data[new]: "NEW"}
        record["events"] = {f"{channel} {anonymised(message, names)}" for channel, message in events}

        listeners = Listeners(sentinels, stack)
        eventually(lambda: ask(survivors[0], f"SENTINEL FAILOVER {NAME}") == "+OK", WAIT_MAX_S, "it may fail over")
        listeners.wait_for("+switch-master", f"{NAME} {HOST} {data[new]} ")
    return record


def behaves_like_redis(velodrome: str) -> None:
    def of_redis() -> dict[str, Any]:
        with redis_deployment() as deployment:
            return record_failover(deployment)

    def of_velodrome(count: int, **options: Any) -> dict[str, Any]:
        with velodrome_deployment(velodrome, count, **options) as deployment:
            return record_failover(deployment)

    with concurrent.futures.ThreadPoolExecutor(1) as executor:
        reference = executor.submit(of_redis)
        records = {
            "together": of_velodrome(3, primaries="together", has_sentinel_port=True),
            "spread": of_velodrome(3, primaries="spread", shards=1),
        }
        # Its numbers differ, so only the script's own assertions apply.
        of_velodrome(4, primaries="together", shards=1)
    expected = reference.result()
    for name, record in records.items():
        # A busy host makes Redis's Sentinels suspect live instances too.
        events = record.pop("events")
        equal(events - expected["events"], set(), f"{name}: events that Redis lacks")
        equal({it for it in expected["events"] - events if "OLD" in it.split("@")[0]}, set(), f"{name}: missing events")
        for request, reply in record.items():
            equal(reply, expected[request], f"{name}: {request}")
