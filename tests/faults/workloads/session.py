"""A client that records the outcome of each request, and what a workload must offer."""

import dataclasses
import enum
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol, TypeAlias

from client import Connection, Refused
from load import Load, describe
from nodes import Stuck

PAUSE_S, PAUSE_AFTER_ERROR_S = 0.01, 0.05
INSIST_S_MAX = 60
# Keys of each kind, each with a hash tag of its own, so that every node is primary of some.
TAGS = 6

Words: TypeAlias = Sequence[str | float]
# Its kind, and what shows it.
Violation: TypeAlias = tuple[str, str]
# Returns the reply to a request that must succeed.
Ask: TypeAlias = Callable[..., Any]


class Outcome(enum.Enum):
    ACKNOWLEDGED = enum.auto()
    # It must not have happened.
    REFUSED = enum.auto()
    # No reply, or UNCERTAIN.
    UNKNOWN = enum.auto()


@dataclasses.dataclass(frozen=True)
class Call:
    outcome: Outcome
    # None unless it was acknowledged.
    reply: Any = None
    began_s: float = 0
    ended_s: float = 0
    node: int = 0

    @property
    def is_acknowledged(self) -> bool:
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def is_refused(self) -> bool:
        return self.outcome is Outcome.REFUSED

    @property
    def is_unknown(self) -> bool:
        return self.outcome is Outcome.UNKNOWN


class Session:
    """Every second one stays with its node; the others move on when their connection fails."""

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
            while not self._load.is_over.is_set():
                step(self)
        except (TypeError, ValueError, LookupError):
            self.violations.append(("reply of another form", traceback.format_exc(limit=-1)))
        self._disconnect()

    def unique_value(self) -> str:
        self._serial += 1
        return f"{self.number}.{self._serial}"

    def call(self, *words: str | float) -> Call:
        return self._exchange([words])

    def transaction(self, *requests: Words) -> Call:
        return self._exchange([("MULTI",), *requests, ("EXEC",)])

    def _exchange(self, requests: list[Words]) -> Call:
        time.sleep(PAUSE_S)
        load, node, began_s = self._load, self._node, time.monotonic()
        self.calls += 1
        outcome = Outcome.REFUSED
        try:
            timeout_s = load.loyal_timeout_s if self._is_sticky else load.timeout_s
            self._connection = self._connection or Connection(load.cluster.address(node), timeout_s)
            outcome = Outcome.UNKNOWN
            self._connection.send(*requests)
            *_, reply = (self._connection.read() for _ in requests)
        except OSError as failure:
            error = describe(failure)
            self._disconnect()
            if not self._is_sticky:
                self._node = self.rng.choice(load.nodes)
        else:
            # An error among the replies of EXEC leaves open what the other commands did.
            errors = [it for it in (reply if isinstance(reply, list) else [reply]) if isinstance(it, Refused)]
            if not errors:
                return Call(Outcome.ACKNOWLEDGED, reply, began_s, time.monotonic(), node)
            error = str(errors[0])
            if isinstance(reply, Refused) and "UNCERTAIN" not in error:
                outcome = Outcome.REFUSED
        call = Call(outcome, None, began_s, time.monotonic(), node)
        load.errors[error[:60]] += 1
        time.sleep(PAUSE_AFTER_ERROR_S)
        return call

    def _disconnect(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None


class Workload(Protocol):
    def prepare(self, ask: Ask) -> None:
        """Creates the data that it begins with."""

    def step(self, session: Session) -> None:
        """Sends a request or a few, and records what came of them."""

    def violations(self, ask: Ask) -> Iterator[Violation]:
        """Compares its records with the data, once all clients have stopped."""

    def readers(self) -> list[Words]:
        """For each of its keys, a request that reads all of it."""


def insist(load: Load, *words: str | float) -> Any:
    """Repeats a request until a node answers it."""
    deadline_s = time.monotonic() + INSIST_S_MAX
    while True:
        try:
            with Connection(load.cluster.address(load.cluster.alive()[0]), 30) as connection:
                return connection.call(*words)
        except (OSError, Refused) as error:
            if time.monotonic() > deadline_s:
                raise Stuck(f"{words[:2]} fails for {INSIST_S_MAX} s: {error}") from error
        time.sleep(0.2)
