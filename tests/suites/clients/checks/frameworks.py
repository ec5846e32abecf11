"""Unmodified third-party libraries for caches, locks, sessions and rate limits."""

import asyncio
import os
import pathlib
import shutil
import subprocess
import threading

from harness import Skipped, check, equal, raises

SCRIPT = pathlib.Path(__file__).parent / "frameworks.mjs"
NODE_PACKAGES = (
    "redlock", "connect-redis", "rate-limit-redis", "fastify", "rate-limiter-flexible",
    "@fastify/rate-limit", "@sesamecare-oss/redlock",
)


@check(protocols=True)
def redis_py_lock(node, protocol):
    from redis.exceptions import LockError, LockNotOwnedError

    c = node.client(protocol=protocol)
    # Some keys are on the client's own shard and some on others.
    for name in (f"lock:{i}" for i in range(8)):
        mine, other = c.lock(name, timeout=60), c.lock(name, timeout=60, blocking=False)
        equal(mine.acquire(), True)
        equal((other.acquire(), mine.owned(), other.owned(), mine.locked()), (False, True, False, True))
        equal(mine.extend(60), True)
        assert 100_000 < c.pttl(name) <= 120_000
        equal(mine.extend(30, replace_ttl=True), True)
        assert 20_000 < c.pttl(name) <= 30_000
        equal(mine.reacquire(), True)
        assert 50_000 < c.pttl(name) <= 60_000
        other.local.token = b"another"
        raises(LockNotOwnedError, "no longer owned", other.release)
        equal(c.exists(name), 1)
        mine.release()
        equal(c.exists(name), 0)
        raises(LockError, "already unlocked", mine.release)


@check
def redis_py_lock_waits(node):
    c = node.client()
    first, second = c.lock("lock", timeout=60), c.lock("lock", timeout=60, sleep=0.001)
    first.acquire()
    taken = threading.Event()
    waiter = threading.Thread(target=lambda: second.acquire() and taken.set())
    waiter.start()
    equal(c.lock("lock", blocking_timeout=0.01, sleep=0.001).acquire(), False)
    equal(taken.is_set(), False)
    first.release()
    equal(taken.wait(10), True)
    waiter.join()
    with c.lock("other", timeout=60):
        equal(c.exists("other"), 1)
    equal(c.exists("other"), 0)


@check
def redis_py_scripts(node):
    """An application's own script: a common variant of the unlock script."""
    unlock = """
        local owner = redis.call("GET", KEYS[1])  -- whose is it?
        if owner == ARGV[1] then
            return redis.call("DEL", KEYS[1])
        end
        return 0
    """
    c = node.client()
    script = c.register_script(unlock)
    c.set("k", "me")
    equal((script(["k"], ["you"]), script(["k"], ["me"]), c.exists("k")), (0, 1, 0))


@check
def django_cache(node):
    use_django_cache(f"redis://{node.host}:{node.port}/1")


def use_django_cache(url):
    import django
    from django.conf import settings
    from django.core.cache import caches

    # Django settings can be configured only once, so each server gets its own cache alias.
    if not settings.configured:
        settings.configure()
        django.setup()
    backend = "django.core.cache.backends.redis.RedisCache"
    caches.settings[url] = {"BACKEND": backend, "LOCATION": url}
    cache = caches[url]
    cache.set("page", {"title": "Grüße", "views": 3}, 60)
    equal(cache.get("page"), {"title": "Grüße", "views": 3})
    equal((cache.add("page", 1), cache.add("new", 1), cache.get("none", "default")), (False, True, "default"))
    cache.set_many({f"k{i}": i for i in range(20)}, 60)
    equal(cache.get_many([f"k{i}" for i in range(21)]), {f"k{i}": i for i in range(20)})
    equal((cache.incr("k7", 5), cache.decr("k7", 2), cache.touch("k7", 90), cache.has_key("k7")), (12, 10, True, True))
    raises(ValueError, "not found", cache.incr, "none")
    equal(cache.get_or_set("made", lambda: "once", 60), "once")
    cache.delete_many(["k1", "k2"])
    equal((cache.get("k1"), cache.delete("k3"), cache.delete("k3")), (None, True, False))
    cache.clear()
    equal(cache.get("page"), None)


@check
def limits_windows(node):
    """The library behind Flask-Limiter and slowapi."""
    from limits import RateLimitItemPerHour, storage, strategies

    counters = storage.RedisStorage(f"redis://{node.host}:{node.port}")
    three = RateLimitItemPerHour(3)
    for strategy in (strategies.FixedWindowRateLimiter, strategies.SlidingWindowCounterRateLimiter):
        limiter, client = strategy(counters), strategy.__name__
        equal([limiter.hit(three, client) for _ in range(4)], [True, True, True, False])
        equal(limiter.test(three, "another"), True)
        equal(limiter.get_window_stats(three, client).remaining, 0)


@check
def cashews_rate_limit(node):
    """cashews swallows errors and fails open, so check that the limit is enforced."""
    from cashews import Cache, RateLimitError

    async def visit():
        cache = Cache()
        cache.setup(f"redis://{node.host}:{node.port}")

        @cache.rate_limit(limit=2, period="1m")
        async def page():
            return "page"

        try:
            equal([await page(), await page()], ["page", "page"])
            try:
                found = await page()
            except RateLimitError:
                return
            raise AssertionError(f"found {found!r}, expected RateLimitError")
        finally:
            await cache.close()

    asyncio.run(visit())


@check
def aiocache_optimistic_lock(node):
    from aiocache import Cache
    from aiocache.lock import OptimisticLock, OptimisticLockError

    async def change():
        cache = Cache(Cache.REDIS, endpoint=node.host, port=node.port)
        try:
            await cache.set("k", 1)
            async with OptimisticLock(cache, "k") as lock:
                equal(await lock.cas(2, ttl=60), True)
                try:
                    await lock.cas(3)
                except OptimisticLockError:
                    return equal(await cache.get("k"), 2)
            raise AssertionError("a value that had changed was replaced")
        finally:
            await cache.close()

    asyncio.run(change())


@check
def node_packages(node):
    modules = os.environ.get("NODE_MODULES", "")
    if shutil.which("node") is None:
        raise Skipped("node.js is not installed")
    if not all(pathlib.Path(modules, name).is_dir() for name in NODE_PACKAGES):
        raise Skipped("npm could not install the packages")
    done = subprocess.run(
        ["node", str(SCRIPT), node.host, str(node.port)],
        capture_output=True, text=True, timeout=60, env=os.environ | {"NODE_MODULES": modules},
    )
    assert done.returncode == 0 and done.stdout.rstrip().endswith("done"), (
        f"exit {done.returncode}\n{done.stdout}{done.stderr}"
    )
