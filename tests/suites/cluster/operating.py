"""What an operator of a cluster relies on: nodes of different sizes, probes and metrics on a bad day."""

import subprocess
import urllib.error
import urllib.request

from harness import equal, eventually
from node import Cluster, Node

WAIT_MAX_S = 90


def http_get(node: Node, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(node.http_url + path, timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, ""


def doctor(velodrome: str, node: Node) -> str:
    command = [velodrome, "doctor", "--connect", f"{node.host}:{node.port}"]
    return subprocess.run(command, check=False, capture_output=True, text=True, timeout=60).stdout


def nodes_get_shares_by_size(velodrome: str) -> None:
    def flags(index: int) -> list[str]:
        return [f"--max-memory={64 if index == 0 else 256}mb"]

    def shares() -> list[int]:
        return [node["copies"] for node in sorted(cluster.status()["nodes"], key=lambda it: it["name"])]

    with Cluster(velodrome, 5, shards=1, flags=flags) as cluster:
        eventually(lambda: shares()[0] * 3.5 < min(shares()[1:]), WAIT_MAX_S, "the small node has a quarter")
        cluster.wait_until_healthy()
        assert "limits the cluster" not in doctor(velodrome, cluster[1])
    with Cluster(velodrome, 3, shards=1, flags=flags) as cluster:
        assert "node-1, with 64" in doctor(velodrome, cluster[1])


def survivors_keep_serving(velodrome: str) -> None:
    with Cluster(velodrome, 5, shards=1, http=True) as cluster:
        survivor = cluster[0]
        eventually(lambda: http_get(survivor, "/ready")[0] == 200, WAIT_MAX_S, "the node is ready")
        eventually(lambda: all(it["is_voter"] for it in cluster.status()["nodes"]), WAIT_MAX_S, "all nodes vote")
        for node in cluster.nodes[3:]:
            node.process.kill()

        def statuses() -> list[int]:
            return [http_get(survivor, path)[0] for path in ("/ready", "/serving")]

        eventually(lambda: statuses() == [503, 200], WAIT_MAX_S, "it serves most keys, but not all")


def queues_are_in_the_metrics(velodrome: str) -> None:
    with Cluster(velodrome, shards=1, http=True) as cluster:
        client = cluster[0].client()
        client.rpush("mails", 1, 2, 3)
        client.xadd("orders", {"item": "bell"})
        client.xgroup_create("orders", "billing", id="0")

        def values(name: str) -> list[str]:
            lines = [line for node in cluster.nodes for line in http_get(node, "/metrics")[1].splitlines()]
            return sorted(line.split()[-1] for line in lines if line.startswith(name))

        eventually(lambda: values("velodrome_queue_length") == ["1", "3"], WAIT_MAX_S, "each queue is reported once")
        equal(values("velodrome_queue_group_lag"), ["1"])
        equal(len(values("velodrome_replication_lag_seconds")), 3)
        assert values('velodrome_http_requests_total{method="GET",route="/metrics"')
