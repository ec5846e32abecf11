"""Random sessions of one client: pipelines, MULTI, WATCH, scripts and functions, in two databases."""

import random
import re

from matrix.table import Case, Mode, Request, words_of

SESSIONS = 30
STEPS = 12
# Each capital letter stands for a key, mostly of that type.
COMMANDS = (
    "GET S", "SET S 5", "INCR S", "APPEND S 1", "MGET S S S", "MSET S 1 S 2", "MSETNX S 3 S 4", "DEL S L", "EXISTS S L T",
    "RENAME S S", "COPY S S DB 1 REPLACE", "MOVE S 1", "BITOP OR S S S", "RPUSH L a b", "LRANGE L 0 -1",
    "LMOVE L L LEFT RIGHT", "LMPOP 2 L L LEFT", "SADD T e", "SMOVE T T c", "SUNIONSTORE T T T", "SINTERCARD 2 T T",
    "SET S 1 EX never", "GET forbidden", "PUBLISH $channel text", "DBSIZE", "PING",
)  # fmt: skip
KEYS = {"S": ("$string", "$number", "$new"), "L": ("$list", "$list2", "$none"), "T": ("$set", "$set2")}
SCRIPT = "'redis.pcall(unpack(ARGV)) return redis.pcall(unpack(ARGV))'"
LIBRARY = "#!lua name=sessions\nredis.register_function('run', function(_, args) return redis.call(unpack(args)) end)\n"


def generate(seed: int) -> list[Case]:
    rng, cases = random.Random(seed), []
    for number in range(SESSIONS):
        requests = [Request(words_of(text)) for _ in range(STEPS) for text in _step(rng)]
        mode = rng.choice([Mode.BARE, Mode.PIPELINED])
        cases.append(Case(f"seed {seed}:{number}:", tuple(requests), modes=frozenset([mode]), isolated=True))
    return cases


def _step(rng: random.Random) -> list[str]:
    transaction = ["MULTI", *(_request(rng) for _ in range(rng.randrange(4))), rng.choice(["EXEC"] * 9 + ["DISCARD"])]
    watch = [_with_keys("WATCH S L", rng), _request(rng)]
    return rng.choices([[_request(rng)], transaction, watch + transaction], [4, 1, 1])[0]


def _request(rng: random.Random) -> str:
    command = _with_keys(rng.choice(COMMANDS), rng)
    declared = [key for key in re.findall(r"\$\w+", command) if rng.random() < 0.7]
    arguments = " ".join([str(len(declared)), *declared, command])
    requests = [command, f"EVAL {SCRIPT} {arguments}", f"FCALL run {arguments}", f"SELECT {rng.randrange(2)}"]
    return rng.choices(requests, [10, 3, 2, 1])[0]


def _with_keys(template: str, rng: random.Random) -> str:
    def key(kind: re.Match[str]) -> str:
        return rng.choice(KEYS[kind[0] if rng.random() < 0.9 else rng.choice("SLT")])

    return re.sub(r"\b[SLT]\b", key, template)
