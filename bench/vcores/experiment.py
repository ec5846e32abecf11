"""What one run of the emulator measures."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

SERVERS = ("velodrome", "valkey", "memcached", "pogocache")
SETUPS = ("plain", "aof", "cluster")
CLUSTER_NODES = 3
CONNECTIONS_PER_CORE = 16
# The window shrinks as cores are added, so that a run takes about the same real time.
WINDOW_CORE_US = 32_000
WINDOW_US_MIN = 2000


class Failure(Exception):
    """The experiment is impossible, or the server did not start, got stuck or sent a wrong reply."""


@dataclass(frozen=True)
class Experiment:
    """One server process, which serves its rows one after the other."""

    binary: str
    cores: int
    rows: Sequence[str]
    server: str = "velodrome"
    setup: str = "plain"
    # None chooses by the number of cores.
    connections: int | None = None
    window_us: int | None = None
    warm_up_us: int = 2000
    seed: int = 1
    # The options of tool/options.h.
    tool_options: Mapping[str, int] = field(default_factory=dict)
    server_flags: Sequence[str] = ()

    def connection_count(self) -> int:
        return self.connections or CONNECTIONS_PER_CORE * self.cores

    def window_ns(self) -> int:
        return 1000 * (self.window_us or max(WINDOW_US_MIN, WINDOW_CORE_US // self.cores))

    def memory_mib(self) -> int:
        """Each shard reserves this much address space, of which Valgrind has little."""
        shards = self.cores * (CLUSTER_NODES if self.setup == "cluster" else 1)
        return 512 if shards <= 96 else 256


def standard(name: str, binary: str, cores: int, server: str = "velodrome") -> Experiment:
    """The experiment that CI and the published results have under this name."""
    match name:
        case "aof":
            return Experiment(binary, cores, ["set"], server, setup="aof")
        case "job":
            # One queue serves few jobs, however many cores there are.
            return Experiment(binary, cores, ["job"], server, connections=32, warm_up_us=4000, window_us=12_000)
        case _:
            return Experiment(binary, cores, [name], server)
