"""Runs `ioredis.mjs` against the server. Skipped if node.js or ioredis is not installed."""

import os
import pathlib
import shutil
import subprocess

from harness import Skipped, check

SCRIPT = pathlib.Path(__file__).parent / "ioredis.mjs"


def run(node, *args):
    modules = os.environ.get("NODE_MODULES", "")
    if shutil.which("node") is None:
        raise Skipped("node.js is not installed")
    if not pathlib.Path(modules, "ioredis").is_dir():
        raise Skipped("npm could not install ioredis")
    environment = os.environ | {"IOREDIS": str(pathlib.Path(modules, "ioredis"))}
    done = subprocess.run(
        ["node", str(SCRIPT), node.host, str(node.port), *args],
        capture_output=True, text=True, timeout=60, env=environment,
    )
    assert done.returncode == 0 and done.stdout.rstrip().endswith("done"), (
        f"exit {done.returncode}\n{done.stdout}{done.stderr}"
    )


@check
def plain(node):
    run(node, "plain")


@check(needs="cluster")
def cluster(node):
    run(node, "cluster")


@check
def subscriber(node):
    run(node, "subscriber")


@check(needs="password")
def with_a_password(node):
    run(node, "password", node.config.password)
