"""The operations that emulated clients send."""

import bisect
import itertools
import random
from collections.abc import Callable

Command = tuple[str, ...]
Operation = list[Command]

KEY_COUNT = 20_000
VALUE = "x" * 32
ZIPF_EXPONENT = 0.99
ZIPF_TOTALS = list(itertools.accumulate(1 / rank**ZIPF_EXPONENT for rank in range(1, KEY_COUNT + 1)))
# Adds a job to a queue and takes one off. Three keys are declared, and the script makes up the two of the jobs.
JOB_SCRIPT = (
    "local id=redis.call('incr',KEYS[1]) "
    "redis.call('hset',ARGV[1]..id,'data',ARGV[2]) "
    "redis.call('lpush',KEYS[2],id) "
    "redis.call('zadd',KEYS[3],0,'0') "
    "local j=redis.call('rpop',KEYS[2]) "
    "redis.call('del',ARGV[1]..j) "
    "return id"
)


def key_of(number: int, prefix: str = "k") -> str:
    return f"{prefix}:{number:08}"


def job(queue: str) -> Operation:
    return [("EVAL", JOB_SCRIPT, "3", f"{queue}:id", f"{queue}:wait", f"{queue}:marker", f"{queue}:job:", VALUE)]


def operations(seed: int) -> dict[str, Callable[[], Operation]]:
    """For each workload, a function that returns its next operation."""
    rng = random.Random(seed)

    def key(prefix: str = "k") -> str:
        return key_of(rng.randrange(KEY_COUNT), prefix)

    def skewed_key() -> str:
        return key_of(bisect.bisect(ZIPF_TOTALS, rng.random() * ZIPF_TOTALS[-1]))

    def get_or_set(key: str) -> Operation:
        return [("SET", key, VALUE) if rng.random() < 0.1 else ("GET", key)]

    def mget(count: int) -> Operation:
        return [("MGET", *(key() for _ in range(count)))]

    return {
        "get": lambda: [("GET", key())],
        "set": lambda: [("SET", key(), VALUE)],
        "mix": lambda: get_or_set(key()),
        "zipf": lambda: get_or_set(skewed_key()),
        "incr": lambda: [("INCR", "n:hot")],
        "mget10": lambda: mget(10),
        "mget100": lambda: mget(100),
        "web": lambda: mget(10) if rng.random() < 0.1 else get_or_set(key()),
        "multi": lambda: [("MULTI",), ("INCR", key("n")), ("INCR", key("n")), ("EXEC",)],
        "job": lambda: job("q"),
        "tagjob": lambda: job("q{t}"),
        "job64": lambda: job(f"q{rng.randrange(64)}"),
        "jobmix": lambda: job("q") if rng.random() < 0.02 else get_or_set(key()),
    }
