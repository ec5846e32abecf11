"""What CONFIG GET reports, CONFIG SET takes back: every setting, under each of its names."""

import json
import pathlib

from cluster.operating import http_get
from cluster.settings import OK, files
from harness import equal
from node import Cluster, Node, NodeConfig
from raw_client import RawClient, parsed

# Each setting is changed to the first of these that it accepts.
OTHER_VALUES = ("100mb", "3", "0.5", "lfu", "yes", "no", "warning", "zstd", "60 1", "KEA")
# CONFIG GET has no Redis notation for these values.
UNUSUAL = """
max_memory = "10%"
timeout = "900500ms"
default_ttl = "1500ms"
log_level = "error"
eviction = "lru"
"""


def listed(node: Node) -> dict[str, str]:
    return {it["name"]: it["value"] for it in json.loads(http_get(node, "/settings")[1])["settings"]}


def check_round_trips(nodes: list[Node], path: pathlib.Path) -> None:
    """Through the last node, on a connection to a kept database."""
    before, text = [listed(node) for node in nodes], path.read_text()
    with RawClient(nodes[-1]) as conn:
        equal(conn.call("SELECT", 1), OK + b"\r\n")
        redis_names = {it.decode() for it in parsed(conn.call("CONFIG", "GET", "*"))[::2]}
        for name in sorted((redis_names | before[0].keys()) - {"cluster-secret"}):
            value = parsed(conn.call("CONFIG", "GET", name))[1]
            for other in OTHER_VALUES:
                if other.encode() != value and parsed(conn.call("CONFIG", "SET", name, other)) == OK:
                    break
            equal(parsed(conn.call("CONFIG", "SET", name, value)), OK, (name, value))
        equal([listed(node) for node in nodes], before)
        equal(parsed(conn.call("CONFIG", "REWRITE")), OK)
    equal(path.read_text(), text, "a restart would give other values")


def check_topologies(velodrome: str, path: pathlib.Path) -> None:
    flags = [f"--config={path}"]
    with Node(NodeConfig(velodrome=velodrome, shards=2), flags, http=True) as node:
        check_round_trips([node], path)
    with Cluster(velodrome, flags=lambda _: flags, http=True) as cluster:
        check_round_trips(cluster.nodes, path)


def every_setting_can_be_written_back(velodrome: str) -> None:
    for text in "", UNUSUAL:
        with files(f'keep_databases = "1"\n{text}') as [path]:
            check_topologies(velodrome, path)
