"""Parses what tool/meter.c prints, and formats it for a terminal."""

import collections
import re
import subprocess
from dataclasses import dataclass, field

from experiment import Experiment

# The default of tool/options.h.
INSTRUCTION_PS = 200
# The parts of the CPU time besides instructions, by their column.
TIMES = {"lines": "lines_ps", "socket": "socket_ps", "poll": "poll_ps", "other": "other_ps", "spin": "spin_ps"}
COUNTS = ("lines", "polls", "sleeps", "parks", "wakes", "sends")
THREADS_SHOWN = 4
FUNCTION_LEN_MAX = 130


def table_line(row: str, *groups: list[str]) -> str:
    return f"{row:12}" + " |".join("".join(f" {cell:>6}" for cell in group) for group in groups)


HEADING = table_line("", ["k/s", "p50", "p99", "busy%"], ["cpu", "user", *TIMES, "parked"], ["instr", *COUNTS])


@dataclass
class Result:
    """The measurements of one row. In a cluster, the counters are those of the first node, which has the clients."""

    experiment: Experiment
    row: str
    counters: dict[str, int]
    # Each thread's CPU time and description.
    threads: list[tuple[int, str]] = field(default_factory=list)
    # With a profile, the CPU time and the cache lines of each function.
    function_ps: collections.Counter[str] = field(default_factory=collections.Counter)
    function_lines: collections.Counter[str] = field(default_factory=collections.Counter)

    def per_op(self, total: float) -> float:
        return total / max(self.counters["ops"], 1)

    def share_of_window(self, ps: int) -> float:
        return ps / 1000 / self.counters["window_ns"]

    def utilisation(self) -> float:
        """Every thread has a CPU of its own, so this can exceed 1."""
        return self.share_of_window(self.counters["busy_ps"]) / self.experiment.cores

    def k_per_s(self) -> float:
        """The rate, scaled down if the threads have used more than all cores."""
        return self.counters["ops"] * 1e6 / self.counters["window_ns"] / max(1, self.utilisation())

    def summary(self) -> str:
        """A line under HEADING."""
        counters = self.counters
        parts_ps = [counters[name] for name in TIMES.values()]
        user_ps = counters["busy_ps"] - sum(parts_ps)
        times_ps = [counters["busy_ps"], user_ps, *parts_ps, counters["parked_ps"]]
        instructions = user_ps / self.experiment.tool_options.get("instr_ps", INSTRUCTION_PS)
        overall = (self.k_per_s(), counters["p50_us"], counters["p99_us"], 100 * self.utilisation())
        line = table_line(
            self.row,
            [f"{value:.0f}" for value in overall],
            [f"{self.per_op(ps) / 1e6:.2f}" for ps in times_ps],
            [f"{self.per_op(instructions):.0f}", *(f"{self.per_op(counters[name]):.2f}" for name in COUNTS)],
        )
        return line + (" OVERLOADED" if counters["backlog"] else "")

    def profile(self, function_count: int) -> list[str]:
        """The busiest threads, and the functions with the most CPU time and the most cache lines."""
        busiest = sorted(self.threads, reverse=True)[:THREADS_SHOWN]
        lines = ["busiest threads: " + ", ".join(f"{name} {self.share_of_window(ps):.0%}" for ps, name in busiest)]
        for totals, divisor, unit in ((self.function_ps, 1e6, "µs"), (self.function_lines, 1, "lines")):
            for symbol, total in totals.most_common(function_count):
                lines.append(f"{self.per_op(total) / divisor:7.2f} {unit} {demangle(symbol)}")
        return lines


def demangle(symbol: str) -> str:
    name = subprocess.run(["c++filt", symbol], text=True, capture_output=True, check=True).stdout.strip()
    # Drops the prefix and the hash of each crate's name.
    return re.sub(r"velodrome_|\[[0-9a-f]+\]", "", name)[:FUNCTION_LEN_MAX]


def parse(experiment: Experiment, lines: list[str]) -> list[Result]:
    """Skips the lines of the server's log."""
    results: list[Result] = []
    for line in lines:
        match line.split():
            case ["phase", row, *fields]:
                pairs = (text.split("=") for text in fields)
                results.append(Result(experiment, row, {name: int(value) for name, value in pairs}))
            case ["thread", node, ps, *name]:
                results[-1].threads.append((int(ps), f"{' '.join(name)} of node {node}"))
            case ["site", ps, cache_lines, *name]:
                results[-1].function_ps[" ".join(name)] += int(ps)
                results[-1].function_lines[" ".join(name)] += int(cache_lines)
    return results
