"""Runs Celery tasks through sentinel:// until it is killed. Fails if the worker exits.

outage_celery.py [timeouts]
"""

import os
import sys
import threading
import time

from celery import Celery
from support import SENTINELS, repeat, worker

URLS = ";".join(f"sentinel://{host}:{port}/1" for host, port in SENTINELS)
HAS_TIMEOUTS = "timeouts" in (*sys.argv, os.environ.get("VARIANT"))

app = Celery("outage_celery", broker=URLS, backend=URLS)
app.conf.broker_transport_options = {"master_name": "mymaster"}
app.conf.result_backend_transport_options = {"master_name": "mymaster"}

if HAS_TIMEOUTS:
    # As in docs/develop/clients.md.
    timeouts = {"socket_connect_timeout": 2, "socket_timeout": 3}
    brief = {"socket_connect_timeout": 0.5, "socket_timeout": 0.5}
    discovery = {"master_name": "mymaster", "sentinel_kwargs": brief}
    app.conf.broker_transport_options = {
        **discovery,
        **timeouts,
        "health_check_interval": 3,
    }
    app.conf.result_backend_transport_options = discovery
    app.conf.result_backend_always_retry = True
    app.conf.redis_socket_connect_timeout = 2
    app.conf.redis_socket_timeout = 3


@app.task(name="nothing")
def nothing():
    pass


def run_task():
    result = nothing.delay()
    # get() waits on a subscription, which no timeout moves to another node.
    deadline = time.monotonic() + 2
    while HAS_TIMEOUTS and not result.ready() and time.monotonic() < deadline:
        time.sleep(0.1)
    result.get(timeout=0.1 if HAS_TIMEOUTS else 2)


def exit_with(process):
    print(f"the worker has exited with {process.wait()}", flush=True)
    os._exit(1)


def main():
    command = "celery -A outage_celery worker --concurrency 1"
    with worker(command, VARIANT="timeouts" if HAS_TIMEOUTS else "") as process:
        threading.Thread(target=exit_with, args=[process], daemon=True).start()
        repeat(run_task, Exception)


if __name__ == "__main__":
    main()
