"""Checks that `/openapi.json` is valid and that the curl example of every route in `/docs` works.

If the example of a new route fails, give its fields an `example` in their `utoipa` attributes.
"""

import html
import json
import re
import subprocess
import urllib.request

from openapi_spec_validator import validate

from harness import equal
from node import Cluster, Node, NodeConfig
from raw_client import RawClient

PASSWORD = "correct-horse-battery"


def the_openapi_document_is_valid(velodrome):
    with Node(NodeConfig(velodrome=velodrome), http=True) as node:
        validate(json.loads(get(node, "/openapi.json")))


def curl_examples_work(velodrome):
    with Node(NodeConfig(velodrome=velodrome, password=PASSWORD), http=True) as node:
        lines = [line for line in curl_examples(node) if not needs_a_cluster(line)]
        # Save a snapshot before loading one.
        for line in sorted(lines, key=lambda line: "/save" not in line):
            with RawClient(node) as conn:
                conn.call("AUTH", PASSWORD)
                conn.call("SET", "visits", 41)
                client = int(conn.call("CLIENT", "ID")[1:])
                run_example(line.replace("PASSWORD", PASSWORD).replace("/ID", f"/{client}"))


def curl_examples_work_in_a_cluster(velodrome):
    with Cluster(velodrome, http=True) as cluster:
        lines = filter(needs_a_cluster, curl_examples(cluster[0]))
        for line in sorted(lines, key=lambda line: "DELETE" in line):
            run_example(line.replace("NAME", "node-3"))


def needs_a_cluster(line):
    return "/admin/node" in line or "/cluster/nodes/" in line


def curl_examples(node):
    lines = re.findall("<pre>(.*?)</pre>", get(node, "/docs"))
    paths = json.loads(get(node, "/openapi.json"))["paths"]
    equal(len(lines), sum(map(len, paths.values())))
    return map(html.unescape, lines)


def run_example(line):
    """Runs an example in a shell. Reads only the start of the response, because event streams never end."""
    # A subscription sends nothing after its confirmation.
    limit_s = 3 if "subscribe/" in line else 60
    command = f"{line} --silent --show-error --include --max-time {limit_s} | head --lines 12"
    done = subprocess.run(command, shell=True, capture_output=True, text=True, timeout=90)
    assert done.stdout.startswith("HTTP/1.1 20"), f"{line}\n{done.stdout}{done.stderr}"


def get(node, path):
    with urllib.request.urlopen(node.http_url + path, timeout=30) as response:
        return response.read().decode()


CHECKS = [curl_examples_work_in_a_cluster, curl_examples_work, the_openapi_document_is_valid]
