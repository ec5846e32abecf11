"""Runs the shell commands in the documentation, compares their output and checks the links. Then it runs
`drop_in_commands.txt`.

Each page is one shell session (`session.sh`) in a throwaway copy of this machine (`sandbox`) that also has the
addresses 10.0.0.1 to 10.0.0.9. A node is already running, as are Redis on 10.0.0.5 and memcached on 10.0.0.6.

    ```sh                   is run; a failing command fails the page
    ```text                 directly after it: the expected output, where … matches anything
    ```sh no-test: REASON   is not run
"""

import argparse
import os
import pathlib
import re
import subprocess
import sys

from harness import Tally
from node import clean_environment

HERE = pathlib.Path(__file__).parent
ROOT = HERE.parents[2]
SANDBOX = ROOT / "tests" / "lib" / "sandbox"
PAGE_WAIT_MAX_S = 180
BLOCK = re.compile(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", re.MULTILINE | re.DOTALL)
BLOCK_SEPARATOR = "\x1e"


def blocks(page):
    """Each block's commands and expected output, which is None if the page shows none."""
    text = page.read_text()
    marked = re.findall(r"^ *```sh(.*)$", text, re.MULTILINE)
    unmarked = [mark for mark in marked if not re.fullmatch(r" no-test: \S.*", mark)]
    found = [(commands, printed or None) for commands, printed in BLOCK.findall(text)]
    assert len(found) == len(unmarked), f"{page.name}: an sh block is malformed or lacks a no-test reason: {unmarked}"
    return found


def check_links(page):
    """Asserts that every relative link points to an existing file and heading."""
    for target, _, heading in re.findall(r"\]\((?!\w+:)([^)#]*)(#([^)]+))?\)", page.read_text()):
        path = (page.parent / target) if target else page
        assert path.exists(), f"{page.name}: there is no {target}"
        if heading:
            titles = re.findall(r"^#+ (.+)$", path.read_text(), re.MULTILINE)
            anchors = [re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in titles]
            assert heading in anchors, f"{page.name}: {target} has no heading #{heading}"


def output_matches(printed, expected):
    """Whether the output contains the expected text. Trailing whitespace is ignored."""
    normalise = lambda text: "\n".join(line.rstrip() for line in text.strip().splitlines())
    pattern = ".*".join(re.escape(part) for part in normalise(expected).split("…"))
    return re.search(pattern, normalise(printed), re.DOTALL) is not None


def run_page(velodrome, page):
    check_links(page)
    steps = blocks(page)
    if not steps:
        return
    script = "".join(f"{commands}\n(($? == 0)); wait_for_nodes; printf '{BLOCK_SEPARATOR}'\n" for commands, _ in steps)
    done = subprocess.run(
        [str(SANDBOX), "bash", str(HERE / "session.sh"), velodrome, script],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        timeout=PAGE_WAIT_MAX_S,
        env=clean_environment(),
    )
    printed = done.stdout.split(BLOCK_SEPARATOR)
    for (commands, expected), output in zip(steps, printed):
        if expected is not None and not output_matches(output, expected):
            raise AssertionError(f"{commands}\nprinted\n\n{output}\ninstead of\n\n{expected}")
    if done.returncode:
        at = min(len(printed), len(steps)) - 1
        raise AssertionError(f"exit code {done.returncode}\n\n{steps[at][0]}\n{printed[-1]}")


def run_drop_in_commands(velodrome):
    # The sandbox may run sudo, which clears the environment.
    python = ["env", f"PYTHONPATH={os.environ['PYTHONPATH']}", sys.executable, "-B"]
    command = [SANDBOX, *python, HERE / "drop_in_commands.py", velodrome]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PAGE_WAIT_MAX_S)
    assert done.returncode == 0, done.stdout + done.stderr


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    parser.add_argument("--only", default="", help="only pages whose name contains this, or drop_in_commands")
    options = parser.parse_args()
    tally = Tally()
    for page in sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("*/README.md")]):
        name = str(page.relative_to(ROOT))
        if options.only in name:
            print(name, flush=True)
            tally.run(name, run_page, options.velodrome, page)
    if options.only in "drop_in_commands.txt":
        print("drop_in_commands.txt", flush=True)
        tally.run("drop_in_commands.txt", run_drop_in_commands, options.velodrome)
    tally.close()


if __name__ == "__main__":
    main()
