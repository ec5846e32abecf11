"""Clients that see each other: messages, blocked clients and the commands about connections.

Each scenario has its clients on different nodes, and must go as it does on one Valkey.
"""

import contextlib
import itertools
import re
from collections.abc import Callable, Iterator, Sequence

from harness import eventually
from matrix.table import Mode
from matrix.topologies import Programs
from node import Cluster, Node, NodeConfig
from resp import REPLY_WAIT_MAX_S, Connection, Frame, Reply, as_bytes, as_list, show
from routes.sections import Failure, Result
from routes.servers import ROUTES, start_route

NODE_COUNTS = (3, 5)
JAVASCRIPT_INTEGER_MAX = 2**53 - 1


class Clients:
    """Connects each client to the next of some ports."""

    def __init__(self, ports: Sequence[int], stack: contextlib.ExitStack) -> None:
        self._ports, self._stack, self._count = ports, stack, 0
        self._addresses: set[object] = set()

    def new(self, protocol: int = 2) -> Connection:
        port = self._ports[self._count % len(self._ports)]
        self._count += 1
        for _ in range(10):
            client = Connection(port, protocol)
            # Linux may give connections to different nodes the same address, and `ADDR` would then match both.
            if (address := client.socket.getsockname()) not in self._addresses:
                self._addresses.add(address)
                return self._stack.enter_context(client)
            client.close()
        raise AssertionError("every new connection has the address of an earlier one")

    def named(self, name: str) -> tuple[Connection, int]:
        client = self.new()
        client.require("CLIENT", "SETNAME", name)
        number = client.require("CLIENT", "ID")
        assert isinstance(number, int) and number <= JAVASCRIPT_INTEGER_MAX, number
        return client, number


def listed(client: Connection, field: str, *filters: str | int) -> list[str]:
    text = as_bytes(client.require("CLIENT", "LIST", *filters)).decode()
    return sorted(it for it in re.findall(rf"\b{field}=(\S*)", text) if it)


def block(watcher: Connection, client: Connection, number: int, *words: str | int) -> None:
    client.send([words])
    eventually(lambda: listed(watcher, "flags", "ID", number) == ["b"], REPLY_WAIT_MAX_S, "the client is blocked")


def was_closed(client: Connection) -> bool:
    try:
        client.call("PING")
    except (OSError, AssertionError):
        return True
    return False


def lists(clients: Clients) -> Iterator[object]:
    asker, workers = clients.new(), [clients.named(f"worker{it}") for it in range(6)]
    yield len({number for _, number in workers})
    workers[1][0].require("SUBSCRIBE", "listed")
    yield listed(asker, "name")
    yield listed(asker, "name", "ID", workers[0][1], workers[4][1])
    yield listed(asker, "name", "TYPE", "pubsub")


def kills(clients: Clients) -> Iterator[object]:
    killer, victims = clients.new(), [clients.named(f"victim{it}") for it in range(7)]
    addresses = [listed(killer, "addr", "ID", number)[0] for _, number in victims]
    victims[3][0].require("SUBSCRIBE", "killed")
    killer.require("ACL", "SETUSER", "doomed", "on", ">secret", "+@all")
    for victim, _ in victims[4:6]:
        victim.require("AUTH", "doomed", "secret")
    yield killer.call("CLIENT", "KILL", "ID", victims[0][1])
    yield killer.call("CLIENT", "KILL", "ADDR", addresses[1])
    yield killer.call("CLIENT", "KILL", addresses[2])
    yield killer.call("CLIENT", "KILL", "TYPE", "pubsub")
    yield killer.call("CLIENT", "KILL", "USER", "doomed")
    yield killer.call("CLIENT", "KILL", "ID", victims[0][1])
    yield [was_closed(victim) for victim, _ in victims]


def unblocks(clients: Clients) -> Iterator[object]:
    asker = clients.new()
    for reason in ("TIMEOUT", "ERROR"):
        waiter, number = clients.named("waiter")
        yield asker.call("CLIENT", "UNBLOCK", number)
        block(asker, waiter, number, "BLPOP", "never", 0)
        yield asker.call("CLIENT", "UNBLOCK", number, reason)
        yield waiter.read()


def serves_waiters_in_order(clients: Clients) -> Iterator[object]:
    pusher, waiters = clients.new(), [clients.named("waiter") for _ in range(6)]
    for waiter, number in waiters:
        block(pusher, waiter, number, "BLPOP", "queue", 0)
        pusher.require("LLEN", "queue")
    yield pusher.call("RPUSH", "queue", *range(len(waiters)))
    yield [waiter.read() for waiter, _ in waiters]
    for (early, number), (late, _) in itertools.pairwise(waiters):
        block(pusher, early, number, "BLPOP", "queue", 0)
        pusher.require("LLEN", "queue")
        late.send([("RPUSH", "queue", "first"), ("BLMOVE", "queue", "{queue}done", "LEFT", "LEFT", 0)])
        yield early.read()
        pusher.require("RPUSH", "queue", "second")
        yield late.read(), late.read()


