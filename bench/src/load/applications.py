"""applications.py PORT APPLICATION SECONDS ROUNDS

Runs one application that waits for each reply, and prints each round as a line of JSON.
"""

import json
import math
import sys
import time
from collections.abc import Callable

from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from django.template import Context, Engine
from redis import Redis
from redis.client import Pipeline
from rq import Queue, Worker

FRAGMENTS = 20
JOBS = 20

Call = Callable[[], None]


def django(url: str) -> Call:
    """Loads a session, and renders a page whose fragments are all cached."""
    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url}
    settings.configure(SECRET_KEY="benchmark", CACHES={"default": backend})
    page = Engine(libraries={"cache": "django.templatetags.cache"}).from_string(
        "{% load cache %}{% for n in parts %}"
        "{% cache None part n %}{{ text }}{% endcache %}{% endfor %}"
    )
    text = "x" * 1000
    cache.delete_pattern("template.cache.*")
    page.render(Context({"parts": range(FRAGMENTS), "text": text}))
    session = SessionStore()
    session["user"] = 42
    session.save()

    def call() -> None:
        assert SessionStore(session.session_key)["user"] == 42
        # This context has no text, so a fragment that is not cached would be empty.
        assert page.render(Context({"parts": range(FRAGMENTS)})) == text * FRAGMENTS

    return call


def watch(url: str) -> Call:
    """Increments a counter with WATCH, GET and a transaction."""
    client = Redis.from_url(url)

    def increment(pipeline: Pipeline) -> None:
        stored = pipeline.get("watched")
        count = int(stored) if isinstance(stored, bytes) else 0
        pipeline.multi()
        pipeline.set("watched", count + 1)

    def call() -> None:
        assert client.transaction(increment, "watched") == [True]

    return call


class BurstWorker(Worker):
    """Listens for no commands, because the listener's thread can take a minute to stop."""

    def subscribe(self) -> None:
        pass


def rq(url: str) -> Call:
    """Queues some jobs, and runs them in RQ's default worker, which forks for each."""
    client = Redis.from_url(url)
    queue = Queue(connection=client)

    def call() -> None:
        for n in range(JOBS):
            last = queue.enqueue(sum, [n, n])
        BurstWorker([queue], connection=client).work(burst=True, logging_level="ERROR")
        assert last.is_finished

    return call


def measure(call: Call, seconds: float) -> dict[str, float]:
    latencies_ms: list[float] = []
    began = time.perf_counter()
    while not latencies_ms or time.perf_counter() - began < seconds:
        called = time.perf_counter()
        call()
        latencies_ms.append(1000 * (time.perf_counter() - called))
    elapsed = time.perf_counter() - began
    latencies_ms.sort()

    def quantile(share: float) -> float:
        return latencies_ms[math.ceil(share * len(latencies_ms)) - 1]

    return {
        "count": len(latencies_ms),
        "seconds": elapsed,
        "p50_ms": quantile(0.5),
        "p99_ms": quantile(0.99),
        "p999_ms": quantile(0.999),
        "max_ms": quantile(1),
    }


def main() -> None:
    port, name, seconds, rounds = sys.argv[1:]
    applications = {"django": django, "watch": watch, "rq": rq}
    call = applications[name](f"redis://127.0.0.1:{port}")
    for _ in range(int(rounds)):
        print(json.dumps(measure(call, float(seconds))), flush=True)


if __name__ == "__main__":
    main()
