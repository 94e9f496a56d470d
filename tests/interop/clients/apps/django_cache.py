"""django-redis as Django's cache and session store, in database 1."""

from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from support import URL, client, until

backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{URL}/1"}
settings.configure(SECRET_KEY="test", CACHES={"default": backend})

cache.set("page", {"title": "home"})
assert not cache.add("page", "other")
assert cache.get("page") == {"title": "home"}
assert 0 < cache.ttl("page") <= 300
assert cache.persist("page")
assert cache.ttl("page") is None
assert cache.touch("page", 1)
until("the page has expired", lambda: cache.get("page") is None)

counters = {f"views:{n}": n for n in range(50)}
cache.set_many(counters)
assert cache.get_many(counters) == counters
assert cache.incr("views:7", 10) == 17
assert cache.decr("views:7") == 16
assert set(cache.iter_keys("views:*")) == set(counters)
assert cache.delete_pattern("views:*") == len(counters)

assert cache.sadd("tags", "a", "b") == 2
assert cache.smembers("tags") == {"a", "b"}

with cache.lock("report"):
    assert not cache.lock("report").acquire(blocking=False)

session = SessionStore()
session["user"] = 42
session.save()
assert SessionStore(session.session_key)["user"] == 42

client.set("django:database-0", "kept")
cache.clear()
assert cache.keys("*") == []
assert client.get("django:database-0") == b"kept"
