"""Runs a node in a container like the Dockerfile's: non-root, without a shell, on a read-only file system.

With seccomp.json the node must use io_uring. If the profile blocks io_uring, the node must log which system calls
to allow. The health check must also pass if the node keeps its HTTP port on loopback.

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
# An address of the container that a port on 127.0.0.1 does not serve.
OTHER_HOST = "127.0.0.2"


def build_rootfs(velodrome):
    subprocess.run([pathlib.Path(__file__).parent / "files", velodrome, "/dev/null", BUNDLE], check=True)
    (BUNDLE / "root").rename(BUNDLE / "rootfs")
    subprocess.run(["crun", "spec"], cwd=BUNDLE, check=True)


def get(url, password):
    """The response to a request from within the container's network. Empty if the port is closed."""
    state = subprocess.run([*CRUN, "state", "node"], capture_output=True, check=True).stdout
    nsenter = ["nsenter", "--net", "--target", str(json.loads(state)["pid"])]
    curl = ["curl", "-s", "-H", f"X-API-Key: {password}", url]
    return subprocess.run([*nsenter, *curl], capture_output=True, text=True, check=False).stdout


def save_snapshot(password):
    """Saves a named snapshot, which exercises the system calls that a seccomp profile is most likely to miss."""
    response = get(f"http://{OTHER_HOST}:8080/save?file=cache.snapshot", password)
    assert "OK" in response, response


def has_http_only_on_loopback(password):
    assert get("http://127.0.0.1:8080/health", password) and not get(f"http://{OTHER_HOST}:8080/health", password)


def run_container(settings, profile, args=(), check=save_snapshot):
    """Starts the container, runs a check, stops the container and returns its server log."""
    path = BUNDLE / "config.json"
    spec = json.loads(path.read_text())
    spec["process"] |= {
        "args": ["velodrome", *args], "terminal": False, "user": {"uid": USER, "gid": USER},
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
        check(settings["VELODROME_REQUIREPASS"])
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
    etc = BUNDLE / "rootfs" / "etc"
    (etc / "redis.conf").write_text("bind 0.0.0.0\n")
    (etc / "memcached.conf").write_text("-l 0.0.0.0\n")
    subprocess.run([pathlib.Path(__file__).parent / "certificates", etc], check=True)
    tls = {"RESP_PORT": "0", "TLS_PORT": "6379", "TLS_AUTH_CLIENTS": "yes"}
    tls |= {"TLS_CERT_FILE": "/etc/tls.crt", "TLS_KEY_FILE": "/etc/tls.key", "TLS_CA_CERT_FILE": "/etc/ca.crt"}
    for more, args in ({}, ["/etc/redis.conf"]), ({}, ["--config", "/etc/memcached.conf"]), (tls, []):
        variables = settings | {f"VELODROME_{name}": value for name, value in more.items()}
        run_container(variables, profile, args, has_http_only_on_loopback)
    for rule in profile["syscalls"]:
        rule["names"] = [name for name in rule["names"] if not name.startswith("io_uring")]
    log = run_container(settings, profile)
    assert "epoll instead of io_uring" in log and "allow the system calls io_uring_setup" in log, log


if __name__ == "__main__":
    main()
