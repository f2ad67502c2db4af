"""Many kinds of request through the Redis port: the CPU time of all servers for one, less idling, and the rate.

quorate writes its default journal, and Redis its append-only file. The load can limit a fast side, so a CPU time says
more than a rate. The size is the length of one turn in milliseconds.
"""

import statistics
import time
from argparse import Namespace
from contextlib import ExitStack
from dataclasses import dataclass

from figures import medians, table
from operations import OPERATIONS, SCRIPTS
from servers import QUORATE, Servers, quorate, redis
from workloads import Run, Target

SIZE = 400


@dataclass
class Side:
    servers: Servers
    port: int
    other_port: int
    # The µs of CPU time that the servers take in an idle second.
    idle: float = 0

    def measure(self, target: Target, repeat: Run, seconds: float) -> dict[str, float]:
        before, start, target.slept = self.servers.spent(), time.monotonic(), 0
        count = repeat(seconds)
        rate = count / (time.monotonic() - start - target.slept)
        time.sleep(0.02)  # A spare follower is a little behind.
        spent = self.servers.spent() - before - self.idle * (time.monotonic() - start)
        return {"µs": max(spent / count, 0.01), "rate": rate}


def start_sides(stack: ExitStack, options: Namespace) -> dict[str, Side]:
    alone = stack.enter_context(redis(flags=("--appendonly", "yes")))
    sides = {"redis-server": Side(alone, alone[0].port, alone[0].port)}
    for suffix, program in {"": QUORATE, ", baseline": options.baseline}.items():
        if not program:
            continue
        one, three = (stack.enter_context(quorate(n, command=lambda _, it=program: (it, "serve"))) for n in (1, 3))
        leader = three.leader()
        follower, other = (node for node in three if node is not leader)
        sides[f"one node{suffix}"] = Side(one, one[0].port, one[0].port)
        sides[f"three, at the leader{suffix}"] = Side(three, leader.port, other.port)
        if not options.baseline:
            sides["three, at a follower"] = Side(three, follower.port, other.port)
    time.sleep(1)
    before = [side.servers.spent() for side in sides.values()]
    time.sleep(2)
    for side, spent in zip(sides.values(), before, strict=True):
        side.idle = (side.servers.spent() - spent) / 2
    return sides


def measure(sides: dict[str, Side], name: str, seconds: float, rounds: int) -> dict[str, dict[str, float]]:
    """Returns each side's medians for the operation `name`."""
    data, load = OPERATIONS[name]
    with ExitStack() as stack:
        listeners, runs = {}, {}
        for title, side in sides.items():
            target = Target(side.port, side.other_port, stack, listeners)
            scripts = (["SCRIPT", "LOAD", script] for script in SCRIPTS.values())
            target.connect(side.port).many([["FLUSHALL"], *scripts, *data()])
            runs[title] = target, load(target)
        results = {title: [] for title in sides}
        for turn in range(rounds):
            for title in reversed(sides) if turn % 2 else sides:
                results[title].append(sides[title].measure(*runs[title], seconds))
    return medians(results)


def run(size: int, options: Namespace) -> None:
    with ExitStack() as stack:
        sides = start_sides(stack, options)
        names = [name for name in OPERATIONS if any(text in name for text in options.only.split("|"))]
        rows = {name: measure(sides, name, size / 1000, options.rounds) for name in names}
    for figure, heading in {"rate": "operations a second", "µs": "µs of CPU time for an operation"}.items():
        print(f"\n{heading}")
        table({title: {name: row[title][figure] for name, row in rows.items()} for title in sides})
    print(f"µs of CPU time in an idle second: {', '.join(f'{side.idle:.0f}' for side in sides.values())}")
    for title in list(sides)[1:]:
        ratios = [row[title]["µs"] / row["redis-server"]["µs"] for row in rows.values()]
        print(
            f"{title}: {statistics.median(ratios):.2f} times Redis' CPU time in the median, {max(ratios):.1f} at most"
        )
