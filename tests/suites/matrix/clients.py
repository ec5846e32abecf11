"""The ways to send a case: bare, pipelined, in MULTI or in a script, by a plain or a cluster client."""

import dataclasses
import itertools
from collections.abc import Iterator

from matrix.table import Instance, Mode, slot_of
from matrix.topologies import Deployment
from node import CLUSTER_PORT_OFFSET
from resp import OK, QUEUED, Connection, Frame, Reply, Words, as_bytes, elements_of, error_of

NO_REPLY = Frame(b"+", b"(no reply)")
PIPELINED_CASES_MAX = 32
REDIRECTS_MAX = 5
SCAN_PAGES_MAX = 20_000
BLOCKED_POLLS_MAX = 50


@dataclasses.dataclass(frozen=True)
class Client:
    """A plain client stays on one node. A cluster client starts there and follows MOVED."""

    node: int = 0
    cluster: bool = False

    @property
    def kind(self) -> str:
        return "cluster" if self.cluster else "plain"

    def port(self, deployment: Deployment) -> int:
        return deployment.ports[self.node] + (CLUSTER_PORT_OFFSET if self.cluster else 0)


class Executor:
    """Sends cases in one mode, and returns one reply for each of their requests."""

    def __init__(self, deployment: Deployment, client: Client, mode: Mode, protocol: int) -> None:
        self._deployment = deployment
        self._client = client
        self._mode = mode
        self._protocol = protocol
        self._connections: dict[int, Connection] = {}

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()

    def execute(self, instances: list[Instance]) -> dict[Instance, list[Reply]]:
        replies: dict[Instance, list[Reply]] = {}
        pending = {instance: self._first_port(instance) for instance in instances}
        for _ in range(REDIRECTS_MAX):
            for port in sorted(set(pending.values())):
                replies |= self._execute_at(port, [it for it in pending if pending[it] == port])
            if not self._client.cluster:
                break
            # The whole case is resent, so a write that was applied instead of redirected shows up twice.
            pending = {it: moved for it in pending if (moved := _redirect(it, replies[it]))}
        return replies

    def _first_port(self, instance: Instance) -> int:
        # For cluster clients, keyspace-wide commands and connection state apply to one node only.
        if self._client.cluster and instance.keys and (instance.case.isolated or instance.case.session):
            return self._deployment.cluster_port_of(slot_of(instance.prefix))
        return self._client.port(self._deployment)

    def _execute_at(self, port: int, instances: list[Instance]) -> dict[Instance, list[Reply]]:
        if port not in self._connections:
            self._connections[port] = Connection(port, self._protocol)
        shared = self._connections[port]
        replies: dict[Instance, list[Reply]] = {}
        for chunk in self._chunks(instances):
            if chunk[0].case.session:
                with Connection(port, self._protocol) as connection:
                    replies |= self.exchange(connection, port, chunk)
            else:
                replies |= self.exchange(shared, port, chunk)
        return replies

    def _chunks(self, instances: list[Instance]) -> Iterator[list[Instance]]:
        for session, group in itertools.groupby(instances, lambda it: it.case.session):
            size = PIPELINED_CASES_MAX if self._mode is Mode.PIPELINED and not session else 1
            while chunk := list(itertools.islice(group, size)):
                yield chunk

    def exchange(self, connection: Connection, port: int, chunk: list[Instance]) -> dict[Instance, list[Reply]]:
        """Sends cases on this connection: several if they are pipelined, otherwise one."""
        first = chunk[0]
        match self._mode:
            case Mode.BARE:
                replies = {first: self._bare(connection, port, first)}
            case Mode.PIPELINED:
                connection.send([words for instance in chunk for words in instance.requests])
                replies = {it: _read_replies(connection, port, it) for it in chunk}
            case Mode.MULTI:
                replies = {first: _in_transaction(connection, first)}
            case Mode.SCRIPT:
                replies = {first: [connection.call(*words) for words in self._scripts(first)]}
        if first.case.requests[-1].command == "scan":
            replies[first][-1] = _whole_scan(connection, first.requests[-1], replies[first][-1])
        return replies

    def _bare(self, connection: Connection, port: int, instance: Instance) -> list[Reply]:
        if "&" in instance.case.requests[-1].marks:
            with Connection(port, self._protocol) as other:
                return _block_and_wake(connection, other, *instance.requests)
        replies: list[Reply] = []
        for request, words in zip(instance.case.requests, instance.requests, strict=True):
            connection.send([words])
            replies.append(NO_REPLY if "~" in request.marks else connection.read())
        return replies

    def _scripts(self, instance: Instance) -> Iterator[Words]:
        script = f"redis.setresp({self._protocol}) return redis.pcall(unpack(ARGV))"
        for request, words in zip(instance.case.requests, instance.requests, strict=True):
            keys = [instance.name(key) for key in request.keys]
            yield ("EVAL", script, len(keys), *keys, *words)


def _read_replies(connection: Connection, port: int, instance: Instance) -> list[Reply]:
    replies: list[Reply] = []
    try:
        for request in instance.case.requests:
            replies.append(NO_REPLY if "~" in request.marks else connection.read())
    except TimeoutError as error:
        error.add_note(f"port {port} did not answer request {len(replies) + 1} of {instance.case}")
        raise
    return replies


def _in_transaction(connection: Connection, instance: Instance) -> list[Reply]:
    """The elements of EXEC's reply or, if the transaction was aborted, the error for each request."""
    multi_reply, *queued, result = connection.pipeline([("MULTI",), *instance.requests, ("EXEC",)])
    assert multi_reply == OK, f"{instance.case}: MULTI returned {multi_reply!r}"
    if isinstance(result, list) and len(result) == len(queued) == queued.count(QUEUED):
        return result
    return [result if reply == QUEUED else reply for reply in queued]


def _redirect(instance: Instance, replies: list[Reply]) -> int | None:
    """The port that a MOVED among the replies names."""
    for error in map(error_of, replies):
        if error and error.startswith(b"MOVED "):
            _, slot, address = error.split()
            if not instance.keys or int(slot) in map(slot_of, instance.keys):
                return int(address.rpartition(b":")[2])
    return None


def _block_and_wake(blocked: Connection, other: Connection, wait: Words, wake: Words) -> list[Reply]:
    client_id = blocked.require("CLIENT", "ID")
    assert isinstance(client_id, int)
    blocked.send([wait])
    # No race: the result is the same if the second request comes first.
    for _ in range(BLOCKED_POLLS_MAX):
        if blocked.has_input() or b"blocked_clients:0" not in as_bytes(other.call("INFO", "clients")):
            break
    reply = other.call(*wake)
    if error_of(reply):
        # Has the effect of its timeout, without the wait.
        other.call("CLIENT", "UNBLOCK", client_id)
    return [blocked.read(), reply]


def _whole_scan(connection: Connection, words: Words, reply: Reply) -> Reply:
    """Follows SCAN's cursor to its end, as servers divide the keys into pages differently."""
    keys: list[Reply] = []
    for _ in range(SCAN_PAGES_MAX):
        if not isinstance(reply, list):
            return reply
        keys += elements_of(reply[1]) or []
        if reply[0] == b"0":
            return [b"0", keys]
        reply = connection.call(words[0], as_bytes(reply[0]), *words[2:])
    raise AssertionError(f"{words!r} does not end")
