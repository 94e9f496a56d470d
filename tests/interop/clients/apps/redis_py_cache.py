"""redis-py's client-side cache, which it refuses below Redis 7.4."""

import redis
from redis.cache import CacheConfig
from support import URL, client, until

cached = redis.Redis.from_url(URL, protocol=3, cache_config=CacheConfig())

client.set("cached:key", "old")
assert cached.get("cached:key") == b"old"
assert cached.get_cache().size == 1
client.set("cached:key", "new")
until("the change invalidates it", lambda: cached.get("cached:key") == b"new")
client.pexpire("cached:key", 100)
until("the expiry invalidates it", lambda: cached.get("cached:key") is None)
