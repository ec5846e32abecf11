"""JSON documents on three nodes: LangChain's cache, HTTP, JSON.MSET and a failover."""

import json
import urllib.request
from typing import Any

from harness import equal, eventually
from node import CLUSTER_WAIT_MAX_S, Cluster, Node
from raw_client import RawClient, parsed


def documents_in_a_cluster(velodrome: str) -> None:
    with Cluster(velodrome, http=True, primaries="spread") as cluster:
        langchain_caches_answers(cluster)
        http_returns_the_document(cluster)
        mset_writes_all_or_nothing(cluster)
        splices_survive_a_failover(cluster)


def call(node: Node, *args: object) -> Any:
    with RawClient(node) as conn:
        return parsed(conn.call(*args))


def langchain_caches_answers(cluster: Cluster) -> None:
    from langchain_core.language_models import FakeListChatModel  # type: ignore[import-not-found]
    from langchain_redis import RedisCache  # type: ignore[import-not-found]

    caches = [RedisCache(redis_url=f"redis://{node.host}:{node.port}", ttl=1000) for node in cluster.nodes]
    questions = [f'question "{number}"' for number in range(12)]
    answers = [f"answer {number}: Zoë" for number in range(12)]
    # A model gives its responses in turn, so only a cache can give them in another order.
    models = [FakeListChatModel(responses=answers, cache=cache) for cache in caches]
    equal([models[0].invoke(it).content for it in questions], answers)
    for model in models:
        equal([model.invoke(it).content for it in reversed(questions)], answers[::-1])
    keys = call(cluster[1], "KEYS", "*")
    equal([call(cluster[2], "TYPE", key) for key in keys], [b"+ReJSON-RL"] * 12)
    assert all(900 < call(cluster[2], "TTL", key) <= 1000 for key in keys)
    caches[2].clear()
    equal(call(cluster[0], "KEYS", "*"), [])


def http_returns_the_document(cluster: Cluster) -> None:
    for number, text in enumerate(['{"id":18446744073709551615,"name":"Zoë","tags":[1.0]}', '"text"', "null"]):
        equal(call(cluster[0], "JSON.SET", f"http{number}", "$", text), b"+OK")
        with urllib.request.urlopen(f"{cluster[1].http_url}/cache/http{number}", timeout=CLUSTER_WAIT_MAX_S) as response:
            equal(json.load(response)["value"], json.loads(text))


def mset_writes_all_or_nothing(cluster: Cluster) -> None:
    keys = [f"part{number}" for number in range(30)]

    def triplets(path: str, value: object) -> list[object]:
        return [word for key in keys for word in (key, path, value)]

    equal(call(cluster[0], "JSON.MSET", *triplets("$", '{"n":1}')), b"+OK")
    for wrong in (["none", "$.n", 2], ["part0", "$.n", "{"], ["part0", "$[", 2]):
        assert call(cluster[1], "JSON.MSET", *triplets("$.n", 2), *wrong).startswith(b"-"), wrong
    equal(call(cluster[2], "JSON.MGET", *keys, "$.n"), [b"[1]"] * 30)


def splices_survive_a_failover(cluster: Cluster) -> None:
    """The documents are too large to be replicated whole, and the last one's commands run in steps."""
    expected: dict[str, Any] = {f"log{number}": {"padding": "x" * 2000, "count": 0, "lines": []} for number in range(30)}
    expected["log29"]["padding"] *= 200
    with RawClient(cluster[0]) as conn:
        for key, document in expected.items():
            equal(conn.call("JSON.SET", key, "$", json.dumps(document)), b"+OK\r\n")
            for count in range(1, 12):
                conn.call("JSON.NUMINCRBY", key, "$.count", 1)
                conn.call("JSON.ARRAPPEND", key, "$.lines", count)
                document["count"] += 1
                document["lines"].append(count)
    cluster[0].process.kill()
    for key, document in expected.items():

        def read(key: str = key) -> object:
            reply = call(cluster[1], "JSON.GET", key)
            return not reply.startswith(b"-") and json.loads(reply)

        equal(eventually(read, CLUSTER_WAIT_MAX_S, f"{key} has a primary"), document, key)
