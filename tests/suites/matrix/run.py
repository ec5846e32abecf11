"""Runs the cases on one topology, in every cell, and compares each with its reference."""

import dataclasses
import itertools
import random
import time
import traceback
from collections.abc import Iterator

from matrix import accesses
from matrix.clients import Client
from matrix.failures import Aspect, Cell, Failure
from matrix.generate import is_intentional
from matrix.observe import DATABASES, Address, ByKey, Conditions, Observation, list_keys, observe, read_contents
from matrix.table import Case, Instance, Layout, Mode, Reference, instances
from matrix.topologies import Deployment, Programs, Topology, deploy, deploy_reference
from node import CLUSTER_PORT_OFFSET
from resp import OK, Connection, Frame, Reply, error_of, show

PROTOCOLS = (2, 3)
BATCH_LEN_MAX = 2000
REPLICATION_WAIT_MAX_S = 10


@dataclasses.dataclass
class Result:
    failures: list[Failure] = dataclasses.field(default_factory=list)
    executed: int = 0


def run_topology(
    topology: Topology, programs: Programs, cases: list[Case], modes: list[Mode], seed: int | None
) -> Result:
    """With a seed, each mode runs in only one protocol, and through only two of a cluster's clients."""
    rng = None if seed is None else random.Random(f"{seed} {topology.name}")
    result = Result()
    with deploy(topology, programs) as deployment:
        for reference in Reference:
            chosen = [case for case in cases if case.reference is reference]
            if not chosen:
                continue
            with deploy_reference(reference, programs) as oracle:
                comparison = Comparison(topology, deployment, oracle, result, rng)
                try:
                    comparison.run(instances(chosen, deployment.owner, deployment.owners), modes)
                except (OSError, AssertionError) as error:
                    raise AssertionError(f"{traceback.format_exc()}{deployment.server_logs()}") from error
    return result


