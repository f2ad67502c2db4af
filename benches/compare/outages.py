"""A large fleet starts at once, loses its network for 3 s, and stands still for 10 s.

It must then serve at every node, with all its sessions.
"""

import signal
import socket
import subprocess
import time
from argparse import Namespace

from counters import at_rest
from figures import same, table
from fleet import form, status
from servers import Fleet, cut, free_ports, network, until

SIZE = 100
# Seconds after which a fleet that has not recovered fails the run.
DEADLINE = 120


def silence(_nodes: Fleet) -> None:
    with cut("127.0.0.1:127.0.0.1"):
        time.sleep(3)


def stall(nodes: Fleet) -> None:
    for node in nodes:
        node.send_signal(signal.SIGSTOP)
    time.sleep(10)
    for node in nodes:
        node.send_signal(signal.SIGCONT)


def sessions(nodes: Fleet) -> set[str]:
    return {member["session"] for member in status(nodes[0])["members"]}


def await_writes(nodes: Fleet) -> None:
    """Waits until a write has succeeded at each node."""
    pending = [socket.create_connection(("127.0.0.1", node.port), DEADLINE) for node in nodes]

    def all_written() -> bool:
        for connection in pending:
            connection.sendall(b"SET key value\r\n")
        for connection in [one for one in pending if one.recv(4096) == b"+OK\r\n"]:
            pending.remove(connection)
            connection.close()
        return not pending

    until("a write at each node", all_written, DEADLINE, pause=0.2)


def await_mesh(nodes: Fleet) -> None:
    """Waits until each node can send messages to all others."""
    for node in nodes:

        def is_linked(node: subprocess.Popen = node) -> bool:
            return sum(stream["up"] for stream in status(node)["lanes"]) == len(nodes) - 1

        until("all peer streams", is_linked, DEADLINE, pause=0.5)


def one_size(count: int) -> dict[str, float]:
    ports = free_ports(count, socket.SOCK_DGRAM)
    with Fleet(ports[:3], 3) as nodes:
        start = time.monotonic()
        figures = {"seconds to form": form(nodes, ports)}
        await_mesh(nodes)
        figures["seconds until all are linked"] = time.monotonic() - start
        for name, outage in [("cut", silence), ("stall", stall)]:
            figures[f"before the {name}: cores in use"] = at_rest(nodes, 10).micros / 1e6
            before = sessions(nodes)
            outage(nodes)
            start = time.monotonic()
            await_writes(nodes)
            figures[f"{name}: seconds until all write"] = time.monotonic() - start
            await_mesh(nodes)
            figures[f"{name}: seconds until all are linked"] = time.monotonic() - start
            same(f"sessions that the {name} has ended, at {figures}", before - sessions(nodes), set())
        figures["afterwards: cores in use"] = at_rest(nodes, 10).micros / 1e6
        same("sessions that have ended late", before - sessions(nodes), set())
        return figures


def run(size: int, options: Namespace) -> None:
    if not options.inside:
        print("left out: outages, because a cut needs a private network")
        return
    network("bridge")
    table({f"{count} nodes": one_size(count) for count in options.nodes or [max(size, 3)]})
