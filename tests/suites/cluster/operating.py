"""What an operator of a cluster relies on: nodes of different sizes, probes and metrics on a bad day."""

import json
import subprocess
import urllib.error
import urllib.request
from typing import Any

from harness import equal, eventually
from node import Cluster, Node, free_port

WAIT_MAX_S = 90


def http_get(node: Node, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(node.http_url + path, timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, ""


def doctor(velodrome: str, node: Node, *flags: str) -> str:
    command = [velodrome, "doctor", "--connect", f"{node.host}:{node.port}", *flags]
    return subprocess.run(command, check=False, capture_output=True, text=True, timeout=60).stdout


def nodes_get_shares_by_size(velodrome: str) -> None:
    def flags(index: int) -> list[str]:
        return [f"--max-memory={64 if index == 0 else 256}mb"]

    def shares() -> list[int]:
        return [node["copies"] for node in sorted(cluster.status()["nodes"], key=lambda it: it["name"])]

    with Cluster(velodrome, 5, shards=1, flags=flags) as cluster:
        eventually(lambda: shares()[0] * 3.5 < min(shares()[1:]), WAIT_MAX_S, "the small node has a quarter")
        cluster.wait_until_healthy()
        report = doctor(velodrome, cluster[1])
        assert "limits the cluster" not in report and "differ" not in report, report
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


def doctor_names_transactions_that_span_nodes(velodrome: str) -> None:
    with Cluster(velodrome, shards=2, primaries="spread") as cluster:
        client = cluster[0].client()
        push = "redis.call('LPUSH', keys[1], 1) redis.call('INCR', keys[2])"
        client.function_load(f"#!lua name=jobs\nredis.register_function('push', function(keys) {push} end)")
        sha, tagged_sha = (client.script_load(f"local keys = KEYS {push} return {it}") for it in (1, 2))

        def primary(key: str) -> str:
            return str(json.loads(client.execute_command("CLUSTER", "LOCATE", key))["primary"]["node"])

        queue = "jobs:mail:wait"
        counter = next(key for it in range(100) if primary(key := f"jobs:mail:{it}") != primary(queue))
        # Each node coordinates too few of them to report.
        for node in cluster.nodes:
            other = node.client()
            for _ in range(40):
                other.evalsha(sha, 2, queue, counter)
                other.evalsha(tagged_sha, 2, "{jobs}:wait", "{jobs}:id")
                other.fcall("push", 2, queue, counter)
                other.pipeline().lpush(queue, 1).incr(counter).incr(counter).execute()

        def findings(*flags: str) -> dict[str, str]:
            found = json.loads(doctor(velodrome, cluster[1], "--json", *flags))["findings"]
            return {it["what"].split(" needed")[0]: it["cure"] for it in found if "atomic commit" in it["what"]}

        cure = f"Give all its keys the same hash tag, as in {{jobs:mail}}:wait and {{jobs:mail}}{counter[9:]}."
        names = (f"script {sha}", "function push", "MULTI LPUSH INCRBY EXEC")
        equal(findings(), {f"The transaction {name}": cure for name in names})

        client.execute_command("ACL", "SETUSER", "ann", "on", ">secret", "+@all", "-hotkeys", "-slowlog")
        (cluster[1].directory / "password").write_text("secret")
        report = doctor(velodrome, cluster[1], "--user=ann", f"--password-file={cluster[1].directory}/password")
        assert "jobs:mail" not in report and "no permission to run HOTKEYS" in report, report


def every_subcommand_prints_json(velodrome: str) -> None:
    def run(words: str) -> tuple[int, Any]:
        done = subprocess.run([velodrome, *words.split(), "--json"], check=False, capture_output=True, timeout=60)
        return done.returncode, json.loads(done.stdout)

    def fails(words: str) -> None:
        code, output = run(words)
        assert code != 0 and isinstance(output, dict) and output["code"] == code and output["error"], (words, output)

    with Cluster(velodrome, shards=1, http=True) as cluster:
        node, directory = f"--connect={cluster[0].host}:{cluster[0].port}", cluster[0].directory
        safe = (0, {"safe": True, "reason": None})
        eventually(lambda: run(f"cluster restart-check {node}") == safe, WAIT_MAX_S, "a restart is safe")
        online = ["doctor", "top --once", "keys --big", "api-key ann", "cluster status", "cluster locate k"]
        online += [f"cluster backup {directory}/backup", f"data export {directory}/dump.rdb", "cluster failover node-2"]
        for words in online:
            code, output = run(f"{words} {node}")
            assert code == 0 or words == "doctor", (words, output)
            fails(f"{words} --connect=127.0.0.1:{free_port()}")
        ready = f"ready --connect={cluster[0].host}:{cluster[0].http_port}"
        eventually(lambda: run(ready) == (0, {"done": "ready"}), WAIT_MAX_S, "the node is ready")
        for words in ("tune check", "tune sysctl", "tune systemd", f"data verify {directory}/backup"):
            assert "error" not in run(words)[1], words
        fails(f"cluster forget nobody {node}")
        fails(f"data verify {directory}/missing")
    for name in ("api-key", "cluster", "data", "doctor", "keys", "local", "ready", "top", "tune"):
        fails(f"{name} --no-such-flag")
