"""redis-py with its client-side cache, at a node that does not lead.

Invariant: each step first shows that the value comes from the cache, and then that the cache gives it up.
"""

import os
import signal
import time
from contextlib import suppress

import redis
from redis.cache import CacheConfig

ADDRESSES = [address.split(":") for address in os.environ["QUORATE_TEST_RESP"].split(",")]
PIDS = [int(pid) for pid in os.environ["QUORATE_TEST_PIDS"].split(",")]


def connect(number, **options):
    host, port = ADDRESSES[number]
    return redis.Redis(host, int(port), decode_responses=True, **options)


def until(what, condition):
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        with suppress(redis.RedisError):
            if condition():
                return
        time.sleep(0.01)
    raise AssertionError(f"waited in vain for {what}")


leader = int(os.environ["QUORATE_TEST_LEADER"])
here, there = (leader + 1) % 3, (leader + 2) % 3
reader, writer, beside = connect(here, protocol=3, cache_config=CacheConfig()), connect(there), connect(here)


def is_cached(key):
    """Tells whether a hundred reads give the old value without reaching the node."""
    before = beside.info()["total_commands_processed"]
    return all(reader.get(key) == "old" for _ in range(100)) and beside.info()["total_commands_processed"] - before < 50


def step(what, change, after):
    until("a write", lambda: writer.set(what, "old"))
    until(f"a cached value before {what}", lambda: is_cached(what))
    change(what)
    until(what, lambda: reader.get(what) == after)


def replace_leader(key):
    os.kill(PIDS[leader], signal.SIGSTOP)
    until("another leader", lambda: writer.set(key, "new"))


def lose_link(key):
    os.kill(PIDS[there], signal.SIGSTOP)

    def is_refused():
        try:
            reader.get(key)
        # With a cache, redis-py 5 raises AttributeError in place of its ConnectionError.
        except (redis.RedisError, AttributeError):
            return True
        return False

    until("a read that goes to the node and fails", is_refused)
    os.kill(PIDS[there], signal.SIGCONT)
    until("a leader", lambda: writer.set(key, "new"))


try:
    step("a write at another node", lambda key: writer.set(key, "new"), "new")
    step("a flush", lambda _: writer.flushall(), None)
    step("an eviction", lambda _: writer.config_set("maxmemory", 1, "maxmemory-policy", "allkeys-lru"), None)
    writer.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
    step("an expiry", lambda key: writer.pexpire(key, 1000), None)
    step("a change of leader", replace_leader, "new")
    step("a lost link", lose_link, "new")
finally:
    for pid in PIDS:
        os.kill(pid, signal.SIGCONT)
