"""Clients that read and write strings during a fault, and record every operation."""

import collections
import random
import threading
import time

from faults.client import Connection, ErrorReply
from faults.history import Operation
from harness import join_all

REGISTERS, COUNTERS = 40, 12
PIPELINE_DEPTH = 20
PAUSE_S, PAUSE_AFTER_ERROR_S = 0.002, 0.02
SCANNED_KEYS = 500
now_s = time.monotonic


class Load:
    """The clients of one round. Half are sticky; the others move to the next node after a connection failure."""

    def __init__(self, cluster, name, number, nodes, clients=9, timeout_s=4.0, sticky_timeout_s=4.0, seed=0):
        self.cluster, self.name, self.number, self.nodes = cluster, f"{name}{number}", number, nodes
        self.timeout_s, self.sticky_timeout_s = timeout_s, sticky_timeout_s
        self.operations, self.errors = [], collections.Counter()
        # Violations that clients detect directly, by kind.
        self.violations = collections.defaultdict(list)
        # The nodes that the fault targets. Gaps are measured on the others, which must stay available.
        self.faulty = set()
        self.fault_s = None
        self.stop_event = threading.Event()
        self.threads = []
        self.seed = seed
        for index in range(clients):
            self.spawn(Client(self, index, self.rng(index)).run)

    def rng(self, what):
        return random.Random(f"{self.seed} {self.name} {what}")

    def spawn(self, run):
        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def mark_faulty(self, *faulty):
        """Marks the start of a fault that targets these nodes."""
        self.faulty.update(faulty)
        self.fault_s = self.fault_s or now_s()

    def at(self, time_s):
        """Formats a time relative to the first fault."""
        return f"{time_s - (self.fault_s or 0):+.3f} s"

    def scan(self, clients):
        """Starts additional clients that scan all keys."""
        for index in range(clients):
            Scanner(self, self.rng(f"scanner {index}"))

    def registers(self):
        return [f"{self.name}:r{number}" for number in range(REGISTERS)]

    def read_all_registers(self, node, after=lambda: None, timeout_s=60, keys_per_connection=10):
        """Sends a GET for every register, calls `after`, and records the replies.

        A paused or partitioned node thus has reads pending when it recovers, which is when stale reads are likeliest.
        """
        connections = []
        for start in range(0, REGISTERS, keys_per_connection):
            keys = self.registers()[start : start + keys_per_connection]
            try:
                connection = Connection(self.cluster.address(node), timeout_s)
                started_s = now_s()
                connection.send(*(("GET", key) for key in keys))
                connections.append((connection, started_s, keys))
            except OSError:
                pass
        after()

        def read(connection, started_s, keys):
            with connection:
                try:
                    for key in keys:
                        reply = connection.read()
                        if isinstance(reply, ErrorReply):
                            self.errors[str(reply)[:60]] += 1
                        else:
                            self.operations.append(
                                Operation(key, "get", None, reply, "ok", started_s, now_s(), node)
                            )
                except OSError as error:
                    self.errors[describe_error(error)] += 1

        for connection in connections:
            self.spawn(lambda connection=connection: read(*connection))

    def read_repeatedly(self, seconds, node):
        """Reads all registers from a node twice a second."""
        end_s = now_s() + seconds
        while now_s() < end_s:
            self.read_all_registers(node, timeout_s=6, keys_per_connection=1)
            time.sleep(0.5)

    def finish(self):
        self.stop_event.set()
        join_all(self.threads, 70)


def describe_error(error):
    return "timeout" if isinstance(error, TimeoutError) else error.strerror or str(error)


