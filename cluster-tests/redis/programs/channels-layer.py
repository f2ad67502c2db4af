"""The core layer of channels_redis: messages to channels and groups between two processes of a site.

Invariant: each message arrives once and in order; a full channel refuses more.
"""

import asyncio

from channels.exceptions import ChannelFull
from channels_redis.core import RedisChannelLayer
from redis.exceptions import ConnectionError as BrokenConnection
from servers import NODES, SENTINELS, leader_dies

HOSTS = [{"sentinels": SENTINELS, "master_name": "mymaster"}] if SENTINELS else [NODES[0]]


async def received(layer, channel):
    return await asyncio.wait_for(layer.receive(channel), 20)


async def again(call):
    """Repeats a call whose connection broke, as a consumer does that its site starts again."""
    while True:
        try:
            return await call()
        except BrokenConnection:
            pass


async def main():
    one, two = RedisChannelLayer(hosts=HOSTS), RedisChannelLayer(hosts=HOSTS)
    for n in range(5):
        await one.send("jobs", {"type": "job", "n": n, "bytes": b"\x00\xff"})
    assert [(await received(two, "jobs"))["n"] for _ in range(5)] == [0, 1, 2, 3, 4]

    # A consumer waits on a channel of its own process; whoever knows the name sends to it.
    mine, other = await one.new_channel(), await two.new_channel()
    waits = asyncio.create_task(received(one, mine))
    await two.send(mine, {"type": "hello"})
    assert await waits == {"type": "hello"}

    await one.group_add("room", mine)
    await two.group_add("room", other)
    await two.group_send("room", {"type": "chat", "text": "to all"})
    assert (await received(one, mine))["text"] == (await received(two, other))["text"] == "to all"
    await one.group_discard("room", mine)
    await one.group_send("room", {"type": "chat", "text": "to one"})
    assert (await received(two, other))["text"] == "to one"

    full = 0
    for n in range(105):
        try:
            await one.send("slow", {"type": "job", "n": n})
        except ChannelFull:
            full += 1
    assert full == 5, f"{full} of 105 messages were refused, where 100 fit"

    await one.group_add("room", mine)
    await two.send("jobs", {"type": "job", "n": "before"})
    await asyncio.to_thread(leader_dies)
    assert (await again(lambda: received(one, "jobs")))["n"] == "before"
    await again(lambda: one.group_send("room", {"type": "chat", "text": "after"}))
    assert (await again(lambda: received(one, mine)))["text"] == "after"
    assert (await again(lambda: received(two, other)))["text"] == "after"
    await one.flush()
    await one.close_pools()
    await two.close_pools()


asyncio.run(main())
