"""Celery, with the server as broker and result backend."""

import os
import signal
import time

from celery import Celery, chord
from support import TIMEOUT, URL, crash_once, worker

WORKER = "celery -A celery_jobs worker --concurrency 1"

app = Celery("celery_jobs", broker=f"{URL}/2", backend=f"{URL}/3")
if "RECOVER_NOW" in os.environ:
    # By default, a dead worker's tasks are delivered again after an hour.
    app.conf.broker_transport_options = {"visibility_timeout": 0.1}


@app.task
def total(numbers):
    return sum(numbers)


@app.task
def now():
    return time.time()


@app.task(bind=True)
def flaky(task):
    if task.request.retries < 2:
        raise task.retry(countdown=0.2)
    return task.request.retries


@app.task(acks_late=True)
def crash():
    return crash_once("celery:crashes")


def main():
    with worker(WORKER) as process:
        parts = [total.s([n, n]) for n in range(10)]
        assert chord(parts)(total.s()).get(TIMEOUT) == 90
        assert app.control.ping(limit=1, timeout=TIMEOUT)

        due = time.time() + 2
        # Celery's timer converts between clocks, and can be slightly early.
        assert now.apply_async(countdown=2).get(TIMEOUT) >= due - 0.1
        assert flaky.delay().get(TIMEOUT) == 2
        assert isinstance(total.delay(None).get(TIMEOUT, propagate=False), TypeError)

        interrupted = crash.delay()
        assert process.wait(TIMEOUT) == -signal.SIGKILL
    with worker(WORKER, RECOVER_NOW="1"):
        assert interrupted.get(TIMEOUT) == 2


if __name__ == "__main__":
    main()
