"""What is sent on every route, and what its record is compared with."""

import collections
import contextlib
import dataclasses
import json
import pathlib
import re
from collections.abc import Iterator, Sequence

from harness import equal
from matrix.table import Case, Instance, Layout, Mode, instances, read_cases, slot_of
from matrix.topologies import Deployment, Programs
from node import Cluster, Node, NodeConfig
from resp import Connection, Reply, as_list, elements_of, error_of, show
from routes import sessions
from routes.probe import Probe, Record, Section, Trial, polled_commands
from routes.servers import ROUTES, SINGLE_SHARD, Entrance, Setup, await_rebalancing, start_cluster, start_route

CASES = pathlib.Path(__file__).parent / "cases"
MODES = (Mode.BARE, Mode.MULTI, Mode.SCRIPT)
BATCH_LEN_MAX = 64
# Redis has no audit log, so its statistics say how many records of these commands are due.
AUDITED = ("acl|setuser", "acl|deluser", "config|set", "flushall", "flushdb", "swapdb", "client|kill", "restore")
# What follows an error's code, up to the next element of its array.
ERROR_TEXT = re.compile(r"(?:(?<=-ERR)|(?<=-NOPERM)|(?<=-WRONGPASS)) (?:(?!, [-+\d']).)*")
# Each server has its own rules for redacting these.
SECRET_ARGUMENTS = re.compile(r"(?:(?<='SETUSER')|(?<='DELUSER')|(?<='CONFIG', 'SET'))[^\]]*")
# Each function returns how often the library's functions have been called, which no rollback undoes.
LIBRARY = """#!lua name=counting
local calls = 0
local function register(name, body)
  redis.register_function(name, function(keys, args) calls = calls + 1 body(keys, args) return calls end)
end
register('read_then', function(keys, args) redis.call('get', keys[1]) redis.call(unpack(args)) end)
register('write_then', function(keys, args) redis.call('incr', keys[1]) redis.call(unpack(args)) end)
register('publish_then', function(keys, args) redis.call('publish', args[1], 'text') redis.call(unpack(args, 2)) end)
"""
MATRIX = Section("matrix")
SESSIONS = Section("random", library=sessions.LIBRARY)
# Each has its cases in `cases/NAME.txt`, and its records must be those of Redis or Valkey.
SECTIONS = (
    Section("audit"),
    Section("denials", rules=["~*:string*", "~*:number*", "%R~*:list*", "-hset", "-flushall", "resetchannels"]),
    # Redis 8.8, unlike 7.0, does not check keys again at EXEC.
    Section("revocation", rules=["~*:*"], references=["valkey"]),
    Section("scripts", library=LIBRARY),
    Section("session"),
    # Separately, because one threshold could turn on the timing that the other needs.
    Section("latency", thresholds={"latency-monitor-threshold": 1}),
    Section("slow_log", thresholds={"slowlog-log-slower-than": 1000}),
)
NOT_IN_MULTI = b"ERR Command not allowed inside a transaction"
# Each must reply in MULTI as it does outside; one that fails may be refused instead. None changes the cluster.
CLUSTER_REQUESTS = (
    "STATUS", "MYID", "KEYSLOT key", "LOCATE key", "SLOTS", "COUNTKEYSINSLOT 1", "GETKEYSINSLOT 1 1", "FAILOVER none",
    "FORGET none", "LEAVE none DRYRUN", "STAY none", "REPLICAS none", "CALL * SLOWLOG GET 0",
)  # fmt: skip


@dataclasses.dataclass(frozen=True)
class Failure:
    case: str
    mode: Mode
    aspect: str
    difference: str
    route: str
    setup: str
    keys: str


@dataclasses.dataclass
class Result:
    failures: list[Failure] = dataclasses.field(default_factory=list)
    executed: int = 0


@dataclasses.dataclass(frozen=True)
class Run:
    setup: Setup
    # Without one, the routes of a standalone node are compared.
    entrance: Entrance | None
    sections: list[str]

    def __str__(self) -> str:
        return f"{self.setup.name}, {self.entrance.name if self.entrance else 'standalone'}"


