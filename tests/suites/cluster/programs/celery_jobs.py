"""A Celery producer or worker: see ../job_queues.py."""

import os
import sys

from celery import Celery  # type: ignore[import-not-found, import-untyped, unused-ignore]


def record(number: int) -> None:
    with open(os.environ["JOBS_LOG"], "a") as log:
        log.write(f"{number}\n")


def main(role: str, url: str, count: int) -> None:
    app = Celery(broker=url)
    task = app.task(name="record")(record)
    if role == "work":
        app.worker_main(["worker", "--pool=solo", f"--hostname=worker{os.getpid()}"])
    else:
        for number in range(count):
            task.delay(number)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
