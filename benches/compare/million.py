"""Many keys on disk: snapshots beside writes, 100,000 keys that expire at once, and the start after a kill of all nodes.

No write may fail, the expiry may cause no election, and the start may lose no key.
"""

import time
from argparse import Namespace
from functools import partial

from clients import Client
from figures import same, slowest, table
from servers import quorate, until

SIZE = 1_000_000
EXPIRING, TTL = 100_000, 15
CONFIG = '[consensus]\nsnapshot_log_bytes = "8 MiB"\n'


def fill_log(client: Client, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        client("SET", "filler", b"z" * 65_536)


def expire(client: Client) -> None:
    # The key of the timed writes may still be new.
    others, due = client("DBSIZE") + 1, int(client("TIME")[0]) + TTL
    client.many(("SET", f"due:{number}", "x", "EXAT", due) for number in range(EXPIRING))
    until("the keys to expire", lambda: time.time() > due + 2 and client("DBSIZE") <= others, 60, pause=0.1)


def run(size: int, options: Namespace) -> None:
    def pair(number: int) -> tuple[bytes, bytes]:
        return b"key:%09d" % number, b"%0*d" % (options.value, number)

    with quorate((options.nodes or [3])[0], is_durable=True, config=CONFIG) as nodes:
        leader = nodes.leader()
        client = Client(leader.port)
        client.many(("SET", *pair(number)) for number in range(size))
        figures = {"MiB": nodes.memory()}
        _, waits = slowest([leader], ["INCR"], partial(fill_log, client, options.time))
        figures["slowest write during snapshots, ms"], term = waits["INCR"], nodes.term()
        _, waits = slowest([leader], ["INCR"], partial(expire, client))
        figures[f"slowest write while {EXPIRING} keys expire, ms"] = waits["INCR"]
        same("the term after the expiry", nodes.term(), term)
        count, start = client("DBSIZE"), time.monotonic()
        nodes.restart()
        figures["ms from the start until all serve"] = (time.monotonic() - start) * 1000
        for client in (Client(node.port) for node in nodes):
            same("keys", client("DBSIZE"), count)
            for key, value in map(pair, (0, size // 2, size - 1)):
                same(f"{key}", client("GET", key), value)
        table({"quorate": figures})
