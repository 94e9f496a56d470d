"""FastStream's stream subscribers take over the messages of a consumer that has died."""

import asyncio

from faststream.redis import RedisBroker, StreamSub
from support import TIMEOUT, URL, client, until


async def take_over(stream, **claiming):
    broker, received = RedisBroker(URL), asyncio.Queue()

    @broker.subscriber(stream=StreamSub(stream, group="g", consumer="heir", **claiming))
    async def handle(body: int):
        await received.put(body)

    client.xgroup_create(stream, "g", mkstream=True)
    async with broker:
        for number in range(3):
            await broker.publish(number, stream=stream)
        client.xreadgroup("g", "dead", {stream: ">"})
        await broker.start()
        bodies = [await asyncio.wait_for(received.get(), TIMEOUT) for _ in range(3)]
        assert sorted(bodies) == [0, 1, 2], bodies
        await asyncio.to_thread(
            until,
            "all are acknowledged",
            lambda: not client.xpending(stream, "g")["pending"],
        )


asyncio.run(take_over("faststream:claim", claim_min_idle_time=3000))
asyncio.run(take_over("faststream:autoclaim", min_idle_time=3000))
