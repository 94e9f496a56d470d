"""Writes with redis-py until it is killed.

outage_redis_py.py sentinel|cluster
"""

import sys

from redis import RedisError, Sentinel
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException
from support import SENTINELS, repeat

# As in docs/develop/clients.md.
TIMEOUTS = {"socket_connect_timeout": 2, "socket_timeout": 3}


def connect(mode):
    if mode == "cluster":
        nodes = [ClusterNode(host, port) for host, port in SENTINELS]
        return RedisCluster(startup_nodes=nodes, **TIMEOUTS)
    return Sentinel(SENTINELS, **TIMEOUTS).master_for("mymaster")


if __name__ == "__main__":
    client = connect(sys.argv[1])
    repeat(lambda: client.incr("redis-py"), (RedisError, RedisClusterException))
