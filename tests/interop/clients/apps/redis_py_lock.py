"""redis-py's Lock: mutual exclusion, extension, and a holder that stalls."""

from concurrent.futures import ThreadPoolExecutor

from redis.exceptions import LockNotOwnedError
from support import TIMEOUT, client


def increment(_):
    with client.lock("lock:counter", blocking_timeout=TIMEOUT):
        client.set("lock:count", int(client.get("lock:count") or 0) + 1)


with ThreadPoolExecutor(4) as pool:
    list(pool.map(increment, range(40)))
assert client.get("lock:count") == b"40"

with client.lock("lock:extended", timeout=100) as lock:
    assert lock.extend(1000)
    assert client.ttl("lock:extended") > 1000
    assert lock.reacquire()
    assert 0 < client.ttl("lock:extended") <= 100

stalled = client.lock("lock:expiring", timeout=1)
assert stalled.acquire()
with client.lock("lock:expiring", blocking_timeout=TIMEOUT) as successor:
    try:
        stalled.release()
    except LockNotOwnedError:
        assert successor.owned()
    else:
        raise AssertionError("an expired holder released its successor's lock")
