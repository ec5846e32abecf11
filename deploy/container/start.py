"""Runs a node in a container like the Dockerfile's: non-root, without a shell, on a read-only file system.

With seccomp.json the node must use io_uring. If the profile blocks io_uring, the node must log which system calls
to allow.

    tests/lib/sandbox python3 deploy/container/start.py VELODROME SETTINGS        needs crun
"""

import errno
import json
import pathlib
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "tests" / "lib"))

from node import ServerProcess

BUNDLE = pathlib.Path("/run/bundle")
CRUN = ["crun", "--cgroup-manager=disabled"]
USER = 65532


def build_rootfs(velodrome):
    subprocess.run([pathlib.Path(__file__).parent / "files", velodrome, "/dev/null", BUNDLE], check=True)
    (BUNDLE / "root").rename(BUNDLE / "rootfs")
    subprocess.run(["crun", "spec"], cwd=BUNDLE, check=True)


def save_snapshot(password):
    """Saves a named snapshot, which exercises the system calls that a seccomp profile is most likely to miss."""
    state = subprocess.run([*CRUN, "state", "node"], capture_output=True, check=True).stdout
    nsenter = ["nsenter", "--net", "--target", str(json.loads(state)["pid"])]
    url = "http://127.0.0.1:8080/save?file=cache.snapshot"
    curl = ["curl", "-sS", "-H", f"X-API-Key: {password}", url]
    done = subprocess.run([*nsenter, *curl], capture_output=True, text=True)
    assert "OK" in done.stdout, done.stdout + done.stderr


def run_container(settings, profile):
    """Starts the container, saves a snapshot, stops the container and returns its server log."""
    path = BUNDLE / "config.json"
    spec = json.loads(path.read_text())
    spec["process"] |= {
        "args": ["velodrome"], "terminal": False, "user": {"uid": USER, "gid": USER},
        "env": ["PATH=/usr/local/bin", *(f"{name}={value}" for name, value in settings.items())],
    }
    spec["mounts"] = [mount for mount in spec["mounts"] if mount["destination"] not in ("/data", "/sys/fs/cgroup")]
    spec["mounts"].append({"destination": "/data", "type": "tmpfs", "source": "tmpfs", "options": ["mode=777"]})
    spec["linux"]["seccomp"] = profile
    path.write_text(json.dumps(spec))
    container = ServerProcess([*CRUN, "run", "node"], BUNDLE / "log", cwd=BUNDLE)
    health_check = [*CRUN, "exec", "node", "/usr/local/bin/velodrome", "ready"]
    container.wait_until_ready(lambda: subprocess.run(health_check, capture_output=True).returncode == 0)
    try:
        save_snapshot(settings["VELODROME_REQUIREPASS"])
        subprocess.run([*CRUN, "kill", "node", "TERM"], check=True)
        assert container.wait_for_exit() == 0, f"exited with {container.exit_code}"
    except AssertionError as error:
        raise AssertionError(f"{error}\n{container.log()}") from None
    return container.log()


def main():
    velodrome, settings = sys.argv[1], json.loads(sys.argv[2])
    build_rootfs(velodrome)
    profile = json.loads((pathlib.Path(__file__).parent / "seccomp.json").read_text())
    # Docker 20.10 ignores defaultErrnoRet.
    for variant in (profile, profile | {"defaultErrnoRet": errno.EPERM}):
        log = run_container(settings, variant)
        assert '"driver":"io_uring"' in log, log
    for rule in profile["syscalls"]:
        rule["names"] = [name for name in rule["names"] if not name.startswith("io_uring")]
    log = run_container(settings, profile)
    assert "epoll instead of io_uring" in log and "allow the system calls io_uring_setup" in log, log


if __name__ == "__main__":
    main()
