"""Compares what each node's replicas hold with what the primaries do."""

from collections.abc import Iterator
from typing import Any

from client import Connection, Refused
from load import Load
from workloads.session import Violation, Words, insist

CATCH_UP_S_MAX = 20


def differing_replicas(load: Load, readers: list[Words]) -> Iterator[Violation]:
    """Needs `--read-preference nearest`, with which READONLY reads the node's own replica."""
    expected = {tuple(request): _comparable(request, insist(load, *request)) for request in readers}
    for node in load.cluster.alive():
        differing = list(expected)

        def has_caught_up(node: int = node, differing: list[tuple[Any, ...]] = differing) -> bool:
            with Connection(load.cluster.address(node), 30) as connection:
                connection.call("READONLY")
                connection.send(*differing)
                differing[:] = [it for it in differing if _comparable(it, connection.read()) != expected[it]]
            return not differing

        load.cluster.wait_until(has_caught_up, CATCH_UP_S_MAX)
        for request in differing:
            yield "replica differs", f"{' '.join(map(str, request))} at node {node}"


def _comparable(request: Words, reply: Any) -> Any:
    """Each node has its own order for the fields of a large hash."""
    if request[0] == "HGETALL" and not isinstance(reply, Refused):
        return dict(zip(reply[::2], reply[1::2], strict=True))
    return reply
