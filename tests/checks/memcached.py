"""memcached's clients and tools, and its own answers beside ours.

Owns what is asked of each client, and the play of random histories. Invariant: what differs on purpose
from Debian's memcached stands in memcached_differences.txt. Cost: a quarter of a minute a shape.
"""

import atexit
import os
import pathlib
import random
import shutil
import subprocess
import time

import memcached_histories as histories
from harness import HISTORIES, Skipped, check, equal, eventually, raises, seed
from node import free_port

START_WAIT_MAX_S = 10
PASSWORD_USER = "default"


def address_of(node):
    if not node.is_velodrome:
        raise Skipped("redis-server does not speak memcached's protocols")
    return (node.host, node.memcached_port)


class Oracle:
    """One memcached for all shapes, started when first needed."""

    process = None
    address = None

    @classmethod
    def get(cls):
        if cls.process is None or cls.process.poll() is not None:
            if shutil.which("memcached") is None:
                raise Skipped("memcached is not installed")
            cls.address = ("127.0.0.1", free_port())
            command = ["memcached", "-l", cls.address[0], "-p", str(cls.address[1]), "-U", "0"]
            # Its background threads would now and then keep it from changing a number in place. Only the one
            # that lists keys stays: it does nothing by itself.
            command += ["-u", "root", "-t", "1", "-o", "no_modern,lru_crawler"]
            cls.process = subprocess.Popen(command)
            atexit.register(cls.process.kill)
            eventually(cls._listens, START_WAIT_MAX_S, "memcached answers")
        return cls.address

    @classmethod
    def _listens(cls):
        try:
            histories.Peer(cls.address).close()
        except OSError:
            return False
        return True


def compare(node, request):
    """Plays random histories."""
    peers = [histories.Peer(address) for address in (address_of(node), Oracle.get())]
    first = seed(node.shape, request.__name__)
    for number in range(first, first + HISTORIES):
        rng = random.Random(number)
        history = [request(rng) for _ in range(rng.randrange(3, 40))]
        if found := histories.difference(history, peers):
            history, (_, ours, theirs) = histories.shortest(history, found, peers)
            lines = "\n    ".join(str(it)[:300] for it in map(repr, history))
            raise AssertionError(f"INTEROP_SEED={number}:\n    {lines}\n  found     {ours!r}\n  memcached {theirs!r}")


@check
def classic_commands_answer_as_in_memcached(node):
    compare(node, histories.line)


@check
def meta_commands_answer_as_in_memcached(node):
    compare(node, histories.meta)


@check
def frames_answer_as_in_memcached(node):
    compare(node, histories.frame)


@check
def differences_still_differ(node):
    peers = [histories.Peer(it, forgets=False) for it in (address_of(node), Oracle.get())]
    for example in histories.Differences().examples():
        for peer in peers:
            peer.ask("flush_all\r\n")
        answers = [[peer.ask(request) for request in example][-1] for peer in peers]
        assert not histories.alike(*answers), f"{example} no longer differs: {answers[0]!r}"


