"""Starts the nodes of compose.yaml without a password, and queries each over HTTP.

    tests/lib/sandbox python3 deploy/container/three.py VELODROME SETTINGS        a list, one for each node
"""

import json
import pathlib
import sys
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / "kubernetes"))

from rollout import Pod, make_network


def main():
    make_network()
    nodes = [Pod(it["VELODROME_NODE_ID"], sys.argv[1], it, domain="") for it in json.loads(sys.argv[2])]
    for node in nodes:
        node.wait_until_ready()
    urllib.request.urlopen(f"http://{nodes[0].host}:8080/set?key=greeting&value=hello", timeout=5).close()
    # Without a password, Prometheus sends an empty bearer token.
    headers = {"Authorization": "Bearer "}
    for node in nodes:
        for path, fragment in [("/get?key=greeting", b"hello"), ("/metrics", b"velodrome_"), ("/ui/", b"<html")]:
            request = urllib.request.Request(f"http://{node.host}:8080{path}", headers=headers)
            with urllib.request.urlopen(request, timeout=5) as response:
                assert fragment in response.read(), f"{node.name}{path}"


if __name__ == "__main__":
    main()
