"""Starts the nodes of compose.yaml without a password, then with one, and then from a shell that lacks it.

    tests/lib/sandbox python3 deploy/container/three.py VELODROME SETTINGS

SETTINGS has two lists with the environment of each node: without and with secrets.
"""

import json
import pathlib
import sys
import urllib.error
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / "kubernetes"))

from rollout import Pod, equal, make_network


def recreate(nodes, environments):
    for node in nodes:
        node.delete()
    for node, settings in zip(nodes, environments, strict=True):
        node.settings = settings
        node.start()
    for node in nodes:
        node.wait_until_ready()


def status(node, password):
    request = urllib.request.Request(f"http://{node.host}:8080/metrics", headers={"Authorization": f"Bearer {password}"})
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def main():
    make_network()
    unprotected, protected = json.loads(sys.argv[2])
    nodes = [Pod(it["VELODROME_NODE_ID"], sys.argv[1], it, domain="") for it in unprotected]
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
    password = protected[0]["VELODROME_REQUIREPASS"]
    for environments in protected, unprotected:
        recreate(nodes, environments)
        equal([(status(node, ""), status(node, password)) for node in nodes], [(401, 200)] * 3)


if __name__ == "__main__":
    main()
