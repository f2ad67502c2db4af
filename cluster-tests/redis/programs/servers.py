"""What the programs in Python need: where their server is, and the death of its leader.

Invariant: nothing but the place of the server differs from the defaults.
"""

import os
import sys
import time

import redis
from redis.sentinel import Sentinel


def addresses(name):
    text = os.environ.get(name)
    return [(host, int(port)) for host, port in (address.split(":") for address in text.split(","))] if text else []


NODES = addresses("QUORATE_TEST_RESP")
# Only where there are several nodes, of which the used one dies.
SENTINELS = addresses("QUORATE_TEST_SENTINELS")


def connect():
    """A client of redis-py, which finds its node by Sentinel where there are several."""
    if SENTINELS:
        return Sentinel(SENTINELS).master_for("mymaster")
    host, port = NODES[0]
    return redis.Redis(host=host, port=port)


def leader_dies():
    """Has the leader killed, if there are others; returns right after its death, and tells whether there was one."""
    print("kill the leader", flush=True)
    return sys.stdin.readline().strip() == "dead"


def again(call):
    """Repeats a call whose connection broke. redis-py leaves that to its user where it follows Sentinel."""
    end = time.monotonic() + 30
    while True:
        try:
            return call()
        except redis.ConnectionError:
            if time.monotonic() > end:
                raise


def until(what, check, seconds=30):
    """Waits until `check` returns something true, and gives it."""
    end = time.monotonic() + seconds
    while not (found := check()):
        assert time.monotonic() < end, f"{what}: not within {seconds} s"
        time.sleep(0.01)
    return found
