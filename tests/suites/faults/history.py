"""Client histories and a linearizability checker for registers.

`linearizability_violations` searches for an order of a register's operations that explains every reply, with each
operation taking effect between its invocation and its reply. It is the Wing and Gong search with Lowe's
just-in-time linearization: writes are ordered only as far as the replies require.
"""

import math
from typing import Any, NamedTuple

# The search limit for one reply. Beyond it, the key counts as undecided.
STATES_MAX = 20_000


class Operation(NamedTuple):
    """One client request. Written values are unique, so a value identifies its write.

    | kind       | argument         | result                 |
    |------------|------------------|------------------------|
    | `get`      |                  | the value, or None     |
    | `set`      | the value        |                        |
    | `del`      |                  | whether it existed     |
    | `cas`      | old value, new   | whether it was written |
    | `incr`     |                  | the number             |
    | `expiring` | TTL in seconds   |                        |
    """

    key: str
    kind: str
    argument: Any
    result: Any
    outcome: str  # "ok", "no" if rejected, "maybe" if unknown
    started_s: float
    ended_s: float
    node: int

    @property
    def is_acknowledged(self):
        return self.outcome == "ok"

    @property
    def may_change(self):
        return self.kind in ("set", "del") or self.kind == "cas" and (not self.is_acknowledged or self.result)

    @property
    def is_read(self):
        """Whether it observed the value without changing it."""
        return self.kind == "get" or self.kind in ("cas", "del") and self.is_acknowledged and not self.result

    def allows(self, value):
        """Whether its result is consistent with the register having this value."""
        if not self.is_acknowledged or self.kind == "set":
            return True
        if self.kind == "get":
            return value == self.result
        if self.kind == "del":
            return self.result == (value is not None)
        return self.result == (value == self.argument[0])

    def after(self, value):
        """The register's value after this operation."""
        if self.kind == "set":
            return self.argument
        if self.kind == "del":
            return None
        if self.kind == "cas" and value == self.argument[0]:
            return self.argument[1]
        return value


def linearizability_violations(operations, rejected_may_apply=False):
    """Returns the operations on one register that fit no linearization, and whether the search hit its limit."""
    checked = [
        it
        for it in operations
        if it.is_acknowledged or it.kind != "get" and (it.outcome == "maybe" or rejected_may_apply)
    ]
    checked.sort(key=lambda it: it.started_s)
    events = [(it.started_s, 0, index) for index, it in enumerate(checked)]
    # An operation without a reply may take effect at any later time.
    events += [(it.ended_s, 1, index) for index, it in enumerate(checked) if it.is_acknowledged]
    in_flight, anomalies = set(), []
    # A state is the register's value and the set of in-flight operations that have taken effect.
    states = {(None, frozenset())}

    def apply_reads(value, done):
        """Linearizes every in-flight read that matches `value`. Doing so early never excludes a valid order."""
        matching_reads = [
            index
            for index in in_flight
            if index not in done and not checked[index].may_change and checked[index].allows(value)
        ]
        return value, done.union(matching_reads) if matching_reads else done

    for _, is_end, current in sorted(events):
        if not is_end:
            in_flight.add(current)
            if not checked[current].may_change:
                states = {apply_reads(*state) for state in states}
            continue
        # The reply has arrived, so only states in which the operation has taken effect remain possible.
        possible, seen, stack = set(), set(), [apply_reads(*state) for state in states]
        while stack:
            state = stack.pop()
            if state in seen:
                continue
            seen.add(state)
            if len(seen) > STATES_MAX:
                return anomalies, True
            value, done = state
            if current in done:
                possible.add((value, done - {current}))
                continue
            for index in in_flight - done:
                if checked[index].may_change and checked[index].allows(value):
                    stack.append(apply_reads(checked[index].after(value), done | {index}))
        in_flight.discard(current)
        if not possible:
            # Continue as if it were valid, to find later violations too.
            anomalies.append(checked[current])
            possible = {(force_apply(checked[current], value), done - {current}) for value, done in states}
        states = prune_states(possible, checked)
    return anomalies, False


def force_apply(operation, value):
    """The register's value if a non-linearizable operation is applied anyway."""
    if not operation.may_change:
        return value
    return operation.argument[1] if operation.kind == "cas" else operation.after(value)


