"""An RQ producer or worker: see ../job_queues.py."""

import os
import sys
import urllib.parse

from redis import Redis  # type: ignore[import-not-found, unused-ignore]
from rq import Queue, SimpleWorker  # type: ignore[import-not-found, unused-ignore]


def record(number: int) -> None:
    with open(os.environ["JOBS_LOG"], "a") as log:
        log.write(f"{number}\n")


def main(role: str, url: str, count: int) -> None:
    # Unlike `from_url`, the constructor enables retries. Without them, RQ exits whenever its connection closes.
    address = urllib.parse.urlsplit(url)
    connection = Redis(address.hostname, address.port, int(address.path[1:] or 0))
    queue = Queue(connection=connection)
    if role == "work":
        SimpleWorker([queue], connection=connection).work()
    else:
        for number in range(count):
            queue.enqueue("rq_jobs.record", number)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
