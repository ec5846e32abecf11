"""Encodes the requests of an experiment in the format of tool/load.h."""

import itertools
import math
import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass

import workloads
from experiment import Experiment, Failure
from workloads import KEY_COUNT, VALUE, Command

Pipeline = list[Command]

ROW = re.compile(r"(?P<workload>[a-z0-9]+)(?:-(?P<depth>[1-9]\d*))?(?:@(?P<thousands>[1-9]\d*)k)?")
QUANTILES = 4096
QUANTILES_MEAN = 1024
KEYS_PER_FILL = 200
# The clients cycle through this many operations, and at least this many pipelines.
OPERATIONS = 12_000
PIPELINES_MIN = 500
# At a fixed rate, the window lasts for at least this many pipelines, so that the p99 has enough samples.
SAMPLES_MIN = 3000


@dataclass(frozen=True)
class Phase:
    name: str
    pipelines: list[Pipeline]
    clients: int
    depth: int = 1
    rate: int = 0
    # With 0, each pipeline is sent once, and nothing is measured.
    window_ns: int = 0


def encode(experiment: Experiment) -> bytes:
    quantiles = (round(-QUANTILES_MEAN * math.log((index + 0.5) / QUANTILES)) for index in range(QUANTILES))
    table = struct.pack(f"{QUANTILES}I", *quantiles)
    return table + b"".join(encode_phase(phase, experiment) for phase in phases(experiment))


def phases(experiment: Experiment) -> Iterator[Phase]:
    operations, clients = workloads.operations(experiment.seed), experiment.connection_count()
    yield fill(has_mset=experiment.server in ("velodrome", "valkey"))
    yield Phase("greet", [operations["get"]() for _ in range(clients)], clients)
    for row in experiment.rows:
        parsed = ROW.fullmatch(row)
        if not parsed or parsed["workload"] not in operations:
            raise Failure(f"there is no row {row}; the workloads are {', '.join(operations)}")
        operation = operations[parsed["workload"]]
        depth, rate = int(parsed["depth"] or 1), 1000 * int(parsed["thousands"] or 0)
        if "job" in row:
            # Makes every shard start Lua before the window: as the owner of a queue, and as that of a connection.
            yield Phase("lua", [workloads.job(f"w{{{tag}}}") for tag in range(8 * experiment.cores)], clients=1)
            yield Phase("lua", [workloads.job("w")] * clients, clients)
        count = max(PIPELINES_MIN, OPERATIONS // depth)
        pipelines = [[command for _ in range(depth) for command in operation()] for _ in range(count)]
        window_ns = max(experiment.window_ns(), SAMPLES_MIN * 10**9 // rate if rate else 0)
        yield Phase(row, pipelines, clients, depth, rate, window_ns)


def fill(has_mset: bool) -> Phase:
    """Writes all keys."""
    pipelines: list[Pipeline] = []
    for first in range(0, KEY_COUNT, KEYS_PER_FILL):
        pairs = [(workloads.key_of(number), VALUE) for number in range(first, first + KEYS_PER_FILL)]
        pipelines.append([("MSET", *itertools.chain(*pairs))] if has_mset else [("SET", *pair) for pair in pairs])
    return Phase("fill", pipelines, clients=1)


def encode_phase(phase: Phase, experiment: Experiment) -> bytes:
    encode_command = encode_memcached if experiment.server == "memcached" else encode_resp
    pipelines = [b"".join(map(encode_command, pipeline)) for pipeline in phase.pipelines]
    offsets = struct.pack(f"{len(pipelines) + 1}I", 0, *itertools.accumulate(map(len, pipelines)))
    data = b"".join(pipelines)
    data += bytes(-(len(offsets) + len(data)) % 8)
    header = struct.pack(
        "48s8Q",
        phase.name.encode(),
        phase.clients,
        phase.rate,
        1000 * experiment.warm_up_us,
        phase.window_ns,
        len(pipelines),
        phase.depth,
        len(phase.pipelines[0]),
        len(data),
    )
    return header + offsets + data


def encode_resp(command: Command) -> bytes:
    return (f"*{len(command)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in command)).encode()


def encode_memcached(command: Command) -> bytes:
    match command:
        case ("SET", key, value):
            return f"set {key} 0 0 {len(value)}\r\n{value}\r\n".encode()
        case ("GET" | "MGET", *keys):
            return f"get {' '.join(keys)}\r\n".encode()
        case _:
            raise Failure(f"memcached has no {command[0]}")
