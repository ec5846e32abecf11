"""Runs a batch of cases on a deployment, and collects every user-visible result."""

import collections
import contextlib
import dataclasses
from collections.abc import Iterable
from typing import TypeAlias

from matrix.canonical import canonical, through_lua, type_of, unordered_pairs
from matrix.clients import Client, Executor
from matrix.table import Instance, Mode, Reference
from matrix.topologies import ALL_EVENTS, Deployment
from node import CLUSTER_PORT_OFFSET
from resp import (
    Connection,
    Reply,
    Unavailable,
    Words,
    as_bytes,
    as_list,
    elements_of,
    error_of,
    first_readable,
    show,
)

# The only databases that the cases use.
DATABASES = (0, 1)
ATTEMPTS_MAX = 3
BACKGROUND_SAVES = ("bgsave", "bgrewriteaof")
READERS: dict[bytes, tuple[str, Words]] = {
    b"string": ("get", ()),
    b"list": ("lrange", (0, -1)),
    b"set": ("smembers", ()),
    b"hash": ("hgetall", ()),
    b"zset": ("zrange", (0, -1, "WITHSCORES")),
    b"stream": ("xinfo|stream", ("FULL", "COUNT", 0)),
}
# For the types of Redis modules, whose cases have a node as their reference.
PACKED_READER: tuple[str, Words] = ("dump", ())

# A database and a key; for notifications, a channel and the key that they are about.
Address: TypeAlias = tuple[int | bytes, bytes]
ByKey: TypeAlias = dict[Address, list[Reply]]


@dataclasses.dataclass
class Observation:
    replies: dict[Instance, list[Reply]]
    contents: ByKey
    notifications: ByKey


@dataclasses.dataclass(frozen=True)
class Conditions:
    mode: Mode
    protocol: int
    # Over the memory limit.
    full: bool
    # The value of notify-keyspace-events.
    events: str = ALL_EVENTS


def observe(deployment: Deployment, batch: list[Instance], client: Client, conditions: Conditions) -> Observation:
    """Retries the batch if the cluster was unavailable, which is expected when the machine stalls for a second."""
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return _observe_once(deployment, batch, client, conditions)
        except Unavailable as error:
            print(f"  retrying {len(batch)} cases after {error}", flush=True)
            deployment.await_recovery()
    return _observe_once(deployment, batch, client, conditions)


def _observe_once(deployment: Deployment, batch: list[Instance], client: Client, conditions: Conditions) -> Observation:
    mode, protocol = conditions.mode, conditions.protocol
    with contextlib.ExitStack() as stack:
        admin = stack.enter_context(Connection(deployment.ports[client.node]))
        load_fixtures(admin, batch)
        subscriber = stack.enter_context(contextlib.closing(Subscriber(deployment, client, protocol)))
        # The fixtures' notifications may still be in flight.
        subscriber.drain(admin)
        executor = stack.enter_context(contextlib.closing(Executor(deployment, client, mode, protocol)))
        settings = {} if conditions.events == ALL_EVENTS else {"notify-keyspace-events": conditions.events}
        # Filling the node could leave some free memory. A limit below current usage cannot.
        with deployment.configured(settings | ({"maxmemory": "1"} if conditions.full else {})):
            replies = executor.execute(batch)
        if any(it.command in BACKGROUND_SAVES for it in batch[0].case.requests):
            deployment.await_background_saves()
        notifications = subscriber.drain(admin)
        # Redis 8 reports MSETEX as expire and set, but SET EX as set and expire.
        unsorted = {key for it in batch if it.case.requests[0].command == "msetex" for key in it.keys}
        for (_, key), events in notifications.items():
            if key in unsorted:
                events.sort(key=repr)
        replies = {instance: canonical_replies(instance, replies[instance]) for instance in batch}
        if mode is Mode.SCRIPT and protocol == 3:
            replies = {instance: list(map(through_lua, replies[instance])) for instance in batch}
        return Observation(replies, read_contents(admin, list_keys(admin), batch), notifications)


def load_fixtures(connection: Connection, batch: list[Instance]) -> None:
    connection.require("FLUSHALL")
    requests = [words for instance in batch for words in instance.setup]
    for words, reply in zip(requests, connection.pipeline(requests), strict=True):
        assert not error_of(reply), f"the fixture {words} failed: {show(reply)}"


