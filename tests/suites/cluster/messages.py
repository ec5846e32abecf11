"""Subscribers and the commands about connections, while another node stalls, stops or fails."""

import contextlib
import json
import re
import shutil
import signal
import subprocess
import time
import urllib.error
from collections.abc import Iterator

from cluster.job_queues import CLIENTS, primary_of
from cluster.operating import http_get
from cluster.settings import OK, WAIT_MAX_S, call, cluster_port, http_send, pipeline, values
from harness import Skipped, equal, eventually
from node import Cluster, Node
from raw_client import RawClient, parsed
from resp import Connection, as_list

# Longer than a link survives, and shorter than messages are bridged.
SHORT_STALL_S = 2.5


@contextlib.contextmanager
def stalled(node: Node) -> Iterator[None]:
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


def subscribed(node: Node, channel: str) -> Connection:
    subscriber = Connection(node.port)
    subscriber.require("SUBSCRIBE", channel)
    return subscriber


def texts(subscriber: Connection, count: int) -> list[object]:
    return [as_list(subscriber.read())[2] for _ in range(count)]


def disconnections(node: Node) -> int:
    return int(node.client().info("stats")["pubsub_loss_disconnections"])


def followers(cluster: Cluster) -> list[Node]:
    primary = primary_of(cluster, "key")
    return [node for node in cluster.nodes if node is not primary]


def a_short_stall_loses_nothing(velodrome: str) -> None:
    with Cluster(velodrome) as cluster:
        node, other = followers(cluster)
        equal(call(other, "CONFIG", "SET", "notify-keyspace-events", "Ex"), OK)
        keys = [b"key%d" % it for it in range(100)]
        with subscribed(node, "__keyevent@0__:expired") as events, subscribed(node, "news") as news:
            with stalled(node), Connection(other.port) as client:
                for key in keys:
                    client.pipeline([("SET", key, 1, "PX", 1), ("PUBLISH", "news", key)])
                    time.sleep(SHORT_STALL_S / len(keys))
            equal(texts(news, len(keys)), keys)
            equal(set(texts(events, len(keys))), set(keys))
        equal(disconnections(node), 0)


def a_loss_disconnects_subscribers(velodrome: str) -> None:
    with Cluster(velodrome, 5, shards=1) as cluster:
        node, stopping, crashing, silent, _ = cluster.nodes
        with subscribed(node, "news") as subscriber:
            for publisher in (stopping, crashing):
                equal(call(publisher, "PUBLISH", "news", "text"), 1)
            equal(texts(subscriber, 2), [b"text"] * 2)
            stopping.restart()
            cluster.wait_until_healthy()
            equal(call(stopping, "PUBLISH", "news", "again"), 1)
            equal(texts(subscriber, 1), [b"again"], "a node that stops has sent all its messages")
            crashing.process.kill()
            eventually(lambda: disconnections(node) == 1, WAIT_MAX_S, "the subscriber is disconnected")
            assert subscriber.is_closed()
        with subscribed(node, "news") as subscriber, stalled(silent):
            eventually(lambda: disconnections(node) == 2, WAIT_MAX_S, "the next one is disconnected")
            assert subscriber.is_closed()
        assert "another node has failed or is unreachable" in node.process.log()


def large_messages_count_once(velodrome: str) -> None:
    with Cluster(velodrome, flags=lambda _: ["--max-memory=256mb"]) as cluster, contextlib.ExitStack() as stack:
        subscribers = [stack.enter_context(subscribed(cluster[it % 2], "news")) for it in range(200)]
        sent = [b"%d" % it * 500_000 for it in range(5)]
        equal(pipeline(cluster[0], [["PUBLISH", "news", it] for it in sent]), [len(subscribers)] * len(sent))
        assert all(texts(it, len(sent)) == sent for it in subscribers)


def client_commands_go_on_without_a_silent_node(velodrome: str) -> None:
    with Cluster(velodrome, http=True) as cluster, contextlib.ExitStack() as stack:
        silent, asked = followers(cluster)
        for node in cluster.nodes:
            stack.enter_context(RawClient(node)).call("CLIENT", "SETNAME", f"at{node.port}")

        def ports(node: object) -> set[int]:
            return set(map(int, re.findall(rb"name=at(\d+)", call(node, "CLIENT", "LIST"))))

        all_ports = {node.port for node in cluster.nodes}
        equal((ports(asked), ports(cluster_port(asked))), (all_ports, {asked.port}))
        names = [(f"node-{at + 1}", f"at{node.port}") for at, node in enumerate(cluster.nodes)]
        for path, expected in ("/clients", [names[cluster.nodes.index(asked)]]), ("/clients?cluster=true", names):
            clients = json.loads(http_get(asked, path)[1])["clients"]
            equal(sorted((it["node"], it["name"]) for it in clients if it["name"]), expected)
        with stalled(silent), RawClient(asked) as conn:
            equal(ports(asked), all_ports - {silent.port})
            error = parsed(conn.call("CLIENT", "KILL", "TYPE", "pubsub"))
            assert error.startswith(b"-ERR Node node-%d did not answer" % (cluster.nodes.index(silent) + 1)), error


def a_partly_applied_setting_is_reported(velodrome: str) -> None:
    with Cluster(velodrome, http=True) as cluster:
        silent, asked = followers(cluster)
        with stalled(silent):
            # The request succeeds if the silent node counts as down by then.
            try:
                http_send(asked, "PATCH", "/settings?cluster=true", {"maxclients": 500})
            except urllib.error.HTTPError as error:
                outcome, _, cause = json.load(error)["detail"].partition(": ")
                equal(outcome, "This node has the new value, but not all others have confirmed it")
                assert cause
        equal(values([asked], "maxclients"), ["500"])


def writes_need_their_replicas(velodrome: str) -> None:
    with Cluster(velodrome) as cluster:
        lost, node = followers(cluster)
        equal(call(node, "CONFIG", "SET", "min-replicas-to-write", 2), OK)
        # A replica counts once the node is connected to it, which a new cluster may still be doing.
        eventually(lambda: call(node, "SET", "key", 1) == OK, WAIT_MAX_S, "writes are accepted")
        lost.process.kill()
        for it in cluster.nodes:
            for write in (["SET", "key", 1], ["MSET", "key", 1, "other", 1], ["EVAL", "redis.call('SET', 'key', 1)", 0]):
                if it is not lost:
                    eventually(lambda at=it, words=write: b"NOREPLICAS" in (call(at, *words) or b""), WAIT_MAX_S, "refused")
        equal(call(node, "EVAL", "return redis.call('GET', 'key')", 0), b"1")
        lost.replace()
        eventually(lambda: call(node, "SET", "key", 2) == OK, WAIT_MAX_S, "writes are accepted again")


def bullmq_counts_all_workers(velodrome: str) -> None:
    if shutil.which("node") is None:
        raise Skipped("node is not installed")
    with Cluster(velodrome) as cluster:
        command = ["node", str(CLIENTS / "bullmq_workers.mjs"), "9", *(str(node.port) for node in cluster.nodes)]
        equal(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=WAIT_MAX_S).stdout, b"9\n")


CHECKS = {
    "a short stall": a_short_stall_loses_nothing,
    "a stop, a crash and silence": a_loss_disconnects_subscribers,
    "large messages": large_messages_count_once,
    "CLIENT with a silent node": client_commands_go_on_without_a_silent_node,
    "a setting beside a silent node": a_partly_applied_setting_is_reported,
    "min-replicas-to-write": writes_need_their_replicas,
    "BullMQ's workers behind a balancer": bullmq_counts_all_workers,
}
