"""redis-py's RedisCluster with its defaults, until the input ends. Prints a line per round."""

import os
import select
import sys

from redis import RedisCluster

KEYS = [f"py:{number}" for number in range(20)]


def run_round(client, increment, done):
    for key in KEYS:
        assert client.incr(key) == 4 * done + 1
        assert increment(keys=[key], client=client) == 4 * done + 2
        assert client.pipeline(transaction=True).incr(key).execute() == [4 * done + 3]
        assert client.set(f"{key}:ttl", done, ex=1000)
        assert client.ttl(f"{key}:ttl") > 0
    pipeline = client.pipeline()
    for key in KEYS:
        pipeline.incr(key)
    assert pipeline.execute() == [4 * done + 4] * len(KEYS)
    assert client.mget_nonatomic(KEYS) == [b"%d" % (4 * done + 4)] * len(KEYS)


def main():
    client = RedisCluster.from_url(os.environ["REDIS_URL"])
    increment = client.register_script("return redis.call('INCR', KEYS[1])")
    token = client.execute_command("ONCE.TOKENFOR", "py:once")
    done = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        run_round(client, increment, done)
        done += 1
        for _ in range(2):
            assert (
                client.execute_command("ONCE", token, done, "INCR", "py:once") == done
            )
        print(done, flush=True)


if __name__ == "__main__":
    main()
