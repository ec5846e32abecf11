"""HTTP clients against a standalone node and a cluster: curl, @upstash/redis, schemathesis and a browser.

Each check starts its own servers. Two checks run at a time, so the short ones finish during the long dashboard
test. Set VELODROME_SCREENSHOTS to a directory to keep screenshots of all pages.
"""

import argparse
import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from cluster import growth
from harness import Skipped, Tally, eventually
from node import Cluster, Node, NodeConfig, ServerProcess, clean_environment, free_port
from raw_client import RawClient
from web import api_docs, sample_data

HERE = pathlib.Path(__file__).parent
DASHBOARD = HERE.parents[2] / "dashboard"
PROXY_EXAMPLE = HERE.parents[2] / "deploy" / "haproxy" / "haproxy.cfg"
TOKEN = "correct-horse-battery"


def http_node(velodrome, password=None):
    return Node(NodeConfig(velodrome=velodrome, shards=2, password=password), http=True)


# Further requests, in the format of requests.txt. Their responses differ between standalone and cluster mode.
STANDALONE_REQUESTS = """
200 | OK | -X POST URL/save
200 | OK | URL/save?file=cache.snapshot
200 | cache.snapshot | URL/snapshots
200 | keys loaded | -X POST URL/load?file=cache.snapshot
200 | keys loaded | -X POST URL/load
200 | Snapshot started | -X POST URL/snapshot
200 | "value":"4" | -X PATCH --json '{"value-len-max": "4"}' URL/settings
200 | "settings" | -X PATCH --json '{"value-len-max": "64mb"}' URL/settings
"""
CLUSTER_REQUESTS = """
501 | Persistence is disabled | -X POST URL/snapshot
"""


def send_requests(urls, extra_requests):
    """Sends the requests of requests.txt, then the extra ones, round-robin to `urls`."""
    lines = ((HERE / "requests.txt").read_text() + extra_requests).splitlines()
    for index, line in enumerate(line for line in lines if line and not line.startswith("#")):
        status, fragment, words = line.split(" | ", 2)
        words = shlex.split(words.replace("URL", urls[index % len(urls)]))
        command = ["curl", "-sS", "--max-time", "20", "-w", "\n%{http_code}", *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30)
        body, _, found = done.stdout.rpartition("\n")
        assert found == status and fragment in body, f"{line}\n{found}: {body}{done.stderr}"


def curl_requests_standalone(velodrome):
    with http_node(velodrome) as node:
        send_requests([node.http_url], STANDALONE_REQUESTS)


def curl_requests_in_a_cluster(velodrome):
    with Cluster(velodrome, http=True) as cluster:
        send_requests([node.http_url for node in cluster.nodes], CLUSTER_REQUESTS)


def upstash_client(velodrome):
    package = pathlib.Path(os.environ.get("NODE_MODULES", ""), "@upstash", "redis")
    if shutil.which("node") is None or not package.is_dir():
        raise Skipped("node.js or @upstash/redis is not installed")
    with http_node(velodrome, TOKEN) as node:
        command = ["node", str(HERE / "upstash.mjs"), str(package), f"{node.http_url}/redis", TOKEN]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.stdout.rstrip().endswith("done"), done.stdout + done.stderr


def responses_match_the_openapi_schema(velodrome):
    """schemathesis generates requests from the OpenAPI document and validates the responses against it."""
    schemathesis = pathlib.Path(sys.executable).parent / "schemathesis"
    with http_node(velodrome) as node:
        command = [
            str(schemathesis), "run", f"{node.http_url}/openapi.json", "--url", node.http_url,
            "--max-examples", "20", "--request-timeout", "20", "--seed", "1",
            # /live and subscriptions stream for ever, /session needs an API key, and unsupported operations return
            # 501. The schema cannot express every constraint, so a schema-valid request may still be rejected.
            "--exclude-path-regex", "^/(live|redis/p?subscribe/.*|session|save|load|snapshots?|admin/node)$",
            "--exclude-checks", "positive_data_acceptance",
        ]
        # schemathesis writes files to its working directory.
        done = subprocess.run(
            command, cwd=node.directory, capture_output=True, text=True, timeout=900
        )
        assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-2000:]
        assert node.process.is_running(), node.process.log_tail()


