"""Tests the workloads' checkers on histories with one known violation each."""

from collections.abc import Iterator

from faults.client import ErrorReply
from faults.workloads.counters import count_violations
from faults.workloads.pipelines import Request, order_violations
from faults.workloads.queues import Queue
from faults.workloads.session import Call, Outcome, Violation
from faults.workloads.streams import Stream
from faults.workloads.transfers import Account

REJECTED, UNKNOWN = Call(Outcome.REJECTED), Call(Outcome.UNKNOWN)


def acknowledged(reply: object = None, at_s: float = 0) -> Call:
    return Call(Outcome.ACKNOWLEDGED, reply, at_s, at_s + 0.5)


def test_checkers() -> None:
    for violations, expected in _histories():
        found = {kind for kind, _ in violations}
        assert found == ({expected} if expected else set()), f"found {found} instead of {expected}"


def _histories() -> Iterator[tuple[Iterator[Violation], str | None]]:
    pushes = {"a": acknowledged(at_s=1), "b": acknowledged(at_s=2), "c": REJECTED, "d": UNKNOWN}
    popped = Queue("q", None, pushes, [acknowledged("a")])
    yield popped.violations(["b", "d"], []), None
    yield popped.violations([], []), "element lost"
    yield popped.violations(["a", "b"], []), "element delivered twice"
    yield popped.violations(["b", "c"], []), "rejected push applied"
    yield Queue("q", None, pushes, [UNKNOWN]).violations(["b"], []), None
    yield Queue("q", None, pushes).violations(["b", "a"], []), "elements out of order"
    yield Queue("q", "to", pushes, [UNKNOWN]).violations(["b"], []), "element lost"
    yield Queue("q", "to", pushes, [REJECTED]).violations(["b"], ["a"]), "rejected move applied"

    adds, entries = {"a": acknowledged("1-0"), "b": acknowledged("2-0")}, {"1-0": "a", "2-0": "b"}
    read = Stream("s", adds, [("1-0", "a")])
    yield read.violations(entries, {"1-0"}, "1-0"), None
    yield read.violations({"1-0": "a"}, {"1-0"}, "1-0"), "entry lost"
    yield read.violations(entries, set(), "1-0"), "pending entry lost"
    yield read.violations(entries, {"1-0", "2-0"}, "2-0"), "rejected XREADGROUP applied"
    yield Stream("s", adds, [("1-0", "a")] * 2).violations(entries, {"1-0"}, "1-0"), "entry delivered twice"
    yield Stream("s", adds, [], [UNKNOWN]).violations(entries, set(), "1-0"), "entry skipped"

    yield count_violations("c", [acknowledged(1), UNKNOWN, REJECTED], 2), None
    yield count_violations("c", [acknowledged(1), REJECTED], 2), "wrong count"
    yield count_violations("c", [acknowledged(1), acknowledged(1)], 2), "count returned twice"

    increment, read_count = Request(("INCR", "k"), ("k",), increments=True), Request(("GET", "k"), ("k",))
    pipeline = [increment, read_count, increment]
    yield order_violations(pipeline, [1, "1", 2], {"k": 0}), None
    yield order_violations(pipeline, [ErrorReply("CLUSTERDOWN"), None, 1], {"k": 0}), None
    yield order_violations(pipeline, [2, "2", 1], {"k": 0}), "pipeline out of order"
    yield order_violations(pipeline, [1, "2", 2], {"k": 0}), "pipeline out of order"

    account = Account("d", "c", "l", {"a 5": acknowledged(), "b 7": REJECTED})
    yield account.violations(5, 5, ["a 5"]), None
    yield account.violations(5, 0, ["a 5"]), "transfer torn"
    yield account.violations(0, 0, []), "transfer lost"
    yield account.violations(12, 12, ["a 5", "b 7"]), "duplicate or rejected transfer applied"
