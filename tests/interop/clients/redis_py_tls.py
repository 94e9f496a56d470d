"""redis-py over TLS, with the files of docs/operate/tls.md in the working directory."""

import os
import sys

import redis

port = int(sys.argv[1])
url = f"rediss://localhost:{port}?ssl_ca_certs=ca.crt&ssl_certfile=client.crt&ssl_keyfile=client.key"

client = redis.Redis.from_url(url)
value = os.urandom(1 << 20)
assert client.set("py", value) is True
assert client.get("py") == value

subscriber = client.pubsub()
subscriber.subscribe("news")
messages = subscriber.listen()
assert next(messages)["type"] == "subscribe"
client.publish("news", value)
assert next(messages)["data"] == value

cluster = redis.RedisCluster.from_url(url)
assert cluster.incr("py:cluster") == 1
assert len(cluster.get_nodes()) == 2
