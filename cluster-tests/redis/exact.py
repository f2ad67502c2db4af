"""Compares a cluster with a real Redis on random commands. The differences that it allows are those of docs/redis/commands.md."""

import argparse
import itertools
import math
import random
import re
import subprocess

from clients import Client
from servers import QUORATE, quorate, redis, request, until

UNITS = {"m": 1, "km": 1000, "ft": 0.3048, "mi": 1609.34}
LATITUDE_MAX = 85.05112878


class Verbatim(Client):
    """Gives each reply as its type and its content, in both versions of the protocol. An error is a reply."""

    def read(self):
        line = self.input.readline()
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, rest = line[:1].decode(), line[1:-2]
        if kind == "$" and rest != b"-1":
            return kind, self.input.read(int(rest) + 2)[:-2]
        if kind in "*%" and rest != b"-1":
            return kind, [self.read() for _ in range(int(rest) * (2 if kind == "%" else 1))]
        return kind, rest


def without_count(reply):
    """Redis' PFCOUNT stores its result in the header."""
    kind, value = reply
    return kind, value[:8] + value[16:]


def with_decimals(reply):
    """Coordinates as Redis 7 prints them. Redis 8 prints the fewest digits."""
    kind, value = reply
    if not isinstance(value, list):
        return reply
    if len(value) == 2 and all(isinstance(text, bytes) and re.fullmatch(rb"-?\d[\d.e-]*", text) for _, text in value):
        return kind, [(form, (b"%.17f" % float(text)).rstrip(b"0").rstrip(b".")) for form, text in value]
    return kind, [with_decimals(part) for part in value]


class Pair:
    """A node and a Redis."""

    def __init__(self, node, server):
        self.ours, self.theirs = Verbatim(node.port), Verbatim(server.port)
        self.is_redis_8 = b"redis_version:8" in self.theirs("INFO", "server")[1]
        self.distances = self.inexact = 0

    def compare(self, commands, between=lambda: None):
        count = 0
        commands = iter(commands)
        while batch := list(itertools.islice(commands, 100)):
            replies = self.ours.many(batch)
            between()
            for words, ours, theirs in zip(batch, replies, self.theirs.many(batch)):
                assert self.agree(words, ours, theirs), (
                    f"{words}\nquorate: {str(ours)[:2000]}\nRedis:   {str(theirs)[:2000]}"
                )
            count += len(batch)
        return count

    def agree(self, words, ours, theirs):
        if words[0] == "GET" and words[1].startswith("counted"):
            return without_count(ours) == without_count(theirs)
        if theirs[0] == "-" and theirs[1].startswith(b"ERR member "):  # Valkey has its own text.
            return ours == ("-", b"ERR could not decode requested zset member")
        if words[0] == "ZRANGE":
            return self.agree_on_scores(words[1], ours[1], theirs[1])
        return ours == (with_decimals(theirs) if self.is_redis_8 and words[0].startswith("GEO") else theirs)

    def agree_on_scores(self, key, ours, theirs):
        ours, theirs = (
            {name: float(score) for (_, name), (_, score) in zip(side[::2], side[1::2])} for side in (ours, theirs)
        )
        if key != "distances" or ours.keys() != theirs.keys():
            return ours == theirs
        self.distances += len(ours)
        self.inexact += sum(ours[name] != theirs[name] for name in ours)
        return all(math.isclose(ours[name], theirs[name], rel_tol=1e-13) for name in ours)


def hyperloglogs(rng, count):
    """Keys grow from sparse to dense and start again. Only keys named `counted` get the PFCOUNT that makes Redis write."""
    keys = [f"{kind}:{number}" for kind in ("counted", "plain") for number in range(6)]
    for _ in range(count):
        key, draw = rng.choice(keys), rng.random()
        if draw < 0.7:
            size = rng.choice([0, 1, 1, 2, 5, 40 if key[-1] in "012" else 3])
            yield "PFADD", key, *(rng.randbytes(rng.randrange(30)) for _ in range(size))
        elif draw < 0.88:
            yield ("PFCOUNT", key) if key.startswith("counted") else ("PFCOUNT", key, rng.choice(keys))
        elif draw < 0.996:
            yield "GET", key
        elif draw < 0.997:
            yield "PFMERGE", key, *rng.sample(keys, rng.randrange(3))
        else:
            yield "DEL", key


