"""The operations of `wide.py` through the APIs of Node.js and Rust, beside ioredis: the time of one pipeline of calls.

One caller starts the calls of a pipeline together, and waits for all of them. The size is the time for each operation,
in milliseconds.
"""

import json
import tempfile
from argparse import Namespace
from collections.abc import Iterable
from functools import partial

from calls import NODE_SIDES, run_in_node, side
from figures import compare
from hiqlite import Embedded, ask, embedding
from operations import OPERATIONS, SCRIPTS
from servers import Servers, quorate
from workloads import Command, Pipelines

SIZE = 200
VARIANTS = 16


def as_text(commands: Iterable[Command]) -> list[list[str]]:
    return [[str(word) for word in command] for command in commands]


def operations() -> Iterable[dict[str, object]]:
    """Yields those that need no second client, no pause and no state of a connection."""
    for name, (data, load) in OPERATIONS.items():
        if isinstance(load, Pipelines) and not (load.pause or load.subscriptions or ["MULTI"] in load.make(0)):
            scripts = (["SCRIPT", "LOAD", script] for script in SCRIPTS.values())
            pipelines = [as_text(load.make(number)) for number in range(VARIANTS)]
            yield {"name": f"{name}, µs", "data": as_text([["FLUSHALL"], *scripts, *data()]), "pipelines": pipelines}


def run(size: int, options: Namespace) -> None:
    def measure(started: tuple[str, Servers]) -> dict[str, float]:
        name, servers = started
        if name in NODE_SIDES:
            return run_in_node(name, servers, size, plan.name)
        caller = next((node for node in servers if node is not servers.leader()), servers[0])
        return ask(caller, f"operations {size} {plan.name}")

    starts = {name: start for name, start in NODE_SIDES.items() if name != "leader"}
    for name, count in {"Rust, alone": 1, "Rust, follower": 3}.items():
        starts[name] = partial(quorate, count, command=embedding, kind=Embedded)
    with tempfile.NamedTemporaryFile("w", suffix=".json") as plan:
        json.dump(list(operations()), plan)
        plan.flush()
        compare({name: partial(side, name, start) for name, start in starts.items()}, options.rounds, measure)
