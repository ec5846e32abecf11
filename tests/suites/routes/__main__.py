"""Compares the effects of requests on every route through a node and a cluster: tests/run BINARY routes."""

import argparse
import collections
import concurrent.futures
import multiprocessing
import os
import random
import sys
import time

from matrix.topologies import Programs
from routes.connections import compare_connections
from routes.sections import MATRIX, SECTIONS, SESSIONS, Failure, Run, compare, run_cluster_commands
from routes.servers import ENTRANCES, SETUPS

# To save time, the matrix runs in the other setups only if --setup names them.
MATRIX_SETUPS = ("all", "logs", "plain")
SAMPLED_SEEDS = 3


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="routes", description=__doc__)
    add = parser.add_argument
    add("--velodrome", required=True, help="path of the binary")
    names = [*(it.name for it in (MATRIX, SESSIONS, *SECTIONS)), "cluster", "connections"]
    add("--only", action="append", choices=names, help="only this section; repeatable")
    add("--setup", action="append", choices=[it.name for it in SETUPS], help="only this setup; repeatable")
    entrances = ["standalone", *(it.name for it in ENTRANCES)]
    add("--through", action="append", choices=entrances, help="only through this node; repeatable")
    add("--sample", type=int, metavar="SEED", help="only the setups and nodes that this seed chooses")
    add("--seed", type=int, help="of the random sessions; by default 1, or one of a few that --sample chooses")
    add("--case", default="", metavar="TEXT", help="only cases that contain this, such as LMOVE or lists.txt:12:")
    add("--jobs", type=int, default=os.cpu_count(), help="setups to run in parallel")
    options = parser.parse_args()
    options.only = options.only or names
    return options


def plan(options: argparse.Namespace) -> list[Run]:
    setups = [it for it in SETUPS if not options.setup or it.name in options.setup]
    with_matrix = [it for it in setups if options.setup or it.name in MATRIX_SETUPS]
    without_matrix = [it for it in options.only if it != MATRIX.name]
    in_clusters = [Run(setup, entrance, options.only) for setup in with_matrix for entrance in ENTRANCES]
    if options.sample is not None:
        rng = random.Random(options.sample)
        replica, of_four = (rng.choice([it for it in ENTRANCES[1:] if it.nodes == nodes]) for nodes in (3, 4))
        in_clusters = [Run(setups[0], replica, without_matrix), Run(rng.choice(setups), of_four, without_matrix)]
        with_matrix = [rng.choice(with_matrix)]
    if set(options.only) <= {"cluster", "connections"}:
        return []
    runs = [Run(it, None, options.only if it in with_matrix else without_matrix) for it in setups] + in_clusters
    return [it for it in runs if not options.through or str(it).endswith(tuple(options.through))]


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
        seed = options.seed or 1 + (options.sample or 0) % SAMPLED_SEEDS
        runs = {pool.submit(compare, programs, it, options.case, seed): str(it) for it in plan(options)}
        if "cluster" in options.only:
            runs[pool.submit(run_cluster_commands, programs.velodrome, options.case)] = "cluster"
        if "connections" in options.only:
            runs[pool.submit(compare_connections, programs, options.case)] = "connections"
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
