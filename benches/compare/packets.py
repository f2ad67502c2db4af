"""Packets between three nodes for each request. Each wakes a process up, which is most of what a request costs.

Without a private network, the kernel counts the UDP sends of the whole machine. Of several attempts the best counts.
"""
from clients import Client, encode
from counters import at_rest, sent
from figures import same, table
from servers import quorate

SIZE = 2000
ATTEMPTS = 5
# How often in a second an idle node may be woken up.
WAKEUPS_MAX = 160
VALUE = "v" * 100
# Who is asked, the command, how many are sent at once, and the most packets for each.
# The limits of lone writes allow for a machine so slow that no entry waits for the next.
CASES = [
    ("leader", ("SET", "key", VALUE), 1, 6.5),
    ("leader", ("GET", "key"), 1, 0.5),
    ("leader", ("PUBLISH", "news", VALUE), 1, 6),
    ("leader", ("SET", "key", VALUE), 16, 0.6),
    ("leader", ("PUBLISH", "news", VALUE), 16, 0.6),
    ("follower", ("SET", "key", VALUE), 1, 6.5),
    ("follower", ("GET", "key"), 1, 3),
]


def measure(client, words, depth, size):
    before, turns = sent(), max(size // depth, 1)
    for _ in range(turns):
        client.raw(encode(*words) * depth)
    return (sent() - before) / (turns * depth)


def run(size, _options):
    with quorate(3) as nodes:
        listeners, leader = [Client(node.port) for node in nodes], nodes.leader()
        follower = next(node for node in nodes if node is not leader)
        clients = {"leader": Client(leader.port), "follower": Client(follower.port)}
        for listener in listeners:
            listener("SUBSCRIBE", "news")
        rows = {"wake-ups a second of an idle node": (WAKEUPS_MAX, min(at_rest(nodes, 1).wakeups / len(nodes) for _ in range(ATTEMPTS)))}
        for role, words, depth, limit in CASES:
            found = min(measure(clients[role], words, depth, size) for _ in range(ATTEMPTS))
            rows[f"packets for each {words[0]} at the {role}, {depth} at once"] = limit, found
    table({side: {row: pair[at] for row, pair in rows.items()} for at, side in enumerate(["limit", "found"])})
    same("above their limits", [row for row, (limit, found) in rows.items() if found > limit], [])
