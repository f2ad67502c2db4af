"""Three voters that are 1 to 200 ms apart, with default times: elections while idle, writes, and failovers. The size is the idle seconds."""

import collections
import select
import socket
import statistics
import threading
import time
from contextlib import ExitStack, contextmanager

from clients import Client
from figures import same, table
from servers import Fleet, bound, free_ports, http, until

SIZE = 120
ROUND_TRIPS_MS = [1, 10, 40, 80, 200]
WRITES = 30


class Relay(threading.Thread):
    """Has a public port for each private one, and holds every packet between them for half a round trip. Many kernels lack netem."""

    def __init__(self, private, round_trip_ms):
        super().__init__()
        self.sockets = {port: bound(socket.SOCK_DGRAM) for port in private}
        self.public = {port: one.getsockname()[1] for port, one in self.sockets.items()}
        self.delay, self.is_open = round_trip_ms / 2000, True

    def run(self):
        held, owners = collections.deque(), {one: port for port, one in self.sockets.items()}
        while self.is_open:
            for one in select.select(owners, [], [], max(0, held[0][0] - time.monotonic()) if held else 0.1)[0]:
                packet, (_, sender) = one.recvfrom(65536)
                if sender in self.sockets:
                    held.append((time.monotonic() + self.delay, sender, packet, owners[one]))
            while held and held[0][0] <= time.monotonic():
                _, sender, packet, receiver = held.popleft()
                self.sockets[sender].sendto(packet, ("127.0.0.1", receiver))


class Distant(Fleet):
    """Three nodes that reach each other only through a relay."""

    def __init__(self, round_trip_ms):
        self.ports, self.probe = free_ports(3, socket.SOCK_DGRAM), bound(socket.SOCK_DGRAM)
        self.relay = Relay([*self.ports, self.probe.getsockname()[1]], round_trip_ms)
        super().__init__([self.relay.public[port] for port in self.ports], 3)

    def at(self, index):
        port = self.ports[index]
        return self.ready(self.launch(port, "--advertise", f"127.0.0.1:{self.relay.public[port]}"))

    def round_trip(self):
        """Seconds that a packet really takes through the relay and back."""
        start = time.monotonic()
        self.probe.settimeout(10)
        for _ in range(2):
            self.probe.sendto(b"probe", ("127.0.0.1", self.relay.public[self.probe.getsockname()[1]]))
            self.probe.recv(16)
        return time.monotonic() - start

    def reign(self):
        """The formation and the highest term."""
        return {http(f"{one.url}/status")["cluster"]["formation"] for one in self}, self.term()

    def fail_over(self):
        """Seconds from the kill of the leader until a survivor acknowledges a write. A new machine then takes its place."""
        leader = self.leader()
        index = self.index(leader)
        client = Client(self[index - 1].port)
        count, start = client("INCR", "count"), time.monotonic()
        leader.kill()
        until("a write", lambda: client("SET", "after", count))
        taken = time.monotonic() - start
        same("the last write before the kill", int(client("GET", "count")), count)
        leader.wait()
        self[index] = self.at(index)
        until("three voters", self.is_whole)
        delays(Client(self[index].port), 10)
        return taken


@contextmanager
def distant(round_trip_ms):
    with Distant(round_trip_ms) as nodes:
        nodes.relay.start()
        try:
            nodes.extend(nodes.at(index) for index in range(3))
            yield nodes
        finally:
            nodes.relay.is_open = False


def delays(client, count):
    """Seconds for each of `count` writes, one after the other."""
    times = []
    for number in range(count):
        start = time.monotonic()
        same("a reply", client("SET", f"key:{number}", b"v" * 100), b"OK")
        times.append(time.monotonic() - start)
    return times


def median_ms(times):
    return statistics.median(times) * 1000


def run(size, options):
    with ExitStack() as stack:
        fleets = [stack.enter_context(distant(ms)) for ms in ROUND_TRIPS_MS]
        for nodes in fleets:
            until("three voters", nodes.is_whole)
        before = [nodes.reign() for nodes in fleets]
        time.sleep(size)
        after = [nodes.reign() for nodes in fleets]
        same("formations", [formations for formations, _ in after], [formations for formations, _ in before])
        sides = {}
        for ms, nodes, (_, first), (_, last) in zip(ROUND_TRIPS_MS, fleets, before, after):
            index, measured = nodes.index(nodes.leader()), median_ms([nodes.round_trip() for _ in range(WRITES)])
            writes = [median_ms(delays(Client(nodes[at].port), WRITES)) for at in (index, index - 1)]
            failovers = [nodes.fail_over() for _ in range(options.rounds)]
            sides[f"{ms} ms"] = {
                "round trip as measured, ms": measured,
                f"elections in {size} idle s": last - first,
                "write at the leader, ms": writes[0],
                "write at a follower, ms": writes[1],
                "failover, ms": median_ms(failovers),
                "longest failover, ms": max(failovers) * 1000,
            }
        table(sides)