def canonical_replies(instance: Instance, replies: list[Reply]) -> list[Reply]:
    return [
        canonical(request.command, reply, ordered=not instance.case.generated)
        if "?" not in request.marks or (error_of(reply) and "!" not in request.marks)
        else type_of(reply)
        for request, reply in zip(instance.case.requests, replies, strict=True)
    ]


def list_keys(connection: Connection) -> list[Address]:
    addresses: list[Address] = []
    for database in DATABASES:
        connection.require("SELECT", database)
        addresses += [(database, as_bytes(key)) for key in as_list(connection.require("KEYS", "*"))]
    return addresses


def read_contents(connection: Connection, addresses: Iterable[Address], batch: list[Instance]) -> ByKey:
    """The type, expiry time and value of each key that exists."""
    contents: ByKey = {}
    ordered = not batch[0].case.generated
    keys_of = collections.defaultdict(list)
    for database, key in addresses:
        keys_of[database].append(key)
    for database, keys in keys_of.items():
        connection.require("SELECT", database)
        types = zip(keys, map(as_bytes, connection.pipeline([("TYPE", it) for it in keys])), strict=True)
        present = [(key, kind) for key, kind in types if kind != b"none"]
        requests: list[Words] = []
        for key, kind in present:
            command, arguments = READERS.get(kind, PACKED_READER)
            requests += [("PEXPIRETIME", key), (*command.split("|"), key, *arguments)]
        replies = iter(connection.pipeline(requests))
        for key, kind in present:
            expiry_time = canonical("pexpiretime", next(replies))
            command, _ = READERS.get(kind, PACKED_READER)
            contents[database, key] = [kind, expiry_time, canonical(command, next(replies), ordered=ordered)]
        if batch[0].case.reference is not Reference.REDIS_7:
            for key in (key for key, kind in present if kind == b"hash"):
                _add_field_expiry_times(connection, key, contents[database, key])
    return contents


def _add_field_expiry_times(connection: Connection, key: bytes, content: list[Reply]) -> None:
    # Redis orders fields that expire by their expiry times.
    content[2] = unordered_pairs(content[2])
    fields = [as_bytes(field) for field in (elements_of(content[2]) or [])[::2]]
    reply = connection.call("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
    content.append(canonical("hpexpiretime", reply))


class Subscriber:
    """Receives keyspace notifications, and what the cases publish."""

    def __init__(self, deployment: Deployment, client: Client, protocol: int) -> None:
        self._sentinels = deployment.sentinels
        ports = [client.port(deployment)]
        # A cluster client gets from each node the notifications of that node's keys.
        if client.cluster:
            ports += {port + CLUSTER_PORT_OFFSET for port in deployment.ports} - set(ports)
        self._connections = [Connection(port, protocol) for port in ports]
        for connection in self._connections:
            connection.require("PSUBSCRIBE", "__key*")
        self._connections[0].require("PSUBSCRIBE", "*:channel*")

    def close(self) -> None:
        for connection in self._connections:
            # After a plain close, the next PUBLISH might still count this subscriber.
            with contextlib.suppress(OSError):
                connection.send([("RESET",)])
                while elements_of(connection.read()) is not None:
                    pass
            connection.close()

    def drain(self, writer: Connection) -> ByKey:
        """All messages so far, in their order for each key.

        A shard's notifications arrive in order, so one more from each shard marks the end.
        """
        writer.require("SELECT", 0)
        writer.pipeline([words for key in self._sentinels for words in (("SET", key, 1), ("DEL", key))])
        messages: ByKey = collections.defaultdict(list)
        awaited = set(self._sentinels)
        while awaited:
            channel, message = map(as_bytes, as_list(first_readable(self._connections).read())[2:])
            if channel.startswith(b"__keyspace@"):
                source, _, key = channel.partition(b":")
                event = message
            elif channel.startswith(b"__keyevent@"):
                source, _, event = channel.partition(b":")
                key = message
            else:
                source, key, event = b"published", channel, message
            if key not in self._sentinels:
                messages[source, key].append(event)
            elif event == b"del" and source.startswith(b"__keyevent"):
                awaited.discard(key)
        return dict(messages)
