"""Streams with a consumer group: each entry is delivered once, and is pending until it is acknowledged."""

import collections
import dataclasses
from collections.abc import Iterator

from faults.workloads.session import TAGS, Call, Query, Session, Violation, Words

GROUP = "group"
ENTRIES_PER_READ = 2
BLOCK_MS = 50


@dataclasses.dataclass
class Stream:
    """The recorded operations on one stream."""

    key: str
    # By the value that was added.
    adds: dict[str, Call] = dataclasses.field(default_factory=dict)
    # Ids with their values.
    delivered: list[tuple[str, str]] = dataclasses.field(default_factory=list)
    unknown_reads: list[Call] = dataclasses.field(default_factory=list)
    # By id.
    acks: dict[str, Call] = dataclasses.field(default_factory=dict)

    def add(self, session: Session) -> None:
        value = session.unique_value()
        self.adds[value] = session.call("XADD", self.key, "*", "value", value)

    def consume(self, session: Session) -> None:
        options = ("COUNT", ENTRIES_PER_READ, "BLOCK", BLOCK_MS, "STREAMS", self.key, ">")
        call = session.call("XREADGROUP", "GROUP", GROUP, session.number, *options)
        if call.is_unknown:
            self.unknown_reads.append(call)
        for entry_id, (_, value) in call.reply[0][1] if call.reply else []:
            self.delivered.append((entry_id, value))
            if session.rng.random() < 0.8:
                self.acks[entry_id] = session.call("XACK", self.key, GROUP, entry_id)

    def violations(self, entries: dict[str, str], pending: set[str], last_id: str) -> Iterator[Violation]:
        """Checks the records against the stream's values by id, its pending ids and its last delivered id."""
        for value, call in self.adds.items():
            if call.is_acknowledged and entries.get(call.reply) != value:
                yield "entry lost", f"{self.key} {call}"
        for value, times in collections.Counter(entries.values()).items():
            if times > 1 or value not in self.adds or self.adds[value].is_rejected:
                yield "duplicate or rejected entry added", f"{self.key} {value}"
        for (entry_id, value), times in collections.Counter(self.delivered).items():
            if times > 1:
                yield "entry delivered twice", f"{self.key} {entry_id}"
            if entries.get(entry_id) != value:
                yield "delivered entry is gone", f"{self.key} {entry_id}"
            if entry_id not in pending and (entry_id not in self.acks or self.acks[entry_id].is_rejected):
                yield "pending entry lost", f"{self.key} {entry_id}"
        for entry_id, call in self.acks.items():
            if call.is_acknowledged and (call.reply != 1 or entry_id in pending):
                yield "XACK had no effect", f"{self.key} {entry_id} {call}"
        undelivered = entries.keys() - dict(self.delivered).keys()
        passed = {it for it in undelivered if _order(it) <= _order(last_id)}
        for entry_id in passed - pending:
            yield "entry skipped", f"{self.key} {entry_id}"
        if len(passed) > ENTRIES_PER_READ * len(self.unknown_reads):
            yield "rejected XREADGROUP applied", f"{self.key}: no client received {sorted(passed)[:5]}"


def _order(entry_id: str) -> list[int]:
    return [int(part) for part in entry_id.split("-")]


class Streams:
    def __init__(self, name: str) -> None:
        self._streams = [Stream(f"{name}:stream{number}") for number in range(TAGS)]

    def prepare(self, query: Query) -> None:
        # Idempotent, because the script may be retried.
        script = """
            if redis.call('exists', KEYS[1]) == 0 then
                redis.call('xgroup', 'create', KEYS[1], ARGV[1], 0, 'MKSTREAM')
            end"""
        for stream in self._streams:
            query("EVAL", script, 1, stream.key, GROUP)

    def step(self, session: Session) -> None:
        stream = session.rng.choice(self._streams)
        if session.rng.random() < 0.55:
            stream.add(session)
        else:
            stream.consume(session)

    def violations(self, query: Query) -> Iterator[Violation]:
        for stream in self._streams:
            groups = query("XINFO", "GROUPS", stream.key) if query("EXISTS", stream.key) else []
            if not groups:
                yield "consumer group lost", stream.key
                continue
            entries = {entry_id: fields[1] for entry_id, fields in query("XRANGE", stream.key, "-", "+")}
            pending = {row[0] for row in query("XPENDING", stream.key, GROUP, "-", "+", 1_000_000)}
            last_id = groups[0][groups[0].index("last-delivered-id") + 1]
            yield from stream.violations(entries, pending, last_id)

    def read_requests(self) -> list[Words]:
        return [("XINFO", "STREAM", it.key, "FULL", "COUNT", 0) for it in self._streams]
