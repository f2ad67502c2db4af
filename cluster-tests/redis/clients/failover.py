"""Kills the node that redis-py uses, for good, while it counts: `failover.py <sentinel|cluster>`.

Owns: the same as counting.mjs and failover.mjs, for a client in Python; the loops are threads.
Invariant: nothing but the addresses and the name of the master is configured, and TLS with a login if the servers need it.
"""

import os
import signal
import sys
import threading
import time

import redis
from redis.cluster import ClusterNode, RedisCluster
from redis.sentinel import Sentinel

MODE = sys.argv[1]
FLAVOUR = os.environ.get("QUORATE_TEST_FLAVOUR", "quorate")
LOGIN = os.environ.get("QUORATE_TEST_LOGIN")
SECURE = {"username": LOGIN.split(":")[0], "password": LOGIN.split(":")[1], "ssl": True} if LOGIN else {}
LOOPS, REPLIES, LOAD, DEADLINE = 12, 30, 0.5, 60


def addresses(text):
    return [(host, int(port)) for host, port in (address.split(":") for address in text.split(","))]


DATA = addresses(os.environ["QUORATE_TEST_RESP"])
SENTINELS = addresses(os.environ.get("QUORATE_TEST_SENTINELS", os.environ["QUORATE_TEST_RESP"]))


def sentinel():
    return Sentinel(SENTINELS, sentinel_kwargs=SECURE, **SECURE)


def connect():
    if MODE == "cluster" and LOGIN:
        return RedisCluster.from_url(f"rediss://{LOGIN}@{DATA[0][0]}:{DATA[0][1]}")
    if MODE == "cluster":
        return RedisCluster(startup_nodes=[ClusterNode(*address) for address in DATA])
    return sentinel().master_for("mymaster")


def victim():
    if MODE == "cluster":
        return DATA[os.getpid() % len(DATA)]
    return sentinel().discover_master("mymaster")


class Counter:
    """One counter: increments it until `ends`, one command after the other."""

    killed, ends, reasons = None, False, set()

    def __init__(self, client, at):
        self.client, self.key = client, f"count:{os.getpid()}:{at}"
        self.last = self.replies = self.lost = self.doubled = 0
        self.unanswered = self.errors = self.pause = self.after = 0

    def run(self):
        answered, failed, was_alive = time.monotonic(), 0, True
        while not Counter.ends:
            try:
                value = self.client.incr(self.key)
            except Exception as error:  # Every kind counts.
                Counter.reasons.add(f"{type(error).__name__}: {error}"[:100])
                self.errors += 1
                failed += 1
                time.sleep(0.01)
                continue
            now = time.monotonic()
            # What failed may have been counted all the same, and so may what was under way when the node died.
            may_be_more = failed + (1 if was_alive and Counter.killed else 0)
            more = value - self.last - 1
            self.lost += max(-more, 0)
            self.unanswered += min(max(more, 0), may_be_more)
            self.doubled += max(more - may_be_more, 0)
            if Counter.killed:
                self.pause = max(self.pause, now - max(answered, Counter.killed))
                self.after += 1
            self.last, self.replies = value, self.replies + 1
            answered, failed, was_alive = now, 0, not Counter.killed


def until(counters, what, check):
    end = time.monotonic() + DEADLINE
    while not all(map(check, counters)):
        if time.monotonic() > end:
            print(f"{what}: not within {DEADLINE} s; {Counter.reasons}", file=sys.stderr)
            os._exit(1)
        time.sleep(0.005)


def main():
    client = connect()
    counters = [Counter(client, at) for at in range(LOOPS)]
    threads = [threading.Thread(target=counter.run, daemon=True) for counter in counters]
    for thread in threads:
        thread.start()
    until(counters, "counting", lambda counter: counter.replies >= REPLIES)
    time.sleep(LOAD)
    host, port = victim()
    pid = redis.Redis(host=host, port=port, **SECURE).info("server")["process_id"]
    Counter.killed = time.monotonic()
    os.kill(pid, signal.SIGKILL)
    until(counters, "counting after the kill", lambda counter: counter.after >= REPLIES)
    time.sleep(LOAD)
    Counter.ends = True
    for thread in threads:
        thread.join()
    figures = {"pause": round(max(counter.pause for counter in counters) * 1000)}
    for field in ("errors", "lost", "doubled", "unanswered", "replies"):
        figures[field] = sum(getattr(counter, field) for counter in counters)
    name = f"redis-py{redis.__version__.split('.')[0]}"
    print(f"failover {name} {MODE} {FLAVOUR}", *(f"{key}={value}" for key, value in figures.items()))
    for reason in Counter.reasons:
        print(f"  error {reason}")
    sys.stdout.flush()
    os._exit(1 if FLAVOUR == "quorate" and figures["lost"] + figures["doubled"] else 0)


main()
