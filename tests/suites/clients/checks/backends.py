"""Frameworks that need more than strings: job queues, tagged caches, Socket.IO adapters and per-user sessions."""

import contextlib
import pathlib
import shutil
import subprocess
import sys

from redis import Redis

from harness import Skipped, check, equal

HERE = pathlib.Path(__file__).parent


def run(program, script, *arguments):
    if shutil.which(program) is None:
        raise Skipped(f"{program} is not installed")
    command = [program, str(HERE / script), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90)
    assert done.returncode == 0 and done.stdout.rstrip().endswith("done"), (
        f"exit {done.returncode}\n{done.stdout}{done.stderr}"
    )


@contextlib.contextmanager
def no_eviction(node):
    """These frameworks require it, because evicting one key would corrupt their data structures."""
    with node.client() as client:
        before = client.config_get("maxmemory-policy")["maxmemory-policy"]
        client.config_set("maxmemory-policy", "noeviction")
        try:
            yield
        finally:
            client.config_set("maxmemory-policy", before)


@check
def node_backends(node):
    with no_eviction(node):
        run("node", "backends.mjs", node.host, node.port)


@check
def tagged_caches_of_laravel_and_symfony(node):
    with no_eviction(node):
        run("php", "tags.php", node.host, node.port)


@check
def bullmq_jobs(node):
    with no_eviction(node):
        run_bullmq_jobs(f"redis://{node.host}:{node.port}")


def run_bullmq_jobs(url):
    run("node", "bullmq.mjs", url)


@check
def rq_jobs(node):
    run_rq_jobs(f"redis://{node.host}:{node.port}")


def run_rq_jobs(url):
    from rq import Queue, Retry

    with Redis.from_url(url, protocol=2) as client:
        queue = Queue(connection=client)
        first = queue.enqueue("math.sqrt", 49)
        second = queue.enqueue("math.factorial", 5, depends_on=first)
        failing = queue.enqueue("math.sqrt", -1, retry=Retry(max=1))
        rq = pathlib.Path(sys.executable).parent / "rq"
        done = subprocess.run([rq, "worker", "--burst", "--url", url], capture_output=True, text=True, timeout=90)
        assert done.returncode == 0, done.stdout + done.stderr
        equal((first.return_value(), second.return_value(), len(queue)), (7.0, 120, 0))
        equal(queue.failed_job_registry.get_job_ids(), [failing.id])
