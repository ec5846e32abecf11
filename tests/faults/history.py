"""What clients saw, and whether a single copy of each key could have answered so.

`unexplained` looks for an order of the operations on a register in which every answer is right, and each
operation takes effect between its beginning and its end (linearizability). It is the search of Wing and Gong
in the form of Lowe's just-in-time linearization: writes are put in order only as far as answers demand it.
"""

import math
from typing import Any, NamedTuple

# More states than this are not searched for one answer. The key then counts as undecided.
STATES_MAX = 20_000


class Operation(NamedTuple):
    """One request of a client. Values are never written twice, so a value tells which write it came from.

    | kind       | argument         | result                 |
    |------------|------------------|------------------------|
    | `get`      |                  | the value, or None     |
    | `set`      | the value        |                        |
    | `del`      |                  | whether it was there   |
    | `cas`      | old value, new   | whether it was written |
    | `incr`     |                  | the number             |
    | `expiring` | seconds to live  |                        |
    """

    key: str
    kind: str
    argument: Any
    result: Any
    outcome: str  # "ok", "no" if it was refused, "maybe" if nobody knows
    began_s: float
    ended_s: float
    node: int

    @property
    def is_sure(self):
        return self.outcome == "ok"

    @property
    def may_change(self):
        return self.kind in ("set", "del") or self.kind == "cas" and (not self.is_sure or self.result)

    @property
    def is_read(self):
        """Whether its answer tells of the value and changes nothing."""
        return self.kind == "get" or self.kind in ("cas", "del") and self.is_sure and not self.result

    def allows(self, value):
        """Whether it can have happened while the register had this value."""
        if not self.is_sure or self.kind == "set":
            return True
        if self.kind == "get":
            return value == self.result
        if self.kind == "del":
            return self.result == (value is not None)
        return self.result == (value == self.argument[0])

    def after(self, value):
        """What the register has after it."""
        if self.kind == "set":
            return self.argument
        if self.kind == "del":
            return None
        if self.kind == "cas" and value == self.argument[0]:
            return self.argument[1]
        return value


def unexplained(operations, refused_may_count=False):
    """The operations on one register whose answers fit no order, and whether the search was given up."""
    counted = [
        it
        for it in operations
        if it.is_sure or it.kind != "get" and (it.outcome == "maybe" or refused_may_count)
    ]
    counted.sort(key=lambda it: it.began_s)
    events = [(it.began_s, 0, at) for at, it in enumerate(counted)]
    # What got no answer may still take effect at any later time.
    events += [(it.ended_s, 1, at) for at, it in enumerate(counted) if it.is_sure]
    under_way, wrong = set(), []
    # Each state is a value, and which of the operations under way have taken effect.
    states = {(None, frozenset())}

    def settled(value, done):
        """The same state after everything that only reads and fits has taken effect: that is never worse."""
        fits = [
            at
            for at in under_way
            if at not in done and not counted[at].may_change and counted[at].allows(value)
        ]
        return value, done.union(fits) if fits else done

    for _, is_end, now in sorted(events):
        if not is_end:
            under_way.add(now)
            if not counted[now].may_change:
                states = {settled(*state) for state in states}
            continue
        # The answer is there, so the operation has taken effect in every state that is still possible.
        possible, seen, left = set(), set(), [settled(*state) for state in states]
        while left:
            state = left.pop()
            if state in seen:
                continue
            seen.add(state)
            if len(seen) > STATES_MAX:
                return wrong, True
            value, done = state
            if now in done:
                possible.add((value, done - {now}))
                continue
            for at in under_way - done:
                if counted[at].may_change and counted[at].allows(value):
                    left.append(settled(counted[at].after(value), done | {at}))
        under_way.discard(now)
        if not possible:
            # Go on as if it had happened, to find the next fault as well.
            wrong.append(counted[now])
            possible = {(forced(counted[now], value), done - {now}) for value, done in states}
        states = fewest_guesses(possible, counted)
    return wrong, False


