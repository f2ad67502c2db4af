"""How long other clients wait for a small read while one client does heavy work, beside redis-server.

The slowest read at any node counts. No load may cause an election, end a session, or take more memory than one client
is allowed. Requests are encoded in advance and their replies are discarded, to leave the processors to the servers.
"""

import re
import resource
import socket
import time
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from clients import Client, Refused, encode
from figures import same, slowest, table
from servers import QUORATE, Cluster, Servers, memory_of, quorate, redis, request

SIZE = 1_000_000
BATCH = 1_000
# A node may open fewer files than there are clients.
FILES_MAX, CLIENTS = 1_024, 1_100
# The default `resp.output_max` plus `resp.request_max`.
CLIENT_MIB_MAX = 256 + 64
# The idle seconds before and after each load. Freeing memory in the background counts as part of a load.
SETTLE = 2
END = b"that was the load"
SESSION_LOSS = "ending a session that was silent|this node's session has ended"


def elements(numbers: range, *words: str) -> bytes:
    value = ["value"] if words[0] == "HSET" else []
    return encode(*words, *(word for number in numbers for word in (f"element:{number}", *value)))


def filling(count: int, *words: str) -> bytes:
    return b"".join(elements(range(first, min(first + BATCH, count)), *words) for first in range(0, count, BATCH))


def loads(count: int) -> dict[str, tuple[bytes, bytes | None]]:
    """Returns the preparation and the requests of each load. Some use the data of the one before."""
    every, half, flush = range(count), count // 2, encode("FLUSHALL")
    members = filling(count, "SADD", "set")
    sets = members + encode("SADD", "few", "element:1", "element:2", "other")
    reads = encode("MULTI") + encode("GET", "large") * 1000 + encode("EXEC")
    return {
        f"{count} PINGs in a pipeline": (b"", encode("PING") * count),
        f"a set grows to {count} members": (b"", members),
        f"SMEMBERS of {count}": (b"", encode("SMEMBERS", "set")),
        f"DEL of a set of {count}": (b"", encode("DEL", "set")),
        f"a hash grows to {count} fields": (b"", filling(count, "HSET", "hash")),
        f"HGETALL of {count}": (b"", encode("HGETALL", "hash")),
        f"UNLINK of a hash of {count}": (b"", encode("UNLINK", "hash")),
        f"FLUSHALL of a set of {count}": (sets, flush),
        f"SUNIONSTORE of {count}": (sets, encode("SUNIONSTORE", "stored", "set", "few")),
        f"SINTERSTORE of {count}": (sets, encode("SINTERSTORE", "stored", "set", "stored")),
        f"SPOP of {half}": (sets, encode("SPOP", "set", half) + flush),
        f"LPOP of {half}": (filling(count, "RPUSH", "list"), encode("LPOP", "list", half) + flush),
        f"one SADD of {count}": (b"", elements(every, "SADD", "set")),
        f"one HSET of {count}": (b"", elements(every, "HSET", "hash")),
        f"one RPUSH of {count}": (b"", elements(every, "RPUSH", "list")),
        f"one DEL of {count}": (b"", elements(every, "DEL", "set", "hash", "list")),
        "EXEC with 1000 GETs of 15 MB": (encode("SET", "large", b"v" * 15_000_000), reads),
        f"{CLIENTS} clients at once": (b"", None),
    }


def exchange(requests: bytes, server) -> None:
    """Sends the requests, and reads to their last reply. A server may end the connection of such a client."""
    with socket.create_connection(("127.0.0.1", server.port), 300) as link, ThreadPoolExecutor(1) as pool:
        pool.submit(link.sendall, requests + encode("ECHO", END))
        tail = b""
        with suppress(ConnectionError):
            while not tail.endswith(END + b"\r\n") and (part := link.recv(1 << 20)):
                tail = tail[-32:] + part[-32:]


def connect_many(server) -> None:
    """Each client must be served or refused, and /healthz must still answer."""
    clients = []
    for _ in range(CLIENTS):
        clients.append(Client(server.port))
        try:
            clients[-1]("PING")
        except Refused as error:
            same(f"the error '{error}' names the limit", "max number of clients" in str(error), True)
    if hasattr(server, "url"):
        request(f"{server.url}/healthz")


def measure(servers: Servers, target, preparation: bytes, load: Callable) -> dict[str, float]:
    exchange(encode("SET", "other", "a small value") + preparation, target)
    time.sleep(SETTLE)
    before = [memory_of(one) for one in servers]
    for one in servers:
        Path(f"/proc/{one.pid}/clear_refs").write_text("5")

    def work() -> float:
        start = time.monotonic()
        load(target)
        taken = time.monotonic() - start
        time.sleep(SETTLE)
        return taken

    seconds, waits = slowest(servers, ["GET"], work)
    extra = max(memory_of(one, "VmHWM") - max(first, memory_of(one)) for one, first in zip(servers, before))
    return {"slowest GET, ms": waits["GET"], "ms": seconds * 1000, "MiB beyond the data": max(extra, 0)}


def reign(nodes: Cluster) -> tuple[int, int]:
    """Returns the highest term, and how often a node has told of a lost session. Each node must be healthy."""
    for node in nodes:
        request(f"{node.url}/healthz")
    return nodes.term(), sum(len(re.findall(SESSION_LOSS, node.log.read_text())) for node in nodes)


def run(size: int, options: Namespace) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (4 * FILES_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    limited = ["prlimit", f"--nofile={FILES_MAX}", QUORATE, "serve"]
    sides, faults = {"redis-server": {}, "quorate": {}}, []
    with quorate((options.nodes or [3])[0], command=lambda _: limited) as nodes, redis() as reference:
        # This is quorate's limit. Without one, the transaction would exhaust the memory.
        Client(reference[0].port)("CONFIG", "SET", "client-output-buffer-limit", "normal 268435456 0 0")
        for name, (preparation, requests) in loads(size).items():
            if options.only not in name:
                continue
            load, before = partial(exchange, requests) if requests else connect_many, reign(nodes)
            theirs, ours = (
                measure(reference, reference[0], preparation, load),
                measure(nodes, nodes.leader(), preparation, load),
            )
            for side, figures in zip(sides.values(), (theirs, ours)):
                side.update({f"{name}: {row}": value for row, value in figures.items()})
            if (after := reign(nodes)) != before:
                faults.append(f"{name}: the term and the lost sessions went from {before} to {after}")
            if ours["MiB beyond the data"] > CLIENT_MIB_MAX or ours["slowest GET, ms"] > options.slowest_max:
                faults.append(f"{name}: {ours}")
        table(sides)
        same("faults", faults, [])