def publishes(clients: Clients) -> Iterator[object]:
    publisher, subscribers = clients.new(), [clients.new() for _ in range(5)]
    for subscriber in subscribers[:3]:
        subscriber.require("SUBSCRIBE", "news")
    subscribers[3].require("PSUBSCRIBE", "n*")
    subscribers[4].require("SSUBSCRIBE", "news")
    yield publisher.pipeline([("PUBLISH", "news", it) for it in ("short", "x" * 20_000)] + [("SPUBLISH", "news", 1)])
    yield publisher.pipeline([["MULTI"], ["PUBLISH", "news", "queued"], ["EXEC"]])
    yield publisher.call("EVAL", "return redis.call('PUBLISH', 'news', 'script')", 0)
    yield [[as_bytes(as_list(it.read())[-1])[:9] for _ in range(4)] for it in subscribers[:4]]
    yield subscribers[4].read()
    subscribers[0].require("UNSUBSCRIBE")
    yield publisher.call("PUBLISH", "news", "last"), publisher.call("PUBLISH", "other", "none")


def publishes_to_itself(clients: Clients) -> Iterator[object]:
    client = clients.new(3)
    client.require("SUBSCRIBE", "own")
    client.send([["MULTI"], ["SET", "key", 1], ["PUBLISH", "own", "text"], ["PING"], ["EXEC"]])
    yield [client.read() for _ in range(6)]


def redirects_invalidations(clients: Clients) -> Iterator[object]:
    reader, (target, number), writer = clients.new(), clients.named("target"), clients.new()
    target.require("SUBSCRIBE", "__redis__:invalidate")
    for mode in ([], ["BCAST", "PREFIX", "cached"]):
        yield reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", number, *mode)
        yield reader.call("CLIENT", "GETREDIR") == number
        reader.require("GET", "cached")
        writer.require("SET", "cached", 1)
        yield target.read()
        reader.require("CLIENT", "TRACKING", "OFF")
    yield reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", JAVASCRIPT_INTEGER_MAX)
    yield reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", 0)
    listener, own_number = clients.named("listener")
    listener.require("CLIENT", "TRACKING", "ON", "REDIRECT", own_number, "BCAST", "PREFIX", "own")
    listener.require("SUBSCRIBE", "__redis__:invalidate")
    writer.require("SET", "own", 1)
    yield listener.read()


def broadcasts_without_a_flush(clients: Clients) -> Iterator[object]:
    writer, readers = clients.new(), [clients.new(3) for _ in range(4)]
    for reader in readers:
        reader.require("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "near")
    writer.require("SET", "near", 1)
    for reader in readers:
        eventually(lambda it=reader: it.call("PING") and it.invalidations, REPLY_WAIT_MAX_S, "it is invalidated")
        yield reader.invalidations[0]


def monitors(clients: Clients) -> Iterator[object]:
    monitor, writers = clients.new(), [clients.new() for _ in range(5)]
    monitor.require("MONITOR")
    for number, writer in enumerate(writers):
        writer.require("SET", "seen", number)
        line: Reply = monitor.read()
        assert isinstance(line, Frame)
        yield as_bytes(line.value).split(b"] ")[1]


SCENARIOS: tuple[Callable[[Clients], Iterator[object]], ...] = (
    lists,
    kills,
    unblocks,
    serves_waiters_in_order,
    publishes,
    publishes_to_itself,
    redirects_invalidations,
    broadcasts_without_a_flush,
    monitors,
)


def observe(scenario: Callable[[Clients], Iterator[object]], ports: Sequence[int]) -> list[str]:
    with Connection(ports[0]) as connection:
        eventually(lambda: len(listed(connection, "id")) == 1, REPLY_WAIT_MAX_S, "earlier clients are gone")
    observed: list[str] = []
    with contextlib.ExitStack() as stack:
        try:
            observed.extend(map(show, scenario(Clients(ports, stack))))
        except (OSError, AssertionError) as error:
            observed.append(repr(error))
    return observed


def compare_connections(programs: Programs, selection: str) -> Result:
    scenarios, failures, executed = [it for it in SCENARIOS if selection in it.__name__], [], 0
    with Node(NodeConfig(redis=programs.valkey)) as valkey:
        references = [observe(it, [valkey.port]) for it in scenarios]
    for route, ports in _routes(programs.velodrome):
        for scenario, expected in zip(scenarios, references, strict=True):
            executed += 1
            if (found := observe(scenario, ports)) != expected:
                difference = f"  expected {expected}\n  found    {found}"
                failures.append(Failure(scenario.__name__, Mode.BARE, "replies", difference, route, "plain", "none"))
    return Result(failures, executed)


def _routes(velodrome: str) -> Iterator[tuple[str, list[int]]]:
    """Each name, and the ports beginning with that of a scenario's first client."""
    for route in ROUTES:
        with start_route(velodrome, route) as node:
            yield route.name, [node.port]
    for count in NODE_COUNTS:
        # With several shards, the first rebalancing of spread primaries would flush the clients' caches.
        with Cluster(velodrome, count, shards=1 if count > 3 else 2) as cluster:
            ports = [node.port for node in cluster.nodes]
            for first in range(count):
                yield f"{first + 1}-of-{count}", ports[first:] + ports[:first]
