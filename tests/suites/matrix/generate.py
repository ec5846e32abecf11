"""Random cases for long manual runs, generated from the grammar of the commands that take keys."""

import random

from command_grammar import Grammar
from matrix.canonical import TTL_STEP_S
from matrix.table import Case, Reference, Request
from matrix.topologies import Deployment
from redis_differential import Differences, name_of
from resp import Reply, error_of

REQUESTS_MAX = 6
# The fixtures used with each command group. Generic commands use all of them.
FIXTURES = {
    "string": ("string", "string2", "number", "volatile"),
    "bitmap": ("string", "binary", "number"),
    "list": ("list", "list2", "onelist", "biglist", "volatilelist"),
    "set": ("set", "set2", "oneset", "intset", "bigset"),
    "hash": ("hash", "onehash", "widehash"),
    "sorted-set": ("zset", "zset2", "onezset", "lexzset", "bigzset", "set"),
    "geo": ("geo",),
    "stream": ("stream", "stream2", "queue", "queue2"),
}
# KEYS sees other cases, and Redis sorts equal elements in any order.
EXCLUDED = {"keys", "sort", "sort_ro"}
INTENTIONAL = Differences().commands


def random_cases(seed: int, count: int, redis: Deployment, node: Deployment) -> list[Case]:
    grammar = Grammar(redis.nodes[0], node.nodes[0])
    # Multiples of TTL_STEP_S, whether read as seconds or as milliseconds.
    grammar.long_times = range(TTL_STEP_S * 1000, TTL_STEP_S * 10_000, TTL_STEP_S * 1000)
    names_of: dict[str, list[str]] = {}
    for name in sorted(set(grammar.names) - EXCLUDED):
        names_of.setdefault(grammar.groups[name], []).append(name)
    return [_random_case(number, grammar, names_of) for number in range(seed, seed + count)]


def _random_case(seed: int, grammar: Grammar, names_of: dict[str, list[str]]) -> Case:
    rng = random.Random(seed)
    group, other = rng.choices(list(FIXTURES), k=2)
    names = [*rng.choices(FIXTURES[group], k=5), "new", rng.choice(FIXTURES[other])]
    grammar.keys = [f"${name}" for name in names]
    requests = []
    for _ in range(rng.randint(1, REQUESTS_MAX)):
        name = rng.choice(names_of[group if rng.random() < 0.8 else "generic"])
        requests.append(Request(tuple(str(word).encode() for word in grammar.request(rng, name))))
    # Consumer groups behave as in later releases.
    reference = Reference.REDIS_8 if group == "stream" else Reference.REDIS_7
    return Case(f"seed {seed}", tuple(requests), reference, generated=True)


def is_intentional(request: Request, found: Reply, expected: Reply) -> bool:
    """Whether differences.txt allows these replies to a random request to differ."""
    name = name_of(tuple(word.decode() for word in request.words))
    has_two_errors = name.startswith(("x", "geo")) and error_of(found) and (error_of(expected) or not expected)
    return bool(has_two_errors) or name in INTENTIONAL
