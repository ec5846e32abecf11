"""Job queues in a kept database or spared by default, while ten times the memory is written to the cache beside them."""

import contextlib
import itertools
import os
import pathlib
import shutil
import tempfile
import time
from collections.abc import Callable

from cluster.job_queues import FRAMEWORKS, primary_of, wait_for_jobs
from filling import OK, Flood, info, pipeline
from harness import equal, eventually
from node import Cluster, Node, NodeConfig, ServerProcess
from raw_client import RawClient, parsed

MEMORY = 48 << 20
FLAGS = [f"--max-memory={MEMORY}", "--keep-databases=1"]
JOBS = 200
WAIT_MAX_S = 120


def jobs_survive_a_flood(node: Node, fail_over: Callable[[], Node] | None = None, db: int = 1) -> None:
    """All frameworks enqueue into a full node. Their jobs wait through the flood, and then run."""
    frameworks = {name: it for name, it in FRAMEWORKS.items() if shutil.which(it.interpreter)}
    with tempfile.TemporaryDirectory(prefix="velodrome-test-") as path, contextlib.ExitStack() as stack:
        directory = pathlib.Path(path)

        def start(name: str, role: str) -> ServerProcess:
            (directory / name).touch()
            env = os.environ | {"JOBS_LOG": str(directory / name)}
            command = frameworks[name].command(role, node, JOBS, db=db)
            process = ServerProcess(command, directory / f"{name}-{role}", env=env)
            stack.callback(process.kill)
            return process

        flood = Flood(stack.enter_context(RawClient(node)))
        flood.write(MEMORY)
        producers = [start(name, "enqueue") for name in frameworks]
        deadline = time.monotonic() + WAIT_MAX_S
        while flood.keys * len(Flood.VALUE) < 8 * MEMORY and any(it.is_running() for it in producers):
            flood.write()
        for producer in producers:
            equal(producer.wait_for_exit(deadline - time.monotonic()), 0, producer.log_tail())
            assert db == 0 or "Eviction policy" not in producer.log(), "BullMQ warns of eviction"
        flood.write(max(2 * MEMORY, 10 * MEMORY - flood.keys * len(Flood.VALUE)))
        if fail_over:
            node = fail_over()
            # The new primary must keep them too.
            Flood(stack.enter_context(RawClient(node))).write(2 * MEMORY)
        workers = {name: start(name, "work") for name in frameworks}
        for name, worker in workers.items():
            wait_for_jobs(JOBS, directory / name, [worker])


def on_one_node(shards: int) -> Callable[[str], None]:
    def run(velodrome: str) -> None:
        with Node(NodeConfig(velodrome=velodrome, shards=shards), FLAGS) as node:
            jobs_survive_a_flood(node)

    return run


def without_a_kept_database(velodrome: str) -> None:
    with Node(NodeConfig(velodrome=velodrome, shards=4), [f"--max-memory={MEMORY}"]) as node:
        jobs_survive_a_flood(node, db=0)
        assert "jobs may be lost" not in node.process.log(), "a false alarm"


def through_a_failover(velodrome: str) -> None:
    with Cluster(velodrome, flags=lambda _: FLAGS) as cluster:

        def fail_over() -> Node:
            # The primary follows its clients, so it is known only now.
            victim = primary_of(cluster, "celery")
            survivor = next(node for node in cluster.nodes if node is not victim)
            victim.process.kill()
            with RawClient(survivor) as conn:
                eventually(lambda: conn.call("GET", "probe") == b"$-1\r\n", WAIT_MAX_S, "a failover")
            return survivor

        jobs_survive_a_flood(primary_of(cluster, "celery"), fail_over)


def a_growing_queue_stops_at_the_limit(velodrome: str) -> None:
    """One shard of each node needs most of the kept memory, and two of them only have a replica."""
    for primaries, is_cache_busy in itertools.product(("together", "spread"), (True, False)):
        cluster = Cluster(velodrome, shards=4, flags=lambda _: FLAGS, primaries=primaries)
        with cluster, RawClient(cluster[0]) as cache, RawClient(primary_of(cluster, "jobs")) as kept:
            flood, jobs = Flood(cache), 0
            flood.write(MEMORY)
            equal(kept.call("SELECT", 1), OK)
            for _ in range(MEMORY // 100_000):
                if is_cache_busy:
                    flood.write()
                replies = pipeline(kept, [("RPUSH", "jobs", b"j" * 4000)] * 25)
                errors = {reply for reply in replies if reply.startswith(b"-")}
                jobs += sum(reply not in errors for reply in replies)
                if errors:
                    break
            assert errors and all(b"'keep-memory-max'" in it for it in errors), (primaries, is_cache_busy, jobs, errors)
            eventually(lambda: abs(int(info(kept)["kept_memory"]) / (MEMORY / 2) - 1) < 0.02, 10, "it is within 2 %")
            flood.write(MEMORY // 2)
            equal(parsed(kept.call("LLEN", "jobs")), jobs)