def the_dashboard_works_in_a_browser(velodrome):
    require_browser()
    with http_node(velodrome) as node:
        run_browser_test("check", node.http_url)


def the_dashboard_shows_a_cluster(velodrome):
    require_browser()
    with Cluster(velodrome, http=True, primaries="spread") as cluster:
        run_browser_test("cluster", cluster[0].http_url)
        run_browser_test("cluster", cluster[0].http_url, "node-3", *(str(cluster[it].process.pid) for it in (2, 1)))


def the_dashboard_is_right_through_a_follower(velodrome):
    require_browser()
    flags = ["--max-memory=64mb", "--moving-address=127.0.0.1"]
    with Cluster(velodrome, flags=lambda _: flags, http=True) as cluster:
        run_browser_test("follower", cluster[1].http_url, str(cluster[0].process.pid))


def the_dashboard_works_behind_a_proxy(velodrome: str) -> None:
    require_browser()
    with Cluster(velodrome, http=True, password=TOKEN) as cluster, reverse_proxy(cluster) as url:
        run_browser_test("proxy", url, TOKEN, cluster[0].http_url, cluster[1].http_url)


@contextlib.contextmanager
def reverse_proxy(cluster: Cluster) -> Iterator[str]:
    """Runs the HTTP section of the example for HAProxy, and yields its URL."""
    text = re.sub(r"listen (redis|memcached)\n.*?\n\n", "", PROXY_EXAMPLE.read_text(), flags=re.DOTALL)
    address = f"127.0.0.1:{free_port()}"
    text = text.replace(" port 8080", "").replace("bind :8080", f"bind {address}")
    for number, node in enumerate(cluster.nodes, 1):
        text = text.replace(f"10.0.0.{number}:8080", f"{node.host}:{node.http_port}")
    config = cluster[0].directory / "haproxy.cfg"
    config.write_text(text)
    process = ServerProcess(["haproxy", "-db", "-n", "1000", "-f", config], config.with_suffix(".log"))
    try:
        process.wait_until_ready(lambda: is_served(f"http://{address}/serving"))
        yield f"http://{address}"
    finally:
        process.kill()


def is_served(url: str) -> bool:
    with contextlib.suppress(OSError):
        return bool(get_json(url))
    return False


def the_dashboard_is_right_during_faults(velodrome: str) -> None:
    require_browser()
    for scenario in ("partition", "import", "delete"):
        with Cluster(velodrome, http=True) as cluster:
            pids = (str(node.process.pid) for node in cluster.nodes[:2])
            output = run_browser_test("faults", cluster[2].http_url, scenario, *pids)
            if scenario == "delete":
                [join_flags] = re.findall(r"^velodrome (.*)$", output, re.MULTILINE)
                check_that_a_node_joins([velodrome, *shlex.split(join_flags)], cluster)


def check_that_a_node_joins(command: list[str], cluster: Cluster) -> None:
    # The ports of a running node stand for the default ones, which a node on the same host must be able to use.
    node = cluster[2]
    ports = {"RESP": node.port, "HTTP": node.http_port, "MEMCACHED": node.memcached_port, "PEER": free_port()}
    env = clean_environment() | {f"VELODROME_{name}_PORT": str(port) for name, port in ports.items()}
    process = ServerProcess(command, node.directory / "newcomer.log", env=env, cwd=node.directory)
    try:
        process.wait_until_ready(lambda: len((cluster.status(2) or {}).get("nodes", [])) == 4, 60)
    finally:
        process.kill()


