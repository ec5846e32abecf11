"""`unclean-failover`: a pure cache serves again without a silent node, and any other cluster waits for it."""

import json
import signal
import time

from cluster.operating import doctor, http_get
from cluster.settings import KEYS, OK, WAIT_MAX_S, call, cli, pipeline
from harness import equal, eventually
from node import Cluster, Node

# The planner's CONTACT_MS_MAX.
CONTACT_S_MAX = 10


def key_of(node: Node, name: str) -> str:
    places = map(json.loads, pipeline(node, [["CLUSTER", "LOCATE", key] for key in KEYS]))
    return str(next(it["key"] for it in places if it["primary"]["node"] == name))


def single_replicas(velodrome: str, *flags: str) -> Cluster:
    return Cluster(velodrome, shards=1, flags=lambda _: ["--replicas=1", *flags], http=True, replicas=1)


def only_a_pure_cache_takes_over(velodrome: str) -> None:
    with single_replicas(velodrome) as cache, single_replicas(velodrome, "--appendonly") as durable:
        keys = [key_of(cluster[0], "node-3") for cluster in (cache, durable)]
        try:
            for cluster, key in zip((cache, durable), keys, strict=True):
                equal(call(cluster[0], "SET", key, "old"), OK)
                eventually(lambda at=cluster[2], it=key: call(at, "GET", it) == b"old", WAIT_MAX_S, "it is stored")
                cluster[2].process.send_signal(signal.SIGSTOP)
            eventually(lambda: call(cache[0], "GET", keys[0]) is None, WAIT_MAX_S, "the cache has taken over")
            check_takeover_is_reported(cache)
            assert call(durable[0], "GET", keys[1]).startswith(b"-CLUSTERDOWN")
            assert "known to be stopped" in cli(durable[0], "status").stdout
            assert b"node-3 is down" in call(durable[0], "CONFIG", "SET", "unclean-failover", "yes")
        finally:
            for cluster in (cache, durable):
                cluster[2].process.send_signal(signal.SIGCONT)
        assert call(cache[2], "GET", keys[0]) != b"old", "a node that was replaced serves its old keys"
        eventually(lambda: call(durable[0], "GET", keys[1]) == b"old", WAIT_MAX_S, "the node is back with its key")


def check_takeover_is_reported(cluster: Cluster) -> None:
    def report() -> str:
        return " ".join(doctor(str(cluster[0].config.velodrome), cluster[0]).split())

    eventually(lambda: "Acknowledged writes may be lost" in report(), WAIT_MAX_S, "there is an alert")
    survivors = cluster.nodes[:2]
    assert any("unclean failover" in node.process.log() for node in survivors)
    assert not all("velodrome_unclean_failovers_total 0\n" in http_get(it, "/metrics")[1] for it in survivors)


def a_node_stops_before_it_could_be_replaced(velodrome: str) -> None:
    with single_replicas(velodrome) as cache, single_replicas(velodrome, "--unclean-failover=no") as strict:
        keys = [key_of(cluster[0], "node-1") for cluster in (cache, strict)]
        others = [*cache.nodes[1:], *strict.nodes[1:]]
        try:
            for node in others:
                node.process.send_signal(signal.SIGSTOP)
            began_s = time.monotonic()
            eventually(lambda: call(cache[0], "SET", keys[0], 1) != OK, WAIT_MAX_S, "the node has stopped")
            assert time.monotonic() - began_s > CONTACT_S_MAX / 2, "it has stopped too early"
            assert call(cache[0], "GET", keys[0]).startswith(b"-CLUSTERDOWN")
            equal(call(strict[0], "SET", keys[1], 1), OK)
        finally:
            for node in others:
                node.process.send_signal(signal.SIGCONT)
        eventually(lambda: call(cache[0], "GET", keys[0]) == b"1", WAIT_MAX_S, "the node serves again")
