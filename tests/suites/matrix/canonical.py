"""Normalises what Redis leaves unspecified in replies: times, and the order of hash tables."""

import re
import time
from collections.abc import Callable

from resp import Frame, Reply, as_bytes, elements_of, error_of

# The cases use multiples of this as TTLs, so the time that a run takes is rounded away.
TTL_STEP_S = 100_000
# Expiry times after this, the year 2500, were given as absolute times.
ABSOLUTE_FROM_S = 16_725_225_600
INTSET_LEN_MAX = 512
SMALL_HASH_FIELDS_MAX = 128
SMALL_HASH_VALUE_LEN_MAX = 64
INTEGER = re.compile(rb"0|-?[1-9]\d{0,17}")
LONG_NUMBER = re.compile(rb"-?(\d+\.\d{10,}(e[-+]\d+)?|\d{18,19}|\d(\.\d+)?e\+1[78])")
# XINFO fields that report times or Redis's internal layout.
INCIDENTAL_FIELDS = (b"radix-tree-keys", b"radix-tree-nodes", b"seen-time", b"idle")
LATER_FIELDS = re.compile(rb"active-time|inactive|nacked-count|idmp-.*|pids-.*|iids-.*")


def canonical(command: str, reply: Reply, *, ordered: bool = True) -> Reply:
    """Pass `ordered=False` if a small collection may once have been large: Redis then no longer keeps its order."""
    rule = (
        (None if ordered else UNORDERED_RULES.get(command))
        or RULES.get(command)
        or (_scores if command.startswith(("z", "bz", "geo")) else None)
    )
    return rule(reply) if rule and not error_of(reply) else reply


def through_lua(reply: Reply) -> Reply:
    """A map or set that a script returns was a Lua table, which has no order."""
    reply = _each(through_lua)(reply)
    if isinstance(reply, Frame) and reply.kind in b"%~":
        return unordered_pairs(reply) if reply.kind == b"%" else unordered(reply)
    return reply


def type_of(reply: Reply) -> Reply:
    """The only part of the reply that is compared for a request marked `?`."""
    return Frame(b"+", reply.kind if isinstance(reply, Frame) else type(reply).__name__.encode())


def unordered(reply: Reply) -> Reply:
    return _with_elements(reply, lambda elements: sorted(elements, key=repr))


def unordered_pairs(reply: Reply) -> Reply:
    def by_pair(elements: list[Reply]) -> list[Reply]:
        pairs = sorted(zip(elements[::2], elements[1::2], strict=False), key=repr)
        return [element for pair in pairs for element in pair] + elements[len(pairs) * 2 :]

    return _with_elements(reply, by_pair)


def _with_elements(reply: Reply, change: Callable[[list[Reply]], list[Reply]]) -> Reply:
    elements = elements_of(reply)
    if elements is None:
        return reply
    return Frame(reply.kind, change(elements)) if isinstance(reply, Frame) else change(elements)


def _each(rule: Callable[[Reply], Reply]) -> Callable[[Reply], Reply]:
    return lambda reply: _with_elements(reply, lambda elements: [rule(it) for it in elements])


def _page(rule: Callable[[Reply], Reply]) -> Callable[[Reply], Reply]:
    return lambda reply: _with_elements(reply, lambda page: [*page[:1], *map(rule, page[1:])])


def _members(reply: Reply) -> Reply:
    """Only a small set of integers has an order."""
    members = elements_of(reply) or []
    is_intset = len(members) <= INTSET_LEN_MAX and all(
        isinstance(it, bytes) and INTEGER.fullmatch(it) for it in members
    )
    return reply if is_intset else unordered(reply)


def _is_small_hash(reply: Reply, elements_per_field: int) -> bool:
    elements = elements_of(reply) or []
    return len(elements) <= SMALL_HASH_FIELDS_MAX * elements_per_field and all(
        isinstance(it, bytes) and len(it) <= SMALL_HASH_VALUE_LEN_MAX for it in elements
    )


def _fields(reply: Reply) -> Reply:
    return reply if _is_small_hash(reply, 1) else unordered(reply)


def _fields_and_values(reply: Reply) -> Reply:
    return reply if _is_small_hash(reply, 2) else unordered_pairs(reply)


