"""A cache under `allkeys-lru` whose keys are three times its limit: the hit rate beside Redis. Its memory must stay level.

Both sides get the same requests at the same time: a read of a key drawn by Zipf's law, and a write after a miss. The size is in seconds.
"""

import itertools
import random
import time

from clients import Client
from figures import table
from servers import quorate, redis, until

SIZE = 600
KEYS, VALUE, SKEW = 60_000, b"v" * 500, 0.9
RATE, TOGETHER, SAMPLES = 2_000, 20, 20
# By the formula of src/data/keyspace/cost/mod.rs.
LIMIT = KEYS // 3 * (112 + len("key:000000") + len(VALUE))


def key(number):
    return b"key:%06d" % number


def info(client, name):
    lines = client("INFO").decode().splitlines()
    return next(int(line.split(":")[1]) for line in lines if line.startswith(f"{name}:"))


def serve(client, keys):
    """Reads keys as a program with a cache does. Returns the number of hits."""
    missed = [one for one, value in zip(keys, client.many(("GET", one) for one in keys)) if value is None]
    client.many(("SET", one, VALUE) for one in missed)
    return len(keys) - len(missed)


def fill(ours, theirs, draw):
    """Fills both sides with the same keys, and gives Redis the limit at which it holds as many as the cluster."""
    first = [key(number) for number in draw.sample(range(KEYS), KEYS // 3)]
    ours("CONFIG", "SET", "maxmemory", LIMIT, "maxmemory-policy", "allkeys-lru")
    ours.many(("SET", one, VALUE) for one in first)
    # Redis counts the buffers of a long pipeline as used memory.
    for start in range(0, len(first), TOGETHER):
        theirs.many(("SET", one, VALUE) for one in first[start : start + TOGETHER])
    # The release workflow trains with Redis 6, which takes only one parameter in a call.
    theirs("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    theirs("CONFIG", "SET", "maxmemory", info(theirs, "used_memory"))


def check_level(samples):
    """The state stays just below its limit. Resident memory first grows with the log, so only the second half of a long run counts."""
    if not all(0.95 * LIMIT <= one["state"] <= LIMIT for one in samples):
        raise AssertionError(f"the state is not within 5 % below its limit of {LIMIT} bytes")
    third, last = (
        max(one["resident"] for one in samples[start : start + SAMPLES // 4])
        for start in (SAMPLES // 2, SAMPLES * 3 // 4)
    )
    if samples[-1]["second"] < SIZE / 2:
        print("left out: the check of resident memory, which needs --scale 0.5 or more")
    elif last > 1.1 * third:
        raise AssertionError(
            f"resident memory grew from {third:.0f} MiB in the third quarter to {last:.0f} MiB in the last"
        )


def run(size, _options):
    draw = random.Random(1)
    names, weights = (
        [key(number) for number in range(KEYS)],
        list(itertools.accumulate((rank + 1) ** -SKEW for rank in range(KEYS))),
    )
    with quorate(3) as nodes, redis() as reference:
        ours, theirs = [Client(node.port) for node in nodes], Client(reference[0].port)
        until("a limit", lambda: info(ours[0], "maxmemory"))
        fill(ours[0], theirs, draw)
        turn, start, samples = 0, time.monotonic(), []
        for part in range(SAMPLES):
            hits, turns = [0, 0], 0
            # A machine that is too slow for the rate makes fewer reads in the same time.
            while turns == 0 or time.monotonic() < start + size * (part + 1) / SAMPLES:
                turn, turns = turn + 1, turns + 1
                time.sleep(max(0, start + turn * TOGETHER / RATE - time.monotonic()))
                keys = draw.choices(names, cum_weights=weights, k=TOGETHER)
                hits = [hits[0] + serve(ours[turn % 3], keys), hits[1] + serve(theirs, keys)]
            samples.append(
                {
                    "second": time.monotonic() - start,
                    "state": max(info(client, "used_memory") for client in ours),
                    "resident": nodes.memory(),
                    "hits": [100 * count / turns / TOGETHER for count in hits],
                }
            )
        late = samples[SAMPLES // 2 :]
        print(f"{turn * TOGETHER / samples[-1]['second']:.0f} reads a second; in the second half:")
        hits = [sum(one["hits"][side] for one in late) / len(late) for side in (0, 1)]
        sides = {"redis-server": (hits[1], theirs), "three nodes": (hits[0], ours[0])}
        table({name: {"hits, %": share, "keys": client("DBSIZE")} for name, (share, client) in sides.items()})
        check_level(samples)
