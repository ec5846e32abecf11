"""Compares the effects of requests on every route through a node: tests/run BINARY routes."""

import argparse
import collections
import concurrent.futures
import multiprocessing
import os
import random
import sys
import time

from matrix.topologies import Programs
from routes.sections import MATRIX, SECTIONS, Failure, run_cluster_commands, run_setup
from routes.servers import SETUPS

# To save time, the matrix runs in the other setups only if --setup names them.
MATRIX_SETUPS = ("all", "logs", "plain")


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="routes", description=__doc__)
    add = parser.add_argument
    add("--velodrome", required=True, help="path of the binary")
    names = [*(it.name for it in (MATRIX, *SECTIONS)), "cluster"]
    add("--only", action="append", choices=names, help="only this section; repeatable")
    add("--setup", action="append", choices=[it.name for it in SETUPS], help="only this setup; repeatable")
    add("--sample", type=int, metavar="SEED", help="the matrix in only one setup, which this seed chooses")
    add("--case", default="", metavar="TEXT", help="only cases that contain this, such as LMOVE or lists.txt:12:")
    add("--jobs", type=int, default=os.cpu_count(), help="setups to run in parallel")
    options = parser.parse_args()
    options.only = options.only or names
    return options


def describe(failures: list[Failure]) -> list[str]:
    """One paragraph for each difference, with all the conditions under which it appears."""
    groups = collections.defaultdict(list)
    for it in failures:
        groups[it.case, it.mode, it.aspect, it.difference].append(it)
    paragraphs = []
    for (case, mode, aspect, difference), group in sorted(groups.items()):
        conditions = [
            f"{name} {' '.join(sorted({getattr(it, name) for it in group}))}" for name in ("route", "setup", "keys")
        ]
        paragraphs.append(f"FAILED {case}\n  {aspect}; mode {mode}; {'; '.join(conditions)}\n{difference}")
    return paragraphs


def main() -> int:
    options = parse_args()
    programs = Programs(options.velodrome, "redis-server", os.environ["REDIS_8"], os.environ["VALKEY"])
    failures, trials, started = [], 0, time.monotonic()
    # Forked workers would all try the same ports.
    with concurrent.futures.ProcessPoolExecutor(options.jobs, multiprocessing.get_context("spawn")) as pool:
        runs = {}
        with_matrix = MATRIX_SETUPS if options.sample is None else [random.Random(options.sample).choice(MATRIX_SETUPS)]
        for setup in (it for it in SETUPS if not options.setup or it.name in options.setup):
            names = [it for it in options.only if it != MATRIX.name or options.setup or setup.name in with_matrix]
            runs[pool.submit(run_setup, programs, setup, names, options.case)] = setup.name
        if "cluster" in options.only:
            runs[pool.submit(run_cluster_commands, programs.velodrome, options.case)] = "cluster"
        for run in concurrent.futures.as_completed(runs):
            result = run.result()
            failures += result.failures
            trials += result.executed
            print(f"  {runs[run]}: {result.executed} cases run, at {time.monotonic() - started:.0f} s", flush=True)
    paragraphs = describe(failures)
    print(*paragraphs, f"{trials} cases run: {len(paragraphs)} failures", sep="\n")
    return 1 if failures or not trials else 0


if __name__ == "__main__":
    sys.exit(main())
