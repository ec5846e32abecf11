"""Collections that keep changing while they are transferred to a new replica in many slices."""

from collections.abc import Iterator

from faults.workloads.queues import Queue
from faults.workloads.session import Call, Outcome, Query, Session, Violation, Words

ELEMENTS = 50_000
ELEMENTS_PER_SCRIPT = 10_000
# Each statement must be idempotent, because the script may be retried.
FILL = "for at = ARGV[1], ARGV[2] do {} end"


class LargeMap:
    """A hash or a sorted set. Initially, each number below `ELEMENTS` maps to itself."""

    def __init__(self, name: str, *, is_hash: bool) -> None:
        self._key = f"{name}:large-{'hash' if is_hash else 'zset'}"
        self._is_hash = is_hash
        # The values that each changed element may have; None if it may be missing.
        self._possible: dict[str, set[str | None]] = {}

    def prepare(self, query: Query) -> None:
        _fill(query, self._key, f"redis.call('{'hset' if self._is_hash else 'zadd'}', KEYS[1], at, at)")

    def step(self, session: Session) -> None:
        element = str(session.rng.randrange(ELEMENTS * 11 // 10))
        before = self._possible_values(element)
        # A write whose outcome is unknown may still take effect, after a later one.
        if len(before) > 1:
            return
        value = None if session.rng.random() < 0.3 else str(session.rng.randrange(ELEMENTS))
        if value in before:
            return
        if value is None:
            call = session.call("HDEL" if self._is_hash else "ZREM", self._key, element)
        elif self._is_hash:
            call = session.call("HSET", self._key, element, value)
        else:
            call = session.call("ZADD", self._key, value, element)
        if not call.is_rejected:
            self._possible[element] = {value} if call.is_acknowledged else before | {value}

    def _possible_values(self, element: str) -> set[str | None]:
        return self._possible.get(element, {element if int(element) < ELEMENTS else None})

    def violations(self, query: Query) -> Iterator[Violation]:
        flat = query(*self.read_requests()[0])
        found = dict(zip(flat[::2], flat[1::2], strict=True))
        if not len(found) == len(flat) // 2 == query("HLEN" if self._is_hash else "ZCARD", self._key):
            yield "large collection is wrong", f"{self._key}: its reported length differs from its element count"
        for element in {*map(str, range(ELEMENTS)), *found, *self._possible}:
            if found.get(element) not in (possible := self._possible_values(element)):
                yield "large collection is wrong", f"{self._key} {element}: {found.get(element)}, not {possible}"

    def read_requests(self) -> list[Words]:
        return [("HGETALL", self._key) if self._is_hash else ("ZRANGE", self._key, 0, -1, "WITHSCORES")]


class LargeList:
    """A queue with a backlog of `ELEMENTS`."""

    def __init__(self, name: str) -> None:
        # Model the backlog as sequential pushes before time zero.
        times = {str(at): at - ELEMENTS for at in range(ELEMENTS)}
        pushes = {it: Call(Outcome.ACKNOWLEDGED, None, at_s, at_s) for it, at_s in times.items()}
        self._queue = Queue(f"{name}:large-list", pushes=pushes)

    def prepare(self, query: Query) -> None:
        push = "if redis.call('llen', KEYS[1]) == at then redis.call('rpush', KEYS[1], at) end"
        _fill(query, self._queue.key, push)

    def step(self, session: Session) -> None:
        self._queue.push(session)
        self._queue.pop(session, blocks=False)

    def violations(self, query: Query) -> Iterator[Violation]:
        left = query(*self.read_requests()[0])
        yield from self._queue.violations(left, [])
        # With a single consumer, the order of its pops is known too.
        yield from self._queue.order_violations([it.reply for it in self._queue.pops if it.reply] + left[:1])

    def read_requests(self) -> list[Words]:
        return [("LRANGE", self._queue.key, 0, -1)]


def _fill(query: Query, key: str, statement: str) -> None:
    for first in range(0, ELEMENTS, ELEMENTS_PER_SCRIPT):
        query("EVAL", FILL.format(statement), 1, key, first, first + ELEMENTS_PER_SCRIPT - 1)
