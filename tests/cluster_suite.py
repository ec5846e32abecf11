"""Real clients against a cluster of three nodes, one of which dies and comes back.

Owns the order of the checks, which share a cluster. Invariant: each check leaves it complete. Cost:
two minutes, half of them for the rounds of `failover.py`.
"""

import argparse
import pathlib
import queue
import shutil
import subprocess
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))

import failover
from harness import Skipped, Tally, equal, eventually
from nodes import Nodes
from update import nobody_notices_an_update
from wire import Wire, encode, parsed

CLIENTS = pathlib.Path(__file__).parent / "clients"
FAILOVER_ROUNDS = 12
# From a node's death until a cluster client works without errors. Some refresh their slots only
# every few seconds.
RECOVERY_MAX_S = 30
CORE_PORT = 21_000


def any_node_answers_any_key(nodes):
    a, b, c = (node.client() for node in nodes.nodes)
    a.flushall()
    for i in range(300):
        equal(a.set(f"k{i}", i, ex=1_000), True)
    equal([b.get(f"k{i}") for i in range(300)], [str(i).encode() for i in range(300)])
    equal(c.mset({f"m{i}": i for i in range(300)}), True)
    equal(a.mget([f"m{i}" for i in range(300)]), [str(i).encode() for i in range(300)])
    equal([client.incr("n") for client in (a, b, c, a)], [1, 2, 3, 4])
    a.set("large", "x" * 100_000)
    equal(str(b.execute_command("BIGKEYS")).count("large"), 1, "copies are not listed")
    equal(b.delete(*(f"k{i}" for i in range(300))), 300)
    equal(c.exists(*(f"k{i}" for i in range(300))), 0)
    equal(b.flushall(), True)
    equal((a.get("n"), c.get("m1")), (None, None))


def hashes_and_locks_over_nodes(nodes):
    clients = [node.client() for node in nodes.nodes]
    for i in range(30):
        here, there = clients[i % 3], clients[(i + 1) % 3]
        equal(here.hset(f"h{i}", mapping={"n": i, "text": "x" * 200}), 2)
        equal(there.hincrby(f"h{i}", "n", 1), i + 1)
        equal(here.hgetall(f"h{i}"), {b"n": str(i + 1).encode(), b"text": b"x" * 200})
        mine, theirs = (client.lock(f"lock{i}", timeout=100, blocking=False) for client in (here, there))
        equal((mine.acquire(), theirs.acquire()), (True, False))
        equal(mine.extend(100), True)
        mine.release()
        equal(theirs.acquire(), True)
        theirs.release()
    # The client loads this spelling at one node, and the keys are at all.
    delete = 'if redis.call("get",  KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end return 0'
    delete = clients[0].register_script(delete)
    for i in range(30):
        clients[0].set(f"s{i}", "me")
        equal(delete([f"s{i}"], ["me"]), 1)
    words = [word for i in range(30) for word in (f"k{i}", i)]
    equal(clients[0].execute_command("MSETEX", 30, *words, "EX", 100), 1)
    equal(clients[1].mget("k7", "h7", "k29"), [b"7", None, b"29"])
    equal(clients[2].flushall(), True)


def all_nodes_know_functions(nodes):
    from redis import RedisCluster

    clients = [node.client() for node in nodes.nodes]
    library = "#!lua name=lib\nredis.register_function('twice', function(keys) return redis.call('get', keys[1]) * 2 end)"
    # Only when all nodes are connected is it certain that all understand functions.
    eventually(lambda: loaded(clients[0], library), 20, "a node takes a library")
    for node in nodes.nodes:
        with Wire(node) as wire:
            equal(wire.call("FUNCTION", "LOAD", library), b"-ERR Library 'lib' already exists\r\n")
    with RedisCluster(host="127.0.0.1", port=nodes[0].port) as cluster:
        loads = cluster.execute_command("FUNCTION LOAD", library, target_nodes=cluster.PRIMARIES)
        equal(list(loads.values()), [b"lib"] * 3, "cluster clients ask each node")
    kept = clients[1].script_load("return redis.call('get', KEYS[1]) * 3")
    for i in range(30):
        clients[0].set(f"f{i}", i)
        equal([client.fcall("twice", 1, f"f{i}") for client in clients], [2 * i] * 3)
        equal([client.evalsha(kept, 1, f"f{i}") for client in clients], [3 * i] * 3)
    clients[2].function_delete("lib")
    eventually(lambda: not any(client.function_list() for client in clients), 5, "it is gone everywhere")
    equal(clients[0].flushall(), True)


