"""Runs one scenario and writes the result to `result.json` in DIRECTORY.

    python3 -m faults.runner BINARY SCENARIO SEED ROUNDS DIRECTORY [FLAG...]

`__main__.py` starts it as root, in its own namespaces.
"""

import collections
import json
import pathlib
import random
import subprocess
import sys
import time

from faults import history
from faults.cluster import NamespacedCluster, RecoveryTimeout, build_bridge, run
from faults.load import Load
from faults.scenarios import SCENARIOS
from faults.verdict import Verdict
from faults.workloads import Workloads
from faults.workloads.self_test import test_checkers
from releases import PREVIOUS, release_binary

SHOWN_MAX = 3


class Runner:
    """Runs the rounds of one scenario, reusing the cluster if the scenario allows it."""

    def __init__(self, binary, name, seed, directory, flags):
        self.name, self.seed, self.directory, self.scenario = name, seed, directory, SCENARIOS[name]
        # With two shards, most requests are forwarded between shards.
        flags = [f"--shards={1 + seed % 2}", *self.scenario.flags, *flags]
        self.options = {"flags": list({it.split("=")[0]: it for it in flags}.values())}
        if self.scenario.has_workloads:
            self.options["flags"].append("--read-preference=nearest")
        if self.scenario.starts_on_previous_release:
            self.options["previous_binary"] = release_binary(PREVIOUS)
        if self.scenario.has_clock_skew:
            self.options["prefixes"] = {0: clock_skew_prefix("+2s"), 1: clock_skew_prefix("-2s")}
        if self.scenario.has_slow_disks or self.scenario.has_clock_skew:
            is_dynamic = b"INTERP" in subprocess.check_output(["readelf", "--program-headers", binary])
            assert is_dynamic, f"{name} injects its fault with LD_PRELOAD: pass a dynamically linked binary"
        if self.scenario.has_slow_disks:
            self.options["prefixes"] = {node: slow_disk_prefix(directory, node) for node in range(3)}
        if zones := self.scenario.zones:
            self.options["prefixes"] = {node: ["env", f"VELODROME_ZONE={it}"] for node, it in enumerate(zones)}
        if self.scenario.has_small_disks:
            mount_small_disks(directory)
        self.binary, self.cluster = binary, None
        self.rng = random.Random(f"{seed} {name}")
        self.result = {"rounds": 0, "operations": 0, "undecided": 0, "gaps_ms": []}
        self.violations = collections.Counter()

    def run_round(self, number):
        scenario = self.scenario
        if self.cluster and scenario.needs_new_cluster:
            self.cluster.close()
            self.cluster = None
        self.cluster = cluster = self.cluster or NamespacedCluster(self.binary, self.directory, **self.options)
        leader = cluster.leader()
        nodes = [node for node in cluster.running() if node != leader or not scenario.spares_leader]
        load = Load(cluster, self.name, number, nodes, seed=self.seed, **scenario.load)
        try:
            workloads = Workloads(load) if scenario.has_workloads else None
            time.sleep(scenario.warmup_s)
            scenario.inject(cluster, load, self.rng)
            cluster.require_healthy()
            time.sleep(0.5)
        finally:
            load.finish()
        cluster.record_crashes(cluster.processes)
        verdict = Verdict(cluster, load)
        found = verdict.violations
        if not scenario.keeps_writes:
            found = {kind: texts for kind, texts in found.items() if kind == "phantom value"}
        operations = len(load.operations)
        if workloads:
            for kind, text in workloads.violations():
                found[kind].append(text)
            workloads.close()
            operations += workloads.operations
        gap_s = verdict.longest_gap_s()
        if gap_s > scenario.gap_s_max:
            found["unavailable for too long"] = [f"{gap_s:.1f} s, limit {scenario.gap_s_max} s"]
        if cluster.crashes:
            found["a node crashed or hung"] = cluster.crashes
            cluster.crashes = []
        self.report(number, found)
        if found:
            (self.directory / f"history-{number}.json").write_text(json.dumps(load.operations))
        self.result["rounds"] += 1
        self.result["operations"] += operations
        self.result["undecided"] += verdict.undecided
        self.result["gaps_ms"].append(round(gap_s * 1000))
        errors = ", ".join(f"{count} × {text}" for text, count in load.errors.most_common())
        print(f"  round {number + 1}: {operations} operations, longest gap {gap_s:.2f} s, ", end="")
        print(f"{sum(map(len, found.values()))} violations, errors: {errors or 'none'}", flush=True)

    def report(self, number, found):
        for kind, texts in found.items():
            self.violations[kind] += len(texts)
            for text in texts[:SHOWN_MAX]:
                print(f"  round {number + 1}: {kind}: {text}", flush=True)


def clock_skew_prefix(offset):
    """A command prefix that shifts the wall clock by `offset`."""
    library = next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketime.so.1"))
    return ["env", f"LD_PRELOAD={library}", f"FAKETIME={offset}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]


def mount_small_disks(directory):
    for disk in (directory / f"data-{node}" for node in range(3)):
        disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", disk)


def slow_disk_prefix(directory, node):
    """A command prefix that disturbs every fdatasync while `directory` has a file slow, hung-NODE or failed-NODE."""
    library = directory / "slow_sync.so"
    run("cc", "-shared", "-fPIC", "-o", library, pathlib.Path(__file__).with_name("slow_sync.c"))
    files = {"SLOW": "slow", "HUNG": f"hung-{node}", "FAILED": f"failed-{node}"}
    return ["env", f"LD_PRELOAD={library}", *(f"{it}_SYNC_IF={directory / file}" for it, file in files.items())]


def main():
    binary, name, seed, rounds, directory, *flags = sys.argv[1:]
    history.test()
    test_checkers()
    # `ip netns` stores its names under /run.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    build_bridge()
    runner = Runner(binary, name, int(seed), pathlib.Path(directory), flags)
    for number in range(int(rounds)):
        try:
            runner.run_round(number)
        except RecoveryTimeout as error:
            # Further rounds would fail in the same way.
            runner.report(number, {"recovery timeout": [str(error)]})
            runner.result["rounds"] += 1
            break
    runner.result["violations"] = runner.violations
    (pathlib.Path(directory) / "result.json").write_text(json.dumps(runner.result))


if __name__ == "__main__":
    main()