def forced(operation, value):
    """What a register has after an operation that cannot have happened."""
    if not operation.may_change:
        return value
    return operation.argument[1] if operation.kind == "cas" else operation.after(value)


def fewest_guesses(states, counted):
    """Drops states that differ from another one only in that more writes of unknown outcome have taken
    effect: they can still do so later."""
    guesses = {}
    for value, done in states:
        sure = frozenset(at for at in done if counted[at].is_sure)
        guesses.setdefault((value, sure), []).append(done - sure)
    kept = set()
    for (value, sure), sets in guesses.items():
        least = []
        for guess in sorted(sets, key=len):
            if not any(other <= guess for other in least):
                least.append(guess)
        kept.update((value, sure | guess) for guess in least)
    return kept


def wrong_counts(operations, final, show=str):
    """What is wrong with the answers of INCR on one key that ends with `final`, as pairs of kind and text."""
    key = operations[0].key
    sure = sorted((it for it in operations if it.is_sure), key=lambda it: it.ended_s)
    unsure_count = sum(it.outcome == "maybe" for it in operations)
    wrong, by_result = [], {}
    for it in sure:
        if it.result in by_result:
            wrong.append(("counted twice", f"{show(by_result[it.result])} and {show(it)}"))
        by_result[it.result] = it
    highest, ended = 0, 0
    for it in sorted(sure, key=lambda it: it.began_s):
        while sure[ended].ended_s < it.began_s:
            highest = max(highest, sure[ended].result)
            ended += 1
        if it.result <= highest:
            wrong.append(("lost", f"{show(it)}, after {highest} had been answered"))
    if final < max([len(sure), *by_result]):
        counts = f"{len(sure)} acknowledged INCR, of which the highest answered {max(by_result)}"
        wrong.append(("lost", f"{key} is {final} after {counts}"))
    if final > len(sure) + unsure_count:
        counts = f"{len(sure)} acknowledged and {unsure_count} uncertain INCR"
        wrong.append(("counted twice", f"{key} is {final} after {counts}"))
    return wrong


def test():
    """Whether this judge notices what it should. It is quick, so every run begins with it."""

    def one(kind, argument, result, began_s, ended_s, outcome="ok"):
        return Operation("key", kind, argument, result, outcome, began_s, ended_s, 0)

    def wrong(operations, **options):
        found, is_given_up = unexplained(operations, **options)
        assert not is_given_up
        return len(found)

    good = [
        one("set", "a", None, 0, 1),
        one("get", None, "a", 2, 3),
        one("set", "b", None, 4, 9),
        one("get", None, "b", 5, 6),
        one("get", None, "b", 6.5, 7),
        one("cas", ("b", "c"), True, 10, 11),
        one("set", "x", None, 12, math.inf, "maybe"),
        one("get", None, "c", 13, 14),
        one("get", None, "x", 20, 21),
        one("del", None, True, 22, 23),
        one("get", None, None, 24, 25),
        one("del", None, False, 26, 27),
        one("cas", ("b", "d"), False, 28, 29),
    ]
    assert wrong(good) == 0
    old_after_new = good[:4] + [one("get", None, "a", 6.5, 7)]
    assert wrong(old_after_new) == 1
    lost = [one("set", "a", None, 0, 1), one("set", "b", None, 2, 3), one("get", None, "a", 4, 5)]
    assert wrong(lost) == 1
    both_won = [
        one("set", "a", None, 0, 1),
        one("cas", ("a", "b"), True, 2, 5),
        one("cas", ("a", "c"), True, 3, 6),
    ]
    assert wrong(both_won) == 1
    refused = [one("set", "a", None, 0, 1), one("set", "b", None, 2, 3, "no"), one("get", None, "b", 4, 5)]
    assert wrong(refused) == 1 and wrong(refused, refused_may_count=True) == 0
    counts = [one("incr", None, number, number, number + 0.5) for number in (1, 2, 3)]
    assert not wrong_counts(counts, 3) and wrong_counts(counts, 2) and wrong_counts(counts, 4)
    assert wrong_counts([*counts, one("incr", None, 3, 4, 5)], 4)
