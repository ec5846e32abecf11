"""Injects faults into a cluster under load, and checks its guarantees: no acknowledged write is lost,
and every key is linearizable. Queues, streams, counters and scripts must lose nothing, duplicate nothing and stay
atomic, and replicas must converge.
`--only partition --flag=--consistency=one` must fail, which shows that the checkers detect violations.
Last come `alarms` and `latency`, which check that monitoring names each kind of fault, and reports the clients' p99.

The seed determines which nodes fail and when. It does not reproduce a run exactly, because timing varies.
After a violation, the server logs and the client history are kept.
"""

import argparse
import json
import math
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile

from faults import record
from faults.scenarios import SCENARIOS

# First the failover of the default cluster. Pauses and partitions are the likeliest causes of stale reads, and a kill in
# a snapshot exercises resynchronisation. The last two outlast the replacement of a node.
SHORT = ("kill-sole-primary", "pause-short", "partition", "link-down", "one-way-partition", "kill-in-snapshot")
SHORT += ("long-partition", "slow-reboot")
SICKNESSES = ("full-disk-primary", "hung-disk-primary", "full-disk-follower", "hung-disk-follower")
FAILOVERS = tuple(name for name in SCENARIOS if name.endswith("-primary"))
ROUND_S_MAX = 400
MONITORING = ("alarms", "latency")
# How long an alert may take. --short allows for a busy host.
ALERT_S_MAX, SHORT_ALERT_S_MAX = 10, 40
# The namespaces take all their processes, mounts and links with them when their program or this one exits.
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child"]


def parse_args():
    parser = argparse.ArgumentParser(
        prog="tests/run BINARY faults",
        description=__doc__,
        epilog="\n".join(f"  {name:26}{scenario.summary}" for name, scenario in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--velodrome", dest="binary", type=pathlib.Path, help="the velodrome binary; omit it to only update --page")
    add("--short", action="store_true", help=f"one round of {', '.join(SHORT + SICKNESSES + MONITORING)}")
    add("--sample", type=int, metavar="SEED", help="with --short: the first, a brief one, a long one and a sickness")
    add("--only", action="append", choices=[*SCENARIOS, *MONITORING], metavar="NAME", help="run this one; repeatable")
    add("--failovers", action="store_true", help="run those whose every round hits the primary")
    add("--rounds", type=int, default=3, help="rounds of each scenario")
    add("--chaos", type=int, help="rounds of the chaos scenario; defaults to --rounds")
    add("--seed", type=int, help="seed for all scenarios; random by default")
    add("--flag", action="append", default=[], help="a flag for all nodes, as in --flag=--consistency=one")
    add("--seeds", type=int, default=0, help="also run the replication simulation with this many seeds; needs cargo")
    add("--json", type=pathlib.Path, metavar="FILE", help="add the results to this file")
    add("--page", type=pathlib.Path, help="write the results of --json into this Markdown page")
    options = parser.parse_args()
    if options.page and not options.json:
        parser.error("--page needs --json")
    if options.failovers:
        options.only = [*(options.only or ()), *FAILOVERS]
    if options.binary:
        options.binary = options.binary.resolve(strict=True)
    return options


def selected_scenarios(options):
    """The name and number of rounds of each scenario to run."""
    if not options.binary:
        return
    short = SHORT + SICKNESSES
    if options.sample is not None:
        rng = random.Random(options.sample)
        short = (SHORT[0], rng.choice(SHORT[1:-2]), rng.choice(SHORT[-2:]), rng.choice(SICKNESSES))
    for name in options.only or (short if options.short else SCENARIOS):
        if name in MONITORING:
            continue
        if options.short:
            yield name, 1
        elif name == "chaos" and options.chaos is not None:
            if options.chaos:
                yield name, options.chaos
        else:
            yield name, options.rounds


def run_scenario(options, name, seed, rounds, directory):
    """Returns the scenario's result, or None if it crashed or timed out."""
    directory.mkdir()
    program = [sys.executable, "-m", "faults.runner"]
    arguments = [options.binary, name, str(seed), str(rounds), directory, *options.flag]
    try:
        subprocess.run([*UNSHARE, *program, *arguments], check=True, timeout=ROUND_S_MAX * rounds)
        result = json.loads((directory / "result.json").read_text())
    except (subprocess.SubprocessError, OSError) as error:
        print(f"  {error}", flush=True)
        result = None
    if result and not result["violations"]:
        shutil.rmtree(directory)
    else:
        for data in directory.glob("data-*"):
            shutil.rmtree(data)
    return result


def run_monitoring(options, name, directory):
    """Returns whether this check of monitoring has passed."""
    directory.mkdir()
    alert_s_max = SHORT_ALERT_S_MAX if options.short else ALERT_S_MAX
    limits = [str(alert_s_max)] if name == "alarms" else []
    program = [sys.executable, "-m", f"faults.{name}", options.binary, *limits, directory]
    has_passed = subprocess.run([*UNSHARE, *program], timeout=ROUND_S_MAX).returncode == 0
    if has_passed:
        shutil.rmtree(directory)
    return has_passed


def simulate(count):
    """Runs the replication simulation, half of the seeds with a power failure. Stops at the first violation."""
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
    if not failed and (done.returncode or not passed):
        sys.exit(done.stdout)
    for seed in failed:
        print(f"  {seed} cargo test --package velodrome-ring --test replication", flush=True)
    return {
        "rounds": sum(int(end) - int(begin) for begin, end, _ in passed),
        "operations": sum(int(operations) for *_, operations in passed),
        "undecided": 0,
        "violations": {"failed seed": len(failed)} if failed else {},
        "gaps_ms": [],
    }


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options = parse_args()
    results, failed = {}, []
    directory = pathlib.Path(tempfile.mkdtemp(prefix="velodrome-faults-"))

    def save_result(name, result):
        record.add(results, name, result)
        if options.json:
            # Saved after each scenario, so that an interrupted run keeps its results.
            totals = record.load(options.json)
            record.add(totals, name, result)
            record.save(options.json, totals)

    for name, rounds in selected_scenarios(options):
        seed = random.randrange(1_000_000) if options.seed is None else options.seed
        print(f"== {name} --seed {seed}", flush=True)
        result = run_scenario(options, name, seed, rounds, directory / name)
        if not result or result["violations"]:
            failed.append(f"{name} --seed {seed}")
        if result:
            save_result(name, result)
    for name in MONITORING:
        if options.binary and (not options.only or name in options.only):
            print(f"== {name}", flush=True)
            failed += [] if run_monitoring(options, name, directory / name) else [name]
    if options.seeds:
        print("== simulation", flush=True)
        result = simulate(options.seeds)
        failed += result["violations"]
        save_result(record.SIMULATION, result)
    if results:
        print(record.table(results))
    if options.page:
        record.update_page(options.page, record.load(options.json))
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; logs and histories are in {directory}")
    directory.rmdir()


if __name__ == "__main__":
    main()
