"""What five voters cost beside three, both in a fleet of five nodes."""

import socket
import statistics
import time
from contextlib import contextmanager

from clients import Client, drive, encode
from figures import compare, same
from servers import Fleet, free_ports, until

SIZE = 10_000
VALUE = b"v" * 100


@contextmanager
def fleet(voters):
    ports = free_ports(5, socket.SOCK_DGRAM)
    with Fleet(ports, voters) as nodes:
        nodes.extend(nodes.machine(port) for port in ports)
        until(f"{voters} voters", nodes.is_whole)
        yield nodes


def delays(client, count, pause=0):
    """Seconds for each of `count` writes, one after the other."""
    times = []
    for number in range(count):
        start = time.monotonic()
        same("a reply", client("SET", f"key:{number}", VALUE), b"OK")
        times.append(time.monotonic() - start)
        if pause:
            time.sleep(pause)
    return times


def run(size, options):
    def measure(nodes):
        port, figures = nodes.leader().port, {}
        for name, count, pause in [("one client", size, 0), ("5 ms apart", max(1, size // 10), 0.005)]:
            before, times = nodes.spent(), delays(Client(port), count, pause)
            figures[f"{name}: median delay, µs"] = round(statistics.median(times) * 1e6)
            figures[f"{name}: processor µs"] = round((nodes.spent() - before) / count)
        before = nodes.spent()
        replies, rate = drive([Client(port) for _ in range(50)], 5 * size, lambda n: encode("SET", f"key:{n}", VALUE))
        figures["50 clients: mean delay, µs"] = round(50e6 / rate)
        figures["50 clients: processor µs"] = (nodes.spent() - before) / len(replies)
        same("replies", set(replies), {b"OK"})
        same("keys", [Client(node.port)("DBSIZE") for node in nodes], [5 * size] * 5)
        return figures

    compare({"voters=3": lambda: fleet(3), "voters=5": lambda: fleet(5)}, options.rounds, measure)
