"""One address has one script cache, also if it is not that of the keys' primary."""

import hashlib
import json
import shutil
import subprocess

from cluster.job_queues import CLIENTS, primary_of
from cluster.settings import OK, WAIT_MAX_S, call, pipeline
from harness import Skipped, equal, eventually
from node import Cluster, Node
from raw_client import RawClient, encode, parsed

NO_SCRIPT = b"-NOSCRIPT No matching script. Please use EVAL."


def have_one_cache(velodrome: str) -> None:
    """On the default cluster, and on four nodes."""
    for count in (3, 4):
        with Cluster(velodrome, count) as cluster:
            primary = primary_of(cluster, "{jobs}")
            entry, other, *_ = (node for node in cluster.nodes if node is not primary)
            check_flush(cluster, entry, other)
            check_kill(entry)
            check_bulk_jobs(entry, ["{jobs}", "bull"])
            check_failover(primary, entry)


def evaluate(node: Node, source: str) -> str:
    call(node, "EVAL", source, 1, "{jobs}n")
    return hashlib.sha1(source.encode()).hexdigest()


def check_flush(cluster: Cluster, entry: Node, other: Node) -> None:
    for flusher in (entry, other):
        sha1 = evaluate(entry, "return #KEYS")
        equal(pipeline(entry, [["MULTI"], ["EVALSHA", sha1, 1, "{jobs}n"], ["EXEC"]])[-1], [1])
        for node in cluster.nodes:
            eventually(lambda at=node, it=sha1: call(at, "SCRIPT", "EXISTS", it) == [1], WAIT_MAX_S, "all nodes have it")
            equal([call(node, "EVALSHA", sha1, 1, f"key{number}") for number in range(10)], [1] * 10)
        equal(call(flusher, "SCRIPT", "FLUSH"), OK)
        for node in cluster.nodes:
            equal(pipeline(node, [["SCRIPT", "EXISTS", sha1], ["EVALSHA", sha1, 1, "{jobs}n"]]), [[0], NO_SCRIPT])


def check_kill(entry: Node) -> None:
    with RawClient(entry) as conn:
        conn.send(encode("EVAL", "while true do end", 1, "{jobs}n"))
        eventually(lambda: call(entry, "SCRIPT", "KILL") == OK, WAIT_MAX_S, "the script is killed")
        assert b"killed" in parsed(conn.reply())


def check_bulk_jobs(entry: Node, prefixes: list[str]) -> None:
    """Bull's addBulk and BullMQ's flows, with a hash tag and with the default key names."""
    if shutil.which("node") is None:
        raise Skipped("node is not installed")
    for prefix in prefixes:
        equal(call(entry, "SCRIPT", "FLUSH"), OK)
        command = ["node", str(CLIENTS / "bulk_jobs.mjs"), f"redis://{entry.host}:{entry.port}", prefix]
        done = subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=WAIT_MAX_S)
        equal(json.loads(done.stdout), {"bull": 11, "bullmq": 11, "children": 20}, prefix)


def check_failover(primary: Node, entry: Node) -> None:
    sha1 = evaluate(entry, "return redis.call('INCR', KEYS[1])")
    primary.process.kill()
    eventually(lambda: call(entry, "GET", "{jobs}n") == b"1", WAIT_MAX_S, "the key is served again")
    equal(call(entry, "EVALSHA", sha1, 1, "{jobs}n"), 2)
