"""Sends cases to one server, and records their effects as lines of text that are equal between correct servers."""

import collections
import contextlib
import dataclasses
import json
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import TypeAlias

from harness import eventually
from matrix.canonical import through_lua
from matrix.clients import Client, Executor
from matrix.observe import BACKGROUND_SAVES, canonical_replies, list_keys, load_fixtures, read_contents
from matrix.table import Case, Instance, Mode
from matrix.topologies import Deployment
from node import Node
from resp import REPLY_WAIT_MAX_S, Connection, Reply, Words, as_bytes, as_list, as_map, elements_of, show
from routes.servers import Setup

USER = "app"
CLIENT_NAME = "subject"
CONNECTS_MAX = 1000
# A shard logs at most 20 denials per second. This leaves room for those of one more case.
DENIALS_PER_S_MAX = 12
# Stands for an invalidation message without keys.
ALL_KEYS = b"(all keys)"
# Sent only to take the measurements.
PROBE_COMMANDS = ("config|resetstat", "info")

# The lines of each aspect, such as "replies" or "slow log".
Record: TypeAlias = dict[str, list[str]]


@dataclasses.dataclass(frozen=True)
class Section:
    """A set of cases, and what they need."""

    name: str
    # A function library, which is loaded afresh for each trial.
    library: str = ""
    # ACL rules. With any, the client has its own user in every setup.
    rules: Sequence[str] = ()
    # Thresholds that replace the setup's, and that a request of each case exceeds.
    thresholds: Mapping[str, int] = dataclasses.field(default_factory=dict)
    # The servers whose behaviour is right, as fields of `Programs`.
    references: Sequence[str] = ("redis8", "valkey")


@dataclasses.dataclass(frozen=True)
class Trial:
    """Cases that one connection sends."""

    batch: list[Instance]
    mode: Mode
    section: Section

    @property
    def keys(self) -> list[bytes]:
        return [key for instance in self.batch for key in instance.keys]

    def __str__(self) -> str:
        first, last = self.batch[0].case, self.batch[-1].case
        return f"{first.origin}: {first}" if first is last else f"{first.origin} to {last.origin}"


