"""Types the lines of old_lines.txt, and names all that are answered otherwise.

    tests/sandbox python3 tests/old_lines.py VELODROME [SECTION]
"""

import os
import pathlib
import re
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).parent))

from harness import eventually
from pages import is_as_shown

LINES = pathlib.Path(__file__).parent / "old_lines.txt"
LATER_MAX_S = 30
STOP_WAIT_MAX_S = 30
# The status goes to another place than the answer, so that a line may end in a pipe.
CURL = 'curl() { command curl -sS --max-time 20 -w "%{stderr}%{http_code}" "$@"; }\n'


def sections():
    for text in LINES.read_text().split("\n== ")[1:]:
        name, *lines = [line for line in text.splitlines() if line]
        starts = [line[2:] for line in lines if line.startswith("$ ")]
        yield name, starts, [line.split(" | ", 2) for line in lines if not line.startswith("$ ")]


def type_line(line, folder):
    done = subprocess.run(["bash", "-c", CURL + line], cwd=folder, capture_output=True, text=True, timeout=30)
    return done.stderr, done.stdout


def wrong_lines(starts, requests, folder):
    wrong = []
    for expected, part, line in requests:
        is_later, status = expected.startswith("later "), expected.removeprefix("later ")

        def is_right():
            nonlocal found
            found = type_line(line, folder)
            return found[0] == status and is_as_shown(found[1], part)

        found = None
        try:
            eventually(is_right, LATER_MAX_S if is_later else 0, line)
        except AssertionError:
            wrong.append(f"{line}\n    is answered with {' '.join(found)}\n    and not with {expected} {part}")
            # Nothing else can be right.
            if "(7)" in found[0] or "(7)" in found[1]:
                break
    return wrong


def run(name, starts, requests):
    """Returns what is wrong."""
    with tempfile.TemporaryDirectory() as folder:
        logs = [pathlib.Path(folder, f"{number}.log") for number in range(len(starts))]
        nodes = []
        for line, log in zip(starts, logs):
            # The last command takes the place of the shell, as a signal shall end it.
            line = re.sub(r"(?<!\S)velodrome ?", "exec velodrome ", line, count=1)
            with open(log, "wb") as output:
                shell = ["bash", "-c", line]
                nodes.append(subprocess.Popen(shell, cwd=folder, stdout=output, stderr=output))
        try:
            wrong = wrong_lines(starts, requests, folder)
        finally:
            for node in nodes:
                node.terminate()
            codes = [node.wait(STOP_WAIT_MAX_S) for node in nodes]
        wrong += [f"{line}\n    ends with {code}" for line, code in zip(starts, codes) if code]
        return wrong and ["\n".join(wrong), *(log.read_text()[-2000:] for log in logs)]


def main():
    folder = tempfile.mkdtemp()
    os.symlink(sys.argv[1], f"{folder}/velodrome")
    os.environ["PATH"] = f"{folder}:{os.environ['PATH']}"
    chosen = [section for section in sections() if sys.argv[2:] in ([], [section[0]])]
    assert chosen, "there is no such section"
    if len(chosen) > 1:
        # All at once, each with ports of its own, as most of the time is spent on waiting.
        alone = 'ip link set lo up && exec "$@"'
        command = ["unshare", "--net", "sh", "-c", alone, "sh", sys.executable, __file__, sys.argv[1]]
        started = [subprocess.Popen([*command, name]) for name, *_ in chosen]
        sys.exit(any([section.wait() for section in started]))
    for name, starts, requests in chosen:
        wrong = run(name, starts, requests)
        print(f"{name}: {'FAILED' if wrong else 'works'}", *wrong, sep="\n", flush=True)
        sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
