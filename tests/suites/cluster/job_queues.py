"""Job queues with their default keys on a cluster, while the primary of the queue is killed.

Every job must run, and no worker may exit. A program in `programs/` takes a role (`enqueue` or `work`), a URL and the
number of jobs. Each job appends its number to the file in JOBS_LOG.
"""

import contextlib
import dataclasses
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

from harness import Skipped, equal, eventually
from node import Cluster, Node, ServerProcess
from raw_client import RawClient, parsed

CLIENTS = pathlib.Path(__file__).parent / "programs"
JOBS = 2000
JOBS_BEFORE_KILL = 300
WORKERS = 2
WAIT_MAX_S = 120


@dataclasses.dataclass(frozen=True)
class Framework:
    interpreter: str
    program: str
    # The list from which workers take their jobs.
    queue_key: str

    def survives_failover(self, cluster: Cluster) -> None:
        if shutil.which(self.interpreter) is None:
            raise Skipped(f"{self.interpreter} is not installed")
        victim = primary_of(cluster, self.queue_key)
        entry = next(node for node in cluster.nodes if node is not victim)
        with tempfile.TemporaryDirectory(prefix="velodrome-test-") as name, contextlib.ExitStack() as stack:
            directory = pathlib.Path(name)
            log = directory / "jobs"
            log.touch()
            env = os.environ | {"JOBS_LOG": str(log)}
            subprocess.run(self.command("enqueue", entry), env=env, check=True, timeout=WAIT_MAX_S)
            workers = []
            for number in range(WORKERS):
                workers.append(ServerProcess(self.command("work", entry), directory / f"worker{number}", env=env))
                stack.callback(workers[-1].kill)

            assert wait_for_jobs(JOBS_BEFORE_KILL, log, workers) < JOBS, "the kill comes too late"
            victim.process.kill()
            wait_for_jobs(JOBS, log, workers)
        victim.replace()
        cluster.wait_until_healthy()
        equal(entry.client().flushall(), True)

    def command(self, role: str, node: Node, jobs: int = JOBS, db: int = 0) -> list[str]:
        return [self.interpreter, str(CLIENTS / self.program), role, f"redis://{node.host}:{node.port}/{db}", str(jobs)]


FRAMEWORKS = {
    "Celery": Framework(sys.executable, "celery_jobs.py", "celery"),
    "RQ": Framework(sys.executable, "rq_jobs.py", "rq:queue:default"),
    "BullMQ": Framework("node", "bullmq_jobs.mjs", "bull:jobs:wait"),
}


def wait_for_jobs(count: int, log: pathlib.Path, workers: list[ServerProcess]) -> int:
    """Waits until at least `count` different jobs have run, and returns how many have."""

    def jobs_done() -> int:
        return len(set(log.read_text().split()))

    def is_done() -> bool:
        assert all(worker.is_running() for worker in workers), "a worker has exited"
        return jobs_done() >= count

    try:
        eventually(is_done, WAIT_MAX_S, f"{count} jobs have run")
    except AssertionError as error:
        logs = "\n".join(worker.log_tail() for worker in workers)
        raise AssertionError(f"{error}, after {jobs_done()} jobs\n{logs}") from None
    return jobs_done()


def primary_of(cluster: Cluster, key: str) -> Node:
    with RawClient(cluster[0]) as conn:
        slot = parsed(conn.call("CLUSTER", "KEYSLOT", key))
        ranges = parsed(conn.call("CLUSTER", "SLOTS"))
    node_id = next(primary[2] for first, last, primary, *_ in ranges if first <= slot <= last)
    return next(node for node in cluster.nodes if id_of(node) == node_id)


def id_of(node: Node) -> bytes:
    with RawClient(node) as conn:
        return bytes(parsed(conn.call("CLUSTER", "MYID")))
