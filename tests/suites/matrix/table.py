"""The table of cases: reads `cases/*.txt` and `fixtures.txt`, and gives their keys names.

A case is a line of requests, separated by ` ; ` and quoted as in a shell. `$name` is a key private to the
case; if `fixtures.txt` has that name, the key starts with that data. A mark before a request changes what is
expected:

    !   it fails; any other request must succeed on the reference
    ?   only the type of its reply is compared, as it describes the server or the current time
    ~   it has no reply
    &   the second of two: another connection sends it while the first is blocked

A line in brackets sets options for the cases below it:

    reference=NAME   what the node is compared with, if not redis7: see `Reference`
    modes=A,B        the only modes in which these requests can be sent
    session          it changes its connection, so it gets a new one
    isolated         it reads or changes all keys, so no other case's keys exist meanwhile
    rejected         it cannot succeed here, or would stop the node: its error reply counts as coverage
"""

import binascii
import dataclasses
import enum
import functools
import hashlib
import itertools
import pathlib
import re
import shlex
from collections.abc import Callable, Iterator

DIRECTORY = pathlib.Path(__file__).parent
PLACEHOLDER = re.compile(rb"\$([a-z]\w*)")
SLOTS = 16384
CONTAINERS = {"acl", "client", "cluster", "command", "config", "function", "latency", "memory", "object", "pubsub"}
CONTAINERS |= {"commandlog", "export", "json.debug", "module", "script", "sentinel", "slowlog", "xgroup", "xinfo"}


class Mode(enum.StrEnum):
    BARE = "bare"
    PIPELINED = "pipelined"
    MULTI = "multi"
    SCRIPT = "script"


class Layout(enum.StrEnum):
    # All keys of a case have the same hash tag.
    TAGGED = "tagged"
    # No key has one, and the first two belong to different shards or nodes, if there are several.
    UNTAGGED = "untagged"


class Reference(enum.StrEnum):
    REDIS_7 = "redis7"
    # For what Redis 7.0 lacks.
    REDIS_8 = "redis8"
    # For what only Valkey has.
    VALKEY = "valkey"
    # For what no reference has: a standalone node with one shard. `clients.recordings` compares that with the
    # modules of Redis.
    SINGLE_SHARD = "single-shard"


@dataclasses.dataclass(frozen=True)
class Request:
    words: tuple[bytes, ...]
    marks: str = ""

    @functools.cached_property
    def command(self) -> str:
        """The name in the command table, such as `get` or `xgroup|create`."""
        words = [word.decode("latin-1").lower() for word in self.words[:2]]
        return "|".join(words) if words[0] in CONTAINERS else words[0]

    @functools.cached_property
    def keys(self) -> list[bytes]:
        return [word[1:] for word in self.words if PLACEHOLDER.fullmatch(word)]

    def __str__(self) -> str:
        words = [repr(word)[2:-1] for word in self.words]
        return " ".join(word if word and " " not in word else f'"{word}"' for word in words)


@dataclasses.dataclass(frozen=True)
class Case:
    origin: str
    requests: tuple[Request, ...]
    reference: Reference = Reference.REDIS_7
    modes: frozenset[Mode] = frozenset(Mode)
    session: bool = False
    isolated: bool = False
    rejected: bool = False
    # Randomly generated, so it may hit an intentional difference from differences.txt.
    generated: bool = False

    @functools.cached_property
    def setup(self) -> list[Request]:
        names = dict.fromkeys(
            name for request in self.requests for word in request.words for name in PLACEHOLDER.findall(word)
        )
        return [request for name in names for request in fixtures().get(name, ())]

    @functools.cached_property
    def keys(self) -> list[bytes]:
        return list(dict.fromkeys(key for it in (*self.requests, *self.setup) for key in it.keys))

    def __str__(self) -> str:
        return " ; ".join(map(str, self.requests))


class Instance:
    """A case whose keys have names: all begin with `prefix`, and the first ends with `suffix`."""

    def __init__(self, case: Case, layout: Layout, prefix: bytes, suffix: bytes = b"") -> None:
        self.case = case
        self.layout = layout
        self.prefix = prefix
        self._suffix = suffix
        self.keys = [self.name(key) for key in case.keys]
        self.setup = [self._named(request) for request in case.setup]
        self.requests = [self._named(request) for request in case.requests]

    def name(self, placeholder: bytes) -> bytes:
        return self.prefix + placeholder + (self._suffix if [placeholder] == self.case.keys[:1] else b"")

    def _named(self, request: Request) -> tuple[bytes, ...]:
        return tuple(PLACEHOLDER.sub(lambda it: self.name(it[1]), word) for word in request.words)


