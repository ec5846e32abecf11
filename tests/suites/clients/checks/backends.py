"""Frameworks that need more than strings: job queues, tagged caches, Socket.IO adapters and per-user sessions."""

import os
import pathlib
import shutil
import subprocess
import sys

from harness import Skipped, check, equal

HERE = pathlib.Path(__file__).parent
NODE_PACKAGES = (
    "bullmq", "socket.io", "socket.io-client", "@socket.io/redis-streams-adapter", "@lucia-auth/adapter-session-redis",
)


def run(node, program, script, env=os.environ):
    if shutil.which(program) is None:
        raise Skipped(f"{program} is not installed")
    # These frameworks require noeviction, because evicting one key would corrupt their data structures.
    with node.client() as client:
        before = client.config_get("maxmemory-policy")["maxmemory-policy"]
        client.config_set("maxmemory-policy", "noeviction")
        try:
            done = subprocess.run(
                [program, str(HERE / script), node.host, str(node.port)],
                capture_output=True, text=True, timeout=90, env=env,
            )
        finally:
            client.config_set("maxmemory-policy", before)
    assert done.returncode == 0 and done.stdout.rstrip().endswith("done"), (
        f"exit {done.returncode}\n{done.stdout}{done.stderr}"
    )


@check
def node_backends(node):
    modules = os.environ.get("NODE_MODULES", "")
    if not all(pathlib.Path(modules, name).is_dir() for name in NODE_PACKAGES):
        raise Skipped("npm could not install the packages")
    run(node, "node", "backends.mjs", os.environ | {"NODE_MODULES": modules})


@check
def tagged_caches_of_laravel_and_symfony(node):
    run(node, "php", "tags.php")


@check
def rq_jobs(node):
    from rq import Queue, Retry

    with node.client() as client:
        queue = Queue(connection=client)
        first = queue.enqueue("math.sqrt", 49)
        second = queue.enqueue("math.factorial", 5, depends_on=first)
        failing = queue.enqueue("math.sqrt", -1, retry=Retry(max=1))
        rq = pathlib.Path(sys.executable).parent / "rq"
        url = f"redis://{node.host}:{node.port}"
        done = subprocess.run([rq, "worker", "--burst", "--url", url], capture_output=True, text=True, timeout=90)
        assert done.returncode == 0, done.stdout + done.stderr
        equal((first.return_value(), second.return_value(), len(queue)), (7.0, 120, 0))
        equal(queue.failed_job_registry.get_job_ids(), [failing.id])
