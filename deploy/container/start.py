"""Runs a node in a container like the Dockerfile's: without root, without a shell, on a file system that is only read.
With the profile of this folder it uses io_uring. Without io_uring it says which calls to allow.

    tests/sandbox python3 deploy/container/start.py VELODROME SETTINGS        needs crun
"""

import json
import pathlib
import re
import shutil
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "tests"))

from harness import eventually

BUNDLE = pathlib.Path("/run/bundle")
CRUN = ["crun", "--cgroup-manager=disabled"]
USER = 65532
START_WAIT_MAX_S = 15


def make_root(velodrome):
    """The binary and the libraries that it needs, as in the image."""
    root = BUNDLE / "rootfs"
    linked = subprocess.run(["ldd", velodrome], capture_output=True, text=True, check=True).stdout
    for source, target in [(velodrome, "/bin/velodrome"), *((path, path) for path in re.findall(r"/\S+", linked))]:
        (root / target[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / target[1:])
    subprocess.run(["crun", "spec"], cwd=BUNDLE, check=True)


def save(password):
    """Has the node write a snapshot under a name, which takes most calls that a profile could forget."""
    state = subprocess.run([*CRUN, "state", "node"], capture_output=True, check=True).stdout
    inside = ["nsenter", "--net", "--target", str(json.loads(state)["pid"])]
    url = "http://127.0.0.1:8080/save?file=cache.snapshot"
    done = subprocess.run([*inside, "curl", "-sS", "-H", f"X-API-Key: {password}", url], capture_output=True, text=True)
    assert "OK" in done.stdout, done.stdout + done.stderr


def start(settings, profile):
    """Starts a container, and returns what its node says when it is ready."""
    path = BUNDLE / "config.json"
    spec = json.loads(path.read_text())
    spec["process"] |= {
        "args": ["velodrome"], "terminal": False, "user": {"uid": USER, "gid": USER},
        "env": ["PATH=/bin", *(f"{name}={value}" for name, value in settings.items())],
    }
    spec["mounts"] = [mount for mount in spec["mounts"] if mount["destination"] not in ("/data", "/sys/fs/cgroup")]
    spec["mounts"].append({"destination": "/data", "type": "tmpfs", "source": "tmpfs", "options": ["mode=777"]})
    spec["linux"]["seccomp"] = profile
    path.write_text(json.dumps(spec))
    log = BUNDLE / "log"
    with open(log, "wb") as output:
        container = subprocess.Popen([*CRUN, "run", "node"], cwd=BUNDLE, stdout=output, stderr=output)
    health_check = [*CRUN, "exec", "node", "/bin/velodrome", "ready"]
    is_healthy = lambda: subprocess.run(health_check, capture_output=True).returncode == 0
    try:
        eventually(is_healthy, START_WAIT_MAX_S, "the container is healthy")
        save(settings["VELODROME_REQUIREPASS"])
        subprocess.run([*CRUN, "kill", "node", "TERM"], check=True)
        assert container.wait(START_WAIT_MAX_S) == 0, "exit code"
    except AssertionError as error:
        raise AssertionError(f"{error}\n{log.read_text()}") from None
    return log.read_text()


def main():
    velodrome, settings = sys.argv[1], json.loads(sys.argv[2])
    make_root(velodrome)
    profile = json.loads((pathlib.Path(__file__).parent / "seccomp.json").read_text())
    log = start(settings, profile)
    assert '"driver":"io_uring"' in log, log
    for rule in profile["syscalls"]:
        rule["names"] = [name for name in rule["names"] if not name.startswith("io_uring")]
    log = start(settings, profile)
    assert "epoll instead of io_uring" in log and "allow the system calls io_uring_setup" in log, log


if __name__ == "__main__":
    main()