def damaged(rng, count, source):
    """Values with wrong bytes, and values that are cut or too long."""
    samples = []
    for size in (0, 5, 100, 4000):
        source("PFADD", "sample", *range(size))
        samples.append(source("GET", "sample")[1])
    source("DEL", "sample")
    for _ in range(count // 5):
        value = bytearray(rng.choice(samples))
        for _ in range(rng.randrange(3)):
            value[rng.randrange(min(len(value), rng.choice([40, 4000])))] = rng.randrange(256)
        value = bytes(value[: rng.choice([None, None, None, -2, 16, 9])]) + rng.choice(
            [b"", b"", b"", b"\x80", b"\x00"]
        )
        yield "MSET", "damaged", value, "merged", samples[1]
        yield "PFCOUNT", "damaged", "merged"
        yield "PFMERGE", "merged", "damaged"
        yield rng.choice([("PFCOUNT", "damaged"), ("PFADD", "damaged", rng.random())])
        yield "GET", "merged"


def searches(rng, key, names, near, meters):
    """One search, and a look at what it has stored."""
    unit, name = rng.choice(list(UNITS)), rng.choice(names)
    width, height = (rng.choice([0, 0.1, 0.5, 1, 1, 3]) * rng.random() * meters / UNITS[unit] for _ in "wh")
    options = rng.choice([[], ["ASC"], ["DESC"]])
    if rng.random() < 0.4:
        # In a small area, members have equal distances, and which of them COUNT leaves out is not defined.
        options += ["COUNT", rng.randrange(1, 9), *(["ANY"] if meters < 5000 or rng.random() < 0.4 else [])]
    details = [word for word in ("WITHDIST", "WITHHASH", "WITHCOORD") if rng.random() < 0.4]
    center = rng.choice([["FROMMEMBER", name], ["FROMLONLAT", *near()]])
    shape = rng.choice([["BYRADIUS", width, unit], ["BYBOX", 2 * width, 2 * height, unit]])
    radius = ["GEORADIUSBYMEMBER" if len(center) == 2 else "GEORADIUS", key, *center[1:], width, unit, *options]
    draw, destination = rng.random(), rng.choice(["distances", "stored"])
    if draw < 0.6:
        yield "GEOSEARCH", key, *center, *shape, *options, *details
    elif draw < 0.9:
        yield radius[0] + rng.choice(["", "_RO"]), *radius[1:], *details
    elif draw < 0.95:
        yield *radius, "STOREDIST" if destination == "distances" else "STORE", destination
    else:
        yield (
            "GEOSEARCHSTORE",
            destination,
            key,
            *center,
            *shape,
            *options,
            *(["STOREDIST"] if destination == "distances" else []),
        )
    if draw >= 0.9:
        yield "ZRANGE", destination, 0, -1, "WITHSCORES"


def places(rng):
    """Groups of members, from a few meters to the whole earth, also at the poles and across the date line."""
    for number in itertools.count():
        key, names = f"geo:{number % 50}", [f"m{at}" for at in range(20)]
        degrees = 10 ** rng.uniform(-4.5, 2.5)
        x = rng.choice([rng.uniform(-180, 180)] * 4 + [180, 0])
        y = rng.choice([rng.uniform(-85, 85)] * 4 + [85, -85, 0])

        def near(x=x, y=y, degrees=degrees):
            north = y + rng.uniform(-degrees, degrees)
            north = (
                north
                if abs(north) < LATITUDE_MAX
                else math.copysign(LATITUDE_MAX - rng.random() * min(degrees, 170), north)
            )
            return (x + rng.uniform(-degrees, degrees) + 180) % 360 - 180, north

        yield "DEL", key
        yield "GEOADD", key, *(word for name in names[1:] for word in (*near(), name))
        yield "GEOADD", key, rng.choice([180, -180]), rng.choice([y, LATITUDE_MAX, -LATITUDE_MAX]), "edge"
        for _ in range(8):
            yield "GEOADD", key, *rng.choice([[], ["NX"], ["XX", "CH"], ["CH"]]), *near(), rng.choice(names)
            yield rng.choice(["GEOPOS", "GEOHASH"]), key, *rng.sample([*names, "edge"], 3)
            yield "GEODIST", key, *rng.sample([*names, "edge"], 2), rng.choice(list(UNITS))
            for _ in range(4):
                yield from searches(rng, key, names, near, degrees * 111_000)


def newer(rng, count, known):
    """The commands of Redis 8 and Valkey 9, as far as the server has them."""
    values, digests = ["a", "b"], ["e6c632b61e964e1f", "E6C632B61E964E1F", "0" * 16]
    for number in range(1, count):
        key, other, value = rng.choice(["k", "l"]), rng.choice(["k", "l"]), rng.choice(values)
        test = rng.choice(
            [
                ("IFEQ", rng.choice(values)),
                ("IFNE", value),
                ("IFDEQ", rng.choice(digests)),
                ("IFDNE", rng.choice(digests)),
            ]
        )
        lifetime, group = rng.choice([[], ["KEEPTTL"], ["EXAT", 4_000_000_000 + number]]), rng.choice("gh")
        ids = rng.choice([[], ["KEEPREF"], ["DELREF"], ["ACKED"]]) + [
            "IDS",
            3,
            *(max(1, number // 20 - rng.randrange(8)) for _ in range(3)),
        ]
        words = rng.choice(
            [
                (
                    "SET",
                    key,
                    value,
                    *(test if "DELEX" in known else ("IFEQ", rng.choice(values))),
                    *rng.choice([[], ["GET"]]),
                    *lifetime,
                ),
                ("DELEX", key, *test),
                ("DELIFEQ", key, value),
                ("DIGEST", key),
                ("EXPIRETIME", key),
                ("MGET", "k", "l"),
                ("MSETEX", 2, key, value, other, "b", *rng.choice([[], ["NX"], ["XX"]]), *lifetime),
                ("XREADGROUP", "GROUP", group, "c", "COUNT", 1, "STREAMS", "s", ">"),
                ("XPENDING", "s", group),
                ("XREAD", "STREAMS", "s", "+"),
                ("XDELEX", "s", *ids),
                ("XACKDEL", "s", group, *ids),
            ]
        )
        if number % 20 == 1:
            yield "XADD", "s", number // 20 + 1, "f", "v"
        if number % 1000 == 1:
            yield from (("XGROUP", "CREATE", "s", name, 0) for name in "gh")
        if words[0] in known or words[0] not in NEWER:
            yield words


NEWER = ["DELEX", "DELIFEQ", "DIGEST", "MSETEX", "XDELEX", "XACKDEL"]


def reads(client):
    """What shows all keys of a server."""
    yield ("DBSIZE",)
    for _, key in client("KEYS", "*")[1]:
        key = key.decode()
        if key.startswith(("counted", "plain")):
            yield from [("GET", key), ("PFCOUNT", key, key)]
        elif key.startswith("geo"):
            yield "GEOSEARCH", key, "FROMLONLAT", 0, 0, "BYRADIUS", 30_000, "km", "WITHCOORD", "WITHHASH", "WITHDIST"
        elif key in ("k", "l"):
            yield from [("GET", key), ("EXPIRETIME", key)]
        elif key == "s":
            yield "XRANGE", key, "-", "+"
        elif key in ("distances", "stored"):
            yield "ZRANGE", key, 0, -1, "WITHSCORES"


def mixed(rng, count, known):
    return itertools.chain(
        hyperloglogs(rng, count), itertools.islice(places(rng), count), newer(rng, count if known else 0, known)
    )


def bridge(rng, count, known):
    """The cluster follows the writes of a Redis. Then it takes the writes, and Redis gets them back."""
    with redis() as [server], quorate(0) as nodes:
        Client(server.port)("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        node = nodes.serve(
            QUORATE, "follow", f"redis://127.0.0.1:{server.port}", "--secret-file", nodes.folder / "secret"
        )
        until("the bridge to follow", lambda: request(f"{node.url}/follow").startswith("following"))
        pair = Pair(node, server)
        pair.theirs.many(mixed(rng, count, known))
        # This fails if the cluster has refused a command.
        steer = [QUORATE, "follow", "--http", node.url.removeprefix("http://")]
        subprocess.run([*steer, "--promote", "--write-back"], check=True, stdout=subprocess.DEVNULL)
        print(f"figure: {pair.compare(reads(pair.theirs))} reads agree after the cluster has followed Redis")
        pair.ours.many(mixed(rng, count, NEWER))
        # The node is asked first: after the demotion it would pass the reads on to Redis.
        same = pair.compare(
            reads(pair.ours), lambda: subprocess.run([*steer, "--demote"], check=True, stdout=subprocess.DEVNULL)
        )
        print(f"figure: {same} reads agree after the way back")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--inputs", type=int, default=100_000, help="how many commands of each family")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    rng, count = random.Random(options.seed), options.inputs
    with redis() as servers, quorate(3) as nodes:
        pair = Pair(nodes[1], servers[0])
        known = [name for name in NEWER if pair.theirs("COMMAND", "INFO", name)[1] != [("$", b"-1")]]
        print(f"figure: {pair.compare(hyperloglogs(rng, count))} HyperLogLog commands agree")
        print(f"figure: {pair.compare(damaged(rng, count // 10, pair.theirs))} commands on damaged values agree")
        print(f"figure: {pair.compare(itertools.islice(places(rng), count // 2))} GEO commands agree in RESP2")
        resp3 = Pair(nodes[2], servers[0])
        for client in (resp3.ours, resp3.theirs):
            client("HELLO", 3)
        commands = (words for words in places(rng) if words[0] != "ZRANGE")
        print(f"figure: {resp3.compare(itertools.islice(commands, count - count // 2))} GEO commands agree in RESP3")
        print(f"figure: {pair.inexact} of {pair.distances} stored distances differ in their last bits")
        if known:
            print(f"figure: {pair.compare(newer(rng, count // 5, known))} commands agree, with {' '.join(known)}")
        else:
            print("left out: the commands of Redis 8 and Valkey 9, which this server does not have")

        pair.theirs("SAVE")
        with quorate(1, "--restore", servers.folder / "dump.rdb") as [restored]:
            print(
                f"figure: {Pair(restored, servers[0]).compare(reads(pair.theirs))} reads agree on a node that has loaded Redis' file"
            )
        file = nodes.folder / "backup.rdb"
        subprocess.run(
            [QUORATE, "backup", "--http", nodes[0].url.removeprefix("http://"), "--format", "rdb", file],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        with redis(file=file) as [restored]:
            print(
                f"figure: {Pair(nodes[0], restored).compare(reads(pair.theirs))} reads agree on a Redis that has loaded the cluster's file"
            )
    bridge(rng, count // 50, known)


main()
