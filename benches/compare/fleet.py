"""What a fleet with a copy on each node costs at each size: its start, idle nodes, and a lone write.

Every node counts as a machine of its own. The first three are the seeds. Reported times and rates are by the nodes' clocks.
"""

import socket
import time
from argparse import Namespace
from functools import partial
from subprocess import Popen

from clients import Client
from counters import Usage, at_rest, for_each
from figures import medians, same, table
from servers import Fleet, free_ports, http, until

SIZE = 100
SIZES = [3, 10, 30, 60]
# The most packets that an idle node may send in a second, at any size.
IDLE_PACKETS_MAX = 90
IDLE_PACKETS = "idle node: packets/s"
# Seconds between two requests, so that they share no packet.
PAUSE = 0.02
# Seconds after which a fleet that has not formed fails the run.
DEADLINE = 600
VALUE = b"v" * 100


def status(node: Popen) -> dict:
    if node.poll() is not None:
        raise AssertionError(f"a node ended with code {node.returncode}; see {node.log}")
    return http(f"{node.url}/status", seconds=60)


def formed(nodes: Fleet) -> float | None:
    """The time of this look, if all nodes are ready in one incarnation with three voters."""
    now, first = time.monotonic(), status(nodes[0])
    wanted = ("ready", first["cluster"]["formation"], nodes.voters)
    states = map(status, nodes)
    return (
        now
        if all((one["node"]["state"], one["cluster"]["formation"], len(one["voters"])) == wanted for one in states)
        else None
    )


def form(nodes: Fleet, ports: list[int]) -> float:
    """Starts a node on each port, all at once. Returns the real seconds until the fleet has formed."""
    # On loopback every node is on a seed's machine. On machines of their own, only seeds may bootstrap while no seed answers.
    (joining := nodes.folder / "joining.toml").write_text("[cluster]\njoin_only = true\n")
    start, new = (
        time.monotonic(),
        [nodes.launch(port, *([] if port in nodes.seeds else ["--config", joining])) for port in ports],
    )
    nodes.extend(nodes.ready(node, DEADLINE) for node in new)
    return (
        until(f"a fleet of {len(nodes)}", partial(formed, nodes), DEADLINE, pause=len(nodes) / 100 * nodes.slow) - start
    )


def settled(nodes: Fleet, window: float) -> Usage:
    """The idle use in a real second, once three windows in a row have about the same number of packets, or after twelve windows."""
    rates: list[float] = []
    while len(rates) < 3 or max(rates[-3:]) > 1.1 * min(rates[-3:]) + 2:
        if len(rates) == 12:
            print(
                f"the traffic of {len(nodes)} nodes has not settled; packets/s of a node: {[round(rate) for rate in rates]}",
                flush=True,
            )
            break
        rates.append(at_rest(nodes, window * nodes.slow).packets * nodes.slow / len(nodes))
    return at_rest(nodes, 2 * window * nodes.slow)


def write(nodes: Fleet, client: Client, count: int) -> None:
    for number in range(count):
        same("the reply", client("SET", f"key:{number}", VALUE), b"OK")
        time.sleep(PAUSE * nodes.slow)


def one_size(count: int, slow: int, window: float, repeats: int) -> dict[str, float]:
    ports = free_ports(count, socket.SOCK_DGRAM)
    with Fleet(ports[:3], 3, slow) as nodes:
        figures = {"seconds to form": form(nodes, ports) / slow}
        figures["Raft term after forming"] = max(status(node)["raft"]["term"] or 0 for node in nodes)
        idle = settled(nodes, window)
        figures |= {
            "idle node: % of a core": idle.micros * slow / 1e4 / count,
            IDLE_PACKETS: idle.packets * slow / count,
            "largest node: resident MiB": nodes.memory(),
        }
        # Observers come last, and followers before them.
        state = until("a leader", lambda: (found := status(nodes[0]))["raft"]["leader"] and found)
        *_, other, asked = sorted(
            nodes, key=lambda node: (node.id != state["raft"]["leader"], node.id not in state["voters"])
        )
        used = for_each(nodes, idle, repeats, partial(write, nodes, Client(asked.port), repeats))
        same("keys at another node", Client(other.port)("DBSIZE"), repeats)
        return figures | {"SET: packets": used.packets, "SET: processor µs": used.micros}


def run(size: int, options: Namespace) -> None:
    counts = options.nodes or [count for count in SIZES if count < size] + [max(size, 3)]
    share = min(options.scale, 1)
    window, repeats = max(1, 5 * share), max(30, round(200 * share))
    results: dict[str, list[dict[str, float]]] = {}
    try:
        for count in counts * options.rounds:
            results.setdefault(f"{count} nodes", []).append(one_size(count, options.slow, window, repeats))
    finally:
        # A size that the machine cannot hold leaves the figures of the others.
        if found := medians({name: rounds for name, rounds in results.items() if rounds}):
            table(found)
    too_many = {
        name: round(figures[IDLE_PACKETS])
        for name, figures in found.items()
        if figures[IDLE_PACKETS] > IDLE_PACKETS_MAX
    }
    same(f"fleets whose idle nodes send more than {IDLE_PACKETS_MAX} packets a second", too_many, {})
