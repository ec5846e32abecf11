"""A client that records the outcome of each request, and the interface of a workload."""

import dataclasses
import enum
import itertools
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol, TypeAlias

from faults.client import Connection, ErrorReply
from faults.cluster import RecoveryTimeout
from faults.load import Load, describe_error

PAUSE_S, PAUSE_AFTER_ERROR_S = 0.01, 0.05
# Between the requests of a pipeline, so that a fault can fall between them.
PIPELINE_PAUSE_S = 0.0005
RETRY_S_MAX = 60
# Hash tags per workload: enough that every node is primary for some.
TAGS = 6
TAGS_BESIDE_UNTAGGED = 3

Words: TypeAlias = Sequence[str | float]
# Kind and description.
Violation: TypeAlias = tuple[str, str]
# Returns the reply to a request that must succeed.
Query: TypeAlias = Callable[..., Any]


class Outcome(enum.Enum):
    ACKNOWLEDGED = enum.auto()
    # The request must have had no effect.
    REJECTED = enum.auto()
    # No reply, or UNCERTAIN.
    UNKNOWN = enum.auto()


@dataclasses.dataclass(frozen=True)
class Call:
    outcome: Outcome
    # None unless it was acknowledged.
    reply: Any = None
    started_s: float = 0
    ended_s: float = 0
    node: int = 0

    @property
    def is_acknowledged(self) -> bool:
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def is_rejected(self) -> bool:
        return self.outcome is Outcome.REJECTED

    @property
    def is_unknown(self) -> bool:
        return self.outcome is Outcome.UNKNOWN


def key_prefixes(name: str) -> list[str]:
    """Prefixes for keys that are used together. Most are not hash tags."""
    tagged = [f"{{{name}{number}}}" for number in range(TAGS)]
    untagged = [f"{name}{number}:" for number in range(TAGS)]
    return tagged[:TAGS_BESIDE_UNTAGGED] + untagged


class Session:
    """Even-numbered sessions are sticky. The others pick another node after a connection failure."""

    def __init__(self, load: Load, number: int) -> None:
        self.number = number
        self.rng = load.rng(f"session {number}")
        self.calls = 0
        self.violations: list[Violation] = []
        self._load = load
        self._is_sticky = number % 2 == 0
        self._node = load.nodes[number % len(load.nodes)]
        self._connection: Connection | None = None
        self._serial = 0

    def repeat(self, step: Callable[["Session"], None]) -> None:
        try:
            while not self._load.stop_event.is_set():
                step(self)
        except (TypeError, ValueError, LookupError):
            self.violations.append(("unexpected reply type", traceback.format_exc(limit=-1)))
        self._disconnect()

    def unique_value(self) -> str:
        self._serial += 1
        return f"{self.number}.{self._serial}"

    def call(self, *words: str | float) -> Call:
        return self._exchange([words])

    def transaction(self, *requests: Words) -> Call:
        return self._exchange([("MULTI",), *requests, ("EXEC",)])

    def pipeline(self, requests: Sequence[Words]) -> list[Any]:
        """Sends requests one by one, and only then reads. Returns the replies up to the first unknown outcome."""
        time.sleep(PAUSE_S)
        self.calls += len(requests)
        replies: list[Any] = []
        try:
            connection = self._connect()
            for request in requests:
                connection.send(request)
                time.sleep(PIPELINE_PAUSE_S)
            # The replies before a failure count too.
            replies.extend(connection.read() for _ in requests)
        except OSError as failure:
            self._load.errors[describe_error(failure)] += 1
            self._abandon_connection()
            time.sleep(PAUSE_AFTER_ERROR_S)
        return list(itertools.takewhile(lambda reply: "UNCERTAIN" not in str(reply), replies))

    def _exchange(self, requests: list[Words]) -> Call:
        time.sleep(PAUSE_S)
        load, node, started_s = self._load, self._node, time.monotonic()
        self.calls += 1
        outcome = Outcome.REJECTED
        try:
            connection = self._connect()
            outcome = Outcome.UNKNOWN
            connection.send(*requests)
            *_, reply = (connection.read() for _ in requests)
        except OSError as failure:
            error = describe_error(failure)
            self._abandon_connection()
        else:
            # After an error inside EXEC's reply, the outcome of the other commands is unknown.
            errors = [it for it in (reply if isinstance(reply, list) else [reply]) if isinstance(it, ErrorReply)]
            if not errors:
                return Call(Outcome.ACKNOWLEDGED, reply, started_s, time.monotonic(), node)
            error = str(errors[0])
            if isinstance(reply, ErrorReply) and "UNCERTAIN" not in error:
                outcome = Outcome.REJECTED
        call = Call(outcome, None, started_s, time.monotonic(), node)
        load.errors[error[:60]] += 1
        time.sleep(PAUSE_AFTER_ERROR_S)
        return call

    def _connect(self) -> Connection:
        timeout_s = self._load.sticky_timeout_s if self._is_sticky else self._load.timeout_s
        self._connection = self._connection or Connection(self._load.cluster.address(self._node), timeout_s)
        return self._connection

    def _abandon_connection(self) -> None:
        self._disconnect()
        if not self._is_sticky:
            self._node = self.rng.choice(self._load.nodes)

    def _disconnect(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None


class Workload(Protocol):
    def prepare(self, query: Query) -> None:
        """Creates the initial data."""

    def step(self, session: Session) -> None:
        """Sends one or a few requests and records their outcomes."""

    def violations(self, query: Query) -> Iterator[Violation]:
        """Compares its records with the data, once all clients have stopped."""

    def read_requests(self) -> list[Words]:
        """For each of its keys, a request that reads the whole value."""


def call_with_retry(load: Load, *words: str | float) -> Any:
    """Retries a request until it succeeds."""
    deadline_s = time.monotonic() + RETRY_S_MAX
    while True:
        try:
            with Connection(load.cluster.address(load.cluster.running()[0]), 30) as connection:
                return connection.call(*words)
        except (OSError, ErrorReply) as error:
            if time.monotonic() > deadline_s:
                raise RecoveryTimeout(f"{words[:2]} fails for {RETRY_S_MAX} s: {error}") from error
        time.sleep(0.2)
