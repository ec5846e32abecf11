"""Scripts and transactions on three keys, with and without a hash tag: each must be atomic."""

import collections
import dataclasses
from collections.abc import Iterator

from faults.workloads.session import Call, Query, Session, Violation, Words, key_prefixes

TRANSFER = """
redis.call('hincrby', KEYS[1], 'n', -ARGV[1])
redis.call('zincrby', KEYS[2], ARGV[1], 'n')
return redis.call('rpush', KEYS[3], ARGV[2])"""
BALANCE = "return (redis.call('hget', KEYS[1], 'n') or 0) + (redis.call('zscore', KEYS[2], 'n') or 0)"


@dataclasses.dataclass
class Account:
    """Amounts move from a hash to a sorted set, and a list records each transfer."""

    debit: str
    credit: str
    ledger: str
    # By their line in the ledger, which ends with the amount.
    transfers: dict[str, Call] = dataclasses.field(default_factory=dict)

    def transfer(self, session: Session, *, by_script: bool) -> None:
        amount = session.rng.randrange(1, 100)
        line = f"{session.unique_value()} {amount}"
        if by_script:
            call = session.call("EVAL", TRANSFER, 3, self.debit, self.credit, self.ledger, amount, line)
        else:
            call = session.transaction(
                ("HINCRBY", self.debit, "n", -amount),
                ("ZINCRBY", self.credit, amount, "n"),
                ("RPUSH", self.ledger, line),
            )
        self.transfers[line] = call

    def audit(self, session: Session) -> None:
        if (call := session.call("EVAL_RO", BALANCE, 2, self.debit, self.credit)).reply:
            session.violations.append(("a script saw half a transfer", f"{self.debit}: {call}"))

    def violations(self, debited: int, credited: int, ledger: list[str]) -> Iterator[Violation]:
        recorded = sum(int(line.split()[1]) for line in ledger)
        if not debited == credited == recorded:
            yield "transfer torn", f"{self.ledger}: {debited} debited, {credited} credited, {recorded} recorded"
        lines = collections.Counter(ledger)
        for line, call in self.transfers.items():
            if call.is_acknowledged and not lines[line]:
                yield "transfer lost", f"{self.ledger} {line}: {call}"
            if lines[line] > (0 if call.is_rejected else 1):
                yield "duplicate or rejected transfer applied", f"{self.ledger} {line}: {call}"


class Transfers:
    def __init__(self, name: str) -> None:
        prefixes = key_prefixes(f"{name}:t")
        self._accounts = [Account(f"{it}debit", f"{it}credit", f"{it}ledger") for it in prefixes]

    def prepare(self, query: Query) -> None:
        """Accounts begin at zero."""

    def step(self, session: Session) -> None:
        account, roll = session.rng.choice(self._accounts), session.rng.random()
        if roll < 0.2:
            account.audit(session)
        else:
            account.transfer(session, by_script=roll < 0.75)

    def violations(self, query: Query) -> Iterator[Violation]:
        for account in self._accounts:
            debited = -int(query("HGET", account.debit, "n") or 0)
            credited = int(query("ZSCORE", account.credit, "n") or 0)
            yield from account.violations(debited, credited, query("LRANGE", account.ledger, 0, -1))

    def read_requests(self) -> list[Words]:
        read_requests: list[Words] = []
        for it in self._accounts:
            read_requests += [("HGETALL", it.debit), ("ZRANGE", it.credit, 0, -1, "WITHSCORES")]
            read_requests += [("LRANGE", it.ledger, 0, -1)]
        return read_requests
