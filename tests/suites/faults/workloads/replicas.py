"""Checks that each node's replicas converge to their primaries."""

from collections.abc import Iterator
from typing import Any

from faults.client import Connection, ErrorReply
from faults.load import Load
from faults.workloads.session import Violation, Words, call_with_retry

CATCH_UP_S_MAX = 20


def differing_replicas(load: Load, read_requests: list[Words]) -> Iterator[Violation]:
    """Needs `--read-preference nearest`, with which READONLY reads the node's own replica."""
    expected = {tuple(request): _comparable(request, call_with_retry(load, *request)) for request in read_requests}
    for node in load.cluster.running():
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
    """The field order of a large hash differs between nodes."""
    if request[0] == "HGETALL" and not isinstance(reply, ErrorReply):
        return dict(zip(reply[::2], reply[1::2], strict=True))
    return reply
