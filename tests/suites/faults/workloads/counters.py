"""Counters in hashes and sorted sets: every acknowledged increment is applied exactly once."""

import collections
from collections.abc import Iterator

from faults.workloads.session import TAGS, Call, Query, Session, Violation, Words


class Counters:
    def __init__(self, name: str) -> None:
        self._hashes = [f"{name}:hash{number}" for number in range(TAGS)]
        self._zsets = [f"{name}:zset{number}" for number in range(TAGS)]
        self._increments: dict[str, list[Call]] = {key: [] for key in self._hashes + self._zsets}

    def prepare(self, query: Query) -> None:
        """Counters begin at zero."""

    def step(self, session: Session) -> None:
        key = session.rng.choice(list(self._increments))
        words = ("HINCRBY", key, "n", 1) if key in self._hashes else ("ZINCRBY", key, 1, "n")
        self._increments[key].append(session.call(*words))

    def violations(self, query: Query) -> Iterator[Violation]:
        for key, calls in self._increments.items():
            final = int(query("HGET" if key in self._hashes else "ZSCORE", key, "n") or 0)
            yield from count_violations(key, calls, final)

    def read_requests(self) -> list[Words]:
        hashes: list[Words] = [("HGETALL", key) for key in self._hashes]
        return hashes + [("ZRANGE", key, 0, -1, "WITHSCORES") for key in self._zsets]


def count_violations(key: str, increments: list[Call], final: int) -> Iterator[Violation]:
    returned = [int(call.reply) for call in increments if call.is_acknowledged]
    unknown = sum(call.is_unknown for call in increments)
    for number, times in collections.Counter(returned).items():
        if times > 1:
            yield "count returned twice", f"{key} {number}"
    if not max([len(returned), *returned]) <= final <= len(returned) + unknown:
        yield "wrong count", f"{key} is {final}: {len(returned)} acknowledged, {unknown} unknown"