def _scores(reply: Reply) -> Reply:
    """Redis 7.0 prints 0.1 as 0.10000000000000001 and 10^17 as 1e+17; later releases do not."""
    if isinstance(reply, bytes):
        return repr(float(reply)).encode() if LONG_NUMBER.fullmatch(reply) else reply
    if isinstance(reply, Frame) and isinstance(reply.value, bytes):
        is_long = LONG_NUMBER.fullmatch(reply.value)
        return Frame(reply.kind, repr(float(reply.value)).encode()) if is_long else reply
    return _each(_scores)(reply)


def _ttl(per_second: int) -> Callable[[Reply], Reply]:
    def rounded(reply: Reply) -> Reply:
        if not isinstance(reply, int) or reply < 0:
            return reply
        seconds = reply / per_second
        if seconds + time.time() > ABSOLUTE_FROM_S:
            return b"until after 2500"
        return b"about %d s" % (round(seconds / TTL_STEP_S) * TTL_STEP_S)

    return rounded


def _expiry_time(per_second: int) -> Callable[[Reply], Reply]:
    def relative(reply: Reply) -> Reply:
        if not isinstance(reply, int) or reply < 0:
            return reply
        if reply > ABSOLUTE_FROM_S * per_second:
            # A node uses a monotonic clock, which may drift from the wall clock.
            return round(reply, -2) if per_second == 1000 else reply
        return b"in about %d s" % (round((reply / per_second - time.time()) / TTL_STEP_S) * TTL_STEP_S)

    return relative


def _without_idle_time(row: Reply) -> Reply:
    """A row of XPENDING is id, consumer, idle time and deliveries."""
    is_entry = isinstance(row, list) and len(row) == 4 and isinstance(row[2], int)
    return [*row[:2], row[3]] if isinstance(row, list) and is_entry else row


def _stream_info(reply: Reply) -> Reply:
    def without_incidentals(elements: list[Reply]) -> list[Reply]:
        if len(elements) % 2:
            return elements
        kept: list[Reply] = []
        for name, value in zip(elements[::2], elements[1::2], strict=True):
            if name in (b"groups", b"consumers"):
                kept += [name, _each(_stream_info)(value)]
            elif name == b"pending":
                # The last but one of each row is the time of delivery.
                kept += [name, _each(lambda row: _with_elements(row, lambda it: it[:-2] + it[-1:]))(value)]
            elif not LATER_FIELDS.fullmatch(as_bytes(name)):
                kept += [name, type_of(value) if name in INCIDENTAL_FIELDS else value]
        return kept

    return _with_elements(reply, without_incidentals)


def _without_cached_cardinality(reply: Reply) -> Reply:
    """Redis caches the result of PFCOUNT in a HyperLogLog's header."""
    return reply[:8] + reply[16:] if isinstance(reply, bytes) and reply.startswith(b"HYLL") else reply


RULES: dict[str, Callable[[Reply], Reply]] = {
    **dict.fromkeys(["smembers", "sinter", "sunion", "sdiff"], _members),
    **dict.fromkeys(["keys", "spop", "srandmember", "command|list", "acl|cat"], unordered),
    **dict.fromkeys(["pubsub|channels", "pubsub|shardchannels"], unordered),
    **dict.fromkeys(["hkeys", "hvals"], _fields),
    "get": _without_cached_cardinality,
    "hgetall": _fields_and_values,
    "config|get": unordered_pairs,
    "scan": _page(unordered),
    "sscan": _page(_members),
    "hscan": _page(_fields_and_values),
    "ttl": _ttl(1),
    "pttl": _ttl(1000),
    "httl": _each(_ttl(1)),
    "hpttl": _each(_ttl(1000)),
    "expiretime": _expiry_time(1),
    "pexpiretime": _expiry_time(1000),
    "hexpiretime": _each(_expiry_time(1)),
    "hpexpiretime": _each(_expiry_time(1000)),
    "xpending": _each(_without_idle_time),
    "xinfo|stream": _stream_info,
    "xinfo|consumers": _each(_stream_info),
}
UNORDERED_RULES = {
    **dict.fromkeys(["smembers", "sinter", "sunion", "sdiff", "hkeys", "hvals"], unordered),
    "hgetall": unordered_pairs,
}