class Client:
    """Sends one request or pipeline at a time."""

    def __init__(self, load, index, rng):
        self.load, self.index, self.rng = load, index, rng
        self.is_sticky = index % 2 == 0
        self.node = load.nodes[index % len(load.nodes)]
        self.connection = None
        self.serial = 0
        self.seen = {}  # the last value that this client observed in each register

    def run(self):
        load = self.load
        while not load.stop_event.is_set():
            self.serial += 1
            [action] = self.rng.choices(list(MIX), MIX.values())
            try:
                if self.connection is None:
                    timeout_s = load.sticky_timeout_s if self.is_sticky else load.timeout_s
                    self.connection = Connection(load.cluster.address(self.node), timeout_s)
                action(self, self.rng.choice(load.registers()), f"{self.index}.{self.serial}")
            except ErrorReply as error:
                load.errors[str(error)[:60]] += 1
                time.sleep(PAUSE_AFTER_ERROR_S)
            except OSError as error:
                load.errors[describe_error(error)] += 1
                self.disconnect()
                time.sleep(PAUSE_AFTER_ERROR_S)
            time.sleep(PAUSE_S)
        if self.connection:
            self.connection.close()

    def disconnect(self):
        if self.connection:
            self.connection.close()
        self.connection = None
        if not self.is_sticky:
            nodes = self.load.nodes
            self.node = nodes[(nodes.index(self.node) + 1) % len(nodes)]

    def record(self, key, kind, argument, send_request):
        """Calls `send_request`, which returns the operation's result, and records the outcome."""
        started_s = now_s()
        result, outcome = None, "ok"
        try:
            result = send_request()
            return result
        except ErrorReply as error:
            outcome = "maybe" if error.is_uncertain else "no"
            raise
        except OSError:
            outcome = "maybe"
            raise
        finally:
            operation = Operation(key, kind, argument, result, outcome, started_s, now_s(), self.node)
            self.load.operations.append(operation)

    def get(self, register, _):
        self.seen[register] = self.record(register, "get", None, lambda: self.connection.call("GET", register))

    def set(self, register, new_value):
        self.record(register, "set", new_value, lambda: self.connection.call("SET", register, new_value))
        self.seen[register] = new_value

    def compare_and_set(self, register, new_value, old, *condition):
        """Sends a SET with a `condition` that only the value `old` satisfies."""
        command = ("SET", register, new_value, *condition)
        is_done = self.record(register, "cas", (old, new_value), lambda: self.connection.call(*command) == "OK")
        self.seen[register] = new_value if is_done else None

    def pipeline(self, _, new_value):
        """Pipelines reads and writes of several registers."""
        registers = self.rng.sample(self.load.registers(), PIPELINE_DEPTH)
        values = [f"{new_value}.{number}" if number % 3 == 0 else None for number in range(PIPELINE_DEPTH)]
        requests = [("SET", it, value) if value else ("GET", it) for it, value in zip(registers, values)]
        failure = None
        started_s = now_s()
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
            elif isinstance(result, ErrorReply):
                failure, outcome = result, "maybe" if result.is_uncertain else "no"
                result = None
            kind = "set" if value else "get"
            operation = Operation(register, kind, value, result, outcome, started_s, now_s(), self.node)
            self.load.operations.append(operation)
        if failure:
            raise failure

    def set_if_equal(self, register, new_value):
        if old := self.seen.get(register):
            self.compare_and_set(register, new_value, old, "IFEQ", old)
        else:
            self.set_if_version(register, new_value)

    def set_if_version(self, register, new_value):
        item = None

        def value():
            nonlocal item
            item = self.connection.call("GETITEM", register)
            return item and item[3]

        if (old := self.record(register, "get", None, value)) is not None:
            self.compare_and_set(register, new_value, old, "IFVERSION", item[0])

    def watch(self, register, new_value):
        """Compare-and-set with WATCH, MULTI and EXEC."""
        call = self.connection.call

        def value():
            call("WATCH", register)
            return call("GET", register)

        try:
            old = self.record(register, "get", None, value)
        except ErrorReply:
            call("UNWATCH")
            raise
        started_s = now_s()
        outcome = "maybe"
        try:
            call("MULTI")
            self.connection.send(("SET", register, new_value))
            # If queueing failed, EXEC reports it.
            self.connection.read()
            replies = call("EXEC")
            if replies is None:
                # WATCH may abort spuriously, so an abort implies nothing about the value.
                outcome = None
            elif isinstance(replies[0], ErrorReply):
                raise replies[0]
            else:
                outcome = "ok"
        except ErrorReply as error:
            outcome = "maybe" if error.is_uncertain else "no"
            raise
        finally:
            if outcome:
                change = (register, "cas", (old, new_value), outcome == "ok", outcome)
                self.load.operations.append(Operation(*change, started_s, now_s(), self.node))

    def delete(self, register, _):
        self.record(register, "del", None, lambda: self.connection.call("DEL", register) == 1)
        self.seen[register] = None

    def increment(self, *_):
        counter = f"{self.load.name}:c{self.rng.randrange(COUNTERS)}"
        self.record(counter, "incr", None, lambda: self.connection.call("INCR", counter))

    def set_once(self, _, new_value):
        key = f"{self.load.name}:u{new_value}"
        self.record(key, "set", new_value, lambda: self.connection.call("SET", key, new_value))

    def set_expiring(self, _, new_value):
        ttl_ms = self.rng.choice((300, 700, 1500))
        command = ("SET", f"{self.load.name}:e{new_value}", new_value, "PX", ttl_ms)
        self.record(command[1], "expiring", ttl_ms / 1000, lambda: self.connection.call(*command))


