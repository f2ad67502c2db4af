"""Reads the kernel's counters for a set of servers. Packets are those of the whole network namespace."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from servers import Servers

# Seconds in which packets that follow the last reply still count.
TAIL = 0.2


def sent() -> int:
    """UDP sends. One send of several segments counts once."""
    names, values = (
        line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line.startswith("Udp:")
    )
    return int(values[names.index("OutDatagrams")])


class Usage(NamedTuple):
    """Sums over all servers. `micros` is processor time."""

    seconds: float
    packets: float
    micros: float
    wakeups: float


def during(servers: Servers, action: Callable[[], object]) -> Usage:
    def read() -> Usage:
        return Usage(time.monotonic(), sent(), servers.spent(), servers.wakeups())

    before = read()
    action()
    return Usage(*(last - first for first, last in zip(before, read())))


def at_rest(servers: Servers, seconds: float) -> Usage:
    """What the servers use in one second without requests."""
    used = during(servers, lambda: time.sleep(seconds))
    return Usage(*(value / used.seconds for value in used))


def for_each(servers: Servers, idle: Usage, count: int, action: Callable[[], object]) -> Usage:
    """What one of the `count` requests of `action` adds to the idle rate. Noise can make a small figure negative."""
    used = during(servers, lambda: (action(), time.sleep(TAIL)))
    return Usage(*((value - rate * used.seconds) / count for value, rate in zip(used, idle)))
