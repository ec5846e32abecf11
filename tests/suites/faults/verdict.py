"""Checks the guarantees after a round, against the client history and the cluster's final state."""

import collections
import itertools
import time

from faults.client import Connection, ErrorReply
from faults.cluster import RecoveryTimeout
from faults.history import Operation, counter_violations, linearizability_violations
from faults.load import describe_error

READ_S_MAX = 20
KEYS_PER_BATCH = 200


def read_all(cluster, node, keys):
    """Reads all `keys` from one node, with retries."""
    keys, found = list(keys), {}

    def read(batch):
        nonlocal last_error
        try:
            with Connection(cluster.address(node), 10) as connection:
                connection.send(*(("GET", key) for key in batch))
                replies = [connection.read() for _ in batch]
        except OSError as error:
            last_error = describe_error(error)
            return False
        errors = [reply for reply in replies if isinstance(reply, ErrorReply)]
        if errors:
            last_error = errors[0]
            return False
        found.update(zip(batch, replies))
        return True

    for at in range(0, len(keys), KEYS_PER_BATCH):
        last_error = None
        if cluster.wait_until(lambda: read(keys[at : at + KEYS_PER_BATCH]), READ_S_MAX) is None:
            raise RecoveryTimeout(f"keys cannot be read at node {node} for {READ_S_MAX} s: {last_error}")
    return found


class Verdict:
    """Reads every key from every node, and checks these values and the history for violations."""

    def __init__(self, cluster, load):
        self.cluster, self.load = cluster, load
        self.nodes = cluster.running()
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

    def histories_of(self, key_kind):
        return {key: history for key, history in self.histories.items() if f":{key_kind}" in key}

    def check_registers(self):
        """Every register's history is linearizable."""
        load, registers = self.load, self.histories_of("r")
        for node in self.nodes:
            started_s = time.monotonic()
            for key, value in read_all(self.cluster, node, registers).items():
                read = Operation(key, "get", None, value, "ok", started_s, time.monotonic(), node)
                registers[key].append(read)
        for history in registers.values():
            anomalies, is_undecided = linearizability_violations(history)
            self.undecided += is_undecided
            if not anomalies:
                continue
            without_faulty_reads = [it for it in history if it.kind != "get" or it.node not in load.faulty]
            if not linearizability_violations(without_faulty_reads)[0]:
                kind = "stale read on the faulty node"
            elif not linearizability_violations(history, rejected_may_apply=True)[0]:
                kind = "rejected write applied"
            elif any(it.kind == "get" and it.started_s > self.ended_s for it in anomalies):
                kind = "lost write"
            else:
                kind = "stale read or lost write"
            self.violations[kind] += [self.explain(history, it) for it in anomalies]

    def check_keys_written_once(self):
        """Acknowledged writes are present, and rejected writes are absent."""
        writes = {key: history[0] for key, history in self.histories_of("u").items()}
        for node in self.nodes:
            for key, value in read_all(self.cluster, node, writes).items():
                write = writes[key]
                text = f"{self.show(write)}, but node {node} has {value}"
                if write.is_acknowledged and value != write.argument:
                    self.violations["lost write"].append(text)
                elif write.outcome == "no" and value is not None:
                    self.violations["rejected write applied"].append(text)
                elif value not in (None, write.argument):
                    self.violations["phantom value"].append(text)

    def check_counters(self):
        """No two INCRs return the same number, and the final value includes every acknowledged one."""
        counters = self.histories_of("c")
        for key, final in read_all(self.cluster, self.nodes[0], counters).items():
            for kind, text in counter_violations(counters[key], int(final or 0), self.show):
                self.violations[kind].append(text)

    def check_expired_keys(self):
        expiring = {key: history[0] for key, history in self.histories_of("e").items()}
        last_s = max((it.ended_s + it.argument for it in expiring.values()), default=0)
        time.sleep(max(0, last_s + 0.1 - time.monotonic()))
        for node in self.nodes:
            for key, value in read_all(self.cluster, node, expiring).items():
                if value is not None:
                    text = f"{self.show(expiring[key])} still exists on node {node}"
                    self.violations["expired key returned"].append(text)

    def longest_gap_s(self):
        """The longest unavailability of any key on non-faulty nodes: from the start of the first failed or slow
        request to the next successful reply."""
        load, longest_s = self.load, 0
        if load.faulty.issuperset(load.nodes):
            # Every node was faulty at some point, so use the slowest reply or the longest interval without a write.
            acknowledged = [it for it in load.operations if it.is_acknowledged]
            written_s = sorted(it.ended_s for it in acknowledged if not it.is_read)
            pauses_s = [later - earlier for earlier, later in itertools.pairwise(written_s)]
            return max([it.ended_s - it.started_s for it in acknowledged] + pauses_s, default=0)
        for history in [*self.histories_of("r").values(), *self.histories_of("c").values()]:
            since_s = None
            for it in sorted(history, key=lambda it: it.ended_s):
                if it.node in load.faulty:
                    continue
                since_s = min(it.started_s, since_s or it.started_s)
                if it.is_acknowledged:
                    longest_s = max(longest_s, it.ended_s - since_s)
                    since_s = None
        return longest_s

    def explain(self, history, operation):
        """Formats an operation together with the writes that preceded it."""
        writes = [it for it in history if it.may_change and it.outcome != "no"]
        before = sorted((it for it in writes if it.started_s < operation.started_s), key=lambda it: it.started_s)
        return f"{self.show(operation)}; writes before: {' | '.join(map(self.show, before[-4:]))}"

    def show(self, it):
        what = f"{it.key} {it.kind} {it.argument or ''} -> {it.result} {it.outcome}"
        return f"{what} [{self.load.at(it.started_s)} to {self.load.at(it.ended_s)}] at node {it.node}"
