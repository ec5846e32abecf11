"""The API's documentation: `/openapi.json` is valid, and the curl line of every route in `/docs` works.

If the line of a new route fails, give its fields an `example` in their `utoipa` attributes.
"""

import html
import json
import re
import subprocess
import urllib.request
from contextlib import closing

from openapi_spec_validator import validate

from harness import equal
from node import Node, Shape, free_port
from nodes import Nodes
from wire import Wire

PASSWORD = "correct-horse-battery"


def a_validator_accepts_the_description(velodrome):
    port = free_port()
    with closing(Node(Shape(velodrome=velodrome), [f"--http-port={port}"])):
        validate(json.loads(read(port, "/openapi.json")))


def the_documented_lines_work(velodrome):
    port = free_port()
    with closing(Node(Shape(velodrome=velodrome, password=PASSWORD), [f"--http-port={port}"])) as node:
        lines = [line for line in curl_lines(port) if not needs_a_cluster(line)]
        # Snapshots are saved before they are loaded.
        for line in sorted(lines, key=lambda line: "/save" not in line):
            with Wire(node) as wire:
                wire.call("AUTH", PASSWORD)
                wire.call("SET", "visits", 41)
                client = int(wire.call("CLIENT", "ID")[1:])
                paste(line.replace("PASSWORD", PASSWORD).replace("/ID", f"/{client}"))


def the_documented_lines_work_in_a_cluster(velodrome):
    ports = [free_port() for _ in range(3)]
    with closing(Nodes(velodrome, flags=lambda index: [f"--http-port={ports[index]}"])):
        lines = filter(needs_a_cluster, curl_lines(ports[0]))
        for line in sorted(lines, key=lambda line: "DELETE" in line):
            paste(line.replace("NAME", "node-3"))


def needs_a_cluster(line):
    return "/admin/node" in line or "/cluster/nodes/" in line


def curl_lines(port):
    lines = re.findall("<pre>(.*?)</pre>", read(port, "/docs"))
    paths = json.loads(read(port, "/openapi.json"))["paths"]
    equal(len(lines), sum(map(len, paths.values())))
    return map(html.unescape, lines)


def paste(line):
    """Runs a line in a shell. Only the start of the answer is read, as a stream has no end."""
    command = f"{line} --silent --show-error --include --max-time 60 | head --lines 12"
    done = subprocess.run(command, shell=True, capture_output=True, text=True, timeout=90)
    assert done.stdout.startswith("HTTP/1.1 20"), f"{line}\n{done.stdout}{done.stderr}"


def read(port, path):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as answer:
        return answer.read().decode()


CHECKS = [the_documented_lines_work_in_a_cluster, the_documented_lines_work, a_validator_accepts_the_description]
