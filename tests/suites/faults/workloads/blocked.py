"""Clients that stay blocked for a whole round. Each must eventually be served or receive an error."""

import dataclasses
import time
from collections.abc import Iterator

from faults.client import Connection
from faults.load import Load
from faults.workloads.session import Query, Violation
from node import ServerProcess

CLIENTS = 12
WAKE_S_MAX = 10


@dataclasses.dataclass(frozen=True)
class BlockedClient:
    connection: Connection
    key: str
    is_list: bool
    node: int
    process: ServerProcess


class BlockedClients:
    def __init__(self, load: Load) -> None:
        self._clients = []
        for number in range(CLIENTS):
            node, key = load.nodes[number % len(load.nodes)], f"{load.name}:blocked{number}"
            is_list = number < CLIENTS // 2
            connection = Connection(load.cluster.address(node), WAKE_S_MAX)
            connection.send(("BLPOP", key, 0) if is_list else ("XREAD", "BLOCK", 0, "STREAMS", key, 0))
            self._clients.append(BlockedClient(connection, key, is_list, node, load.cluster.processes[node]))

    def violations(self, query: Query) -> Iterator[Violation]:
        for client in self._clients:
            query(*(("RPUSH", client.key, "wake") if client.is_list else ("XADD", client.key, "*", "wake", 1)))
        deadline_s = time.monotonic() + WAKE_S_MAX
        for client in self._clients:
            client.connection.socket.settimeout(max(0.1, deadline_s - time.monotonic()))
            try:
                # A node that shuts down unblocks its clients with nil.
                if client.connection.read() is None and client.process.is_running():
                    yield "a blocking command without timeout returned nil", f"{client.key} at node {client.node}"
            except TimeoutError:
                yield "a blocked client was not woken", f"{client.key} at node {client.node}"
            except OSError:
                # Its node has exited.
                continue

    def close(self) -> None:
        for client in self._clients:
            client.connection.close()
