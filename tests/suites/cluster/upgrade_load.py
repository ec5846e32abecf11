"""Runs workloads through every node of a cluster at once, and classifies the requests that fail."""

import itertools
import random
import threading
import time
import traceback
from collections.abc import Sequence
from typing import Any, Protocol, Self, TypeAlias

from harness import eventually
from node import Cluster, Node
from raw_client import RawClient, encode, parsed

# After these errors, an atomic request has had no effect.
REJECTIONS = (b"-CLUSTERDOWN", b"-EXECABORT", b"-LOADING", b"-NOQUORUM", b"-TRYAGAIN")
# Between steps, so that the clients leave the nodes enough CPU time on a small machine.
PAUSE_S, PAUSE_AFTER_FAILURE_S = 0.01, 0.05
PROGRESS_WAIT_MAX_S = 60

Request: TypeAlias = Sequence[str | bytes | float]


class Rejected(Exception):
    """The request had no effect."""


class Uncertain(Exception):
    """The request may or may not have been applied."""


class Client:
    """A connection to one node, which is reopened after a failure. A missing reply raises `TimeoutError`."""

    def __init__(self, node: Node, name: str) -> None:
        self.name = name
        self.rng = random.Random(name)
        self._node = node
        self._connection: RawClient | None = None
        self._serials = itertools.count()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def unique_value(self) -> bytes:
        return f"{self.name}.{next(self._serials)}".encode()

    def call(self, *request: str | bytes | float) -> Any:
        return self._exchange([request])

    def transaction(self, *requests: Request) -> Any:
        return self._exchange([("MULTI",), *requests, ("EXEC",)])

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None

    def _exchange(self, requests: list[Request]) -> Any:
        """Returns the last reply."""
        try:
            connection = self._connection = self._connection or RawClient(self._node)
        except ConnectionError as error:
            raise Rejected(error) from None
        try:
            connection.send(b"".join(encode(*request) for request in requests))
            *_, reply = (connection.reply() for _ in requests)
        except TimeoutError:
            raise TimeoutError(f"no reply to {requests}") from None
        except ConnectionError as error:
            raise Uncertain(requests, error) from None
        if reply.startswith(REJECTIONS):
            raise Rejected(requests, reply)
        # During a failover, an error can also replace one element of a reply, such as that of MGET.
        if any(error in reply for error in (b"-UNCERTAIN", *REJECTIONS)):
            raise Uncertain(requests, reply)
        return parsed(reply)


class Workload(Protocol):
    """Shared by one client for each node."""

    def prepare(self, client: Client) -> None:
        """Creates the initial data."""

    def step(self, client: Client) -> None:
        """Sends a few requests, and asserts what must hold for their replies."""

    def verify(self, client: Client) -> None:
        """Compares its records with the data, once all clients have stopped."""


class Load:
    """Runs during a `with` block, and verifies the workloads at its end.

    `Rejected` and `Uncertain` requests fail it, unless it `tolerates_failover`. A request that hangs always does.
    """

    def __init__(self, cluster: Cluster, workloads: Sequence[Workload], *, tolerates_failover: bool) -> None:
        self._cluster = cluster
        self._workloads = workloads
        self._tolerated = (Rejected, Uncertain) if tolerates_failover else ()
        self._stop_event = threading.Event()
        self._failures: list[str] = []
        pairs = itertools.product(workloads, range(len(cluster.nodes)))
        self._threads = [threading.Thread(target=self._run, args=(number, *pair)) for number, pair in enumerate(pairs)]
        self._steps = [0] * len(self._threads)

    def __enter__(self) -> Self:
        with Client(self._cluster[0], "prepare") as client:
            for workload in self._workloads:
                workload.prepare(client)
        for thread in self._threads:
            thread.start()
        return self

    def wait_for_steps(self, count: int) -> None:
        """Waits until every workload has completed `count` more steps through every node."""
        targets = [steps + count for steps in self._steps]

        def is_done() -> bool:
            assert not self._failures, self._failures[0]
            return all(steps >= target for steps, target in zip(self._steps, targets, strict=True))

        try:
            eventually(is_done, PROGRESS_WAIT_MAX_S, "every workload makes progress through every node")
        except AssertionError as error:
            pairs = itertools.product(self._workloads, range(len(self._cluster.nodes)))
            for (workload, index), steps, target in zip(pairs, self._steps, targets, strict=True):
                if steps < target:
                    error.add_note(f"{type(workload).__name__} through node-{index + 1} lacks {target - steps} steps")
            raise

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self._stop_event.set()
        for thread in self._threads:
            thread.join()
        if error_type is None:
            assert not self._failures, self._failures[0]
            with Client(self._cluster[0], "verify") as client:
                for workload in self._workloads:
                    workload.verify(client)

    def _run(self, number: int, workload: Workload, node_index: int) -> None:
        with Client(self._cluster[node_index], f"client{number}") as client:
            try:
                while not self._stop_event.wait(PAUSE_S):
                    self._steps[number] += self._try_step(workload, client)
            except Exception:  # noqa: BLE001 - the main thread reports it
                self._failures.append(f"through node-{node_index + 1}: {traceback.format_exc()}")

    def _try_step(self, workload: Workload, client: Client) -> bool:
        try:
            workload.step(client)
        except self._tolerated:
            # Also discards the keys that the step was watching.
            client.close()
            time.sleep(PAUSE_AFTER_FAILURE_S)
            return False
        return True