def prune_states(states, checked):
    """Drops a state if it differs from another only in having applied more writes of unknown outcome. The other
    state can still apply them later."""
    uncertain_writes = {}
    for value, done in states:
        acknowledged = frozenset(index for index in done if checked[index].is_acknowledged)
        uncertain_writes.setdefault((value, acknowledged), []).append(done - acknowledged)
    kept = set()
    for (value, acknowledged), sets in uncertain_writes.items():
        minimal = []
        for uncertain in sorted(sets, key=len):
            if not any(other <= uncertain for other in minimal):
                minimal.append(uncertain)
        kept.update((value, acknowledged | uncertain) for uncertain in minimal)
    return kept


def counter_violations(operations, final, show=str):
    """Checks the INCR replies of one counter against its `final` value. Returns (kind, description) pairs."""
    key = operations[0].key
    acknowledged = sorted((it for it in operations if it.is_acknowledged), key=lambda it: it.ended_s)
    uncertain_count = sum(it.outcome == "maybe" for it in operations)
    anomalies, by_result = [], {}
    for it in acknowledged:
        if it.result in by_result:
            anomalies.append(("duplicate increment", f"{show(by_result[it.result])} and {show(it)}"))
        by_result[it.result] = it
    highest, ended = 0, 0
    for it in sorted(acknowledged, key=lambda it: it.started_s):
        while acknowledged[ended].ended_s < it.started_s:
            highest = max(highest, acknowledged[ended].result)
            ended += 1
        if it.result <= highest:
            anomalies.append(("lost write", f"{show(it)}, after {highest} had been returned"))
    if final < max([len(acknowledged), *by_result]):
        counts = f"{len(acknowledged)} acknowledged INCR, of which the highest returned {max(by_result)}"
        anomalies.append(("lost write", f"{key} is {final} after {counts}"))
    if final > len(acknowledged) + uncertain_count:
        counts = f"{len(acknowledged)} acknowledged and {uncertain_count} uncertain INCR"
        anomalies.append(("duplicate increment", f"{key} is {final} after {counts}"))
    return anomalies


def test():
    """Checks that the checkers detect known violations. It is fast, so every run starts with it."""

    def operation(kind, argument, result, started_s, ended_s, outcome="ok"):
        return Operation("key", kind, argument, result, outcome, started_s, ended_s, 0)

    def violation_count(operations, **options):
        found, is_undecided = linearizability_violations(operations, **options)
        assert not is_undecided
        return len(found)

    good = [
        operation("set", "a", None, 0, 1),
        operation("get", None, "a", 2, 3),
        operation("set", "b", None, 4, 9),
        operation("get", None, "b", 5, 6),
        operation("get", None, "b", 6.5, 7),
        operation("cas", ("b", "c"), True, 10, 11),
        operation("set", "x", None, 12, math.inf, "maybe"),
        operation("get", None, "c", 13, 14),
        operation("get", None, "x", 20, 21),
        operation("del", None, True, 22, 23),
        operation("get", None, None, 24, 25),
        operation("del", None, False, 26, 27),
        operation("cas", ("b", "d"), False, 28, 29),
    ]
    assert violation_count(good) == 0
    old_after_new = good[:4] + [operation("get", None, "a", 6.5, 7)]
    assert violation_count(old_after_new) == 1
    lost = [operation("set", "a", None, 0, 1), operation("set", "b", None, 2, 3), operation("get", None, "a", 4, 5)]
    assert violation_count(lost) == 1
    both_won = [
        operation("set", "a", None, 0, 1),
        operation("cas", ("a", "b"), True, 2, 5),
        operation("cas", ("a", "c"), True, 3, 6),
    ]
    assert violation_count(both_won) == 1
    rejected = [operation("set", "a", None, 0, 1), operation("set", "b", None, 2, 3, "no"), operation("get", None, "b", 4, 5)]
    assert violation_count(rejected) == 1
    assert violation_count(rejected, rejected_may_apply=True) == 0
    counts = [operation("incr", None, number, number, number + 0.5) for number in (1, 2, 3)]
    assert not counter_violations(counts, 3) and counter_violations(counts, 2) and counter_violations(counts, 4)
    assert counter_violations([*counts, operation("incr", None, 3, 4, 5)], 4)
