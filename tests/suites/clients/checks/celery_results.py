"""Celery with this server as its broker and result backend, and a worker in a thread of this process.

Tasks are queued in lists. Results are stored and published in one transaction.
"""

from harness import check, equal, eventually


@check
def tasks_return_results(node):
    url = f"redis://{node.host}:{node.port}"
    forgotten, stored = run_tasks(broker=f"{url}/1", backend=f"{url}/0")
    client = node.client()
    eventually(lambda: client.info("clients")["connected_clients"] < 10, 10, "Celery's connections close")
    equal(client.exists(f"celery-task-meta-{forgotten}"), 0)
    assert client.ttl(f"celery-task-meta-{stored}") > 0
    calls = client.info("commandstats")
    assert calls["cmdstat_subscribe"]["calls"] > 0 and calls["cmdstat_publish"]["calls"] > 50, calls


def run_tasks(broker, backend):
    """Returns the ids of a task whose result was forgotten, and of one whose result is stored."""
    # Imported here, as few checks need it.
    from celery import Celery, chord
    from celery.contrib.testing.worker import start_worker
    from kombu import pools

    app = Celery(broker=broker, backend=backend, set_as_current=False)
    app.conf.update(broker_connection_retry_on_startup=True)

    @app.task(name="add")
    def add(one, other):
        return one + other

    @app.task(name="total")
    def total(numbers):
        return sum(numbers)

    @app.task(name="fail")
    def fail():
        raise ValueError("on purpose")

    options = {"perform_ping_check": False, "loglevel": "CRITICAL", "shutdown_timeout": 20}
    with start_worker(app, pool="solo", **options) as worker:
        pending = [add.delay(number, number) for number in range(50)]
        equal([it.get(timeout=20) for it in pending], [2 * number for number in range(50)])
        equal(chord(add.s(number, 1) for number in range(10))(total.s()).get(timeout=20), 55)
        equal([list(reply) for reply in app.control.ping(timeout=2)], [[f"{worker.hostname}"]])
        failed = fail.delay()
        equal(repr(failed.get(timeout=20, propagate=False)), "ValueError('on purpose')")
        equal(failed.state, "FAILURE")
        pending[0].forget()
    # Later checks count connections.
    pools.reset()
    app.backend.client.connection_pool.disconnect()
    app.close()
    return pending[0].id, pending[1].id