def loaded(client, library):
    from redis import ResponseError

    try:
        return client.function_load(library)
    except ResponseError as error:
        assert "some nodes know no functions yet" in str(error), error


def messages_cross_nodes(nodes):
    """A subscriber hears each message and each event of a key once, whichever node it comes from."""
    names = [f"event{i}" for i in range(100)]
    with Wire(nodes[0]) as listener, Wire(nodes[1]) as publisher:
        for node in nodes.nodes:
            with Wire(node) as wire:
                equal(wire.call("CONFIG", "SET", "notify-keyspace-events", "E$"), b"+OK\r\n")
        listener.call("SUBSCRIBE", "news")
        for node in nodes.nodes:
            with Wire(node) as wire:
                equal(parsed(wire.call("PUBSUB", "NUMSUB", "news")), [b"news", 1])
                equal(parsed(wire.call("PUBSUB", "CHANNELS", "ne*")), [b"news"])
        for i in range(100):
            equal(publisher.call("PUBLISH", "news", i), b":0\r\n", "receivers on the same node")
        heard = [int(parsed(listener.reply())[2]) for _ in range(100)]
        equal(heard, list(range(100)))
        listener.call("SUBSCRIBE", "__keyevent@0__:set")
        for name in names:
            publisher.call("SET", name, 1)
        equal(sorted(parsed(listener.reply())[2].decode() for _ in names), sorted(names))
        publisher.call("PUBLISH", "news", "end")
        equal(parsed(listener.reply())[2], b"end")
        for node in nodes.nodes:
            with Wire(node) as wire:
                wire.call("CONFIG", "SET", "notify-keyspace-events", "")


def near_caches_hear_of_all_nodes(nodes):
    """A client drops what was changed at another node, and everything when a node dies."""
    keys = [f"near{i}".encode() for i in range(100)]

    def get(key):
        reader.send(encode("GET", key))
        # With BCAST, nodes that learn of a client let it begin anew.
        while (reply := reader.reply()).startswith(b">"):
            pass
        return reply

    with Wire(nodes[2], 3) as reader, Wire(nodes[0]) as writer:
        for options in ([], ["BCAST", "PREFIX", "near"]):
            reader.call("CLIENT", "TRACKING", "ON", *options)
            missing = set(keys)
            for key in keys:
                get(key)
            for key in keys:
                writer.call("SET", key, 1)
            while missing:
                missing -= set(parsed(reader.reply())[1] or [])
            reader.call("CLIENT", "TRACKING", "OFF")
        reader.call("CLIENT", "TRACKING", "ON")
        for key in keys:
            equal(get(key), b"$1\r\n1\r\n")
        nodes[1].kill()
        equal(parsed(reader.reply()), [b"invalidate", None])
    nodes.restart(1)
    nodes.wait_until_complete()