# Relative frequencies of the request kinds.
MIX = {
    Client.get: 35,
    Client.set: 20,
    Client.pipeline: 20,
    Client.set_if_equal: 10,
    Client.set_if_version: 5,
    Client.watch: 4,
    Client.delete: 3,
    Client.increment: 11,
    Client.set_once: 7,
    Client.set_expiring: 5,
}


class Scanner:
    """Scans the keyspace repeatedly. Each scan must return every key that exists throughout, even if the scan
    continues on another node."""

    def __init__(self, load, rng):
        self.load, self.rng = load, rng
        self.keys = {f"{load.name}:s{number}" for number in range(SCANNED_KEYS)}
        self.finished = 0
        with Connection(load.cluster.address(load.nodes[0]), 10) as connection:
            connection.send(*(("SET", key, "here") for key in self.keys))
            replies = [connection.read() for _ in self.keys]
            assert replies == ["OK"] * len(self.keys), "a healthy cluster accepts writes"
        load.spawn(self.run)

    def run(self):
        load, connection, node = self.load, None, None
        cursor, found, nodes, started_s = "0", set(), [], now_s()
        while not load.stop_event.is_set():
            try:
                if connection is None:
                    node = self.rng.choice(load.nodes)
                    connection = Connection(load.cluster.address(node), load.timeout_s)
                    nodes.append(node)
                cursor, page = connection.call("SCAN", cursor, "COUNT", self.rng.choice((10, 100, 1000)))
            except ErrorReply as error:
                load.errors[str(error)[:60]] += 1
                time.sleep(PAUSE_AFTER_ERROR_S)
                continue
            except OSError as error:
                load.errors[describe_error(error)] += 1
                if connection:
                    connection.close()
                connection = None
                time.sleep(PAUSE_AFTER_ERROR_S)
                continue
            found.update(page)
            if cursor == "0":
                if missing := sorted(self.keys - found):
                    times = f"from {load.at(started_s)} to {load.at(now_s())}, at nodes {nodes}"
                    load.violations["a scan missed keys"].append(
                        f"{len(missing)} of {len(self.keys)}, {missing[:5]}, {times}"
                    )
                self.finished += 1
                found, nodes, started_s = set(), [node], now_s()
        if connection:
            connection.close()
        if not self.finished:
            load.violations["no scan completed"].append(f"started at {load.at(started_s)}")