class Comparison:
    """Compares a deployment under test with one reference server."""

    def __init__(
        self, topology: Topology, deployment: Deployment, oracle: Deployment, result: Result, rng: random.Random | None
    ) -> None:
        self._rng = rng
        self._topology = topology
        self._deployment = deployment
        self._oracle = oracle
        self._result = result
        kinds = (False, True) if topology.nodes > 1 else (False,)
        self._clients = [Client(node, cluster) for cluster in kinds for node in range(topology.nodes)]

    def run(self, all_instances: list[Instance], modes: list[Mode]) -> None:
        for client in self._clients:
            self._compare_getkeys(client, [it for it in all_instances if it.layout is Layout.TAGGED])
        for conditions in self._conditions(modes):
            for batch in _batches([it for it in all_instances if self._applies(it.case, conditions.mode)]):
                expected = observe(self._oracle, batch, Client(), conditions)
                if conditions.mode is Mode.BARE and not conditions.full:
                    _check_marks(expected)
                for client in self._chosen_clients():
                    self._compare_batch(batch, client, conditions, expected)
        if self._topology.compares_accesses:
            self._compare_accesses(all_instances, modes)

    def _chosen_clients(self) -> list[Client]:
        """A sample always has a plain client of a node that is not the sole primary."""
        if self._rng is None or self._topology.nodes == 1:
            return self._clients
        primary = self._deployment.ports.index(self._deployment.cluster_port_of(0) - CLUSTER_PORT_OFFSET)
        forwarded = self._rng.choice([it for it in self._clients if not it.cluster and it.node != primary])
        return [forwarded, self._rng.choice([it for it in self._clients if it.cluster or it.node == primary])]

    def _compare_accesses(self, chosen: list[Instance], modes: list[Mode]) -> None:
        if self._topology.nodes > 1:
            # Keys with a hash tag take the same path as on one node.
            chosen = [it for it in chosen if it.layout is Layout.UNTAGGED]
        differences = accesses.differences(self._deployment, self._oracle, chosen, modes)
        for mode, instance, request, found, expected in differences:
            cell = Cell(self._topology.name, Client().kind, 0, mode, 2)
            self._fail(cell, instance, Aspect.ACCESS, str(request), found, expected, request.command)

    def _conditions(self, modes: list[Mode]) -> Iterator[Conditions]:
        pairs = list(itertools.product(modes, PROTOCOLS))
        if self._rng:
            pairs = list(zip(modes, itertools.cycle(self._rng.sample(PROTOCOLS, len(PROTOCOLS)))))
        for mode, protocol in pairs:
            yield Conditions(mode, protocol, self._topology.full)
        if self._topology.filters_events and Mode.PIPELINED in modes:
            # Enabling notifications changes the code path, so "" covers the default one.
            for events in ("", "Kg", "E$", "Kl", "Es", "Kh", "Ez", "Kt"):
                yield Conditions(Mode.PIPELINED, 2, self._topology.full, events)

    def _applies(self, case: Case, mode: Mode) -> bool:
        # Over maxmemory, Redis 7.0 queues no command at all. Redis 8 does, so it cannot be the reference.
        is_newer = case.reference in (Reference.REDIS_8, Reference.VALKEY)
        lacks_reference = self._topology.full and mode is Mode.MULTI and is_newer
        return mode in case.modes and not lacks_reference

    def _compare_getkeys(self, client: Client, chosen: list[Instance]) -> None:
        cell = Cell(self._topology.name, client.kind, client.node, Mode.BARE, 2)
        queries = [
            (instance, request, ("COMMAND", subcommand, *words))
            for instance in chosen
            for request, words in zip(instance.case.requests, instance.requests, strict=True)
            for subcommand in ("GETKEYS", "GETKEYSANDFLAGS")
            if "!" not in request.marks and not instance.case.generated
            # Where Valkey's key flags differ, ours are those of Redis.
            if subcommand == "GETKEYS" or instance.case.reference is not Reference.VALKEY
        ]
        requests = [words for *_, words in queries]
        with Connection(client.port(self._deployment)) as ours, Connection(self._oracle.ports[0]) as theirs:
            replies = zip(queries, ours.pipeline(requests), theirs.pipeline(requests), strict=True)
        for (instance, request, words), found, expected in replies:
            if found != expected:
                subject = f"COMMAND {words[1]!s} {request}"
                self._fail(cell, instance, Aspect.GETKEYS, subject, found, expected, request.command)

    def _compare_batch(
        self, batch: list[Instance], client: Client, conditions: Conditions, expected: Observation
    ) -> None:
        cell = Cell(self._topology.name, client.kind, client.node, conditions.mode, conditions.protocol)
        by_prefix = {instance.prefix: instance for instance in batch}
        if client.cluster:
            # Without a hash tag, a cluster client would send each request to another node.
            batch = [it for it in batch if it.layout is Layout.TAGGED or _is_one_request(it)]
            if not batch:
                return
        found = observe(self._deployment, batch, client, conditions)
        self._result.executed += len(batch)
        # Report each case once: after a wrong reply, different contents are expected.
        reported = set(by_prefix.values()) - set(batch)
        for instance in batch:
            if not self._replies_agree(cell, instance, found.replies[instance], expected.replies[instance]):
                reported.add(instance)

        def compare(aspect: Aspect, ours: ByKey, theirs: ByKey, reported: set[Instance]) -> None:
            for address in _differing(ours, theirs):
                instance = by_prefix.get(address[1].partition(b":")[0] + b":", batch[0])
                if instance not in reported:
                    reported.add(instance)
                    subject = f"{show(address[1])} in {show(address[0])}"
                    self._fail(cell, instance, aspect, subject, ours.get(address), theirs.get(address))

        compare(Aspect.CONTENTS, found.contents, expected.contents, reported)
        compare(Aspect.NOTIFICATIONS, found.notifications, expected.notifications, reported)
        if self._topology.nodes > 1:
            for port in self._deployment.ports:
                primary = _with_coarse_expiry(found.contents)
                # After one replica failure the run has failed anyway, so do not wait long for the rest.
                has_failed = any(it.aspect is Aspect.REPLICA for it in self._result.failures)
                wait_s = REPLICATION_WAIT_MAX_S / (200 if has_failed else 1)
                compare(Aspect.REPLICA, _read_replica(port, batch, primary, wait_s), primary, set())
        if self._topology.has_aof:
            self._deployment.restart()
            with Connection(self._deployment.ports[0]) as connection:
                recovered = read_contents(connection, list_keys(connection), batch)
            compare(Aspect.RESTART, recovered, found.contents, set())

    def _replies_agree(self, cell: Cell, instance: Instance, found: list[Reply], expected: list[Reply]) -> bool:
        if found == expected:
            return True
        differing = [it for it in zip(instance.case.requests, found, expected, strict=True) if it[1] != it[2]]
        # Report a rejection first, as it explains the other differences. EXECABORT only refers to one.
        request, ours, theirs = min(differing, key=lambda it: not error_of(it[1]) or _is_error(it[1], b"EXECABORT"))
        # As in Redis Cluster.
        may_be_rejected = cell.client == "cluster" and instance.layout is Layout.UNTAGGED
        is_excused = instance.case.generated and is_intentional(request, ours, theirs)
        # Cluster clients send FUNCTION DELETE to every node, so a repeat must succeed after the first has deleted it.
        is_repeated = cell.client == "cluster" and ours == OK and _is_error(theirs, b"ERR Library not found")
        is_excused |= is_repeated
        if not (is_excused or may_be_rejected and _is_error(ours, b"CROSSSLOT")):
            self._fail(cell, instance, Aspect.REPLY, str(request), ours, theirs, request.command)
        return False

    def _fail(
        self,
        cell: Cell,
        instance: Instance,
        aspect: Aspect,
        subject: str,
        found: object,
        expected: object,
        command: str | None = None,
    ) -> None:
        case = instance.case
        subject, *shown = (it.replace(instance.prefix.decode(), "$") for it in (subject, show(found), show(expected)))
        command = command or case.requests[0].command
        self._result.failures.append(
            Failure(cell, instance.layout, aspect, command, f"{case.origin}: {case}", subject, *shown)
        )


