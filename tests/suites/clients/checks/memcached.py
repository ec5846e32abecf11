"""memcached clients and tools, and differential tests against Debian's memcached.

Intentional differences are listed in memcached_differences.txt.
"""

import atexit
import os
import pathlib
import random
import shutil
import subprocess
import tempfile

import memcached_differential as differential
from harness import HISTORIES, Skipped, check, equal, raises, seed
from node import ServerProcess, free_port

START_WAIT_MAX_S = 10
PASSWORD_USER = "default"


def address_of(node):
    if not node.is_velodrome:
        raise Skipped("redis-server does not speak memcached's protocols")
    return (node.host, node.memcached_port)


class Oracle:
    """One memcached shared by all checks, started on first use."""

    process = None
    address = None

    @classmethod
    def get(cls):
        if cls.process is None or not cls.process.is_running():
            if shutil.which("memcached") is None:
                raise Skipped("memcached is not installed")
            cls.address = ("127.0.0.1", free_port())
            command = ["memcached", "-l", cls.address[0], "-p", str(cls.address[1]), "-U", "0"]
            # Background threads occasionally prevent an in-place increment, so disable them. The LRU crawler stays:
            # listing keys needs it, and it is otherwise idle.
            command += ["-u", "root", "-t", "1", "-o", "no_modern,lru_crawler"]
            log_directory = pathlib.Path(tempfile.mkdtemp(prefix="velodrome-test-"))
            atexit.register(shutil.rmtree, log_directory)
            cls.process = ServerProcess(command, log_directory / "output")
            atexit.register(cls.process.kill)
            cls.process.wait_until_ready(cls._is_listening, START_WAIT_MAX_S)
        return cls.address

    @classmethod
    def _is_listening(cls):
        try:
            differential.Connection(cls.address).close()
        except OSError:
            return False
        return True


def compare(node, request):
    """Compares random histories from the generator `request`, and shrinks the first that differs."""
    connections = [differential.Connection(address) for address in (address_of(node), Oracle.get())]
    first = seed(node.config, request.__name__)
    for number in range(first, first + HISTORIES):
        rng = random.Random(number)
        history = [request(rng) for _ in range(rng.randrange(3, 40))]
        if found := differential.difference(history, connections):
            history, (_, ours, theirs) = differential.shrink(history, found, connections)
            lines = "\n    ".join(str(it)[:300] for it in map(repr, history))
            raise AssertionError(f"INTEROP_SEED={number}:\n    {lines}\n  found     {ours!r}\n  memcached {theirs!r}")


@check
def text_protocol_matches_memcached(node):
    compare(node, differential.line)


@check
def meta_commands_match_memcached(node):
    compare(node, differential.meta)


@check
def binary_protocol_matches_memcached(node):
    compare(node, differential.frame)


@check
def listed_differences_still_exist(node):
    connections = [differential.Connection(it, drop_tokens_on_touch=False) for it in (address_of(node), Oracle.get())]
    for example in differential.Differences().examples():
        for connection in connections:
            connection.call("flush_all\r\n")
        replies = [[connection.call(request) for request in example][-1] for connection in connections]
        assert not differential.equivalent(*replies), f"{example} no longer differs: {replies[0]!r}"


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
    from pymemcache import serde
    from pymemcache.client.base import Client
    from pymemcache.client.hash import HashClient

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
def elasticache_auto_discovery(node):
    host, port = address_of(node)
    reply = differential.Connection((host, port)).call("config get cluster\r\n").split("\r\n")
    head, text = reply[0].split(), reply[1]
    equal((head[:3], int(head[3]), reply[2]), (["CONFIG", "cluster", "0"], len(text), "END"))
    revision, nodes = text.rstrip("\n").split("\n")
    equal((revision.isdigit(), nodes), (True, f"{host}|{host}|{port}"))


@check(needs="password")
def python_binary_memcached_with_sasl(node):
    import bmemcached

    host, port = address_of(node)
    client = bmemcached.Client([f"{host}:{port}"], PASSWORD_USER, node.config.password)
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
        raise Skipped("node.js or memjs is not installed")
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
    command = ["node", "-e", script, str(modules), f"{host}:{port}", PASSWORD_USER, node.config.password]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    equal(done.stdout.strip(), '[true,"v",null,false,7,12,true]', done.stderr)


@check
def keyspace_is_shared_with_redis_clients(node):
    from pymemcache.client.base import Client

    client = Client(address_of(node), timeout=20)
    client.set("from memcached".replace(" ", "_"), b"1", noreply=False)
    redis = node.client()
    equal(redis.get("from_memcached"), b"1")
    redis.set("from_redis", "2", ex=100)
    equal(client.get("from_redis"), b"2")