def compare(programs: Programs, run: Run, selection: str, seed: int) -> Result:
    """Runs the cases that contain `selection`."""
    with contextlib.ExitStack() as stack:
        comparison = Comparison(programs, run, stack)
        failures = [it for s in SECTIONS if s.name in run.sections for it in comparison.compare_section(s, selection)]
        if SESSIONS.name in run.sections:
            failures += comparison.compare_cases(SESSIONS, sessions.generate(seed), list(Mode), selection)
        if MATRIX.name in run.sections:
            failures += comparison.compare_cases(MATRIX, read_cases(), MODES, selection)
        return Result(failures, comparison.executed)


class Comparison:
    """Runs sections on every route in one setup."""

    def __init__(self, programs: Programs, run: Run, stack: contextlib.ExitStack) -> None:
        self.executed = 0
        self._setup = setup = run.setup
        routes = [SINGLE_SHARD] if run.entrance else ROUTES
        nodes = {route.name: stack.enter_context(start_route(programs.velodrome, route)) for route in routes}
        members = [nodes[routes[-1].name]]
        if run.entrance:
            cluster = stack.enter_context(start_cluster(programs.velodrome, run.entrance))
            members, nodes[run.entrance.name] = cluster.nodes, cluster[run.entrance.index]
            primary = cluster.status()["primary"]
            if primary is None:
                await_rebalancing(cluster)
            stack.callback(lambda: equal(cluster.status()["primary"], primary, "the primary at the end"))
        self._sharded = Deployment(members)
        sentinels = self._sharded.sentinels
        self._probes = {
            name: Probe(node, setup, sentinels, stack, [it for it in members if node in members and it is not node])
            for name, node in nodes.items()
        }
        self._references = {
            name: Probe(stack.enter_context(Node(NodeConfig(redis=getattr(programs, name)))), setup, sentinels, stack)
            for name in ("redis8", "valkey")
        }

    def compare_cases(
        self, section: Section, cases: list[Case], modes: Sequence[Mode], selection: str
    ) -> Iterator[Failure]:
        """Compares cases with the single-shard node."""
        cases = [case for case in cases if _is_selected(case, selection)]
        placed = instances(cases, self._sharded.owner, self._sharded.owners)
        for mode in modes:
            for batch in _batches([it for it in placed if mode in it.case.modes]):
                self.executed += len(batch)
                yield from self._bisect(Trial(batch, mode, section))

    def _bisect(self, trial: Trial) -> list[Failure]:
        """Narrows a difference down to single cases, if they show it without the rest of their batch."""
        records = {route: probe.run(trial) for route, probe in self._probes.items()}
        expected = records[SINGLE_SHARD.name]
        failures = [it for route in records for it in self._failures(trial, route, records[route], [expected])]
        if not failures or len(trial.batch) == 1:
            return failures
        middle = len(trial.batch) // 2
        halves = (trial.batch[:middle], trial.batch[middle:])
        return [it for half in halves for it in self._bisect(Trial(half, trial.mode, trial.section))] or failures

    def compare_section(self, section: Section, selection: str) -> Iterator[Failure]:
        references = [self._references[name] for name in section.references]
        for case in read_cases(CASES, f"{section.name}.txt"):
            for mode in (it for it in MODES if it in case.modes and _is_selected(case, selection)):
                trials = [Trial([it], mode, section) for it in self._placements(case)]
                self.executed += len(trials)
                expected = [_with_audit_log(_portable(it, trials[0]), it.user(trials[0])) for it in references]
                for route, probe in self._probes.items():
                    for trial in trials[:1] if route == SINGLE_SHARD.name else trials:
                        yield from self._failures(trial, route, _portable(probe, trial), expected)

    def _placements(self, case: Case) -> Iterator[Instance]:
        """The case with all keys on the client's shard, with all on another, and with keys on several."""
        prefixes = [b"{%d}:" % number for number in range(100)]
        for shard in (0, 1) if case.keys else (0,):
            yield Instance(case, Layout.TAGGED, next(it for it in prefixes if self._shard(it) == shard))
        placed = instances([case], self._sharded.owner, self._sharded.owners)
        yield from (it for it in placed if it.layout is Layout.UNTAGGED)

    def _shard(self, key: bytes) -> int:
        return self._sharded.owner(slot_of(key))

    def _failures(self, trial: Trial, route: str, found: Record, expected: list[Record]) -> Iterator[Failure]:
        first = trial.batch[0]
        shards = set(map(self._shard, first.keys))
        keys = "none" if not shards else "spread" if len(shards) > 1 else "local" if shards == {0} else "remote"
        for aspect, lines in found.items():
            if all(lines != it[aspect] for it in expected):
                differences = (_difference(lines, it[aspect]) for it in expected)
                difference = _with_placeholders([min(differences, key=len)], trial)[0]
                yield Failure(str(trial), trial.mode, aspect, difference, route, self._setup.name, keys)


