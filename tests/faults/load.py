"""Clients that write and read while nodes fail, and note every answer."""

import collections
import random
import threading
import time

from client import Connection, Refused
from history import Operation

REGISTERS, COUNTERS = 40, 12
REQUESTS_AT_ONCE = 20
PAUSE_S, PAUSE_AFTER_ERROR_S = 0.002, 0.02
SCANNED_KEYS = 500
now_s = time.monotonic


class Load:
    """Half of the clients stay with their node, the others go to the next one after a failure."""

    def __init__(self, cluster, name, number, nodes, clients=9, timeout_s=4.0, loyal_timeout_s=4.0, seed=0):
        self.cluster, self.name, self.number, self.nodes = cluster, f"{name}{number}", number, nodes
        self.timeout_s, self.loyal_timeout_s = timeout_s, loyal_timeout_s
        self.operations, self.errors = [], collections.Counter()
        # Violations that clients have seen themselves, by kind.
        self.violations = collections.defaultdict(list)
        # Nodes that fail. Others must go on as if nothing had happened, so gaps are measured there.
        self.victims = set()
        self.fault_s = None
        # Reads before this time may be old.
        self.reads_count_from_s = 0
        self.is_over = threading.Event()
        self.threads = []
        self.seed = seed
        for index in range(clients):
            self.begin(Client(self, index, self.rng(index)).run)

    def rng(self, what):
        return random.Random(f"{self.seed} {self.name} {what}")

    def begin(self, run):
        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def fails(self, *victims):
        """Something is about to happen to these nodes."""
        self.victims.update(victims)
        self.fault_s = self.fault_s or now_s()

    def at(self, time_s):
        """A time as people read it: since the first fault."""
        return f"{time_s - (self.fault_s or 0):+.3f} s"

    def scan(self, clients):
        """Lets more clients scan all keys."""
        for index in range(clients):
            Scanner(self, self.rng(f"scanner {index}"))

    def registers(self):
        return [f"{self.name}:r{number}" for number in range(REGISTERS)]

    def ask_at_once(self, node, after=lambda: None, timeout_s=60, keys_each=10):
        """Asks a node for all registers, runs `after`, and notes what is answered then. So a node that hangs
        or is cut off has questions waiting when it comes back, which is when it may answer from the past."""
        connections = []
        for first in range(0, REGISTERS, keys_each):
            keys = self.registers()[first : first + keys_each]
            try:
                connection = Connection(self.cluster.address(node), timeout_s)
                began_s = now_s()
                connection.send(*(("GET", key) for key in keys))
                connections.append((connection, began_s, keys))
            except OSError:
                pass
        after()

        def read(connection, began_s, keys):
            with connection:
                try:
                    for key in keys:
                        answer = connection.read()
                        if isinstance(answer, Refused):
                            self.errors[str(answer)[:60]] += 1
                        else:
                            self.operations.append(
                                Operation(key, "get", None, answer, "ok", began_s, now_s(), node)
                            )
                except OSError as error:
                    self.errors[describe(error)] += 1

        for connection in connections:
            self.begin(lambda connection=connection: read(*connection))

    def ask_for(self, seconds, node):
        """Asks a node again and again."""
        end_s = now_s() + seconds
        while now_s() < end_s:
            self.ask_at_once(node, timeout_s=6, keys_each=1)
            time.sleep(0.5)

    def finish(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join(70)


def describe(error):
    return "time-out" if isinstance(error, TimeoutError) else error.strerror or str(error)


class Client:
    """Sends one request after the other."""

    def __init__(self, load, index, rng):
        self.load, self.index, self.rng = load, index, rng
        self.is_loyal = index % 2 == 0
        self.node = load.nodes[index % len(load.nodes)]
        self.connection = None
        self.serial = 0
        self.seen = {}  # the last value of each register, as far as this client knows

    def run(self):
        load = self.load
        while not load.is_over.is_set():
            self.serial += 1
            [act] = self.rng.choices(list(MIX), MIX.values())
            try:
                if self.connection is None:
                    timeout_s = load.loyal_timeout_s if self.is_loyal else load.timeout_s
                    self.connection = Connection(load.cluster.address(self.node), timeout_s)
                act(self, self.rng.choice(load.registers()), f"{self.index}.{self.serial}")
            except Refused as error:
                load.errors[str(error)[:60]] += 1
                time.sleep(PAUSE_AFTER_ERROR_S)
            except OSError as error:
                load.errors[describe(error)] += 1
                self.leave()
                time.sleep(PAUSE_AFTER_ERROR_S)
            time.sleep(PAUSE_S)
        if self.connection:
            self.connection.close()

    def leave(self):
        if self.connection:
            self.connection.close()
        self.connection = None
        if not self.is_loyal:
            nodes = self.load.nodes
            self.node = nodes[(nodes.index(self.node) + 1) % len(nodes)]

    def note(self, key, kind, argument, ask):
        """Runs `ask`, which returns the result of an operation, and notes what came of it."""
        began_s = now_s()
        result, outcome = None, "ok"
        try:
            result = ask()
            return result
        except Refused as error:
            outcome = "maybe" if error.may_have_happened else "no"
            raise
        except OSError:
            outcome = "maybe"
            raise
        finally:
            operation = Operation(key, kind, argument, result, outcome, began_s, now_s(), self.node)
            self.load.operations.append(operation)

    def get(self, register, _):
        self.seen[register] = self.note(register, "get", None, lambda: self.connection.call("GET", register))

    def set(self, register, fresh):
        self.note(register, "set", fresh, lambda: self.connection.call("SET", register, fresh))
        self.seen[register] = fresh

    def swap(self, register, fresh, old, *condition):
        """Writes on a condition that only the value `old` meets."""
        command = ("SET", register, fresh, *condition)
        is_done = self.note(register, "cas", (old, fresh), lambda: self.connection.call(*command) == "OK")
        self.seen[register] = fresh if is_done else None

    def ask_several(self, _, fresh):
        """Sends requests for several registers at once, as clients do that pipeline."""
        registers = self.rng.sample(self.load.registers(), REQUESTS_AT_ONCE)
        values = [f"{fresh}.{number}" if number % 3 == 0 else None for number in range(REQUESTS_AT_ONCE)]
        requests = [("SET", it, value) if value else ("GET", it) for it, value in zip(registers, values)]
        failure = None
        began_s = now_s()
        try:
            self.connection.send(*requests)
        except OSError as error:
            failure = error
        for register, value in zip(registers, values):
            result, outcome = None, "ok"
            if not isinstance(failure, OSError):
                try:
                    result = self.connection.read()
                except OSError as error:
                    failure = error
            if isinstance(failure, OSError):
                outcome = "maybe"
            elif isinstance(result, Refused):
                failure, outcome = result, "maybe" if result.may_have_happened else "no"
                result = None
            kind = "set" if value else "get"
            operation = Operation(register, kind, value, result, outcome, began_s, now_s(), self.node)
            self.load.operations.append(operation)
        if failure:
            raise failure

    def set_if_equal(self, register, fresh):
        if old := self.seen.get(register):
            self.swap(register, fresh, old, "IFEQ", old)
        else:
            self.set_if_version(register, fresh)

    def set_if_version(self, register, fresh):
        item = None

        def value():
            nonlocal item
            item = self.connection.call("GETITEM", register)
            return item and item[3]

        if (old := self.note(register, "get", None, value)) is not None:
            self.swap(register, fresh, old, "IFVERSION", item[0])

    def watch(self, register, fresh):
        """Writes in a transaction, if nobody else has written since."""
        call = self.connection.call

        def value():
            call("WATCH", register)
            return call("GET", register)

        try:
            old = self.note(register, "get", None, value)
        except Refused:
            call("UNWATCH")
            raise
        began_s = now_s()
        outcome = "maybe"
        try:
            call("MULTI")
            self.connection.send(("SET", register, fresh))
            # If it was refused, EXEC says so.
            self.connection.read()
            answers = call("EXEC")
            if answers is None:
                # WATCH may give up whenever it likes.
                outcome = None
            elif isinstance(answers[0], Refused):
                raise answers[0]
            else:
                outcome = "ok"
        except Refused as error:
            outcome = "maybe" if error.may_have_happened else "no"
            raise
        finally:
            if outcome:
                change = (register, "cas", (old, fresh), outcome == "ok", outcome)
                self.load.operations.append(Operation(*change, began_s, now_s(), self.node))

    def delete(self, register, _):
        self.note(register, "del", None, lambda: self.connection.call("DEL", register) == 1)
        self.seen[register] = None

    def count(self, *_):
        counter = f"{self.load.name}:c{self.rng.randrange(COUNTERS)}"
        self.note(counter, "incr", None, lambda: self.connection.call("INCR", counter))

    def set_once(self, _, fresh):
        key = f"{self.load.name}:u{fresh}"
        self.note(key, "set", fresh, lambda: self.connection.call("SET", key, fresh))

    def set_expiring(self, _, fresh):
        ttl_ms = self.rng.choice((300, 700, 1500))
        command = ("SET", f"{self.load.name}:e{fresh}", fresh, "PX", ttl_ms)
        self.note(command[1], "expiring", ttl_ms / 1000, lambda: self.connection.call(*command))


# How often each kind of request is sent.
MIX = {
    Client.get: 35,
    Client.set: 20,
    Client.ask_several: 20,
    Client.set_if_equal: 10,
    Client.set_if_version: 5,
    Client.watch: 4,
    Client.delete: 3,
    Client.count: 11,
    Client.set_once: 7,
    Client.set_expiring: 5,
}


class Scanner:
    """Scans all keys over and over. Each scan must find every key that is there all the time, even if it had
    to go on at another node."""

    def __init__(self, load, rng):
        self.load, self.rng = load, rng
        self.keys = {f"{load.name}:s{number}" for number in range(SCANNED_KEYS)}
        self.finished = 0
        with Connection(load.cluster.address(load.nodes[0]), 10) as connection:
            connection.send(*(("SET", key, "here") for key in self.keys))
            answers = [connection.read() for _ in self.keys]
            assert answers == ["OK"] * len(self.keys), "a cluster that is well accepts writes"
        load.begin(self.run)

    def run(self):
        load, connection, node = self.load, None, None
        cursor, found, nodes, began_s = "0", set(), [], now_s()
        while not load.is_over.is_set():
            try:
                if connection is None:
                    node = self.rng.choice(load.nodes)
                    connection = Connection(load.cluster.address(node), load.timeout_s)
                    nodes.append(node)
                cursor, page = connection.call("SCAN", cursor, "COUNT", self.rng.choice((10, 100, 1000)))
            except Refused as error:
                load.errors[str(error)[:60]] += 1
                time.sleep(PAUSE_AFTER_ERROR_S)
                continue
            except OSError as error:
                load.errors[describe(error)] += 1
                if connection:
                    connection.close()
                connection = None
                time.sleep(PAUSE_AFTER_ERROR_S)
                continue
            found.update(page)
            if cursor == "0":
                if missing := sorted(self.keys - found):
                    times = f"from {load.at(began_s)} to {load.at(now_s())}, at nodes {nodes}"
                    load.violations["a scan missed keys"].append(
                        f"{len(missing)} of {len(self.keys)}, {missing[:5]}, {times}"
                    )
                self.finished += 1
                found, nodes, began_s = set(), [node], now_s()
        if connection:
            connection.close()
        if not self.finished:
            load.violations["no scan came to an end"].append(f"begun at {load.at(began_s)}")
