"""Compares every command on every topology with a real Redis: tests/run BINARY matrix."""

import argparse
import concurrent.futures
import multiprocessing
import os
import random
import sys
import time

from matrix import coverage
from matrix.failures import Failure, describe, read_known_failures
from matrix.generate import random_cases
from matrix.run import run_topology
from matrix.table import Case, Mode, Reference, read_cases
from matrix.topologies import TOPOLOGIES, Programs, deploy_reference, sample


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="matrix", description=__doc__)
    parser.add_argument("--velodrome", required=True, help="path of the binary")
    parser.add_argument("--redis8", default=os.environ.get("REDIS_8"), help="path of a Redis 8")
    parser.add_argument("--valkey", default=os.environ.get("VALKEY"), help="path of a Valkey 9")
    names = [topology.name for topology in TOPOLOGIES]
    parser.add_argument("--topology", action="append", choices=names, help="only this topology; repeatable")
    parser.add_argument("--sample", type=int, metavar="SEED", help="only the combinations that this seed chooses")
    parser.add_argument("--mode", action="append", type=Mode, choices=list(Mode), help="only this mode; repeatable")
    parser.add_argument("--command", action="append", type=str.lower, help="only this command, such as xinfo|groups")
    parser.add_argument("--random", type=int, metavar="N", help="N random cases instead of the table")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="seed of the first random case")
    parser.add_argument("--known", action="store_true", help="show the known failures too")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="topologies to run in parallel")
    options = parser.parse_args()
    if options.sample is not None:
        options.topology = sample(options.sample)
    for name in ("redis8", "valkey"):
        if not os.access(getattr(options, name) or "", os.X_OK):
            parser.error(f"{name} not found: install micromamba, or name one with --{name}")
    return options


def choose_cases(options: argparse.Namespace, programs: Programs) -> tuple[list[Case], list[str]]:
    """The cases to run, and the table's coverage gaps."""
    cases = read_cases()
    with (
        deploy_reference(Reference.SINGLE_SHARD, programs) as node,
        deploy_reference(Reference.REDIS_7, programs) as redis7,
        deploy_reference(Reference.REDIS_8, programs) as redis8,
    ):
        gaps = list(coverage.gaps(node, redis7, redis8, cases))
        if options.random:
            print(f"--random {options.random} --seed {options.seed}", flush=True)
            cases = random_cases(options.seed, options.random, redis7, node)
    if options.command:
        cases = [case for case in cases if any(it.command in options.command for it in case.requests)]
    return cases, gaps if cases else [*gaps, f"no case has {options.command}"]


def run_topologies(
    options: argparse.Namespace, programs: Programs, cases: list[Case]
) -> tuple[list[Failure], list[str]]:
    """The failures on all selected topologies, and the errors that aborted any of them."""
    failures, errors = [], []
    started = time.monotonic()
    # Forked workers would all try the same ports.
    context = multiprocessing.get_context("spawn")
    with concurrent.futures.ProcessPoolExecutor(options.jobs, context) as pool:
        runs = {
            pool.submit(run_topology, topology, programs, cases, options.mode or list(Mode), options.sample): topology
            for topology in TOPOLOGIES
            if not options.topology or topology.name in options.topology
        }
        for run in concurrent.futures.as_completed(runs):
            try:
                result = run.result()
            except (OSError, AssertionError) as error:
                errors.append(f"{runs[run].name} was aborted: {error}")
                continue
            failures += result.failures
            elapsed_s = time.monotonic() - started
            print(f"  {runs[run].name}: {result.executed} cases run, at {elapsed_s:.0f} s", flush=True)
    return failures, errors


def main() -> int:
    options = parse_args()
    programs = Programs(os.path.abspath(options.velodrome), "redis-server", options.redis8, options.valkey)
    cases, errors = choose_cases(options, programs)
    failures, unfinished = run_topologies(options, programs, cases)
    errors += unfinished
    known = read_known_failures()
    new = [failure for failure in failures if not any(it.covers(failure) for it in known)]
    if not (options.topology or options.mode or options.command or options.random or unfinished):
        errors += [
            f"known_failures.txt:{it.line}: {it.command} no longer fails like this: remove it"
            for it in known
            if not any(map(it.covers, failures))
        ]
    paragraphs = [*describe(failures if options.known else new), *(f"FAILED {it}" for it in errors)]
    print(*paragraphs, sep="\n")
    print(f"{len(cases)} cases: {len(new) + len(errors)} failures, {len(failures) - len(new)} known ones")
    return 1 if new or errors else 0


if __name__ == "__main__":
    sys.exit(main())
