"""redis-py's Sentinel client, in RESP2 and RESP3, through the leader's death."""

from redis.backoff import ConstantBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel
from support import SENTINELS, TIMEOUT, await_leader_kill


def connect(protocol):
    # One attempt per Sentinel, so that a dead one is skipped at once.
    discovery = {"protocol": protocol, "retry": Retry(ConstantBackoff(0), 0)}
    return Sentinel(
        SENTINELS,
        min_other_sentinels=2,
        sentinel_kwargs=discovery,
        protocol=protocol,
        retry=Retry(ConstantBackoff(1), TIMEOUT),
    )


def main():
    sentinels = [connect(2), connect(3)]
    pairs = [(s.master_for("mymaster"), s.slave_for("mymaster")) for s in sentinels]
    for master, replica in pairs:
        assert master.incr("redis-py") == int(replica.get("redis-py"))
    await_leader_kill()
    for master, replica in pairs:
        assert master.incr("redis-py") == int(replica.get("redis-py")) > len(pairs)
    assert all(s.discover_master("mymaster") in SENTINELS[1:] for s in sentinels)


if __name__ == "__main__":
    main()
