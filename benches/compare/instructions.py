"""Instructions that all servers together run for one request, counted by valgrind.

A count shows changes that are too small for a clock. It leaves out the kernel, and what idle nodes run in the same time.
With `--baseline`, the run fails if a request has become more expensive than in that program.
"""

import re
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable

from clients import Client, encode
from figures import same, table
from servers import QUORATE, Cluster, quorate

SIZE = 600
WARM_UP = 100
PIPELINE = 50
IDLE_SECONDS = 4
# The highest count that passes, as a multiple of the baseline's. Timers and batching make runs differ by a few percent.
RATIO_MAX = 1.1
VALUE = b"v" * 100
LISTENERS = 3
# Each request, with its reply.
REQUESTS = {("SET", "key", VALUE): b"OK", ("GET", "key"): VALUE, ("PUBLISH", "news", VALUE): LISTENERS}
# Under valgrind, a node stalls for long enough to lose an election or its session.
CONFIG = """
[cluster]
heartbeat_interval = "1s"
election_timeout_min = "4s"
election_timeout_max = "6s"
session_timeout = "30s"
voter_replace_after = "60s"
lost_majority_after = "60s"
"""
# It also holds a lease from other voters only by chance.
NO_LEASE = "[consensus]\nleader_lease = false"


def take_count(nodes: Cluster) -> int:
    """Returns the instructions of all nodes since the last call."""
    total = 0
    for node in nodes:
        subprocess.run(["vgdb", f"--pid={node.pid}", "dump"], check=True, capture_output=True)
        [dump] = nodes.folder.glob(f"callgrind.out.{node.pid}.*")
        total += int(re.search(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[1])
        dump.unlink()
    return total


def count(nodes: Cluster, work: Callable[..., None], *arguments: object) -> tuple[int, float]:
    """Returns the instructions and the seconds that pass during a call."""
    take_count(nodes)
    start = time.monotonic()
    work(*arguments)
    return take_count(nodes), time.monotonic() - start


def send(client: Client, listeners: list[Client], request: tuple, depth: int, batches: int) -> None:
    for _ in range(batches):
        client.socket.sendall(encode(*request) * depth)
        for _ in range(depth):
            same("a reply", client.read(), REQUESTS[request])
            for listener in listeners if request[0] == "PUBLISH" else []:
                same("a message", listener.read()[-1], VALUE)


def under_valgrind(program: str) -> Callable[[Cluster], list[str]]:
    def command(nodes: Cluster) -> list[str]:
        counts = f"--callgrind-out-file={nodes.folder}/callgrind.out.%p"
        return ["valgrind", "--tool=callgrind", counts, program, "serve"]

    return command


def measure(program: str, node_count: int, size: int) -> dict[str, float]:
    config = CONFIG + (NO_LEASE if node_count > 1 else "")
    with quorate(node_count, config=config, command=under_valgrind(program)) as nodes:
        leader = nodes.leader()
        listeners = [Client(nodes[number % node_count].port) for number in range(LISTENERS)]
        for listener in listeners:
            listener("SUBSCRIBE", "news")
        cases = [("one node", leader, 1)]
        if node_count > 1:
            follower = next(node for node in nodes if node is not leader)
            cases = [("leader", leader, 1), ("follower", follower, 1), ("leader, pipelined", leader, PIPELINE)]
        costs = {}
        for place, node, depth in cases:
            client = Client(node.port)
            batches = size if depth == 1 else max(1, size // 5)
            for request in REQUESTS:
                send(client, listeners, request, depth, WARM_UP // depth)
                cost = count(nodes, send, client, listeners, request, depth, batches)
                costs[f"{request[0]}, {place}"] = (*cost, batches * depth)
        idle, idle_seconds = count(nodes, time.sleep, IDLE_SECONDS)
        same("the leader", nodes.leader().id, leader.id)
    return {row: (total - idle * seconds / idle_seconds) / sent for row, (total, seconds, sent) in costs.items()}


def run(size: int, options: Namespace) -> None:
    programs = {"baseline": options.baseline, "this build": QUORATE}
    counts = {name: measure(path, 1, size) | measure(path, 3, size) for name, path in programs.items() if path}
    table(counts)
    grown = [row for row, old in counts.get("baseline", {}).items() if counts["this build"][row] > old * RATIO_MAX]
    same(f"requests that take over {RATIO_MAX} times the instructions of the baseline", grown, [])
