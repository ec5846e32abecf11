"""What neither a flood of cache keys nor a slip of an operator or an application may empty."""

import os
import socket
import struct
import time

from cluster.replicas import by_role
from filling import OK, Flood, info, pipeline
from harness import equal, eventually
from node import HOST, Cluster, Node, NodeConfig
from raw_client import RawClient, parsed

MEMORY = 32 << 20
FLAGS = [f"--max-memory={MEMORY}"]
JOB = os.urandom(4000)
# With their hashes, these take a third of the memory, and most of that on one shard.
JOBS = 2500
WAIT_MAX_S = 30


def enqueue(conn: RawClient) -> None:
    for first in range(0, JOBS, 50):
        hashes = [("HSET", f"job:{n}", "name", "mail") for n in range(first, first + 50)]
        replies = pipeline(conn, [*hashes, *[("INCR", "id"), ("RPUSH", "waiting", JOB)] * 50])
        assert all(it.startswith(b":") for it in replies), replies


def check_jobs(conn: RawClient, what: object) -> None:
    hashes = conn.call("EXISTS", *(f"job:{n}" for n in range(JOBS)))
    equal([parsed(it) for it in (conn.call("LLEN", "waiting"), hashes, conn.call("GET", "id"))], [JOBS, JOBS, b"%d" % JOBS], what)


def a_queue_outlives_abandoned_hashes_and_a_restart(velodrome: str) -> None:
    with Node(NodeConfig(velodrome=velodrome, shards=4), [*FLAGS, "--appendonly"]) as node:
        with RawClient(node) as conn:
            for first in range(0, MEMORY // len(JOB), 50):
                pipeline(conn, (("HSET", f"abandoned:{n}", "cart", JOB) for n in range(first, first + 50)))
            # To other shards, only clearly older hashes count as colder.
            time.sleep(5)
            enqueue(conn)
            Flood(conn).write(MEMORY)
            check_jobs(conn, "beside abandoned hashes")
            cached = len(parsed(conn.call("KEYS", "cache:*"))) * len(Flood.VALUE)
            assert cached > MEMORY * 0.4, f"the cache has only {cached} bytes"
            for name in parsed(conn.call("KEYS", "abandoned:*")):
                conn.call("DEL", name)
            conn.call("WAITAOF", 1, 0, 0)
        node.restart()
        with RawClient(node) as conn:
            Flood(conn).write(2 * MEMORY)
            check_jobs(conn, "after a restart")
            equal(conn.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru"), OK)
            flood = Flood(conn)

            def is_evicted() -> bool:
                flood.write(MEMORY // 4)
                return not parsed(conn.call("EXISTS", *(f"job:{n}" for n in range(JOBS))))

            eventually(is_evicted, WAIT_MAX_S, "a named policy spares nothing")


def a_queue_outlives_floods_and_a_failover(velodrome: str, primaries: str) -> None:
    with Cluster(velodrome, shards=4, flags=lambda _: FLAGS, primaries=primaries) as cluster:
        first, survivor, _ = by_role(cluster) if primaries == "together" else cluster.nodes
        with RawClient(first) as conn:
            flood = Flood(conn)
            flood.write(MEMORY)
            enqueue(conn)
            flood.write(MEMORY * 3 // 2)
            check_jobs(conn, primaries)
        first.process.kill()
        with RawClient(survivor) as conn:
            eventually(lambda: conn.call("DBSIZE").startswith(b":"), WAIT_MAX_S, "a failover")
            Flood(conn).write(MEMORY * 3 // 2)
            check_jobs(conn, f"{primaries}, after a failover")


def a_small_limit_on_a_replica_evicts_nothing(velodrome: str) -> None:
    with Cluster(velodrome, flags=lambda _: ["--max-memory=128mb"]) as cluster:
        primary, follower, _ = by_role(cluster)
        with RawClient(primary) as conn, RawClient(follower) as small:
            flood = Flood(conn)
            flood.write(20 << 20)
            assert b"at least 4mb" in small.call("CONFIG", "SET", "maxmemory", 512)
            for name, value, usual in ("max-items", 100, 0), ("maxmemory", "8mb", "128mb"):
                equal(small.call("CONFIG", "SET", name, value), OK)
                # A replica reports a shortage with its next acknowledgement.
                flood.write(4 << 20)
                equal((parsed(conn.call("DBSIZE")), info(conn)["evicted_keys"]), (flood.keys, "0"), name)
                equal(small.call("CONFIG", "SET", name, usual), OK)
            eventually(lambda: conn.call("SET", "key", 1) == OK and conn.call("WAIT", 2, 100) == b":2\r\n", WAIT_MAX_S, "it catches up")


def a_kept_queue_gets_no_default_ttl_and_no_flush(velodrome: str) -> None:
    flags = ["--default-ttl=100", "--keep-databases=1"]
    with Node(NodeConfig(velodrome=velodrome, shards=2), flags) as node, RawClient(node) as conn:
        writes = [("RPUSH", "list", 1), ("HSET", "hash", 1, 1), ("SADD", "set", 1), ("XADD", "stream", "*", 1, 1)]
        writes += [("ZUNIONSTORE", "sorted", 1, "set"), ("INCR", "id"), ("INCREX", "bounded"), ("SET", "string", 1)]
        for db, has_ttl in (0, [True] * 8), (1, [False] * 7 + [True]):
            equal(conn.call("SELECT", db), OK)
            pipeline(conn, writes)
            equal([parsed(conn.call("TTL", write[1])) > 0 for write in writes], has_ttl, db)

        equal(conn.call("SELECT", 0), OK)
        with socket.create_connection((HOST, node.memcached_port)) as text, text.makefile("rb") as replies:
            text.sendall(b"flush_all 2\r\n")
            equal(replies.readline(), b"OK\r\n")
            equal(conn.call("CONFIG", "SET", "keep-databases", 0), OK)
            eventually(lambda: "flush_all was refused" in node.process.log(), WAIT_MAX_S, "the delayed flush is dropped")
            text.sendall(b"flush_all noreply\r\nflush_all\r\n")
            assert replies.readline().startswith(b"SERVER_ERROR flush_all is refused")
        with socket.create_connection((HOST, node.memcached_port)) as binary, binary.makefile("rb") as replies:
            binary.sendall(struct.pack(">BB22x", 0x80, 0x08))
            assert replies.read(24)[6:8] != b"\0\0", "the binary protocol reports success"
        equal(parsed(conn.call("DBSIZE")), len(writes))
