"""`counting.py LIBRARY URL KEY`: increments a key until its input ends, and then prints what it has seen."""

import http.client
import json
import os
import sys
import threading
import time
import urllib.parse
from collections.abc import Callable

import pymemcache  # type: ignore[import-not-found, unused-ignore]
import redis  # type: ignore[import-not-found, unused-ignore]

from harness import join_all

THREADS = 4


def incrementer(library: str, url: str, key: str) -> Callable[[], Callable[[], object]]:
    """Returns what makes the request of one thread."""
    address = urllib.parse.urlsplit(url).netloc

    def over_http() -> Callable[[], object]:
        connection = http.client.HTTPConnection(address, timeout=20)

        def increment() -> None:
            connection.request("POST", "/command", json.dumps({"args": ["INCR", key]}))
            response = connection.getresponse()
            assert response.status == 200, response.read()
            response.read()

        return increment

    def over_memcached() -> Callable[[], object]:
        client = pymemcache.Client(address)
        client.add(key, 0, noreply=False)
        return lambda: client.incr(key, 1)

    if library == "redis-py":
        shared = redis.from_url(url)
        return lambda: lambda: shared.incr(key)
    return over_http if library == "HTTP" else over_memcached


def main() -> None:
    make, done = incrementer(*sys.argv[1:]), threading.Event()
    errors: list[str] = []
    times: list[float] = []

    def work(increment: Callable[[], object]) -> None:
        while not done.wait(0.002):
            began = time.monotonic()
            try:
                increment()
                times.append(time.monotonic() - began)
            except (
                OSError,
                AssertionError,
                http.client.HTTPException,
                redis.RedisError,
                pymemcache.MemcacheError,
            ) as error:
                errors.append(f"{type(error).__name__}: {error}")

    threads = [threading.Thread(target=work, args=[make()]) for _ in range(THREADS)]
    for thread in threads:
        thread.start()
    print("ready", flush=True)
    sys.stdin.read()
    done.set()
    join_all(threads)
    print(json.dumps({"acknowledged": len(times), "errors": errors, "stall_s": max(times, default=0)}), flush=True)
    # redis-py would wait for the timer of its last notice.
    os._exit(0)


if __name__ == "__main__":
    main()
