"""Checks that no command becomes more expensive beside unrelated data.

Valgrind counts a node's instructions for each group of commands: first beside some data of every kind, then beside ten times
as much. The run fails if a group grows by more than a tree's depth and the timers explain.
"""

import time
from argparse import Namespace
from collections.abc import Iterator

from clients import Client
from figures import same, table
from instructions import CONFIG, IDLE_SECONDS, count, under_valgrind
from servers import QUORATE, quorate

SIZE = 3000
GROWTH = 10
REPEATS = 20
RATIO_MAX = 1.5
HOUR = 3600
# A script's view of the state is dropped after 100 ms without scripts.
SCRIPT_PAUSE = 0.25

# The commands of each group. They leave the state as they have found it.
GROUPS = {
    "strings": "SET a 1; INCR a; APPEND a 0; MGET a b; SETBIT a 9 1; PFADD b x; DEL a b",
    "hashes": "HSET a f 1 g 2; HINCRBY a f 1; HGETALL a; HSCAN a 0; HDEL a f g",
    "lists": "RPUSH a x y z; LRANGE a 0 -1; LMOVE a b LEFT RIGHT; BLPOP b 1; DEL a",
    "sets": "SADD a x y; SADD b y; SINTERSTORE c a b; SPOP a; DEL a b c",
    "sorted sets": "ZADD a 1 x 2 y; ZINCRBY a 2 x; ZRANGE a 0 -1; BZPOPMIN a 1; GEOADD b 1 1 x; DEL a b",
    "streams": "XGROUP CREATE a g 0 MKSTREAM; XADD a 1-1 f v; XREADGROUP GROUP g c STREAMS a >; XACK a g 1-1; DEL a",
    "keys": "SET a 1; RENAME a b; COPY b c; TYPE c; DUMP c; RANDOMKEY; DBSIZE; SCAN 0 COUNT 10; UNLINK b c",
    "another database": "SELECT 1; SET a 1 EX 99; KEYS *; SWAPDB 1 2; SELECT 2; FLUSHDB; SELECT 0",
    "expiry": "SET a 1 EX 99; TTL a; PERSIST a; PEXPIRE a 1; HSET b f 1; HPEXPIRE b 1 FIELDS 1 f",
    "transactions": "WATCH a; MULTI; SET a 1 EX 99; HSET b f 1; DEL a b; EXEC",
    "server": "INFO; MEMORY USAGE a; CONFIG GET maxmemory; CLIENT INFO; PING",
    "messages": "PUBLISH a x; SPUBLISH a x; PUBSUB NUMSUB a",
    "subscriptions": "SUBSCRIBE a; UNSUBSCRIBE a; PSUBSCRIBE channel:*:a; PUNSUBSCRIBE channel:*:a",
}
SCRIPTS = {
    "a script that reads": "return redis.call('GET', 'a')",
    "a script with a TTL": "redis.call('SET', 'a', 1, 'EX', 99) return redis.call('DEL', 'a')",
    "a script with a field's TTL": """redis.call('HSET', 'a', 'f', 1) redis.call('HEXPIRE', 'a', 99, 'FIELDS', 1, 'f')
        return redis.call('DEL', 'a')""",
    "a script in large values": """redis.call('HSET', 'hash', 'a', 1) redis.call('ZADD', 'board', 1, 'a')
        redis.call('RPUSH', 'queue', 'a') redis.call('SADD', 'set', 'a') redis.call('XADD', 'events', '*', 'a', 1)""",
    "a new script": "return #",
}


def unrelated(number: int) -> Iterator[tuple]:
    """Yields the writes that add one item of each kind."""
    yield "SET", f"string:{number}", "x"
    yield "SET", f"session:{number}", "x", "EX", HOUR + number
    yield "HSET", f"player:{number}", "name", "x"
    yield "HEXPIRE", f"player:{number}", HOUR + number, "FIELDS", 1, "name"
    yield "HSET", "hash", number, "x"
    yield "SADD", "set", number
    yield "ZADD", "board", number, number
    yield "RPUSH", "queue", number
    yield "XADD", "events", "*", "number", number
    if number % GROWTH == 0:
        yield "SCRIPT", "LOAD", f"return 'script {number}'"


def fill(client: Client, owner: Client, listener: Client, numbers: range) -> None:
    client.many(command for number in numbers for command in unrelated(number))
    owner.many(("SET", f"bound:{number}", "x") for number in numbers)
    listener.many(("SUBSCRIBE", f"channel:{number}") for number in numbers)
    listener.many(("PSUBSCRIBE", f"channel:*:{number}") for number in numbers[::GROWTH])


def repeat_commands(client: Client, commands: str) -> None:
    for _ in range(REPEATS):
        client.many(command.split() for command in commands.split("; "))


def repeat_script(client: Client, script: str) -> None:
    for _ in range(REPEATS):
        client("EVAL", script.replace("#", str(time.monotonic_ns())), 0)
        time.sleep(SCRIPT_PAUSE)


def run(size: int, _options: Namespace) -> None:
    works = {name: (repeat_commands, commands) for name, commands in GROUPS.items()}
    works |= {name: (repeat_script, script) for name, script in SCRIPTS.items()}
    counts = {}
    with quorate(1, config=CONFIG, command=under_valgrind(QUORATE)) as nodes:
        client, owner, listener = (Client(nodes[0].port) for _ in range(3))
        owner("QUORATE.BIND", "ON")
        for numbers in range(size), range(size, size * GROWTH):
            fill(client, owner, listener, numbers)
            time.sleep(IDLE_SECONDS)
            idle, idle_seconds = count(nodes, time.sleep, IDLE_SECONDS)
            column = counts[f"beside {numbers.stop:,} of each"] = {"a second of idling": idle / idle_seconds}
            for name, (repeat, argument) in works.items():
                # The first time includes work that is done only once, such as starting Lua.
                repeat(client, argument)
                total, seconds = count(nodes, repeat, client, argument)
                column[name] = (total - idle * seconds / idle_seconds) / REPEATS
    table(counts)
    few, many = counts.values()
    grown = [row for row in few if many[row] > few[row] * RATIO_MAX]
    same(f"groups that take over {RATIO_MAX} times the instructions beside more data", grown, [])