def the_dashboard_shows_a_standby(velodrome):
    require_browser()
    with Cluster(velodrome, http=True) as cluster, growth.busy_queue(cluster[0]):
        growth.join(cluster, "node-4")
        cluster.wait_until_healthy()
        run_browser_test("standby", cluster[1].http_url)
        if "VELODROME_SCREENSHOTS" in os.environ:
            folder = os.environ["VELODROME_SCREENSHOTS"] + "/four-nodes"
            run_browser_test("tour", cluster[1].http_url, VELODROME_SCREENSHOTS=folder)


def the_dashboard_keeps_sessions_apart_over_https(velodrome):
    require_browser()
    with tempfile.TemporaryDirectory() as folder:
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem"
        subprocess.run(request.split(), cwd=folder, check=True, capture_output=True)
        port = free_port()
        flags = [f"--http-tls-port={port}", f"--tls-cert-file={folder}/cert.pem", f"--tls-key-file={folder}/key.pem"]
        with Node(NodeConfig(velodrome=velodrome, password=TOKEN), flags):
            run_browser_test("session", f"https://127.0.0.1:{port}", VELODROME_API_KEY=TOKEN)


def the_dashboard_onboards_a_new_user(velodrome):
    require_browser()
    with http_node(velodrome, TOKEN) as node:
        run_browser_test("first-day", node.http_url, VELODROME_API_KEY=TOKEN)


def every_page_renders_with_many_keys_and_a_failed_node(velodrome):
    require_browser()

    def counts_all_keys_on(count):
        reporting = [node for node in get_json(f"{url}/cluster/overview")["nodes"] if node["latest"]]
        totals = get_json(f"{url}/history?cluster=true")["samples"][-1]
        return len(reporting) == count and totals["items"] == sample_data.KEYS

    def has_failed_over():
        topology = get_json(f"{url}/cluster/topology")
        return counts_all_keys_on(2) and not any(topology[name] for name in ("unserved", "moving", "copying"))

    with Cluster(velodrome, flags=lambda _: ["--max-memory=256mb"], http=True, primaries="spread") as cluster:
        url = cluster[0].http_url
        sample_data.fill(cluster[0])
        eventually(lambda: counts_all_keys_on(3), 60, "the totals count each key once")
        cluster[2].process.kill()
        eventually(has_failed_over, 60, "two nodes serve all keys")
        eventually(lambda: "node-down" in str(get_json(f"{url}/alerts")["active"]), 60, "the alert has fired")
        # Add one long slow log entry, then disable the slow log so that the page stays stable.
        with RawClient(cluster[0]) as conn:
            conn.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
            conn.call("ECHO", "long" * 100)
            conn.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
        with sample_data.read_traffic(cluster[0]):
            run_browser_test("tour", url)


def get_json(url):
    with urllib.request.urlopen(url, timeout=30) as response:
        return json.load(response)


def require_browser():
    if shutil.which("chromium") is None or not (DASHBOARD / "node_modules").is_dir():
        raise Skipped("chromium or the dashboard's packages are not installed")


def run_browser_test(program, *words, **variables):
    command = ["node", DASHBOARD / "tests" / f"{program}.mjs", *words]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-3000:]
    return done.stdout


# Longest first.
CHECKS = [
    the_dashboard_works_in_a_browser,
    responses_match_the_openapi_schema,
    the_dashboard_is_right_through_a_follower,
    the_dashboard_shows_a_cluster,
    the_dashboard_is_right_during_faults,
    the_dashboard_keeps_sessions_apart_over_https,
    the_dashboard_onboards_a_new_user,
    the_dashboard_shows_a_standby,
    the_dashboard_works_behind_a_proxy,
    curl_requests_in_a_cluster,
    curl_requests_standalone,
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
    # Three nodes and four browsers need the whole machine.
    tour = every_page_renders_with_many_keys_and_a_failed_node
    if options.only in tour.__name__:
        tally.run(tour.__name__, tour, options.velodrome)
    tally.close()


if __name__ == "__main__":
    main()
