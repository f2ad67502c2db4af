"""Scripts that exceed a limit, and how long other clients wait. Redis has no such limits, so it is no side."""
import hashlib
from functools import partial

from clients import Client, Refused
from figures import compare, same, slowest
from servers import quorate

SIZE = 100_000
# The limit of a script counts processor time. On a busy machine, it comes later than a client waits by default.
CONFIG = '[consensus]\nrequest_timeout = "50s"\n'
SCRIPTS = {
    "endless": ("while true do end", "time_max"),
    "allocating": ("local t, s = {}, string.rep('x', 100000) while true do t[#t + 1] = #t .. s .. #t end", "that scripts may"),
    "1 GB string": ("return #string.rep('x', 2^30)", "memory"),
}


def exceed(client, script, limit):
    try:
        client("EVAL", f"redis.call('SET', KEYS[1], 1) {script}", 1, "effect")
    except Refused as error:
        print(error)
        same("the error names its limit", limit in str(error), True)
        same("the effect", client("GET", "effect"), None)
    else:
        raise AssertionError(f"no error for: {script}")


def flood(client, size):
    scripts = [b"return %d" % n for n in range(size)]
    same("replies", client.many(("EVAL", script, 0) for script in scripts), list(range(size)))
    known = client.many(("SCRIPT", "EXISTS", hashlib.sha1(script).hexdigest()) for script in scripts)
    same("scripts that are kept", known.count([1]), min(size, 10_000))


def run(size, options):
    def measure(nodes):
        figures = {}
        cases = {name: (exceed, *case) for name, case in SCRIPTS.items()} | {"different scripts": (flood, size)}
        for name, (act, *arguments) in cases.items():
            _, waits = slowest(nodes, ["GET", "INCR"], partial(act, Client(nodes.leader().port), *arguments))
            figures |= {f"{name}: slowest {word}, ms": wait for word, wait in waits.items()}
        return figures | {"MiB at most": nodes.memory("VmHWM")}

    compare({"three nodes": lambda: quorate(3, config=CONFIG)}, 1, measure)