def _batches(chosen: list[Instance]) -> Iterator[list[Instance]]:
    together = [it for it in chosen if not it.case.isolated]
    yield from (together[start : start + BATCH_LEN_MAX] for start in range(0, len(together), BATCH_LEN_MAX))
    yield from ([it] for it in chosen if it.case.isolated)


def _is_one_request(instance: Instance) -> bool:
    return len(instance.requests) == 1 and not instance.case.isolated


def _is_error(reply: Reply, *prefixes: bytes) -> bool:
    return (error_of(reply) or b"").startswith(prefixes)


def _check_marks(reference: Observation) -> None:
    """Checks the `!` marks against the reference, because a request that fails by accident tests nothing."""
    wrong = {
        f"{instance.case.origin}: the reference replies to {request} with {show(reply)}"
        for instance, replies in reference.replies.items()
        for request, reply in zip(instance.case.requests, replies, strict=True)
        if ("!" in request.marks) != bool(error_of(reply) or reply == Frame(b"+", b"-")) and not instance.case.generated
    }
    assert not wrong, "\n".join(sorted(wrong))


def _differing(ours: ByKey, theirs: ByKey) -> list[Address]:
    return sorted((it for it in ours.keys() | theirs.keys() if ours.get(it) != theirs.get(it)), key=repr)


def _with_coarse_expiry(contents: ByKey) -> ByKey:
    """Nodes send each other TTLs rather than times, so a replica's expiry time is off by the delay."""
    return {
        address: [kind, round(expiry_ms, -6) if isinstance(expiry_ms, int) and expiry_ms > 0 else expiry_ms, *rest]
        for address, (kind, expiry_ms, *rest) in contents.items()
    }


def _read_replica(port: int, batch: list[Instance], primary: ByKey, wait_s: float) -> ByKey:
    """The contents of a node's local replicas, once they have caught up with their primaries."""
    pending: list[Address] = [*{*primary, *((DATABASES[0], key) for it in batch for key in it.keys)}]
    contents: ByKey = {}
    deadline = time.monotonic() + wait_s
    with Connection(port) as connection:
        connection.require("READONLY")
        while pending:
            for address in pending:
                contents.pop(address, None)
            contents |= _with_coarse_expiry(read_contents(connection, pending, batch))
            pending = _differing(contents, primary) if time.monotonic() < deadline else []
    return contents