@check
def memccapable(node):
    host, port = address_of(node)
    if shutil.which("memccapable") is None:
        raise Skipped("libmemcached-tools is not installed")
    command = ["memccapable", "-h", host, "-p", str(port)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    output = done.stdout + done.stderr
    assert done.returncode == 0 and "All tests passed" in output, output


@check
def pymemcache(node):
    from pymemcache.client.base import Client
    from pymemcache.client.hash import HashClient
    from pymemcache import serde

    client = Client(address_of(node), serde=serde.pickle_serde, timeout=20, no_delay=True)
    equal(client.set("k", {"a": 1}), True)
    equal(client.get("k"), {"a": 1})
    equal(client.get("none", "else"), "else")
    many = {f"key:{at}": at for at in range(1000)}
    equal(client.set_many(many), [])
    equal(client.get_many(list(many) + ["none"]), many)
    value, token = client.gets("k")
    equal(client.cas("k", [value], token), True)
    equal(client.cas("k", "late", token), False)
    equal(client.add("k", 1), True, "noreply")
    equal(client.add("k", 1, noreply=False), False)
    client.set("n", "5")
    equal((client.incr("n", 3), client.decr("n", 10)), (8, 0))
    equal(client.touch("k", 100, noreply=False), True)
    equal(client.delete("k", noreply=False), True)
    assert client.stats()[b"curr_items"] == 1001 and client.version()
    client.flush_all()
    equal(client.get("n"), None)
    hashed = HashClient([address_of(node)], timeout=20)
    hashed.set_many({"a": b"1", "b": b"2"})
    equal(hashed.get_many(["a", "b", "c"]), {"a": b"1", "b": b"2"})


@check
def nodes_are_found_as_in_elasticache(node):
    host, port = address_of(node)
    answer = histories.Peer((host, port)).ask("config get cluster\r\n").split("\r\n")
    head, text = answer[0].split(), answer[1]
    equal((head[:3], int(head[3]), answer[2]), (["CONFIG", "cluster", "0"], len(text), "END"))
    revision, nodes = text.rstrip("\n").split("\n")
    equal((revision.isdigit(), nodes), (True, f"{host}|{host}|{port}"))


@check(needs="password")
def python_binary_memcached_with_sasl(node):
    import bmemcached

    host, port = address_of(node)
    client = bmemcached.Client([f"{host}:{port}"], PASSWORD_USER, node.shape.password)
    equal(client.set("k", {"a": 1}, time=100), True)
    equal(client.get("k"), {"a": 1})
    client.set_multi({"a": "1", "b": 2})
    equal(client.get_multi(["a", "b", "c"]), {"a": "1", "b": 2})
    _, token = client.gets("k")
    equal((client.cas("k", 5, token), client.cas("k", 6, token)), (True, False))
    equal((client.incr("n", 1, default=7), client.incr("n", 1), client.decr("n", 20)), (7, 8, 0))
    equal((client.delete("k"), client.get("k")), (True, None))
    client.disconnect_all()
    wrong = bmemcached.Client([f"{host}:{port}"], PASSWORD_USER, "wrong")
    raises(bmemcached.exceptions.MemcachedException, "Auth failure", wrong.set, "k", 1)


@check
def django_cache(node):
    import django
    from django.conf import settings

    host, port = address_of(node)
    backend = "django.core.cache.backends.memcached.PyMemcacheCache"
    if not settings.configured:
        settings.configure(USE_TZ=True)
        django.setup()
    from django.core.cache.backends.memcached import PyMemcacheCache

    assert backend.endswith(PyMemcacheCache.__name__)
    cache = PyMemcacheCache(f"{host}:{port}", {"TIMEOUT": 300})
    cache.set("k", [1, 2], 30)
    equal(cache.get("k"), [1, 2])
    equal((cache.add("k", 3), cache.get_or_set("new", lambda: 7)), (False, 7))
    cache.set_many({"a": 1, "b": 2})
    equal(cache.get_many(["a", "b", "c"]), {"a": 1, "b": 2})
    equal((cache.incr("a", 4), cache.decr("b")), (5, 1))
    equal((cache.touch("k", 100), cache.touch("none")), (True, False))
    cache.delete_many(["a", "b"])
    cache.clear()
    equal(cache.get("k"), None)
    cache.close()


@check(needs="password")
def memjs(node):
    host, port = address_of(node)
    modules = pathlib.Path(os.environ.get("NODE_MODULES", ""), "memjs")
    if shutil.which("node") is None or not modules.is_dir():
        raise Skipped("node.js or memjs cannot be had")
    script = """
        const client = require(process.argv[1]).Client.create(process.argv[2],
            {username: process.argv[3], password: process.argv[4], retries: 0});
        (async () => {
            const seen = [await client.set("k", "v", {expires: 60}), (await client.get("k")).value + "",
                (await client.get("none")).value, await client.add("k", "w", {}),
                (await client.increment("n", 5, {initial: 7})).value,
                (await client.increment("n", 5, {initial: 7})).value, await client.delete("k")];
            console.log(JSON.stringify(seen));
            client.close();
        })();
    """
    command = ["node", "-e", script, str(modules), f"{host}:{port}", PASSWORD_USER, node.shape.password]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    equal(done.stdout.strip(), '[true,"v",null,false,7,12,true]', done.stderr)


@check
def redis_clients_see_the_same(node):
    from pymemcache.client.base import Client

    client = Client(address_of(node), timeout=20)
    client.set("from memcached".replace(" ", "_"), b"1", noreply=False)
    redis = node.client()
    equal(redis.get("from_memcached"), b"1")
    redis.set("from_redis", "2", ex=100)
    equal(client.get("from_redis"), b"2")
