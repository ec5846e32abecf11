"""HTTP clients against a node, and against three: curl, @upstash/redis, the API's own description, and a
browser.

Each check has a node of its own, or a cluster. Two run at a time: one uses the dashboard for a minute or two,
and beside it there is time for all others. If VELODROME_SCREENSHOTS names a folder, pictures of all pages are
kept there.
"""

import argparse
import json
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).parent))

import api_docs
import shop
from harness import Skipped, Tally, eventually
from node import Node, Shape, free_port
from nodes import Nodes
from wire import Wire

HERE = pathlib.Path(__file__).parent
DASHBOARD = HERE.parent / "dashboard"
TOKEN = "correct-horse-battery"


class Web:
    """A node with HTTP."""

    def __init__(self, velodrome, password=None):
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        shape = Shape(velodrome=velodrome, shards=2, password=password)
        self.node = Node(shape, [f"--http-port={port}"])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.node.close()


# In the form of curl.txt: a node alone with a data directory, and nodes of a cluster.
SAVED = """
200 | OK | -X POST URL/save
200 | OK | URL/save?file=cache.snapshot
200 | cache.snapshot | URL/snapshots
200 | keys loaded | -X POST URL/load?file=cache.snapshot
200 | keys loaded | -X POST URL/load
200 | Snapshot started | -X POST URL/snapshot
"""
NOT_SAVED = """
501 | keeps no data | -X POST URL/snapshot
"""


def type_curl_lines(urls, more):
    """Sends each line to the next of the nodes."""
    lines = ((HERE / "curl.txt").read_text() + more).splitlines()
    for at, line in enumerate(line for line in lines if line and not line.startswith("#")):
        status, part, words = line.split(" | ", 2)
        words = shlex.split(words.replace("URL", urls[at % len(urls)]))
        command = ["curl", "-sS", "--max-time", "20", "-w", "\n%{http_code}", *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30)
        answer, _, found = done.stdout.rpartition("\n")
        assert found == status and part in answer, f"{line}\n{found}: {answer}{done.stderr}"


def old_lines_of_curl_work(velodrome):
    with Web(velodrome) as web:
        type_curl_lines([web.url], SAVED)


def they_work_on_three_nodes(velodrome):
    ports = [free_port() for _ in range(3)]
    nodes = Nodes(velodrome, flags=lambda index: [f"--http-port={ports[index]}"])
    try:
        type_curl_lines([f"http://127.0.0.1:{port}" for port in ports], NOT_SAVED)
    finally:
        nodes.close()


def upstash_client(velodrome):
    package = pathlib.Path(os.environ.get("NODE_MODULES", ""), "@upstash", "redis")
    if shutil.which("node") is None or not package.is_dir():
        raise Skipped("node.js or @upstash/redis cannot be had")
    with Web(velodrome, TOKEN) as web:
        command = ["node", str(HERE / "upstash.mjs"), str(package), f"{web.url}/redis", TOKEN]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.stdout.rstrip().endswith("done"), done.stdout + done.stderr


def the_description_is_true(velodrome):
    """schemathesis makes requests from the description and compares the answers with it."""
    schemathesis = pathlib.Path(sys.executable).parent / "schemathesis"
    with Web(velodrome) as web:
        command = [
            str(schemathesis), "run", f"{web.url}/openapi.json", "--url", web.url,
            "--max-examples", "20", "--request-timeout", "20", "--seed", "1",
            # Following a node never ends, a session needs a key, and what this version cannot do answers
            # 501. A schema cannot say all that makes a request sound, so refusals are no failures.
            "--exclude-path-regex", "^/(live|session|save|load|snapshots?|admin/node)$",
            "--exclude-checks", "positive_data_acceptance",
        ]
        # It leaves its own files where it runs.
        done = subprocess.run(
            command, cwd=web.node.folder, capture_output=True, text=True, timeout=900
        )
        assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-2000:]
        assert web.node.alive(), web.node.tail()


def the_dashboard_works_in_a_browser(velodrome):
    need_a_browser()
    with Web(velodrome) as web:
        use_the_dashboard("check", web.url)


def the_dashboard_shows_a_cluster(velodrome):
    need_a_browser()
    ports = [free_port() for _ in range(3)]
    nodes = Nodes(velodrome, flags=lambda index: [f"--http-port={ports[index]}"])
    try:
        use_the_dashboard("cluster", f"http://127.0.0.1:{ports[0]}")
        use_the_dashboard("cluster", f"http://127.0.0.1:{ports[0]}", "node-3", str(nodes[2].process.pid))
    finally:
        nodes.close()


def the_dashboard_guides_through_the_first_day(velodrome):
    need_a_browser()
    with Web(velodrome, TOKEN) as web:
        use_the_dashboard("first-day", web.url, VELODROME_API_KEY=TOKEN)


def every_page_looks_right_with_many_keys_and_a_dead_node(velodrome):
    need_a_browser()
    ports = [free_port() for _ in range(3)]
    url = f"http://127.0.0.1:{ports[0]}"

    def counts_all_keys_on(count):
        reporting = [node for node in read(f"{url}/cluster/overview")["nodes"] if node["latest"]]
        totals = read(f"{url}/history?cluster=true")["samples"][-1]
        return len(reporting) == count and totals["items"] == shop.KEYS

    def has_failed_over():
        topology = read(f"{url}/cluster/topology")
        return counts_all_keys_on(2) and not any(topology[name] for name in ("unserved", "moving", "copying"))

    nodes = Nodes(velodrome, flags=lambda index: [f"--http-port={ports[index]}", "--max-memory=256mb"])
    try:
        shop.fill(nodes[0])
        eventually(lambda: counts_all_keys_on(3), 60, "the totals count each key once")
        nodes[2].kill()
        eventually(has_failed_over, 60, "two nodes serve all keys")
        # The slow log gets a long line, and does not grow while it is looked at.
        with Wire(nodes[0]) as wire:
            wire.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
            wire.call("ECHO", "long" * 100)
            wire.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
        with shop.visitors(nodes[0]):
            use_the_dashboard("tour", url)
    finally:
        nodes.close()


def read(url):
    with urllib.request.urlopen(url, timeout=30) as answer:
        return json.load(answer)


def need_a_browser():
    if shutil.which("chromium") is None or not (DASHBOARD / "node_modules").is_dir():
        raise Skipped("chromium or the dashboard's packages cannot be had")


def use_the_dashboard(program, *words, **variables):
    command = ["node", DASHBOARD / "tests" / f"{program}.mjs", *words]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-3000:]


# The longest first.
CHECKS = [
    the_dashboard_works_in_a_browser,
    the_description_is_true,
    the_dashboard_shows_a_cluster,
    the_dashboard_guides_through_the_first_day,
    they_work_on_three_nodes,
    old_lines_of_curl_work,
    upstash_client,
    *api_docs.CHECKS,
]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    parser.add_argument("--only", default="", help="only checks whose name contains this")
    options = parser.parse_args()
    tally = Tally()
    with ThreadPoolExecutor(2) as pool:
        for check in CHECKS:
            if options.only in check.__name__:
                pool.submit(tally.run, check.__name__, check, options.velodrome)
    # With three nodes and four browsers, it needs the machine for itself.
    tour = every_page_looks_right_with_many_keys_and_a_dead_node
    if options.only in tour.__name__:
        tally.run(tour.__name__, tour, options.velodrome)
    tally.close()


if __name__ == "__main__":
    main()
