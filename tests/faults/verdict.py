"""What must hold after a round, whatever has happened to the nodes."""

import collections
import itertools
import time

from client import Connection, Refused
from history import Operation, unexplained, wrong_counts
from load import describe
from nodes import Stuck

READ_S_MAX = 20
KEYS_AT_ONCE = 200


def read_all(cluster, node, keys):
    """What a node answers for each key."""
    keys, found = list(keys), {}

    def read(part):
        nonlocal trouble
        try:
            with Connection(cluster.address(node), 10) as connection:
                connection.send(*(("GET", key) for key in part))
                answers = [connection.read() for _ in part]
        except OSError as error:
            trouble = describe(error)
            return False
        refusals = [answer for answer in answers if isinstance(answer, Refused)]
        if refusals:
            trouble = refusals[0]
            return False
        found.update(zip(part, answers))
        return True

    for at in range(0, len(keys), KEYS_AT_ONCE):
        trouble = None
        if cluster.wait_until(lambda: read(keys[at : at + KEYS_AT_ONCE]), READ_S_MAX) is None:
            raise Stuck(f"keys cannot be read at node {node} for {READ_S_MAX} s: {trouble}")
    return found


class Verdict:
    """Reads every key at every node, and compares that and all answers before with what is promised."""

    def __init__(self, cluster, load):
        self.cluster, self.load = cluster, load
        self.nodes = cluster.alive()
        self.violations = load.violations
        self.undecided = 0
        self.histories = collections.defaultdict(list)
        self.ended_s = time.monotonic()
        for operation in load.operations:
            self.histories[operation.key].append(operation)
        self.check_registers()
        self.check_keys_written_once()
        self.check_counters()
        self.check_expired_keys()

    def of(self, letter):
        return {key: history for key, history in self.histories.items() if f":{letter}" in key}

    def check_registers(self):
        """All answers for a key are those that a single copy of it could have given."""
        load, registers = self.load, self.of("r")
        for node in self.nodes:
            began_s = time.monotonic()
            for key, value in read_all(self.cluster, node, registers).items():
                read = Operation(key, "get", None, value, "ok", began_s, time.monotonic(), node)
                registers[key].append(read)
        for history in registers.values():
            counted = [it for it in history if not it.is_read or it.began_s >= load.reads_count_from_s]
            wrong, is_given_up = unexplained(counted)
            self.undecided += is_given_up
            if not wrong:
                continue
            elsewhere = [it for it in counted if it.kind != "get" or it.node not in load.victims]
            if not unexplained(elsewhere)[0]:
                kind = "old value read at the faulty node"
            elif not unexplained(counted, refused_may_count=True)[0]:
                kind = "refused write happened"
            elif any(it.kind == "get" and it.began_s > self.ended_s for it in wrong):
                kind = "lost"
            else:
                kind = "old value or lost"
            self.violations[kind] += [self.explain(history, it) for it in wrong]

    def check_keys_written_once(self):
        """What was acknowledged is there, and what was refused is not."""
        writes = {key: history[0] for key, history in self.of("u").items()}
        for node in self.nodes:
            for key, value in read_all(self.cluster, node, writes).items():
                write = writes[key]
                text = f"{self.show(write)}, but node {node} has {value}"
                if write.is_sure and value != write.argument:
                    self.violations["lost"].append(text)
                elif write.outcome == "no" and value is not None:
                    self.violations["refused write happened"].append(text)
                elif value not in (None, write.argument):
                    self.violations["never written"].append(text)

    def check_counters(self):
        """No two INCR were answered with the same number, and all that were answered count."""
        counters = self.of("c")
        for key, final in read_all(self.cluster, self.nodes[0], counters).items():
            for kind, text in wrong_counts(counters[key], int(final or 0), self.show):
                self.violations[kind].append(text)

    def check_expired_keys(self):
        expiring = {key: history[0] for key, history in self.of("e").items()}
        last_s = max((it.ended_s + it.argument for it in expiring.values()), default=0)
        time.sleep(max(0, last_s + 0.1 - time.monotonic()))
        for node in self.nodes:
            for key, value in read_all(self.cluster, node, expiring).items():
                if value is not None:
                    text = f"{self.show(expiring[key])} is still there at node {node}"
                    self.violations["expired key is there"].append(text)

    def longest_gap_s(self):
        """The longest time for which a key could not be used at nodes that were well: from the beginning of
        the first request that failed or was slow to the next answer."""
        load, longest_s = self.load, 0
        if load.victims.issuperset(load.nodes):
            # No node was well all the time: the slowest answer, or the longest time without any write.
            answered = [it for it in load.operations if it.is_sure]
            written_s = sorted(it.ended_s for it in answered if not it.is_read)
            pauses_s = [later - earlier for earlier, later in itertools.pairwise(written_s)]
            return max([it.ended_s - it.began_s for it in answered] + pauses_s, default=0)
        for history in [*self.of("r").values(), *self.of("c").values()]:
            since_s = None
            for it in sorted(history, key=lambda it: it.ended_s):
                if it.node in load.victims:
                    continue
                since_s = min(it.began_s, since_s or it.began_s)
                if it.is_sure:
                    longest_s = max(longest_s, it.ended_s - since_s)
                    since_s = None
        return longest_s

    def explain(self, history, operation):
        """An answer beside the writes that it should have known of."""
        writes = [it for it in history if it.may_change and it.outcome != "no"]
        before = sorted((it for it in writes if it.began_s < operation.began_s), key=lambda it: it.began_s)
        return f"{self.show(operation)}; writes before: {' | '.join(map(self.show, before[-4:]))}"

    def show(self, it):
        what = f"{it.key} {it.kind} {it.argument or ''} -> {it.result} {it.outcome}"
        return f"{what} [{self.load.at(it.began_s)} to {self.load.at(it.ended_s)}] at node {it.node}"
