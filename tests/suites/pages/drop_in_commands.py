"""Runs the shell commands in drop_in_commands.txt and reports every unexpected response.

    drop_in_commands.py VELODROME [SECTION]

`tests/run VELODROME pages --only drop_in_commands` starts it in the sandbox.
"""

import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile

from harness import eventually
from node import ServerProcess
from pages.__main__ import output_matches

COMMANDS = pathlib.Path(__file__).parent / "drop_in_commands.txt"
EVENTUAL_WAIT_MAX_S = 30
STOP_WAIT_MAX_S = 30
# The status code goes to stderr, so that a command may pipe the response body.
CURL = 'curl() { command curl -sS --max-time 20 -w "%{stderr}%{http_code}" "$@"; }\n'


def sections():
    for text in COMMANDS.read_text().split("\n== ")[1:]:
        name, *lines = [line for line in text.splitlines() if line]
        starts = [line[2:] for line in lines if line.startswith("$ ")]
        yield name, starts, [line.split(" | ", 2) for line in lines if not line.startswith("$ ")]


def run_command(line, directory):
    done = subprocess.run(["bash", "-c", CURL + line], cwd=directory, capture_output=True, text=True, timeout=30)
    return done.stderr, done.stdout


def failed_requests(requests, directory):
    failures = []
    for expected, fragment, line in requests:
        is_eventual, status = expected.startswith("later "), expected.removeprefix("later ")

        def matches():
            nonlocal found
            found = run_command(line, directory)
            return found[0] == status and output_matches(found[1], fragment)

        found = None
        try:
            eventually(matches, EVENTUAL_WAIT_MAX_S if is_eventual else 0, line)
        except AssertionError:
            failures.append(f"{line}\n    found    {' '.join(found)}\n    expected {expected} {fragment}")
            # curl could not connect, so all further requests would fail too.
            if "(7)" in found[0] or "(7)" in found[1]:
                break
    return failures


def run(name, starts, requests):
    """Runs one section. Returns its failures and server logs, or an empty list."""
    with tempfile.TemporaryDirectory() as path:
        directory = pathlib.Path(path)
        nodes = []
        try:
            for number, line in enumerate(starts):
                # With exec, signals reach the node instead of the shell.
                shell = ["bash", "-c", re.sub(r"(?<!\S)velodrome ?", "exec velodrome ", line, count=1)]
                nodes.append(ServerProcess(shell, directory / f"{number}.log", cwd=directory))
            failures = failed_requests(requests, directory)
        finally:
            for node in nodes:
                node.send_signal(signal.SIGTERM)
            codes = [node.wait_for_exit(STOP_WAIT_MAX_S) for node in nodes]
        failures += [f"{line}\n    exited with {code}" for line, code in zip(starts, codes) if code]
        return failures and ["\n".join(failures), *(node.log_tail() for node in nodes)]


def main():
    directory = tempfile.mkdtemp()
    os.symlink(sys.argv[1], f"{directory}/velodrome")
    os.environ["PATH"] = f"{directory}:{os.environ['PATH']}"
    selected = [section for section in sections() if sys.argv[2:] in ([], [section[0]])]
    assert selected, "there is no such section"
    if len(selected) > 1:
        # Sections mostly wait, so they run concurrently, each in its own network namespace.
        with_loopback = 'ip link set lo up && exec "$@"'
        command = ["unshare", "--net", "sh", "-c", with_loopback, "sh", sys.executable, __file__, sys.argv[1]]
        started = [subprocess.Popen([*command, name]) for name, *_ in selected]
        sys.exit(any([section.wait() for section in started]))
    for name, starts, requests in selected:
        failures = run(name, starts, requests)
        print(f"{name}: {'FAILED' if failures else 'passed'}", *failures, sep="\n", flush=True)
        sys.exit(bool(failures))


if __name__ == "__main__":
    main()
