"""Celery with sentinel:// for broker and results, through the leader's death."""

from celery import Celery
from support import SENTINELS, TIMEOUT, await_leader_kill, worker

URLS = ";".join(f"sentinel://{host}:{port}/1" for host, port in SENTINELS)

app = Celery("sentinel_celery", broker=URLS, backend=URLS)
app.conf.broker_transport_options = {"master_name": "mymaster"}
app.conf.result_backend_transport_options = {"master_name": "mymaster"}


@app.task
def double(number):
    return 2 * number


def main():
    with worker("celery -A sentinel_celery worker --concurrency 1 --without-mingle"):
        assert double.delay(1).get(TIMEOUT) == 2
        await_leader_kill()
        assert double.delay(2).get(TIMEOUT) == 4


if __name__ == "__main__":
    main()
