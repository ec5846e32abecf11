"""Kept databases on one node: their limit, and what it refuses. `cluster/kept_databases.py` runs job queues in them."""

import contextlib
import dataclasses
import json
import subprocess
import urllib.request

from filling import OK, Flood, info, pipeline
from harness import Skipped, check, equal, eventually
from node import Node
from raw_client import RawClient, parsed

MEMORY = 32 << 20
LIMIT = 8 << 20
JOB = b"j" * 1000
FULL = b"'keep-memory-max'"


@contextlib.contextmanager
def started(node, shards, *flags):
    """A node that keeps database 1, with a connection to the cache and one to that database."""
    if not node.is_velodrome:
        raise Skipped("Redis has no kept databases")
    flags = [f"--max-memory={MEMORY}", "--keep-databases=1", "--keep-memory-max=25%", *flags]
    config = dataclasses.replace(node.config, shards=shards)
    with Node(config, flags, http=True) as own, RawClient(own) as cache, RawClient(own) as kept:
        equal(kept.call("SELECT", 1), OK)
        yield own, cache, kept


def fill(kept, request):
    """Writes until the limit refuses it. Returns the number of accepted requests."""
    accepted = 0
    for first in range(0, MEMORY // len(JOB), 50):
        replies = pipeline(kept, map(request, range(first, first + 50)))
        errors = [reply for reply in replies if reply.startswith(b"-")]
        accepted += len(replies) - len(errors)
        if errors:
            assert all(it.startswith(b"-OOM") and FULL in it for it in errors), errors
            return accepted
    raise AssertionError("the limit refuses nothing")


def push(_):
    return "RPUSH", "jobs", JOB


@check
def a_growing_database_stops_at_its_limit(node):
    for shards, request in (1, push), (4, push), (4, lambda number: ("SET", f"session:{number}", JOB)):
        with started(node, shards) as (_, cache, kept):
            flood = Flood(cache)
            flood.write(MEMORY * 3 // 2)
            accepted = fill(kept, request)
            eventually(lambda: abs(int(info(cache)["kept_memory"]) / LIMIT - 1) < 0.02, 10, "it is within 2 %")
            flood.write(MEMORY)
            equal(parsed(kept.call(*(("LLEN", "jobs") if request is push else ("DBSIZE",)))), accepted)
            cached = parsed(cache.call("DBSIZE")) * len(Flood.VALUE)
            assert cached > (MEMORY - LIMIT) * 0.6, f"the cache has only {cached} bytes"


@check
def the_limit_refuses_whole_writes_and_allows_draining(node):
    for shards in 1, 4:
        with started(node, shards) as (_, cache, kept):
            jobs = fill(kept, push)
            equal(cache.call("CONFIG", "SET", "keep-memory-max", "4mb"), OK)
            equal(cache.call("SET", "mine", JOB), OK)
            select_and_write = "redis.call('SET', 'a', 1) redis.call('SELECT', 1) redis.call('SET', 'b', 1)"
            for conn, requests in [
                (kept, [("SET", "a", JOB)]),
                (kept, [("HSET", "a", "field", JOB)]),
                (kept, [("MSET", "a", JOB, "b", JOB, "c", JOB)]),
                (kept, [("MULTI",), ("LPOP", "jobs"), ("SET", "a", JOB), ("EXEC",)]),
                (kept, [("EVAL", "redis.call('SET', 'a', ARGV[1])", 0, JOB)]),
                (cache, [("MOVE", "mine", 1)]),
                (cache, [("COPY", "mine", "a", "DB", 1)]),
                (cache, [("MULTI",), ("SET", "a", 1), ("MOVE", "mine", 1), ("EXEC",)]),
                (cache, [("MULTI",), ("SET", "a", 1), ("SELECT", 1), ("SET", "b", JOB), ("SELECT", 0), ("EXEC",)]),
                (cache, [("EVAL", select_and_write, 0)]),
            ]:
                reply = pipeline(conn, requests)[-1]
                assert reply.startswith(b"-") and b"OOM" in reply, (shards, requests, reply)
                state = cache.call("KEYS", "*"), kept.call("KEYS", "*"), kept.call("LLEN", "jobs")
                equal([parsed(it) for it in state], [[b"mine"], [b"jobs"], jobs], f"{shards} {requests}")
            equal(pipeline(cache, [("MULTI",), ("MSET", "a", 1, "b", 2), ("EXEC",)])[-1], b"*1\r\n" + OK)
            reserve = "return redis.call('RPUSH', 'reserved', redis.call('LPOP', 'jobs'))"
            equal(parsed(kept.call("EVAL", reserve, 0)), 1, "a script that has popped a job may record it")
            equal(kept.call("LTRIM", "jobs", 0, 9), OK)
            eventually(lambda: kept.call("SET", "a", JOB) == OK, 10, "there is room again")


@check
def the_rule_stays_with_the_number(node):
    with started(node, 2, "--appendonly=yes") as (own, cache, kept):
        for conn, policy in (cache, "allkeys-lru"), (kept, "noeviction"):
            equal(info(conn, "memory")["maxmemory_policy"], policy)
            equal(parsed(conn.call("CONFIG", "GET", "maxmemory-policy"))[1], b"auto", "CONFIG SET takes it back")
        equal((cache.call("SET", "promoted", JOB), kept.call("SET", "demoted", JOB)), (OK, OK))
        equal(cache.call("SWAPDB", 0, 1), OK)
        equal(kept.call("SET", "session", JOB, "EX", 1000), OK)
        flood = Flood(cache)
        flood.write(2 * MEMORY)
        equal(parsed(cache.call("EXISTS", "demoted")), 0)
        assert ",evicted=0,kept=1,reserve=0," in info(cache, "keyspace")["memory_db1"]
        own.restart()
        with RawClient(own) as cache, RawClient(own) as kept:
            equal(kept.call("SELECT", 1), OK)
            equal(parsed(kept.call("EXISTS", "promoted", "session")), 2)
            equal(cache.call("CONFIG", "SET", "keep-databases", ""), OK)
            flood.conn = cache
            flood.write(2 * MEMORY)
            equal(parsed(kept.call("DBSIZE")), 0)


@check
def operators_are_warned(node):
    with started(node, 2) as (own, _, kept):

        def get(path):
            with urllib.request.urlopen(own.http_url + path, timeout=20) as response:
                return response.read()

        fill(kept, push)
        eventually(lambda: b"kept-memory" in get("/alerts"), 20, "the alert fires")
        metrics = json.loads(get("/metrics/json"))
        equal(metrics["velodrome_kept_limit_bytes"], LIMIT)
        equal(metrics["velodrome_database_bytes"][1], {"db": "1", "value": metrics["velodrome_kept_bytes"]})
        command = [own.config.velodrome, "doctor", "--connect", f"{own.host}:{own.port}"]
        report = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60).stdout
        assert "Kept databases use" in report and "Database 1 takes most" in " ".join(report.split()), report
