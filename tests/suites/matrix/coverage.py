"""Checks the cases against the node's command table, so that every command and option is covered."""

import collections
from collections.abc import Iterator

from matrix.table import Case, Reference, Request, fixtures
from matrix.topologies import Deployment
from resp import Connection, Reply, as_bytes, as_list, as_map


def gaps(node: Deployment, redis7: Deployment, redis8: Deployment, cases: list[Case]) -> Iterator[str]:
    """Describes each command or option that the cases do not cover."""
    ours = _syntax(node)
    in_redis = _syntax(redis7).keys() | _syntax(redis8).keys()
    uses = collections.defaultdict(list)
    for case in cases:
        for request in case.requests:
            if "!" not in request.marks or case.rejected:
                uses[request.command].append((case, request))
    for command, (options, has_keys) in sorted(ours.items()):
        if command not in uses:
            yield f"{command} has no request that succeeds"
            continue
        # A standalone Redis rejects the commands of Redis Cluster.
        is_comparable = command in in_redis and not command.startswith(("cluster|", "asking", "readonly", "readwrite"))
        if is_comparable and all(case.reference is Reference.SINGLE_SHARD for case, _ in uses[command]):
            yield f"{command} is not compared with Redis"
        for option in sorted(options):
            if not any(option in _words(request) for _, request in uses[command]):
                yield f"{command} has no request with {option.decode()} that succeeds"
        if has_keys and not any(set(it.keys) & fixtures().keys() for _, it in uses[command]):
            yield f"{command} has no request on a key with data"


def _words(request: Request) -> list[bytes]:
    return [word.upper() for word in request.words[1 + request.command.count("|") :]]


def _syntax(server: Deployment) -> dict[str, tuple[set[bytes], bool]]:
    """The options of each command and sub-command, and whether it takes keys."""
    syntax = {}
    with Connection(server.ports[0]) as connection:
        pending = list(as_map(connection.require("COMMAND", "DOCS")).items())
    while pending:
        name, reply = pending.pop()
        docs = as_map(reply)
        if b"subcommands" in docs:
            pending += as_map(docs[b"subcommands"]).items()
            continue
        arguments = list(_arguments(docs))
        options = {as_bytes(it[b"token"]).upper() for it in arguments if b"token" in it}
        syntax[name.decode()] = options, any(it[b"type"] == b"key" for it in arguments)
    return syntax


def _arguments(owner: dict[bytes, Reply]) -> Iterator[dict[bytes, Reply]]:
    for argument in map(as_map, as_list(owner.get(b"arguments", []))):
        yield argument
        yield from _arguments(argument)
