"""The workloads of the rolling upgrade: transactions, scripts, queues and other multi-key commands.

Those that take keys need them on one node. They stay correct through a failover only if the keys share a hash tag.
"""

import collections
import contextlib
from collections.abc import Iterator, Sequence

from cluster.upgrade_load import Client, Rejected, Request, Uncertain
from harness import equal, eventually

BLOCK_MS = 20
BLOCK_S = BLOCK_MS / 1000


class WatchConflict(Exception):
    """EXEC did nothing, because a watched key had changed."""


class Writes:
    """The outcomes of writes of unique values."""

    def __init__(self) -> None:
        self._acknowledged: set[bytes] = set()
        self._uncertain: set[bytes] = set()

    @contextlib.contextmanager
    def record(self, value: bytes) -> Iterator[None]:
        try:
            yield
        except Uncertain:
            self._uncertain.add(value)
            raise
        self._acknowledged.add(value)

    def verify(self, found: list[bytes], what: str, *, lost_max: int = 0) -> None:
        """Asserts that `found` has each acknowledged value once, and no rejected one."""
        equal([value for value, times in collections.Counter(found).items() if times > 1], [], f"duplicated {what}")
        equal(set(found) - self._acknowledged - self._uncertain, set(), f"rejected but applied {what}")
        lost = self._acknowledged - set(found)
        assert len(lost) <= lost_max, f"lost {what}: {lost}"


class Transfers:
    """Transactions and scripts move money between accounts, and record each transfer in a ledger."""

    OPENING_BALANCE = 1_000_000
    DECLARED = """
        redis.call('decrby', KEYS[1], ARGV[1])
        redis.call('incrby', KEYS[2], ARGV[1])
        return redis.call('rpush', KEYS[3], ARGV[2])"""
    UNDECLARED = """
        redis.call('decrby', KEYS[1], ARGV[3])
        redis.call('incrby', ARGV[1], ARGV[3])
        return redis.call('rpush', ARGV[2], ARGV[4])"""

    def __init__(self, keys: Sequence[str]) -> None:
        self._ledger, *self._accounts = (f"{key}:transfers" for key in keys)
        self._entries = Writes()

    def prepare(self, client: Client) -> None:
        for account in self._accounts:
            equal(client.call("SET", account, self.OPENING_BALANCE), b"+OK")

    def step(self, client: Client) -> None:
        source, target = client.rng.sample(self._accounts, 2)
        amount = client.rng.randrange(1, 100)
        entry = f"{source} {target} {amount} ".encode() + client.unique_value()
        if script := client.rng.choice([None, self.DECLARED, self.UNDECLARED]):
            declared = 3 if script == self.DECLARED else 1
            with self._entries.record(entry):
                reply = client.call("EVAL", script, declared, source, target, self._ledger, amount, entry)
            assert isinstance(reply, int), reply
        else:
            self._transfer_with_watch(client, source, target, amount, entry)
        equal(sum(self._balances(client).values()), self.OPENING_BALANCE * len(self._accounts), "sum of the balances")

    def verify(self, client: Client) -> None:
        entries = client.call("LRANGE", self._ledger, 0, -1)
        self._entries.verify(entries, f"entries of {self._ledger}")
        expected = dict.fromkeys(self._accounts, self.OPENING_BALANCE)
        for entry in entries:
            source, target, amount, _ = entry.decode().split()
            expected[source] -= int(amount)
            expected[target] += int(amount)
        equal(self._balances(client), expected, "balances according to the ledger")

    def _transfer_with_watch(self, client: Client, source: str, target: str, amount: int, entry: bytes) -> None:
        """Writes absolute balances, so that a conflict that WATCH misses loses an update."""
        equal(client.call("WATCH", source, target), b"+OK")
        debited, credited = int(client.call("GET", source)) - amount, int(client.call("GET", target)) + amount
        with contextlib.suppress(WatchConflict), self._entries.record(entry):
            reply = client.transaction(
                ("SET", source, debited), ("SET", target, credited), ("RPUSH", self._ledger, entry)
            )
            if reply is None:
                raise WatchConflict
            equal(reply[:2], [b"+OK", b"+OK"], "EXEC")

    def _balances(self, client: Client) -> dict[str, int]:
        balances = client.transaction(*(("GET", account) for account in self._accounts))
        return dict(zip(self._accounts, map(int, balances), strict=True))


