"""RQ, with its forking worker and its scheduler."""

import signal
import time
from datetime import timedelta

from rq import Queue, Retry
from support import TIMEOUT, URL, client, crash_once, until, worker

WORKER = f"rq worker --with-scheduler --url {URL}"


def flaky():
    attempt = client.incr("rq:attempts")
    if attempt < 3:
        raise RuntimeError("planned failure")
    return attempt


def result(job):
    until(f"{job.description} has finished", lambda: job.is_finished)
    return job.return_value(refresh=True)


def main():
    queue = Queue(connection=client)
    jobs = [queue.enqueue(sum, [n, n]) for n in range(5)]
    dependent = queue.enqueue(sum, [42], depends_on=jobs)
    with worker(WORKER) as process:
        assert result(dependent) == 42
        assert [result(job) for job in jobs] == [0, 2, 4, 6, 8]

        # RQ schedules in whole seconds.
        due = int(time.time()) + 3
        assert result(queue.enqueue_in(timedelta(seconds=3), time.time)) >= due
        assert result(queue.enqueue("rq_jobs.flaky", retry=Retry(2, [0, 1]))) == 3
        failing = queue.enqueue(sum, None)
        assert "TypeError" in failing.latest_result(timeout=TIMEOUT).exc_string
        assert failing in queue.failed_job_registry

        interrupted = queue.enqueue(crash_once, "rq:crashes", retry=Retry(1))
        assert process.wait(TIMEOUT) == -signal.SIGKILL
    # Workers run this maintenance every ten minutes.
    queue.started_job_registry.cleanup(time.time() + 600)
    with worker(WORKER):
        assert result(interrupted) == 2
    assert queue.is_empty()


if __name__ == "__main__":
    main()
