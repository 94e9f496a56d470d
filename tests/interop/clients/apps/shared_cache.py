"""django-redis writes ten times what its cache holds, before and after a failover."""

import sys
import threading

from django.conf import settings
from django.core.cache import cache
from django_redis.exceptions import ConnectionInterrupted
from redis.exceptions import RedisError
from support import SENTINELS, await_leader_kill, until

LIMIT_BYTES = int(sys.argv[1])
PAGE = "x" * 2000
PAGES_PER_FILL = 10 * LIMIT_BYTES // len(PAGE)
PAGES_PER_WRITE = 25

# As in docs/operate/caching.md. The last node is a follower that outlives the leader.
host, port = SENTINELS[-1]
backend = {
    "BACKEND": "django_redis.cache.RedisCache",
    "LOCATION": f"redis://{host}:{port}/0",
    "KEY_PREFIX": "cache",
}
settings.configure(SECRET_KEY="test", CACHES={"default": backend})


def has_written(first):
    try:
        cache.set_many({f"page:{first + n}": PAGE for n in range(PAGES_PER_WRITE)})
    except (ConnectionInterrupted, RedisError) as error:
        print(f"failed: {error!r}", flush=True)
        return False
    return True


def fill(first):
    for start in range(first, first + PAGES_PER_FILL, PAGES_PER_WRITE):
        until("the pages are written", lambda start=start: has_written(start))


fill(0)
assert cache.get("page:0") is None
killed = threading.Thread(target=await_leader_kill)
killed.start()
next_page = PAGES_PER_FILL
while killed.is_alive():
    fill(next_page)
    next_page += PAGES_PER_FILL
fill(next_page)
assert cache.get(f"page:{next_page}") is None
assert cache.get(f"page:{next_page + PAGES_PER_FILL - 1}") == PAGE