class RestrictedScripts:
    """A user's permissions hold within its scripts, whichever releases they pass."""

    SCRIPT = "redis.call('rpush', ARGV[1], ARGV[2]) return redis.pcall('set', 'forbidden', 1).err and 1 or 0"

    def __init__(self) -> None:
        self._entries = Writes()

    def prepare(self, client: Client) -> None:
        equal(client.call("ACL", "SETUSER", "worker", "on", "nopass", "~worker:*", "+@all", "-@dangerous"), b"+OK")

    def step(self, client: Client) -> None:
        if client.call("AUTH", "worker", "any") != b"+OK":
            raise Rejected("this node does not know the user yet")
        entry, declared = client.unique_value(), client.rng.choice([[], ["worker:log"]])
        with self._entries.record(entry):
            equal(client.call("EVAL", self.SCRIPT, len(declared), *declared, "worker:log", entry), 1, "it is denied")

    def verify(self, client: Client) -> None:
        self._entries.verify(client.call("LRANGE", "worker:log", 0, -1), "entries of worker:log")
        equal(client.call("EXISTS", "forbidden"), 0)


class MovedJobs:
    """A reliable queue: LMOVE and BLMOVE take jobs to a second list, so not even a lost reply may lose one."""

    def __init__(self, keys: Sequence[str]) -> None:
        self._waiting, self._active = (f"{key}:moved" for key in keys[:2])
        self._jobs = Writes()
        self._moved: list[bytes] = []

    def prepare(self, client: Client) -> None:
        """Lists begin empty."""

    def step(self, client: Client) -> None:
        move = (self._waiting, self._active, "LEFT", "RIGHT")
        # Consumers outnumber producers, so that they often block.
        if client.rng.random() < 0.4:
            push_job(client, self._waiting, self._jobs)
        elif job := client.call(*client.rng.choice([("LMOVE", *move), ("BLMOVE", *move, BLOCK_S)])):
            self._moved.append(job)

    def verify(self, client: Client) -> None:
        waiting, active = (client.call("LRANGE", key, 0, -1) for key in (self._waiting, self._active))
        self._jobs.verify(waiting + active, f"jobs of {self._waiting}")
        undone = collections.Counter(self._moved) - collections.Counter(active)
        equal(list(undone), [], f"acknowledged moves missing from {self._active}")


class PoppedJobs:
    """BLPOP on two queues."""

    def __init__(self, keys: Sequence[str]) -> None:
        self._queues = [f"{key}:popped" for key in keys[-2:]]
        self._jobs = Writes()
        self._popped: list[bytes] = []
        self._uncertain_pops: list[Uncertain] = []

    def prepare(self, client: Client) -> None:
        """Lists begin empty."""

    def step(self, client: Client) -> None:
        if client.rng.random() < 0.4:
            push_job(client, client.rng.choice(self._queues), self._jobs)
            return
        try:
            reply = client.call("BLPOP", *client.rng.sample(self._queues, 2), BLOCK_S)
        except Uncertain as error:
            self._uncertain_pops.append(error)
            raise
        if reply:
            assert isinstance(reply, list), reply
            self._popped.append(reply[1])

    def verify(self, client: Client) -> None:
        waiting = [job for queue in self._queues for job in client.call("LRANGE", queue, 0, -1)]
        # As in Redis, a job is gone if the reply that carried it was lost.
        self._jobs.verify(self._popped + waiting, f"jobs of {self._queues}", lost_max=len(self._uncertain_pops))


def push_job(client: Client, queue: str, jobs: Writes) -> None:
    job = client.unique_value()
    with jobs.record(job):
        reply = client.call("RPUSH", queue, job)
    assert isinstance(reply, int), reply


class Renames:
    """RENAME passes one value around, so exactly one of the keys exists at any time."""

    def __init__(self, keys: Sequence[str]) -> None:
        self._keys = [f"{key}:renamed" for key in keys]

    def prepare(self, client: Client) -> None:
        equal(client.call("SET", self._keys[0], "token"), b"+OK")

    def step(self, client: Client) -> None:
        reply = client.call("RENAME", *client.rng.sample(self._keys, 2))
        assert reply in (b"+OK", b"-ERR no such key"), reply
        self.verify(client)

    def verify(self, client: Client) -> None:
        values = client.transaction(*(("GET", key) for key in self._keys))
        equal([value for value in values if value], [b"token"], f"values of {self._keys}")


class Unions:
    """SMOVE passes members between sets, so their union never changes."""

    MEMBERS = 10

    def __init__(self, keys: Sequence[str]) -> None:
        self._union, *self._sets = (f"{key}:set" for key in keys)

    def prepare(self, client: Client) -> None:
        equal(client.call("SADD", self._sets[0], *range(self.MEMBERS)), self.MEMBERS)

    def step(self, client: Client) -> None:
        reply = client.call("SMOVE", *client.rng.sample(self._sets, 2), client.rng.randrange(self.MEMBERS))
        assert reply in (0, 1), reply
        equal(client.call("SUNIONSTORE", self._union, *self._sets), self.MEMBERS, f"size of {self._union}")

    def verify(self, client: Client) -> None:
        equal(sorted(map(int, client.call("SMEMBERS", self._union))), list(range(self.MEMBERS)), self._union)
        equal(sum(client.call("SCARD", key) for key in self._sets), self.MEMBERS, f"members of {self._sets}")


