"""Pipelines on counters that only one connection uses, so the promised order determines every reply."""

import dataclasses
import random
from collections.abc import Iterator, Sequence
from typing import Any

from faults.client import ErrorReply
from faults.workloads.session import Query, Session, Violation, Words

KEYS, REQUESTS = 3, 32
SCRIPT = "return redis.call(ARGV[1], ARGV[2])"


@dataclasses.dataclass(frozen=True)
class Request:
    words: Words
    # The counters that its reply shows.
    keys: Sequence[str]
    increments: bool = False


class Pipelines:
    def __init__(self, name: str) -> None:
        self._name = name
        self._keys: list[str] = []
        # By session.
        self._counts: dict[int, dict[str, int]] = {}
        self._violations: list[Violation] = []

    def prepare(self, query: Query) -> None:
        """Counters begin at zero."""

    def step(self, session: Session) -> None:
        if session.number not in self._counts:
            keys = [f"{self._name}:pipelined{session.unique_value()}" for _ in range(KEYS)]
            self._keys += keys
            self._counts[session.number] = dict.fromkeys(keys, 0)
        counts = self._counts[session.number]
        # A script or MGET waits for all earlier replies, which leaves little to overtake.
        has_barriers = session.rng.choice((True, False, False))
        requests = [random_request(session.rng, list(counts), has_barriers=has_barriers) for _ in range(REQUESTS)]
        replies = session.pipeline([request.words for request in requests])
        found = list(order_violations(requests, replies, counts))
        self._violations += found
        if found or len(replies) < len(requests):
            # The counts are unknown, and an increment may still be on its way.
            del self._counts[session.number]

    def violations(self, query: Query) -> Iterator[Violation]:
        yield from self._violations

    def read_requests(self) -> list[Words]:
        return [("GET", key) for key in self._keys]


def random_request(rng: random.Random, keys: Sequence[str], *, has_barriers: bool) -> Request:
    key, other = rng.sample(keys, 2)
    command = rng.choice(("INCR", "GET"))
    declared = rng.sample(keys, rng.randrange(KEYS))
    plain = Request((command, key), (key,), increments=command == "INCR")
    script = dataclasses.replace(plain, words=("EVAL", SCRIPT, len(declared), *declared, command, key))
    several = Request(("MGET", key, other), (key, other))
    return rng.choice([plain] * 4 + [script, several]) if has_barriers else plain


def order_violations(
    requests: Sequence[Request], replies: Sequence[Any], counts: dict[str, int]
) -> Iterator[Violation]:
    """Yields the first reply that program order does not explain. Updates `counts`."""
    for request, reply in zip(requests, replies, strict=False):
        if isinstance(reply, ErrorReply):
            continue
        counts[request.keys[0]] += request.increments
        found = [int(count or 0) for count in (reply if isinstance(reply, list) else [reply])]
        expected = [counts[key] for key in request.keys]
        if found != expected:
            yield "pipeline out of order", f"{request.words} returned {found} instead of {expected}"
            return
