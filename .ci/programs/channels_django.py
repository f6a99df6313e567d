"""channels_redis: groups of consumers on three nodes, with both of its layers."""

import asyncio
import os

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer

NODES = os.environ["NODES"].split()


async def main():
    for kind in (RedisChannelLayer, RedisPubSubChannelLayer):
        layers = [kind(hosts=[node]) for node in NODES]
        names = [await layer.new_channel() for layer in layers]
        for layer, name in zip(layers, names):
            await layer.group_add("room", name)

        for number in range(20):
            message = {"type": "chat", "number": number}
            await layers[number % 3].group_send("room", message)
            heard = [layer.receive(name) for layer, name in zip(layers, names)]
            assert await asyncio.wait_for(asyncio.gather(*heard), 60) == [message] * 3

        await layers[0].send(names[1], {"type": "private"})
        assert await asyncio.wait_for(layers[1].receive(names[1]), 60) == {"type": "private"}

        await layers[2].group_discard("room", names[2])
        await layers[1].group_send("room", {"type": "end"})
        for layer, name in list(zip(layers, names))[:2]:
            assert await asyncio.wait_for(layer.receive(name), 60) == {"type": "end"}
        try:
            await asyncio.wait_for(layers[2].receive(names[2]), 0.3)
            raise SystemExit("a message came to a channel that had left the group")
        except TimeoutError:
            pass
        for layer in layers:
            await layer.flush()


asyncio.run(main())
