"""The operations of `wide.py`, each with the commands that make its data, and its load."""

from collections.abc import Callable, Iterable
from contextlib import closing
from hashlib import sha1

from clients import Client, encode
from workloads import Command, Pipelines, Run, Steps, Target

VALUE = "x" * 100
PIPELINE_LEN = 16
SCRIPTS = {
    "limiter": """
        local count = redis.call('INCR', KEYS[1])
        if count == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end
        return {count, redis.call('PTTL', KEYS[1])}""",
    "job": """
        local options = cmsgpack.unpack(cmsgpack.pack({attempts = 3, delay = 0}))
        local id = redis.call('INCR', 'q:id')
        if redis.call('EXISTS', 'q:' .. id) == 1 or redis.call('HEXISTS', 'q:meta', 'paused') == 1 then return 0 end
        redis.call('HSET', 'q:' .. id, 'name', 'mail', 'data', ARGV[1], 'opts', cjson.encode(options), 'delay', 0)
        redis.call('LPUSH', 'q:wait', id)
        redis.call('ZADD', 'q:marker', 0, '0')
        redis.call('XADD', 'q:events', 'MAXLEN', '~', 10000, '*', 'event', 'added', 'job', id)
        redis.call('RPOPLPUSH', 'q:wait', 'q:active')
        redis.call('LREM', 'q:active', -1, id)
        return redis.call('DEL', 'q:' .. id)""",
    "lock": "return redis.call('SET', KEYS[1], 1, 'EX', 60)",
    "loop": """
        local sum = 0
        for i = 1, 1000 do sum = sum + math.floor(i / 2) + tonumber(ARGV[1]) end
        return sum""",
}


def single(*words: str | int, **options) -> Pipelines:
    """Repeats one command, in which `#` stands for a number below 16."""
    return Pipelines(lambda n: [[str(word).replace("#", str(n)) for word in words]], variants=16, **options)


def script(name: str, *words: str | int, **options) -> Pipelines:
    return single("EVALSHA", sha1(SCRIPTS[name].encode()).hexdigest(), *words, **options)


def pipelined(make: Callable[[int], Command], **options) -> Pipelines:
    def pipeline(number: int) -> list[Command]:
        return [make(number * PIPELINE_LEN + place) for place in range(PIPELINE_LEN)]

    return Pipelines(pipeline, operations=PIPELINE_LEN, **options)


def fill(head: Command, item: Callable[[int], Command], count: int) -> Iterable[Command]:
    """Yields commands that add `count` items, a thousand at a time."""
    for first in range(0, count, 1000):
        yield [*head, *(word for n in range(first, min(first + 1000, count)) for word in item(n))]


def strings(count: int) -> Iterable[Command]:
    return fill(["MSET"], lambda n: (f"k{n}", VALUE), count)


def two_sets() -> Iterable[Command]:
    yield from fill(["SADD", "a"], lambda n: [f"member{n}"], 1000)
    yield from fill(["SADD", "b"], lambda n: [f"member{n + 900}"], 1000)


def leaderboard() -> Iterable[Command]:
    return fill(["ZADD", "board"], lambda n: (n * 7919 % 100_003, f"player{n}"), 100_000)


def transaction(n: int) -> list[Command]:
    writes = [["INCR", "n"], ["HSET", f"h{n}", "f", VALUE], ["EXPIRE", f"h{n}", 60], ["SADD", "s", n]]
    return [["MULTI"], *writes, ["ZADD", "z", n, n], ["EXEC"]]