class Streams:
    """A consumer group reads several streams at once, and receives each entry once. Tolerates no lost reply."""

    def __init__(self, keys: Sequence[str]) -> None:
        self._streams = [f"{key}:stream" for key in keys]
        self._entries = Writes()
        self._delivered: list[bytes] = []

    def prepare(self, client: Client) -> None:
        for stream in self._streams:
            equal(client.call("XGROUP", "CREATE", stream, "group", 0, "MKSTREAM"), b"+OK")

    def step(self, client: Client) -> None:
        if client.rng.random() < 0.5:
            value = client.unique_value()
            with self._entries.record(value):
                client.call("XADD", client.rng.choice(self._streams), "*", "value", value)
        else:
            self._read(client, "COUNT", 1, *client.rng.choice([(), ("BLOCK", BLOCK_MS)]))

    def verify(self, client: Client) -> None:
        self._read(client)
        self._entries.verify(self._delivered, f"entries of {self._streams}")

    def _read(self, client: Client, *options: str | int) -> None:
        ids = [">"] * len(self._streams)
        reply = client.call("XREADGROUP", "GROUP", "group", client.name, *options, "STREAMS", *self._streams, *ids)
        assert not isinstance(reply, bytes), reply
        self._delivered.extend([value for _, entries in reply or [] for _, (_, value) in entries])


class Batches:
    """MSET, MGET and DEL across nodes. Each step has its own keys, because a failure can leave them partly written."""

    KEYS = 12

    def __init__(self) -> None:
        self._expected: dict[bytes, bytes | None] = {}

    def prepare(self, client: Client) -> None:
        """Steps create their keys."""

    def step(self, client: Client) -> None:
        keys = [b"batch:" + client.unique_value() for _ in range(self.KEYS)]
        equal(client.call("MSET", *(word for key in keys for word in (key, key))), b"+OK")
        equal(client.call("MGET", *keys), keys, "MGET after MSET")
        kept, *deleted = keys
        equal(client.call("DEL", *deleted), len(deleted), "DEL")
        self._expected.update({kept: kept, deleted[0]: None})

    def verify(self, client: Client) -> None:
        found = dict(zip(self._expected, client.call("MGET", *self._expected), strict=True))
        equal([key for key, value in self._expected.items() if found[key] != value], [], "keys with a lost MSET or DEL")


class RelaxedBatches:
    """Commands on independent keys of one node at consistency level `one`, which take no locks."""

    WAIT_MAX_S = 20

    def __init__(self, keys: Sequence[str]) -> None:
        self._prefixes = keys

    def prepare(self, client: Client) -> None:
        """Each client has its own keys."""

    def step(self, client: Client) -> None:
        eventually(lambda: self._succeeds(client), self.WAIT_MAX_S, "commands at consistency one succeed")

    def _succeeds(self, client: Client) -> bool:
        # At this level the node does not retry while a group changes its primary.
        with contextlib.suppress(Rejected, Uncertain):
            self._write_and_read(client)
            return True
        return False

    def _write_and_read(self, client: Client) -> None:
        keys, value = [f"{it}:relaxed:{client.name}" for it in self._prefixes], client.unique_value()
        equal(client.call("CLIENT", "CONSISTENCY", "ONE"), b"+OK")
        equal(client.call("MSET", *(word for key in keys for word in (key, value))), b"+OK")
        equal(client.call("MGET", *keys), [value] * len(keys))
        equal(client.call("LCS", *keys[:2]), value)
        equal(client.call("DEL", *keys), len(keys))

    def verify(self, client: Client) -> None:
        """Each step has checked its replies."""


class UntaggedKeys:
    """Multi-key writes on keys without a common hash tag. A failover may tear them, but must not leave them locked."""

    KEYS = tuple(f"untagged:{number}" for number in range(32))

    def prepare(self, client: Client) -> None:
        """Lists begin empty."""

    def step(self, client: Client) -> None:
        first, second = client.rng.sample(self.KEYS, 2)
        requests: list[Request] = [("RENAME", first, second), ("LMOVE", first, second, "LEFT", "RIGHT")]
        client.call(*client.rng.choice(requests))
        client.transaction(("RPUSH", first, "x"), ("LPOP", second))

    def verify(self, client: Client) -> None:
        client.call("DEL", *self.KEYS)
        equal(client.call("EXISTS", *self.KEYS), 0, "keys left after DEL")
