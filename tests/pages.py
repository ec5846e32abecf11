"""Runs every command of the documentation as a reader would, compares what it prints, and follows the links. Then it
types what people paste from the documentation of other caches (`old_lines.txt`).

A page is one session in a shell, on a throwaway copy of this machine (`sandbox`) that also has the addresses
10.0.0.1 to 10.0.0.9. A node runs there already, a Redis at 10.0.0.5 and a memcached at 10.0.0.6.

    ```sh                   is run; if a command fails, the page does
    ```text                 right after it: what it prints, where … stands for anything
    ```sh no-test: REASON   is not run
"""

import argparse
import os
import pathlib
import re
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))

from harness import Tally

HERE = pathlib.Path(__file__).parent
ROOT = HERE.parent
PAGE_WAIT_MAX_S = 180
BLOCK = re.compile(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", re.MULTILINE | re.DOTALL)
# What ends one block and begins the next.
NEXT = "\x1e"


def blocks(page):
    """Commands with what they print, or None if the page does not say."""
    text = page.read_text()
    marked = re.findall(r"^ *```sh(.*)$", text, re.MULTILINE)
    unmarked = [mark for mark in marked if not re.fullmatch(r" no-test: \S.*", mark)]
    found = [(commands, printed or None) for commands, printed in BLOCK.findall(text)]
    assert len(found) == len(unmarked), f"{page.name}: a block is neither run nor says why: {unmarked}"
    return found


def check_links(page):
    """Every link to a file of this project leads to it, and to the heading that it names."""
    for target, _, heading in re.findall(r"\]\((?!\w+:)([^)#]*)(#([^)]+))?\)", page.read_text()):
        path = (page.parent / target) if target else page
        assert path.exists(), f"{page.name}: there is no {target}"
        if heading:
            titles = re.findall(r"^#+ (.+)$", path.read_text(), re.MULTILINE)
            anchors = [re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in titles]
            assert heading in anchors, f"{page.name}: {target} has no heading #{heading}"


def is_as_shown(printed, shown):
    """Whether the shown text is a part of what was printed. Spaces at the end of lines do not count."""
    plain = lambda text: "\n".join(line.rstrip() for line in text.strip().splitlines())
    pattern = ".*".join(re.escape(part) for part in plain(shown).split("…"))
    return re.search(pattern, plain(printed), re.DOTALL) is not None


def run_page(velodrome, page):
    check_links(page)
    steps = blocks(page)
    if not steps:
        return
    script = "".join(f"{commands}\n(($? == 0)); settled; printf '{NEXT}'\n" for commands, _ in steps)
    done = subprocess.run(
        [str(HERE / "sandbox"), "bash", str(HERE / "reader.sh"), velodrome, script],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        timeout=PAGE_WAIT_MAX_S,
        env={name: value for name, value in os.environ.items() if not name.startswith("VELODROME")},
    )
    printed = done.stdout.split(NEXT)
    for (commands, shown), output in zip(steps, printed):
        if shown is not None and not is_as_shown(output, shown):
            raise AssertionError(f"{commands}\nprints\n\n{output}\nand not\n\n{shown}")
    if done.returncode:
        at = min(len(printed), len(steps)) - 1
        raise AssertionError(f"exit code {done.returncode}\n\n{steps[at][0]}\n{printed[-1]}")


def type_old_lines(velodrome):
    command = [HERE / "sandbox", sys.executable, HERE / "old_lines.py", velodrome]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PAGE_WAIT_MAX_S)
    assert done.returncode == 0, done.stdout + done.stderr


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    parser.add_argument("--only", default="", help="only pages whose name contains this, or old_lines")
    options = parser.parse_args()
    tally = Tally()
    for page in sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("*/README.md")]):
        name = str(page.relative_to(ROOT))
        if options.only in name:
            print(name, flush=True)
            tally.run(name, run_page, options.velodrome, page)
    if options.only in "old_lines.txt":
        print("old_lines.txt", flush=True)
        tally.run("old_lines.txt", type_old_lines, options.velodrome)
    tally.close()


if __name__ == "__main__":
    main()