class Probe:
    """Observes one server. The client is always on shard 0, so a case's keys decide what is remote."""

    def __init__(
        self, node: Node, setup: Setup, sentinels: list[bytes], stack: contextlib.ExitStack, peers: Sequence[Node] = ()
    ) -> None:
        self._node, self._setup = node, setup
        self._thresholds: Mapping[str, int] = {}
        self._deployment = Deployment([node])
        # Connections to different nodes can have the same address, by which MONITOR could not tell them apart.
        self._peer_addresses: set[str] = set()
        # One key on each shard.
        self._sentinels = sentinels
        self._shards = [stack.enter_context(self._connect(shard)) for shard in range(node.config.shards)]
        self._admin = self._shards[0]
        # The other nodes of its cluster, and a connection to each shard that could send it a message.
        self._peers = [stack.enter_context(Connection(peer.port)) for peer in peers]
        self._is_spread = len(peers) > 2
        self._publishers = self._shards + [
            stack.enter_context(self._connect(shard, port=it.port)) for it in peers for shard in range(it.config.shards)
        ]
        self._peer_addresses = {_client_info(it)["addr"] for it in (*self._peers, *self._publishers)}
        self._admin_address = _client_info(self._admin)["addr"]
        self._watcher = stack.enter_context(self._connect(protocol=3))
        self._subscriber = stack.enter_context(self._connect())
        for pattern in ("__key*", "*:*channel*"):
            self._subscriber.require("PSUBSCRIBE", pattern)
        self._configure(setup.settings)
        self._server_log = stack.enter_context(node.process.log_path.open("rb"))
        self._denied_at_s: collections.deque[float] = collections.deque([0.0], DENIALS_PER_S_MAX)

    def run(self, trial: Trial) -> Record:
        try:
            return self._run(trial)
        except (OSError, AssertionError) as error:
            error.add_note(f"{trial}, {trial.mode}, {self._setup.name}, {self._node.config}")
            error.add_note(self._node.process.log_tail())
            raise

    def _run(self, trial: Trial) -> Record:
        self._prepare(trial)
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(self._open_client(trial))
            address = _client_info(client)["addr"]
            monitor = stack.enter_context(self._monitor()) if self._setup.has_logs else None
            changes = self._reset_statistics()
            record = self._send(client, trial)
            record |= self._read_statistics(trial, changes, address)
            if monitor:
                record["MONITOR"] = self._read_monitor(monitor, trial, address)
            messages = sorted(self._read_messages().items())
            record["messages"] = [f"{subject}: {show(sorted(events))}" for subject, events in messages]
            # A transaction's coordinator and its keys' primaries may be different publishers.
            if not (self._is_spread and trial.section.name == "random"):
                record["order of messages"] = [f"{subject}: {show(events)}" for subject, events in messages]
            contents = read_contents(self._admin, list_keys(self._admin), trial.batch)
            record["data"] = sorted(f"{show([*at])}: {show(it)}" for at, it in contents.items())
            if self._tracks(trial):
                record |= self._read_invalidations(client, trial)
            if self._node.is_velodrome:
                record["audit log"] = self._read_audit_log(address)
            return record

    def _connect(self, shard: int = 0, protocol: int = 2, port: int = 0) -> Connection:
        with contextlib.ExitStack() as others:
            for _ in range(CONNECTS_MAX):
                connection = Connection(port or self._node.port, protocol)
                info = _client_info(connection)
                if int(info.get("core", 0)) == shard and info["addr"] not in self._peer_addresses:
                    return connection
                others.enter_context(connection)
        raise AssertionError(f"no connection reached shard {shard}")

    def _configure(self, settings: Mapping[str, str | int]) -> None:
        self._admin.require("CONFIG", "SET", *(word for pair in settings.items() for word in pair))

    def _prepare(self, trial: Trial) -> None:
        if len(self._denied_at_s) == DENIALS_PER_S_MAX:
            time.sleep(max(0, self._denied_at_s[0] + 1 - time.monotonic()))
        if self.user(trial) == USER:
            self._admin.require(
                "ACL", "SETUSER", USER, "reset", "on", "nopass", "+@all", "&*", *trial.section.rules or ["~*:*"]
            )
        if trial.section.thresholds != self._thresholds:
            self._thresholds = trial.section.thresholds
            self._configure({**self._setup.settings, **self._thresholds})
        self._admin.require("SELECT", 0)
        load_fixtures(self._admin, trial.batch)
        if self._is_spread:
            # A late replica of the fixtures' flush would invalidate all keys of its shard.
            self._admin.require("WAIT", 2, 0)
        if trial.section.library:
            # A shard keeps the variables of a library whose source has not changed.
            self._admin.require("FUNCTION", "LOAD", "REPLACE", f"{trial.section.library}-- {time.monotonic_ns()}")
        if self._setup.has_events or self._tracks(trial):
            # Discards the fixtures' notifications, and awaits the invalidation of their flush, which may follow its reply.
            self._read_messages()
        if self._setup.has_tracking:
            self._watcher.pipeline([("CLIENT", "TRACKING", "ON"), *(("EXISTS", key) for key in trial.keys)])

    def _tracks(self, trial: Trial) -> bool:
        return self._setup.has_tracking or "TRACKING" in str(trial)

    def user(self, trial: Trial) -> str:
        return USER if trial.section.rules or self._setup.has_key_patterns else "default"

    def _open_client(self, trial: Trial) -> Connection:
        client = self._connect(protocol=self._protocol)
        client.require("CLIENT", "SETNAME", CLIENT_NAME)
        if self.user(trial) == USER:
            client.require("AUTH", USER, "any")
        if self._setup.has_tracking and not trial.batch[0].case.session:
            client.require("CLIENT", "TRACKING", "ON")
        return client

    @property
    def _protocol(self) -> int:
        return 3 if self._setup.has_tracking else 2

    @contextlib.contextmanager
    def _monitor(self) -> Iterator[Connection]:
        with Connection(self._node.port) as monitor:
            monitor.require("MONITOR")
            yield monitor

    def _reset_statistics(self) -> int:
        """Returns the count of changes, which cannot be reset."""
        for peer in self._peers:
            peer.require("CONFIG", "RESETSTAT")
        resets = [("ACL", "LOG", "RESET"), ("LATENCY", "RESET"), ("SLOWLOG", "RESET"), ("INFO", "persistence")]
        return int(_fields(self._admin.pipeline([*resets, ("CONFIG", "RESETSTAT")])[-2])["rdb_changes_since_last_save"])

    def _send(self, client: Connection, trial: Trial) -> Record:
        executor = Executor(self._deployment, Client(), trial.mode, self._protocol)
        lines = []
        for instance in trial.batch:
            replies = canonical_replies(instance, executor.exchange(client, self._node.port, [instance])[instance])
            if trial.mode is Mode.SCRIPT and self._protocol == 3:
                replies = list(map(through_lua, replies))
            lines += [f"{it} -> {show(reply)}" for it, reply in zip(instance.case.requests, replies, strict=True)]
        if any(it.command in BACKGROUND_SAVES for it in trial.batch[0].case.requests):
            self._deployment.await_background_saves()
        return {"replies": lines}

    def _read_statistics(self, trial: Trial, changes_before: int, address: str) -> Record:
        sections = ("commandstats", "errorstats", "stats", "persistence")
        requests: list[Words] = [
            ("INFO", *sections),
            ("LATENCY", "LATEST"),
            ("SLOWLOG", "GET", -1),
            ("ACL", "LOG", 128),
        ]
        report, latest, slow_log, acl_log = self._admin.pipeline(requests)
        info = _fields(report)
        ignored = [f"cmdstat_{name}" for name in (*PROBE_COMMANDS, *polled_commands(trial.batch[0].case))]
        # A snapshot resets the count.
        changes = max(0, int(info["rdb_changes_since_last_save"]) - changes_before)
        peers = [_fields(peer.require("INFO", *sections)) for peer in self._peers]
        # Hits and misses count where the keys are, and changes on each replica.
        nodes = self._read_settled_statistics() if self._is_spread else [info, *peers]
        lookups = [f"{name}={sum(int(it[name]) for it in nodes)}" for name in ("keyspace_hits", "keyspace_misses")]
        # A coordinator reads the keys of a command at once, and so also those after one of the wrong type.
        if trial.section.name == "random" and "errorstat_WRONGTYPE" in info:
            lookups = []
        info |= {f"{name} on another node": value for it in peers for name, value in it.items() if name not in ignored}
        events = [as_bytes(as_list(it)[0]).decode() for it in as_list(latest)]
        return {
            "commandstats": sorted(
                " ".join([name, *re.findall(r"\b(?:rejected_|failed_)?calls=\d+", value)])
                for name, value in info.items()
                if name.startswith("cmdstat_") and name not in ignored
            ),
            "errorstats": sorted(f"{name} {value}" for name, value in info.items() if name.startswith("errorstat_")),
            "keyspace": lookups,
            **({} if peers else {"changes": [str(changes)]}),
            # The other events are about a server's internals.
            "LATENCY": [it for it in events if it == "command" or not self._thresholds],
            "slow log": self._slow_log_lines(slow_log, trial, address),
            "ACL LOG": self._acl_log_lines(acl_log, address),
        }

    def _read_settled_statistics(self) -> list[dict[str, str]]:
        """A transaction's reads count once it releases their locks, which may follow its reply."""
        self._admin.require("DBSIZE")
        return [_fields(it.require("INFO", "stats")) for it in (self._admin, *self._peers)]

    def _slow_log_lines(self, reply: Reply, trial: Trial, address: str) -> list[str]:
        """Sorted, because the commands of a transaction may run on several shards at once."""
        lines = []
        for entry in map(as_list, as_list(reply)):
            words, peer, name = as_list(entry[3]), as_bytes(entry[4]).decode(), as_bytes(entry[5]).decode()
            if peer != self._admin_address and as_bytes(words[0]).decode().lower() not in polled_commands(
                trial.batch[0].case
            ):
                # Which of the other commands also reach the threshold depends on the machine.
                command = "a slow command" if self._thresholds else show(words)
                lines.append(f"{command} from {_label(peer, address)} named {name!r}")
        return sorted(set(lines) if self._thresholds else lines)

    def _acl_log_lines(self, reply: Reply, address: str) -> list[str]:
        lines = []
        for entry in map(as_map, as_list(reply)):
            fields = [as_bytes(entry[name]).decode() for name in (b"username", b"reason", b"context", b"object")]
            peer = re.findall(r"\baddr=(\S*)", as_bytes(entry[b"client-info"]).decode())[0]
            count = entry[b"count"]
            assert isinstance(count, int)
            lines += [f"{' '.join(fields)} from {_label(peer, address)}"] * count
            self._denied_at_s += [time.monotonic()] * count
        return sorted(lines)

    def _read_monitor(self, monitor: Connection, trial: Trial, address: str) -> list[str]:
        """Each shard's lines arrive in order, so one more from each shard marks the end."""
        for connection in self._shards:
            connection.require("ECHO", "end of trial")
        lines, awaited = [], len(self._shards)
        while awaited:
            line = as_bytes(monitor.read()).decode()
            awaited -= line.endswith('"end of trial"')
            database, peer, words = re.findall(r"\[(\d+) (\S+)\] (.*)", line)[0]
            if peer in (address, "lua") and words.split('"')[1].lower() not in polled_commands(trial.batch[0].case):
                # The DUMP of a stream contains times.
                words = words.partition(' "\\x')[0] if words.startswith('"restore"') else words
                lines.append(f"[{database} {'lua' if peer == 'lua' else 'client'}] {words}")
        return lines

    def _read_messages(self) -> dict[str, list[bytes]]:
        """Notifications and published messages, in order for each key. A shard's arrive in order too."""
        awaited = {b"end:channel%d" % shard for shard in range(len(self._publishers))}
        for connection, channel in zip(self._publishers, sorted(awaited), strict=True):
            connection.require("PUBLISH", channel, "")
        if self._setup.has_events:
            self._admin.pipeline([*self._sentinel_writes(), ("DEL", *self._sentinels)])
            awaited |= set(self._sentinels)
        messages = collections.defaultdict(list)
        while awaited:
            channel, message = map(as_bytes, as_list(self._subscriber.read())[2:])
            source, _, name = channel.partition(b":")
            key, event = (message, name) if source.startswith(b"__keyevent") else (name, message)
            if source == b"end":
                awaited.remove(channel)
            elif key not in self._sentinels:
                messages[show([source, key]) if source.startswith(b"__key") else show(channel)].append(event)
            elif source.startswith(b"__keyevent") and event == b"del":
                awaited.remove(key)
        return messages

    def _read_audit_log(self, address: str) -> list[str]:
        """The records since the last call. An audited command of the probe marks their end."""
        self._admin.require("CLIENT", "UNPAUSE")
        text = bytearray()
        end = re.compile(rb'"address":"%b","command":"client\|unpause".*\n' % self._admin_address.encode())

        def is_complete() -> bool:
            text.extend(self._server_log.read())
            return bool(end.search(text))

        eventually(is_complete, REPLY_WAIT_MAX_S, "the audit record of CLIENT UNPAUSE")
        records = [json.loads(line) for line in text.splitlines() if b'"target":"audit"' in line]
        return sorted(
            f"{it['user']} {'denied ' + it['reason'] if 'reason' in it else 'ran ' + it['command']}"
            f" from {_label(it['address'], address)}"
            for it in records
            if it["address"] != self._admin_address and it["command"] != "monitor"
        )

    def _read_invalidations(self, client: Connection, trial: Trial) -> Record:
        """What the cases invalidated for another client, and which keys the server tracked for their own."""
        # Another node invalidates all keys when it learns of a prefix, because writes may have come first.
        excused = [show(ALL_KEYS)] if self._peers and "BCAST" in str(trial) else []
        watched = [it for it in self._await_invalidations() if it not in excused]
        if trial.batch[0].case.session:
            return {"invalidations": watched}
        self._admin.pipeline([("SELECT", 0), *(("SET", key, "changed") for key in trial.keys)])
        self._await_invalidations()
        client.call("PING")
        return {"invalidations": watched, "tracked keys": [it for it in _invalidated_keys(client) if it not in excused]}

    def _await_invalidations(self) -> list[str]:
        """Returns the watcher's invalidations once shard 0 has received all that any shard has sent."""
        sentinels = self._sentinels
        self._watcher.pipeline([("CLIENT", "TRACKING", "ON"), *(("EXISTS", key) for key in sentinels)])
        self._admin.pipeline(self._sentinel_writes())
        ends = set(map(show, sentinels))

        def is_complete() -> bool:
            self._watcher.require("PING")
            return ends <= set(_invalidated_keys(self._watcher))

        eventually(is_complete, REPLY_WAIT_MAX_S, "an invalidation from each shard")
        # A borrowed store's sentinel can overtake what its shard has yet to send. That shard's own message cannot.
        self._read_messages()
        self._watcher.pipeline([("PING",), ("CLIENT", "TRACKING", "OFF")])
        keys = [it for it in _invalidated_keys(self._watcher) if it not in ends]
        self._watcher.invalidations.clear()
        # A flush may overtake the invalidation of a single key, which it includes.
        return [show(ALL_KEYS)] if show(ALL_KEYS) in keys else keys

    def _sentinel_writes(self) -> list[Words]:
        return [("SELECT", 0), *(("INCR", key) for key in self._sentinels)]


def polled_commands(case: Case) -> tuple[str, ...]:
    """Commands that the matrix repeats until something happens, so their number varies."""
    last = case.requests[-1]
    return (
        ("info",)
        if "&" in last.marks or last.command in BACKGROUND_SAVES
        else ("scan",)
        if last.command == "scan"
        else ()
    )


def _invalidated_keys(connection: Connection) -> list[str]:
    return sorted({show(key) for it in connection.invalidations for key in elements_of(it) or [ALL_KEYS]})


def _client_info(connection: Connection) -> dict[str, str]:
    return dict(re.findall(r"(\S+)=(\S*)", as_bytes(connection.require("CLIENT", "INFO")).decode()))


def _fields(info: Reply) -> dict[str, str]:
    return dict(re.findall(r"^([^#:\s]+):(.*)\r$", as_bytes(info).decode(), re.MULTILINE))


def _label(peer: str, client_address: str) -> str:
    return "the client" if peer == client_address else "another client" if peer else "no address"
