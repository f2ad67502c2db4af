"""Runs the comparisons that are named, or all. One that fails does not keep the others from running."""

import argparse
import importlib
import os
import signal
import sys
import time
import traceback
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1] / "cluster-tests/rig"))

NAMES = [
    "throughput",
    "cost",
    "memory",
    "packets",
    "calls",
    "durable",
    "scripts",
    "leaderboard",
    "limits",
    "streams",
    "rdb",
    "jobs",
    "distance",
    "eviction",
    "fleet",
    "outages",
]
# These run only when they are named.
OPTIONAL = ["hiqlite", "instructions"]
# The load average above which times are unreliable.
LOAD_MAX = 3


def sizes(text: str) -> list[int]:
    counts = [int(word) for word in text.split(",")]
    if min(counts) < 3:
        raise argparse.ArgumentTypeError("a fleet has at least 3 nodes")
    return counts


parser = argparse.ArgumentParser(prog="bench", description=__doc__)
parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(NAMES + OPTIONAL))
parser.add_argument("--scale", type=float, default=1, help="the share of the full size, such as 0.01")
parser.add_argument("--rounds", type=int, default=3, help="how often the sides take turns")
parser.add_argument("--etcd", default="etcd", metavar="PROGRAM", help="for durable")
parser.add_argument("--baseline", metavar="PROGRAM", help="for instructions: an earlier release to compare with")
parser.add_argument("--server", action="append", metavar="PROGRAM", help="a Redis or Valkey for rdb; can be repeated")
parser.add_argument("--nodes", type=sizes, metavar="3,10,30", help="the sizes for fleet and outages")
parser.add_argument(
    "--slow",
    type=int,
    default=1,
    metavar="N",
    help="for fleet: run the clocks of the nodes N times slower, so that more nodes fit the machine",
)
options = parser.parse_intermixed_args()
if set(options.names) - set(NAMES + OPTIONAL) or options.scale <= 0 or options.rounds < 1 or options.slow < 1:
    parser.error(f"the names are {', '.join(NAMES + OPTIONAL)}; scale, rounds and slow must be positive")

if (load := os.getloadavg()[0]) > LOAD_MAX:
    print(f"warning: the machine is busy (load {load:.1f}), so times will be too high", flush=True)

signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the servers are stopped
names, failed = options.names or NAMES, 0
for name in names:
    comparison, start = importlib.import_module(name), time.monotonic()
    size = max(1, round(comparison.SIZE * options.scale))
    print(f"== {name}, size {size:,}", flush=True)
    try:
        comparison.run(size, options)
        print(f"ok      {name} in {time.monotonic() - start:.0f} s", flush=True)
    except Exception:
        traceback.print_exc()
        print(f"FAILED  {name}", flush=True)
        failed += 1
print(f"{len(names) - failed} passed, {failed} failed")
sys.exit(bool(failed))