def add_and_read(_: int) -> list[Command]:
    return [["XADD", "s", "*", "data", VALUE], ["XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "s", ">"]]


def hand_off(target: Target, producer: Client, consumer: Client) -> None:
    consumer.socket.sendall(encode("BLPOP", "jobs", 5))
    target.sleep(0.001)
    producer("RPUSH", "jobs", VALUE)
    consumer.read()


def scan(_: Target, client: Client, __: Client) -> None:
    cursor = b"0"
    while (cursor := client("SCAN", cursor, "COUNT", 1000)[0]) != b"0":
        pass


def connect(target: Target, *_: Client) -> None:
    with closing(Client(target.port)) as client:
        client.many([["CLIENT", "SETNAME", "game"], ["PING"]])


OPERATIONS: dict[str, tuple[Callable[[], Iterable[Command]], Callable[[Target], Run]]] = {
    "SET 100 B, 1 client": (list, single("SET", "k#", VALUE, clients=1)),
    "SET 100 B, pipelined": (list, pipelined(lambda n: ["SET", f"k{n}", VALUE], clients=32)),
    "GET 100 B, pipelined": (lambda: strings(4096), pipelined(lambda n: ["GET", f"k{n}"], clients=32)),
    "SET 100 kB": (list, single("SET", "k#", "x" * 100_000)),
    "GET 100 kB": (lambda: [["SET", "k", "x" * 100_000]], single("GET", "k")),
    "SET 1 MB": (list, single("SET", "k#", "x" * 1_000_000, clients=2)),
    "GET 1 MB": (lambda: [["SET", "k", "x" * 1_000_000]], single("GET", "k", clients=2)),
    "MSET 100 keys": (list, Pipelines(lambda n: list(fill(["MSET"], lambda i: (f"k{n * 100 + i}", VALUE), 100)))),
    "MGET 100 keys": (
        lambda: strings(25_600),
        Pipelines(lambda n: list(fill(["MGET"], lambda i: [f"k{n * 100 + i}"], 100))),
    ),
    "HSET 10 fields, pipelined": (
        list,
        pipelined(lambda n: ["HSET", f"h{n}", *(word for i in range(10) for word in (f"field{i}", n))]),
    ),
    "HGETALL 1,000 fields": (
        lambda: fill(["HSET", "h"], lambda n: (f"field{n}", "x" * 20), 1000),
        single("HGETALL", "h"),
    ),
    "LRANGE 1,000": (lambda: fill(["RPUSH", "l"], lambda _: ["x" * 20], 1000), single("LRANGE", "l", 0, -1)),
    "LPUSH and LTRIM": (list, Pipelines(lambda _: [["LPUSH", "l", VALUE], ["LTRIM", "l", 0, 99]])),
    "SMEMBERS 1,000": (two_sets, single("SMEMBERS", "a")),
    "SINTER 2 x 1,000": (two_sets, single("SINTER", "a", "b")),
    "SUNIONSTORE 2 x 1,000": (two_sets, single("SUNIONSTORE", "c", "a", "b")),
    "ZINCRBY in 100,000, pipelined": (leaderboard, pipelined(lambda n: ["ZINCRBY", "board", 50, f"player{n * 23}"])),
    "ZRANGE 100 with scores": (
        leaderboard,
        single("ZRANGE", "board", "#000", "+inf", "BYSCORE", "LIMIT", 0, 100, "WITHSCORES"),
    ),
    "XADD capped, pipelined": (list, pipelined(lambda _: ["XADD", "s", "MAXLEN", "~", 10_000, "*", "data", VALUE])),
    "XADD and XREADGROUP": (lambda: [["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]], Pipelines(add_and_read)),
    "MULTI of 5 commands": (list, Pipelines(transaction)),
    "EVALSHA limiter, 1 client": (list, script("limiter", 1, "limit#", clients=1)),
    "EVALSHA limiter": (list, script("limiter", 1, "limit#", clients=32)),
    "EVALSHA job of 10 calls": (list, script("job", 0, VALUE, clients=32)),
    "EVALSHA 2,000 Lua calls": (list, script("loop", 0, 1)),
    "EVALSHA every 0.3 s, 200,000 TTLs": (
        lambda: (["SET", f"k{n}", 1, "EX", 3600] for n in range(200_000)),
        script("lock", 1, "lock#", clients=1, pause=0.3),
    ),
    "BLPOP hand-off": (list, Steps(hand_off)),
    "SCAN of 100,000 keys": (lambda: strings(100_000), Steps(scan)),
    "KEYS among 100,000": (lambda: strings(100_000), single("KEYS", "k999*", clients=1)),
    "SET that expires, pipelined": (list, pipelined(lambda n: ["SET", f"k{n}", VALUE, "PX", 20], variants=2048)),
    "PUBLISH, 1,000 patterns": (
        list,
        single("PUBLISH", "room:#:chat", VALUE, subscriptions=[[["PSUBSCRIBE", f"room:{n}:*"] for n in range(1000)]]),
    ),
    "PUBLISH, 100 listeners": (list, single("PUBLISH", "news", VALUE, subscriptions=[[["SUBSCRIBE", "news"]]] * 100)),
    "connect, name, PING, close": (list, Steps(connect)),
}