def operators_commands(nodes):
    def velodrome(*words):
        command = [nodes.shape.velodrome, "cluster", *words, "--connect", f"127.0.0.1:{nodes[0].port}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=30)

    def primaries(name):
        return next(n["primaries"] for n in nodes.status()["nodes"] if n["name"] == name)

    done = velodrome("status")
    assert done.returncode == 0 and "All keys are served." in done.stdout, done
    done = velodrome("locate", "a")
    assert done.returncode == 0 and "a is in slot 15495." in done.stdout, done
    assert done.stdout.count("127.0.0.1:") == 3, done
    done = velodrome("failover", "node-2")
    equal(done.returncode, 0, done)
    eventually(lambda: primaries("node-2") == 0, 20, "node-2 has handed over its primaries")
    done = velodrome("forget", "nobody")
    assert done.returncode == 1 and "node-1" in done.stderr, done
    # A node that starts anew gets its part again.
    nodes.terminate(1)
    nodes.restart(1)
    nodes.wait_until_complete()


def redis_cli_finds_a_sound_cluster(nodes):
    command = ["redis-cli", "--cluster", "check", f"127.0.0.1:{nodes[0].port}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=20)
    assert done.returncode == 0 and "All 16384 slots covered" in done.stdout, done
    assert "agree about slots configuration" in done.stdout, done


def keep_working(command):
    """A check of a client program, which gets the nodes' ports, works on its keys until it is ended,
    and prints "clean" after each pass without an error."""

    def run(nodes):
        if shutil.which(command[0]) is None:
            raise Skipped(f"{command[0]} is not installed")
        ports = [str(node.port) for node in nodes.nodes]
        process = subprocess.Popen(
            [*command, *ports], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        lines = queue.Queue()

        def read():
            for line in process.stdout:
                lines.put(line)
            lines.put(None)

        reader = threading.Thread(target=read)
        reader.start()
        try:
            wait_for_clean_pass(lines, "at first")
            nodes[1].kill()
            killed_s = time.monotonic()
            wait_for_clean_pass(lines, "after a node's death")
            print(f"  works again after {time.monotonic() - killed_s:.1f} s", flush=True)
            nodes.restart(1)
            nodes.wait_until_complete()
            wait_for_clean_pass(lines, "after its return")
        finally:
            process.kill()
            process.wait()
            reader.join()
            if not nodes[1].alive():
                nodes.restart(1)

    return run


def wait_for_clean_pass(lines, when):
    """Waits for two clean passes from now on, as the first may have begun before."""
    seen = [lines.get() for _ in range(lines.qsize())]
    clean, until_s = 0, time.monotonic() + RECOVERY_MAX_S
    while clean < 2:
        if None in seen:
            raise AssertionError(f"{when}: the client has ended:\n{''.join(seen[-20:-1])}")
        try:
            seen.append(lines.get(timeout=max(0.0, until_s - time.monotonic())))
        except queue.Empty:
            raise AssertionError(f"{when}: no clean pass:\n{''.join(seen[-5:])}") from None
        clean += seen[-1] == "clean\n"


def nothing_is_lost_when_nodes_die(nodes):
    gaps, _ = failover.run(nodes, FAILOVER_ROUNDS, lambda victim: nodes[victim].kill())
    failover.check_gaps(gaps)


def nobody_notices_when_nodes_are_restarted_in_turn(nodes):
    _, errors = failover.run(nodes, 3, nodes.terminate)
    equal(errors, [], "errors that clients saw")


def a_port_for_each_core(velodrome):
    """redis-py takes the six cores for nodes."""
    from redis.cluster import RedisCluster

    ports = lambda index: ["--port-per-core", f"--core-ports={CORE_PORT + index * 10}"]
    nodes = Nodes(velodrome, flags=ports)
    try:
        client = RedisCluster(host="127.0.0.1", port=nodes[0].port, socket_timeout=5)
        expected = {CORE_PORT + index * 10 + core for index in range(3) for core in range(2)}
        equal({node.port for node in client.get_primaries()}, expected)
        for i in range(500):
            client.set(f"k{i}", i)
        equal([client.get(f"k{i}") for i in range(500)], [str(i).encode() for i in range(500)])
    finally:
        nodes.close()


CHECKS = {
    "any node answers any key": any_node_answers_any_key,
    "hashes and locks over nodes": hashes_and_locks_over_nodes,
    "functions": all_nodes_know_functions,
    "messages cross nodes": messages_cross_nodes,
    "near caches": near_caches_hear_of_all_nodes,
    "operators' commands": operators_commands,
    "redis-cli": redis_cli_finds_a_sound_cluster,
    "redis-py's RedisCluster": keep_working([sys.executable, str(CLIENTS / "redis_py.py")]),
    "ioredis' Cluster": keep_working(["node", str(CLIENTS / "ioredis.mjs")]),
    "node-redis' cluster": keep_working(["node", str(CLIENTS / "node_redis.mjs")]),
    "nobody notices when nodes are restarted": nobody_notices_when_nodes_are_restarted_in_turn,
    "nothing is lost when nodes die": nothing_is_lost_when_nodes_die,
}

# Checks with clusters of their own.
ALONE = {
    "a port for each core": a_port_for_each_core,
    "nobody notices an update": nobody_notices_an_update,
}


class Shared:
    """The cluster of all checks, started when first needed and again after a failure."""

    def __init__(self, velodrome):
        self.velodrome = velodrome
        self.nodes = None

    def run(self, check):
        self.nodes = self.nodes or Nodes(self.velodrome)
        try:
            check(self.nodes)
        except Skipped:
            raise
        except Exception:
            self.close()
            raise

    def close(self):
        if self.nodes:
            self.nodes.close()
            self.nodes = None


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--velodrome", required=True, help="path of the velodrome binary")
    parser.add_argument("--only", default="", help="only checks whose name contains this")
    options = parser.parse_args()
    tally, shared = Tally(), Shared(options.velodrome)
    try:
        for name, check in CHECKS.items():
            if options.only in name:
                print(f"== {name}", flush=True)
                tally.run(name, shared.run, check)
    finally:
        shared.close()
    for name, check in ALONE.items():
        if options.only in name:
            print(f"== {name}", flush=True)
            tally.run(name, check, options.velodrome)
    tally.close()


if __name__ == "__main__":
    main()