def instances(cases: list[Case], owner: Callable[[int], int], owners: int) -> list[Instance]:
    """Each case with a hash tag, and without one if it has several keys. `owner` maps slots."""
    found = []
    for case in cases:
        # Hash the text, so that a case's keys do not depend on which other cases run.
        stem = hashlib.sha1(f"{case.origin.partition(':')[0]} {case}".encode()).hexdigest()[:12].encode()
        found.append(Instance(case, Layout.TAGGED, b"{%b}:" % stem))
        if len(case.keys) > 1:
            first, second = (b"%b:%b" % (stem, key) for key in case.keys[:2])
            suffixes = (b".%d" % number for number in range(SLOTS))
            suffix = next(it for it in suffixes if owners == 1 or owner(slot_of(first + it)) != owner(slot_of(second)))
            found.append(Instance(case, Layout.UNTAGGED, stem + b":", suffix))
    assert len({it.prefix for it in found}) == len(found), "a case appears twice in the table"
    return found


def slot_of(key: bytes) -> int:
    tag = re.match(rb"[^{]*\{([^}]+)\}", key)
    return binascii.crc_hqx(tag[1] if tag else key, 0) % SLOTS


def read_cases(directory: pathlib.Path = DIRECTORY / "cases", pattern: str = "*.txt") -> list[Case]:
    cases = []
    for path in sorted(directory.glob(pattern)):
        section = Case("", ())
        for number, line in lines_of(path):
            if line.startswith("["):
                section = _section(line)
            else:
                origin = f"{path.name}:{number}"
                cases.append(dataclasses.replace(section, origin=origin, requests=_requests(line)))
    return cases


@functools.cache
def fixtures() -> dict[bytes, tuple[Request, ...]]:
    rows = (line.split(": ", 1) for _, line in lines_of(DIRECTORY / "fixtures.txt"))
    return {name.encode(): _requests(text) for name, text in rows}


def lines_of(path: pathlib.Path) -> Iterator[tuple[int, str]]:
    """Numbered lines without comments. An indented line continues the one before it."""
    lines = path.read_text().splitlines()
    for index, line in enumerate(lines):
        if line and line[0] not in "# ":
            more = itertools.takewhile(lambda it: it.startswith(" "), lines[index + 1 :])
            yield index + 1, " ".join([line, *map(str.strip, more)])


def _section(line: str) -> Case:
    options = dict(option.partition("=")[::2] for option in line.strip("[]").split())
    unknown = options.keys() - {"reference", "modes", "session", "isolated", "rejected"}
    assert not unknown, f"unknown options in {line}"
    return Case(
        origin="",
        requests=(),
        reference=Reference(options.get("reference", Reference.REDIS_7)),
        modes=frozenset(map(Mode, options.get("modes", ",".join(Mode)).split(","))),
        session="session" in options,
        isolated="isolated" in options,
        rejected="rejected" in options,
    )


def _requests(line: str) -> tuple[Request, ...]:
    requests = []
    for text in line.split(" ; "):
        unmarked = text.lstrip("!?~&")
        requests.append(Request(words_of(unmarked), text.removesuffix(unmarked)))
    return tuple(requests)


def words_of(text: str) -> tuple[bytes, ...]:
    return tuple(word for token in shlex.split(text) for word in _expanded(token))


def _expanded(token: str) -> list[bytes]:
    """`<x*70>` is 70 times x, `<300:a#,b#>` is a0 b0 … a299 b299, and `\\xff` is that byte."""
    if series := re.fullmatch(r"<(\d+):(.+)>", token):
        parts = series[2].split(",")
        numbers = range(int(series[1]))
        return [it.replace("#", str(number)).encode() for number in numbers for it in parts]
    if dump := re.fullmatch(r"<(\w+)-dump>", token):
        dumps = dict(line.split(": ") for _, line in lines_of(DIRECTORY / "dumps.txt"))
        return [bytes.fromhex(dumps[dump[1]])]
    if repeated := re.fullmatch(r"<(.)\*(\d+)>", token):
        return [repeated[1].encode() * int(repeated[2])]
    return [token.encode().decode("unicode_escape").encode("latin-1")]