def run_cluster_commands(velodrome: str, selection: str) -> Result:
    requests = [request for it in CLUSTER_REQUESTS if selection in (request := f"CLUSTER {it}")]
    failures = []
    with contextlib.ExitStack() as stack:
        nodes = {route.name: stack.enter_context(start_route(velodrome, route)) for route in ROUTES}
        nodes["cluster"] = stack.enter_context(Cluster(velodrome))[0]
        for route, node in nodes.items():
            connection = stack.enter_context(Connection(node.port))
            for request in requests:
                bare, _, queued, result = connection.pipeline([request.split(), ["MULTI"], request.split(), ["EXEC"]])
                expected, found = _stable(bare), _stable(as_list(result)[0] if elements_of(result) else queued)
                if found != expected and not (error_of(bare) and error_of(queued) == NOT_IN_MULTI):
                    difference = f"  expected {expected}\n  found    {found}"
                    failures.append(Failure(request, Mode.MULTI, "replies", difference, route, "plain", "none"))
    return Result(failures, len(requests))


def _stable(reply: Reply) -> str:
    """Of a JSON object, which may contain metrics, only the names of the fields that have a value."""
    if isinstance(reply, bytes) and reply.startswith(b"{"):
        return show([name for name, value in json.loads(reply).items() if value is not None])
    return show(reply)


def _is_selected(case: Case, selection: str) -> bool:
    return selection in f"{case.origin}: {case}"


def _batches(placed: list[Instance]) -> Iterator[list[Instance]]:
    """A case runs without others if it could hide their effects, or needs special treatment."""
    together = []
    for instance in placed:
        case = instance.case
        if case.session or case.isolated or "RESET" in str(case) or polled_commands(case):
            yield [instance]
        else:
            together.append(instance)
    yield from (together[start : start + BATCH_LEN_MAX] for start in range(0, len(together), BATCH_LEN_MAX))


def _with_audit_log(reference: Record, user: str) -> Record:
    calls = dict(re.findall(r"cmdstat_(\S+) calls=(\d+)", "\n".join(reference["commandstats"])))
    records = [f"{user} ran {name} from the client" for name in AUDITED for _ in range(int(calls.get(name, 0)))]
    records += ["{} denied {} from the client".format(*line.split()) for line in reference["ACL LOG"]]
    return reference | {"audit log": sorted(records)}


def _portable(probe: Probe, trial: Trial) -> Record:
    """The trial's record without key prefixes, and without what the matrix compares with Redis 7.0 instead."""
    record = {aspect: _with_placeholders(lines, trial) for aspect, lines in probe.run(trial).items()}
    record["replies"] = [ERROR_TEXT.sub("", it) for it in record["replies"]]
    record["slow log"] = [SECRET_ARGUMENTS.sub("", it) for it in record["slow log"]]
    return {aspect: lines if aspect in ("replies", "MONITOR") else sorted(lines) for aspect, lines in record.items()}


def _with_placeholders(lines: list[str], trial: Trial) -> list[str]:
    return [re.sub(re.escape(trial.batch[0].prefix.decode()) + r"(\w+)(\.\d+)?", r"$\1", it) for it in lines]


def _difference(found: list[str], expected: list[str]) -> str:
    ours, theirs = collections.Counter(found), collections.Counter(expected)
    missing, extra = list((theirs - ours).elements()), list((ours - theirs).elements())
    if not (missing or extra):
        missing, extra = expected, found
    lines = [f"  expected {it}" for it in missing[:6] or ["nothing more"]]
    lines += [f"  found    {it}" for it in extra[:6] or ["nothing instead"]]
    return "\n".join(it[:240] for it in lines)
