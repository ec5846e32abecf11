"""`restarted.py CELLS`: redis-py's cells of `restart_table.py`, which describes the input and output."""

import contextlib
import json
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis  # type: ignore[import-not-found, unused-ignore]
from redis.cache import CacheConfig  # type: ignore[import-not-found, unused-ignore]

from harness import raise_thread_failures

HOSTS = json.loads(os.environ["HOSTS"])
WAIT_MAX_S = float(os.environ["WAIT_MAX_S"])
PAUSE_S = 0.04
IDLE_CONNECTIONS = 4


class Cell:
    """A client from `from_url`, which unlike `Redis()` repeats no command."""

    def __init__(self, name: str, url: str, **options: Any) -> None:
        if url.startswith("rediss:"):
            options["ssl_ca_certs"] = os.environ["NODE_EXTRA_CA_CERTS"]
        self.name = name
        self.client: Any = redis.from_url(url, **options)
        self.errors: list[str] = []
        self.faults: set[str] = set()

    def prepare(self) -> bool:
        return bool(self.client.ping())

    def works(self, token: bytes) -> bool:
        return bool(self.client.get("token") == token)

    def attempt(self, action: Callable[[], object]) -> object:
        try:
            return action()
        except redis.RedisError as error:
            self.errors.append(f"{type(error).__name__}: {error}")
            return False

    def repeat(self, action: Callable[[], object]) -> None:
        def run() -> None:
            while True:
                self.attempt(action)
                time.sleep(PAUSE_S)

        threading.Thread(target=run, daemon=True).start()

    def share_pool(self) -> None:
        """A notice on one connection changes all those of its pool."""
        self.repeat(lambda: self.client.get("token"))

    def persist(self, action: Callable[[], object]) -> None:
        deadline = time.monotonic() + WAIT_MAX_S
        while not self.attempt(action):
            if time.monotonic() > deadline:
                return self.faults.add("cut off")
            time.sleep(0.1)


class Busy(Cell):
    def __init__(self, name: str, url: str) -> None:
        super().__init__(name, url)
        for _ in range(2):
            self.repeat(lambda: self.client.incr(name))


class Idle(Cell):
    def prepare(self) -> bool:
        pool = self.client.connection_pool
        with contextlib.ExitStack() as stack:
            for _ in range(IDLE_CONNECTIONS):
                stack.callback(pool.release, pool.get_connection())
        return True


class Subscribed(Cell):
    def __init__(self, name: str, url: str) -> None:
        super().__init__(name, url)
        self.received = None
        subscriber = self.client.pubsub()
        subscriber.subscribe(news=lambda message: setattr(self, "received", message["data"]))
        self.repeat(lambda: subscriber.get_message(timeout=1))
        self.share_pool()

    def works(self, token: bytes) -> bool:
        return self.received == token


class Blocked(Cell):
    def __init__(self, name: str, url: str) -> None:
        super().__init__(name, url, socket_timeout=None)
        self.received = None
        self.repeat(self.take_job)
        self.share_pool()

    def take_job(self) -> None:
        if job := self.client.blpop(self.name, 0):
            self.received = job[1]
        else:
            self.faults.add("nil")

    def works(self, token: bytes) -> bool:
        return self.received == token


class Watching(Cell):
    def __init__(self, name: str, url: str) -> None:
        super().__init__(name, url)
        self.transaction = self.client.pipeline()
        self.share_pool()

    def prepare(self) -> bool:
        self.transaction.reset()
        return bool(self.transaction.watch("token"))

    def works(self, token: bytes) -> bool:
        if self.transaction.watching:
            self.transaction.multi()
            with contextlib.suppress(redis.WatchError):
                self.transaction.set(self.name, 1).execute()
                self.faults.add("lost watch")
        return super().works(token)


class Reselected(Cell):
    def __init__(self, name: str, url: str) -> None:
        super().__init__(name, url, single_connection_client=True)

    def prepare(self) -> bool:
        return bool(self.client.select(3))

    def works(self, token: bytes) -> bool:
        if self.client.client_info()["db"] != 3:
            self.faults.add("lost database")
        return True


class Tracking(Cell):
    def __init__(self, name: str, url: str) -> None:
        # Its cache refuses a server of another name.
        redis.connection.CacheProxyConnection.DEFAULT_SERVER_NAME = os.environ["SERVER_NAME"]
        super().__init__(name, url, protocol=3, cache_config=CacheConfig())

    def prepare(self) -> bool:
        return bool(self.client.get("token"))


def resolve_test_names() -> None:
    resolve = socket.getaddrinfo

    def resolve_each(host: Any, *args: Any, **options: Any) -> list[Any]:
        return [found for it in HOSTS.get(host, [host]) for found in resolve(it, *args, **options)]

    socket.getaddrinfo = resolve_each


def main() -> None:
    resolve_test_names()
    kinds: dict[str, Any] = {it.__name__.lower(): it for it in Cell.__subclasses__()}
    cells = {name: kinds[behaviour](name, url) for name, behaviour, url in json.loads(sys.argv[1])}

    def run(name: str, token: str | None) -> dict[str, object]:
        cell = cells[name]
        cell.persist(lambda: cell.works(token.encode()) if token else cell.prepare())
        return {"errors": list(cell.errors), "faults": sorted(cell.faults)}

    with ThreadPoolExecutor(len(cells)) as threads:
        for line in sys.stdin:
            names, token = json.loads(line)
            reports = list(threads.map(run, names, [token] * len(names)))
            raise_thread_failures()
            print(json.dumps(dict(zip(names, reports, strict=True))), flush=True)


if __name__ == "__main__":
    main()
