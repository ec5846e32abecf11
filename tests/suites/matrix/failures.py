"""The differences found in a run, and the list of known failures."""

import collections
import dataclasses
import enum
import fnmatch
from collections.abc import Iterator

from matrix.table import DIRECTORY, lines_of

SHOWN_LEN_MAX = 400


class Aspect(enum.StrEnum):
    REPLY = "reply"
    CONTENTS = "contents"
    NOTIFICATIONS = "notifications"
    GETKEYS = "getkeys"
    REPLICA = "replica"
    RESTART = "restart"
    ACCESS = "access"


@dataclasses.dataclass(frozen=True)
class Cell:
    """One combination of the matrix's dimensions."""

    topology: str
    client: str
    node: int
    mode: str
    protocol: int


@dataclasses.dataclass(frozen=True)
class Failure:
    cell: Cell
    layout: str
    aspect: Aspect
    command: str
    case: str
    # The request or key that differs.
    subject: str
    found: str
    expected: str


@dataclasses.dataclass(frozen=True)
class KnownFailure:
    """One command of one line of known_failures.txt. The fields are glob patterns."""

    line: int
    topologies: tuple[str, ...]
    modes: tuple[str, ...]
    layout: str
    aspect: str
    command: str
    found: str
    expected: str

    def covers(self, failure: Failure) -> bool:
        return (
            any(fnmatch.fnmatchcase(failure.cell.topology, it) for it in self.topologies)
            and any(fnmatch.fnmatchcase(failure.cell.mode, it) for it in self.modes)
            and fnmatch.fnmatchcase(failure.layout, self.layout)
            and failure.aspect == self.aspect
            and fnmatch.fnmatchcase(failure.command, self.command)
            and fnmatch.fnmatchcase(failure.found, self.found)
            and fnmatch.fnmatchcase(failure.expected, self.expected)
        )


def read_known_failures() -> list[KnownFailure]:
    known = []
    for number, line in lines_of(DIRECTORY / "known_failures.txt"):
        topologies, modes, layout, aspect, found, expected, commands = map(str.strip, line.split(" | "))
        where = tuple(topologies.split()), tuple(modes.split())
        known += [
            KnownFailure(number, *where, layout, Aspect(aspect), command, found, expected)
            for command in commands.split()
        ]
    return known


def describe(failures: list[Failure]) -> Iterator[str]:
    """One paragraph for each case and aspect, however many cells it fails in."""
    groups = collections.defaultdict(list)
    for failure in failures:
        groups[failure.case, failure.aspect, failure.command, failure.found[:12]].append(failure)
    for _, group in sorted(groups.items()):
        first = group[0]
        dimensions = [
            {it.cell.topology for it in group},
            {f"{it.cell.client}@{it.cell.node + 1}" for it in group},
            {it.cell.mode for it in group},
            {f"RESP{it.cell.protocol}" for it in group},
            {it.layout for it in group},
        ]
        found, expected = _from_first_difference(first.found, first.expected)
        yield (
            f"FAILED {first.case[:SHOWN_LEN_MAX]}\n"
            f"    in       {' | '.join(' '.join(sorted(it)) for it in dimensions)}\n"
            f"    {first.aspect} of {first.subject[:SHOWN_LEN_MAX]}\n"
            f"    found    {found}\n"
            f"    expected {expected}"
        )


def _from_first_difference(found: str, expected: str) -> tuple[str, str]:
    pairs = enumerate(zip(found, expected, strict=False))
    same = next((at for at, (ours, theirs) in pairs if ours != theirs), min(len(found), len(expected)))
    start = max(0, same - SHOWN_LEN_MAX // 2)
    cut = "…" if start else ""
    return cut + found[start : start + SHOWN_LEN_MAX], cut + expected[start : start + SHOWN_LEN_MAX]
