"""Breaks a cluster of three nodes in every way that we know, while clients write and read. Checks that it
keeps its promises: what was acknowledged is there, and no answer is older than one that somebody has had.
Queues, streams, counters and scripts lose nothing, repeat nothing and are never torn, and replicas end up equal.
`--only cut-off --flag=--consistency=one` must fail: that shows that violations are found.

Each scenario has a seed, which decides who fails and when. It does not repeat a run exactly, as real nodes
keep their own time. If something is wrong, the nodes' logs and the clients' history are kept.
"""

import argparse
import json
import math
import os
import pathlib
import platform
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile

import record
from scenarios import SCENARIOS

# Nodes that hang or are cut off have answered from the past. One that dies gets its replicas anew.
SHORT = ("stop-short", "cut-off", "one-link", "deaf", "kill-in-snapshot")
ROUND_S_MAX = 400


def parse():
    parser = argparse.ArgumentParser(
        prog="tests/faults/run",
        description=__doc__,
        epilog="\n".join(f"  {name:20}{scenario.summary}" for name, scenario in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("binary", nargs="?", type=pathlib.Path, help="the node; may be left out to do --page alone")
    add("--short", action="store_true", help=f"one round of {', '.join(SHORT)}")
    add("--only", action="append", choices=SCENARIOS, metavar="SCENARIO", help="this one; may be repeated")
    add("--rounds", type=int, default=3, help="of each scenario")
    add("--chaos", type=int, help="rounds of chaos, if not --rounds")
    add("--seed", type=int, help="for all scenarios, instead of new ones")
    add("--flag", action="append", default=[], help="for all nodes, as in --flag=--consistency=one")
    add("--seeds", type=int, default=0, help="also simulate the copies of a key from so many seeds, with cargo")
    add("--json", type=pathlib.Path, metavar="FILE", help="add the results to this record")
    add("--page", type=pathlib.Path, help="show the record of --json in this page")
    options = parser.parse_args()
    if options.page and not options.json:
        parser.error("--page needs --json")
    if options.binary:
        options.binary = options.binary.resolve(strict=True)
    return options


def wanted(options):
    """The names of the scenarios, each with its rounds."""
    if not options.binary:
        return
    for name in options.only or (SHORT if options.short else SCENARIOS):
        if SCENARIOS[name].begins_released and platform.machine() != "x86_64":
            print(f"skipped: {name}: the release before was kept for x86-64 only", flush=True)
        elif options.short:
            yield name, 1
        elif name == "chaos" and options.chaos is not None:
            if options.chaos:
                yield name, options.chaos
        else:
            yield name, options.rounds


def play(options, name, seed, rounds, folder):
    """Returns the result of a scenario, or None if it came to no end."""
    folder.mkdir()
    # Whatever it starts, mounts and connects is gone when it ends, or when this program does.
    apart = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child"]
    program = [sys.executable, pathlib.Path(__file__).parent / "play.py"]
    arguments = [options.binary, name, str(seed), str(rounds), folder, *options.flag]
    try:
        subprocess.run([*apart, *program, *arguments], check=True, timeout=ROUND_S_MAX * rounds)
        result = json.loads((folder / "result.json").read_text())
    except (subprocess.SubprocessError, OSError) as error:
        print(f"  {error}", flush=True)
        result = None
    if result and not result["violations"]:
        shutil.rmtree(folder)
    else:
        for data in folder.glob("data-*"):
            shutil.rmtree(data)
    return result


def simulate(count):
    """Simulates how copies agree, half of the seeds with a power failure. Stops at the first violation."""
    seed = random.randrange(1 << 40)
    command = ["cargo", "test", "--release", "--package", "velodrome-ring", "--test", "replication"]
    seeds = {"VELODROME_SEED": str(seed), "VELODROME_SEEDS": str(math.ceil(count / 2))}
    done = subprocess.run(
        [*command, "histories", "--", "--nocapture"],
        cwd=pathlib.Path(__file__).parent,
        env=os.environ | seeds,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    passed = re.findall(r"seeds (\d+)\.\.(\d+): (\d+) operations confirmed", done.stdout)
    failed = re.findall(r"replay with (VELODROME_SEED=\d+)", done.stdout)
    if done.returncode and not failed:
        sys.exit(done.stdout)
    for seed in failed:
        print(f"  {seed} cargo test --package velodrome-ring --test replication", flush=True)
    return {
        "rounds": sum(int(end) - int(begin) for begin, end, _ in passed),
        "operations": sum(int(operations) for *_, operations in passed),
        "undecided": 0,
        "violations": {"simulation": len(failed)} if failed else {},
        "gaps_ms": [],
    }


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options = parse()
    results, failed = {}, []
    folder = pathlib.Path(tempfile.mkdtemp(prefix="velodrome-faults-"))

    def keep(name, result):
        record.add(results, name, result)
        if options.json:
            # At once, so that nothing is lost if this run is stopped.
            sums = record.load(options.json)
            record.add(sums, name, result)
            record.save(options.json, sums)

    for name, rounds in wanted(options):
        seed = random.randrange(1_000_000) if options.seed is None else options.seed
        print(f"== {name} --seed {seed}", flush=True)
        result = play(options, name, seed, rounds, folder / name)
        if not result or result["violations"]:
            failed.append(f"{name} --seed {seed}")
        if result:
            keep(name, result)
    if options.seeds:
        print("== simulation", flush=True)
        result = simulate(options.seeds)
        failed += result["violations"]
        keep(record.SIMULATION, result)
    if results:
        print(record.table(results))
    if options.page:
        record.show(options.page, record.load(options.json))
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; logs and histories are in {folder}")
    folder.rmdir()


if __name__ == "__main__":
    main()
