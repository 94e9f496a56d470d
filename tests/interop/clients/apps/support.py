"""What the Python applications share."""

import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import redis

URL = os.environ["REDIS_URL"]
SENTINELS = [("127.0.0.1", int(port)) for port in os.environ["SENTINEL_PORTS"].split()]
TIMEOUT = 120

client = redis.Redis.from_url(URL)


def until(what, done):
    deadline = time.monotonic() + TIMEOUT
    while not done():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)


def repeat(request, tolerated):
    """Makes requests for ever, and prints when each successful one was submitted."""
    while True:
        submitted = time.time_ns() // 1_000_000
        try:
            request()
            print(f"done {submitted}", flush=True)
        except tolerated as error:
            print(f"failed {submitted}: {error!r}", flush=True)
        time.sleep(0.25)


def await_leader_kill():
    """Tells the test that this script is connected. It closes stdin after the kill."""
    print("ready for the kill", flush=True)
    sys.stdin.read()


@contextmanager
def worker(command, **env):
    """Runs a program of the virtual environment."""
    program, *args = command.split()
    with subprocess.Popen(
        [Path(sys.executable).with_name(program), *args],
        cwd=Path(__file__).parent,
        env=os.environ | env,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def crash_once(counter):
    """Kills the job's process and the worker that forked it, on the first attempt."""
    attempt = client.incr(counter)
    if attempt == 1:
        os.kill(os.getppid(), signal.SIGKILL)
        os.kill(os.getpid(), signal.SIGKILL)
    return attempt
