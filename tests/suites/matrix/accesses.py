"""Compares which keys each request touches, and how many keyspace hits and misses it counts.

Before a request, every key's LFU counter is set to 0. Up to 5, where new keys start, it rises with each touch.
"""

import contextlib
import dataclasses
import re
from collections.abc import Iterator

from matrix.table import Case, Instance, Mode, Request
from matrix.topologies import Deployment
from resp import Connection, Words, as_bytes, error_of

MODES = (Mode.BARE, Mode.MULTI, Mode.SCRIPT)
# Without a limit, Redis shares one counter among all keys with the same small integer.
SETTINGS = {"maxmemory": "1gb", "maxmemory-policy": "allkeys-lfu", "notify-keyspace-events": ""}
NEW_KEY_FREQUENCY = 5
# LFU counters decay at every full minute, which spoils one measurement.
ATTEMPTS_MAX = 2
# The others test no data command, or repeat one with more elements.
FILES = ("blocking", "errors", "hashes", "keys", "lists", "sets", "sorted_sets", "streams", "strings")
EXCEPTIONS = (
    # Redis runs it as SUNION and DEL, which counts a hit.
    "SPOP $set 9",
    # A key that is named twice is read once.
    "SDIFFSTORE $set $set $set",
    # The arguments are checked before the key, as in Redis 8.
    "BITPOS $binary 0 1 x y",
    "BITPOS $binary 0 x 1 y",
    "BITCOUNT $binary 1 x y",
    # The touches of an attempt that is rolled back remain.
    "XREAD BLOCK 1 STREAMS $stream $",
)


@dataclasses.dataclass(frozen=True)
class Access:
    hits: int
    misses: int
    # For each key of the case; `None` if it does not exist afterwards.
    frequencies: tuple[int | None, ...]
    has_failed: bool

    def agrees_with(self, reference: "Access") -> bool:
        """Redis touches a key twice in some commands. Which keys a failed command has met is not compared."""
        if reference.has_failed and len(self.frequencies) > 1:
            return True
        pairs = zip(self.frequencies, reference.frequencies, strict=True)
        return (self.hits, self.misses) == (reference.hits, reference.misses) and all(
            ours == theirs or bool(ours and theirs and (ours < theirs or ours == NEW_KEY_FREQUENCY))
            for ours, theirs in pairs
        )


def applies(case: Case) -> bool:
    has_replies = not any(it.marks.strip("!?") for it in case.requests)
    is_plain = has_replies and not (case.session or case.isolated or case.generated)
    return is_plain and bool(case.keys) and case.origin.partition(".")[0] in FILES


def differences(
    deployment: Deployment, oracle: Deployment, instances: list[Instance], modes: list[Mode]
) -> Iterator[tuple[Mode, Instance, Request, Access, Access]]:
    """Each request that differs, after its mode and its instance, with what was found and expected."""
    with _meter(deployment) as ours, _meter(oracle) as theirs:
        for instance in (it for it in instances if applies(it.case)):
            expected = theirs.measure(instance, Mode.BARE)
            for mode in (it for it in MODES if it in modes and it in instance.case.modes):
                for _ in range(ATTEMPTS_MAX):
                    rows = zip(instance.case.requests, ours.measure(instance, mode), expected, strict=True)
                    wrong = [it for it in rows if not it[1].agrees_with(it[2]) and str(it[0]) not in EXCEPTIONS]
                    if not wrong:
                        break
                    expected = theirs.measure(instance, Mode.BARE)
                yield from ((mode, instance, *it) for it in wrong)


class Meter:
    """Sends requests to the first node, and reads the counters of all."""

    def __init__(self, connections: list[Connection]) -> None:
        self._connections = connections
        self._client = connections[0]

    def measure(self, instance: Instance, mode: Mode) -> list[Access]:
        self._client.pipeline([("DEL", *instance.keys), *instance.setup])
        return [self._measure_request(instance.keys, words, mode) for words in instance.requests]

    def _measure_request(self, keys: list[bytes], words: tuple[bytes, ...], mode: Mode) -> Access:
        self._reset_frequencies(keys)
        before = self._lookups()
        has_failed = bool(error_of(self._client.pipeline(_wrapped(words, mode))[-1]))
        hits, misses = (now - then for now, then in zip(self._lookups(), before, strict=True))
        replies = self._client.pipeline([("OBJECT", "FREQ", key) for key in keys])
        return Access(hits, misses, tuple(it if isinstance(it, int) else None for it in replies), has_failed)

    def _reset_frequencies(self, keys: list[bytes]) -> None:
        replies = self._client.pipeline([(name, key) for key in keys for name in ("DUMP", "PEXPIRETIME")])
        restores: list[Words] = [
            ("RESTORE", key, max(expiry_ms, 0), as_bytes(payload), "REPLACE", "ABSTTL", "FREQ", 0)
            for key, payload, expiry_ms in zip(keys, replies[::2], replies[1::2], strict=True)
            if isinstance(expiry_ms, int) and expiry_ms != -2
        ]
        self._client.pipeline(restores)

    def _lookups(self) -> list[int]:
        info = b"".join(as_bytes(it.require("INFO", "stats")) for it in self._connections)
        return [sum(map(int, re.findall(rb"keyspace_%b:(\d+)" % name, info))) for name in (b"hits", b"misses")]


@contextlib.contextmanager
def _meter(deployment: Deployment) -> Iterator[Meter]:
    with deployment.configured(SETTINGS), contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(port)) for port in deployment.ports]
        connections[0].require("FLUSHALL")
        yield Meter(connections)


def _wrapped(words: tuple[bytes, ...], mode: Mode) -> list[Words]:
    if mode is Mode.MULTI:
        return [("MULTI",), words, ("EXEC",)]
    if mode is Mode.SCRIPT:
        return [("EVAL", "return redis.pcall(unpack(ARGV))", 0, *words)]
    return [words]
