"""Workloads on lists, streams, sorted sets, hashes, scripts, pipelines and blocked clients.

They run alongside the string workload of `load.py`. Each sends requests through a `Session`, which records the
outcome, and afterwards checks these records against the cluster's data.
"""

import functools
from collections.abc import Iterator

from faults.load import Load
from faults.workloads.blocked import BlockedClients
from faults.workloads.counters import Counters
from faults.workloads.large import LargeList, LargeMap
from faults.workloads.pipelines import Pipelines
from faults.workloads.queues import Queues
from faults.workloads.replicas import differing_replicas
from faults.workloads.session import Session, Violation, Workload, call_with_retry
from faults.workloads.streams import Streams
from faults.workloads.transfers import Transfers

# Three, so that each node has a client of each workload.
CLIENTS = 3


class Workloads:
    """All workloads of one round. Their clients stop when `load` does."""

    def __init__(self, load: Load) -> None:
        self._load = load
        self._query = functools.partial(call_with_retry, load)
        shared: list[Workload] = [
            Queues(load.name),
            Streams(load.name),
            Counters(load.name),
            Transfers(load.name),
            Pipelines(load.name),
        ]
        # Their models need a single writer.
        large: list[Workload] = [
            LargeMap(load.name, is_hash=True),
            LargeMap(load.name, is_hash=False),
            LargeList(load.name),
        ]
        self._workloads = shared + large
        for workload in self._workloads:
            workload.prepare(self._query)
        self._blocked = BlockedClients(load)
        steps = [it.step for it in shared for _ in range(CLIENTS)] + [it.step for it in large]
        self._sessions = [Session(load, number) for number in range(len(steps))]
        for session, step in zip(self._sessions, steps, strict=True):
            load.spawn(functools.partial(session.repeat, step))

    @property
    def operations(self) -> int:
        return sum(session.calls for session in self._sessions)

    def violations(self) -> Iterator[Violation]:
        for session in self._sessions:
            yield from session.violations
        for workload in self._workloads:
            yield from workload.violations(self._query)
        yield from self._blocked.violations(self._query)
        read_requests = [request for workload in self._workloads for request in workload.read_requests()]
        yield from differing_replicas(self._load, read_requests)

    def close(self) -> None:
        """Deletes the data, as the next round may use the same cluster."""
        self._blocked.close()
        for workload in self._workloads:
            for request in workload.read_requests():
                self._query("DEL", request[2] if request[0] == "XINFO" else request[1])
