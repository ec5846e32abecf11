"""Plays one scenario and writes what came of it to `result.json` in FOLDER.

    play.py BINARY SCENARIO SEED ROUNDS FOLDER [FLAG...]

`main.py` starts it as root, in namespaces that end with it.
"""

import collections
import json
import lzma
import pathlib
import random
import sys
import time

import history
from check import Verdict
from load import Load
from nodes import Cluster, Stuck, build_bridge, run
from scenarios import SCENARIOS
from workloads import Workloads
from workloads.planted import check_the_checkers

RELEASED = pathlib.Path(__file__).parent.parent / "released" / "velodrome.xz"
SHOWN_MAX = 3


class Play:
    """The rounds of one scenario, on one cluster if it allows that."""

    def __init__(self, binary, name, seed, folder, flags):
        self.name, self.seed, self.folder, self.scenario = name, seed, folder, SCENARIOS[name]
        # With two cores, most requests cross from one to the other.
        self.options = {"flags": [f"--shards={1 + seed % 2}", *self.scenario.flags, *flags]}
        if self.scenario.has_workloads:
            self.options["flags"].append("--read-preference=nearest")
        if self.scenario.begins_released:
            released = folder / "data-released" / "velodrome"
            released.parent.mkdir()
            released.write_bytes(lzma.decompress(RELEASED.read_bytes()))
            released.chmod(0o755)
            self.options["released"] = released
        if self.scenario.has_wrong_clocks:
            self.options["prefixes"] = {0: with_clock("+2s"), 1: with_clock("-2s")}
        if self.scenario.has_small_disk:
            (folder / "data-1").mkdir()
            run("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", folder / "data-1")
        self.binary, self.cluster = binary, None
        self.rng = random.Random(f"{seed} {name}")
        self.result = {"rounds": 0, "operations": 0, "undecided": 0, "gaps_ms": []}
        self.violations = collections.Counter()

    def play(self, number):
        scenario = self.scenario
        if self.cluster and scenario.needs_new_cluster:
            self.cluster.close()
            self.cluster = None
        self.cluster = cluster = self.cluster or Cluster(self.binary, self.folder, **self.options)
        leader = cluster.leader()
        nodes = [node for node in cluster.alive() if node != leader or not scenario.spares_leader]
        load = Load(cluster, self.name, number, nodes, seed=self.seed, **scenario.load)
        try:
            workloads = Workloads(load) if scenario.has_workloads else None
            time.sleep(scenario.lead_s)
            scenario.play(cluster, load, self.rng)
            cluster.require_well()
            time.sleep(0.5)
        finally:
            load.finish()
        cluster.note_crashes(cluster.processes)
        verdict = Verdict(cluster, load)
        found = verdict.violations
        if not scenario.keeps_writes:
            found = {kind: texts for kind, texts in found.items() if kind == "never written"}
        operations = len(load.operations)
        if workloads:
            for kind, text in workloads.violations():
                found[kind].append(text)
            workloads.close()
            operations += workloads.operations
        gap_s = verdict.longest_gap_s()
        if gap_s > scenario.gap_s_max:
            found["out of use for too long"] = [f"{gap_s:.1f} s instead of {scenario.gap_s_max} s"]
        if cluster.crashes:
            found["a node crashed or hung"] = cluster.crashes
            cluster.crashes = []
        self.note(number, found)
        if found:
            (self.folder / f"history-{number}.json").write_text(json.dumps(load.operations))
        self.result["rounds"] += 1
        self.result["operations"] += operations
        self.result["undecided"] += verdict.undecided
        self.result["gaps_ms"].append(round(gap_s * 1000))
        errors = ", ".join(f"{count} × {text}" for text, count in load.errors.most_common())
        print(f"  round {number + 1}: {operations} operations, longest gap {gap_s:.2f} s, ", end="")
        print(f"{sum(map(len, found.values()))} violations, errors: {errors or 'none'}", flush=True)

    def note(self, number, found):
        for kind, texts in found.items():
            self.violations[kind] += len(texts)
            for text in texts[:SHOWN_MAX]:
                print(f"  round {number + 1}: {kind}: {text}", flush=True)


def with_clock(offset):
    """Words before a command that let it see another time."""
    library = next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketime.so.1"))
    return ["env", f"LD_PRELOAD={library}", f"FAKETIME={offset}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]


def main():
    binary, name, seed, rounds, folder, *flags = sys.argv[1:]
    history.test()
    check_the_checkers()
    # Names of network namespaces are files there.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    build_bridge()
    play = Play(binary, name, int(seed), pathlib.Path(folder), flags)
    for number in range(int(rounds)):
        try:
            play.play(number)
        except Stuck as error:
            # The next round would only say the same.
            play.note(number, {"not well in time": [str(error)]})
            play.result["rounds"] += 1
            break
    play.result["violations"] = play.violations
    (pathlib.Path(folder) / "result.json").write_text(json.dumps(play.result))


if __name__ == "__main__":
    main()
