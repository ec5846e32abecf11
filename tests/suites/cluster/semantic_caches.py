"""RedisVL's semantic cache and LangGraph's checkpointer, unchanged, through a restart and a failover."""

import operator
import random
import types
from typing import Annotated, Any, TypedDict

from cluster.documents import call
from harness import equal, eventually
from node import CLUSTER_PORT_OFFSET, CLUSTER_WAIT_MAX_S, Cluster, Node, NodeConfig
from raw_client import RawClient, parsed

DIMENSIONS = 64
TTL_S = 1000
# Enough for every node to be the primary of some.
ANSWERS = {f"question {number}": f"answer {number}: Zoë" for number in range(24)}
# Their punctuation must be escaped in a query.
USERS = ("ann@example.com", "bob-2")
THREADS = ("thread-1", "thread-1.b")


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


def survive_a_restart(shards: int, velodrome: str) -> None:
    with Node(NodeConfig(velodrome=velodrome, shards=shards), ["--appendonly=yes"]) as node:
        write(node)
        before = indexes(node)
        node.restart()
        equal(indexes(node), before)
        read_and_delete(node)


def survive_a_failover(velodrome: str) -> None:
    with Cluster(velodrome, primaries="spread") as cluster:
        cluster_port_covers_all_nodes(cluster)
        write(cluster[0])
        before = indexes(cluster[0])
        assert all(node["primaries"] for node in cluster.status()["nodes"])
        cluster[0].process.kill()

        def search() -> object:
            reply = call(cluster[1], "FT.SEARCH", "answers", "*", "LIMIT", 0, 0)
            return isinstance(reply, list) and reply

        equal(eventually(search, CLUSTER_WAIT_MAX_S, "all groups have a primary"), [len(ANSWERS)])
        equal([indexes(node) for node in cluster.nodes[1:]], [before] * 2)
        read_and_delete(cluster[1])


def cluster_port_covers_all_nodes(cluster: Cluster) -> None:
    """Unlike KEYS and DBSIZE, which cover one node there."""
    for number in range(30):
        call(cluster[0], "HSET", f"row:{number}", "n", number)
    with RawClient(types.SimpleNamespace(host=cluster[2].host, port=cluster[2].port + CLUSTER_PORT_OFFSET)) as conn:
        equal(conn.call("FT.CREATE", "rows", "SCHEMA", "n", "NUMERIC"), b"+OK\r\n")
        equal([call(node, "FT._LIST") for node in cluster.nodes], [[b"rows"]] * 3)
        equal(parsed(conn.call("FT.SEARCH", "rows", "*", "LIMIT", 0, 0)), [30])
        equal(conn.call("FT.DROPINDEX", "rows", "DD"), b"+OK\r\n")
    equal(call(cluster[0], "DBSIZE"), 0)


def write(node: Node) -> None:
    """Fills the cache, and leaves each thread of the graph at its interrupt."""
    cache = semantic_cache(node)
    for number, (question, answer) in enumerate(ANSWERS.items()):
        cache.store(question, answer, metadata={"number": number}, filters={"user": USERS[number % 2]})
    equal(answers(cache), list(ANSWERS.values()))
    graph = review_graph(node)
    for thread in THREADS:
        equal(graph.invoke({"steps": [thread]}, config_of(thread)), {"steps": [thread, "draft"]})


def read_and_delete(node: Node) -> None:
    """Uses new clients, as a restarted application does. RedisVL first compares its schema with FT.INFO."""
    cache_finds_its_entries(node)
    graph_resumes(node)


def cache_finds_its_entries(node: Node) -> None:
    from redisvl.query.filter import Tag  # type: ignore[import-not-found]

    cache = semantic_cache(node)
    equal(answers(cache), list(ANSWERS.values()))
    equal(cache.check("another question"), [])
    (hit,) = cache.check("question 3?", filter_expression=Tag("user") == USERS[1])
    equal((hit["prompt"], hit["metadata"]), ("question 3", {"number": 3}))
    assert 0 < hit["vector_distance"] < cache.distance_threshold, hit
    assert 0 < call(node, "TTL", hit["key"]) <= TTL_S
    equal(cache.check("question 3?", filter_expression=Tag("user") == USERS[0]), [])
    cache.drop(keys=[hit["key"]])
    equal(cache.check("question 3"), [])
    cache.store("question 3", "a new answer")
    equal(answers(cache)[3], "a new answer")
    cache.delete()
    equal(call(node, "KEYS", "answers:*"), [])
    assert b"answers" not in call(node, "FT._LIST")


def graph_resumes(node: Node) -> None:
    graph = review_graph(node)

    def history(thread: str) -> list[tuple[str, ...]]:
        return [state.next for state in graph.get_state_history(config_of(thread))]

    finished, waiting = THREADS
    interrupted = [("publish",), ("draft",), ("__start__",)]
    equal(graph.invoke(None, config_of(finished)), {"steps": [finished, "draft", "publish"]})
    equal(history(finished), [(), *interrupted])
    graph.checkpointer.delete_thread(finished)
    equal((history(finished), graph.get_state(config_of(finished)).values), ([], {}))
    equal(history(waiting), interrupted)


def semantic_cache(node: Node) -> Any:
    from redisvl.extensions.cache.llm import SemanticCache  # type: ignore[import-not-found]
    from redisvl.utils.vectorize import CustomVectorizer  # type: ignore[import-not-found]

    return SemanticCache(
        name="answers",
        redis_url=f"redis://{node.host}:{node.port}",
        vectorizer=CustomVectorizer(embed=embed),
        distance_threshold=0.1,
        ttl=TTL_S,
        filterable_fields=[{"name": "user", "type": "tag"}],
    )


def embed(text: str, **_: object) -> list[float]:
    """Texts that differ only in a final question mark are close, and all others nearly orthogonal."""
    meaning, wording = random.Random(text.removesuffix("?")), random.Random(f"wording of {text}")
    return [meaning.gauss() + wording.gauss() / 10 for _ in range(DIMENSIONS)]


def answers(cache: Any) -> list[str]:
    return [hit["response"] for question in ANSWERS for hit in cache.check(f"{question}?", num_results=3)]


def review_graph(node: Node) -> Any:
    """A graph that is interrupted between its two steps."""
    from langgraph.checkpoint.redis import RedisSaver  # type: ignore[import-not-found]
    from langgraph.graph import START, StateGraph  # type: ignore[import-not-found]

    saver = RedisSaver(f"redis://{node.host}:{node.port}")
    saver.setup()
    graph = StateGraph(State)
    graph.add_sequence([("draft", lambda _: {"steps": ["draft"]}), ("publish", lambda _: {"steps": ["publish"]})])
    graph.add_edge(START, "draft")
    return graph.compile(saver, interrupt_before=["publish"])


def config_of(thread: str) -> dict[str, object]:
    return {"configurable": {"thread_id": thread}}


def indexes(node: Node) -> dict[bytes, list[object]]:
    """The definition and the number of documents of each index."""
    found = {}
    for name in call(node, "FT._LIST"):
        reply = call(node, "FT.INFO", name)
        info = {key.removeprefix(b"+"): value for key, value in zip(reply[::2], reply[1::2], strict=True)}
        found[name] = [info[b"index_definition"], info[b"attributes"], info[b"num_docs"]]
    assert len(found) > 1, found
    return found
