"""Runs the comparisons that are named, or all. One that fails does not keep the others from running."""

import argparse
import importlib
import os
import signal
import subprocess
import sys
import time
import traceback
from pathlib import Path

HERE = Path(__file__).resolve().parent
RIG = HERE.parents[1] / "cluster-tests/rig"
sys.path.append(str(RIG))

NAMES = ["wide", "memory", "packets", "calls", "durable", "limits", "streams", "rdb", "jobs", "distance", "eviction"]
NAMES += ["fleet", "outages"]
# These run only when they are named.
OPTIONAL = ["apis", "hiqlite", "instructions", "unrelated", "loads", "million", "matchmaking"]
EARLIER_NAMES = {"game": "matchmaking", "joins": "matchmaking"}
# These count or drop packets, so they get a private network.
PRIVATE = ["packets", "fleet", "outages"]
# The load average above which times are unreliable.
LOAD_MAX = 3


def sizes(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]


parser = argparse.ArgumentParser(prog="bench", description=__doc__)
parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(NAMES + OPTIONAL))
parser.add_argument("--scale", type=float, default=1, help="the share of the full size, such as 0.01")
parser.add_argument("--rounds", type=int, default=3, help="how often the sides take turns")
parser.add_argument("--etcd", default="etcd", metavar="PROGRAM", help="for durable")
parser.add_argument("--baseline", metavar="PROGRAM", help="for wide and instructions: a program to compare with")
parser.add_argument("--server", action="append", metavar="PROGRAM", help="a Redis or Valkey for rdb; can be repeated")
parser.add_argument(
    "--nodes", type=sizes, metavar="3,10,30", help="the sizes for fleet and outages, or one for loads and million"
)
parser.add_argument("--slow", type=int, default=1, metavar="N", help="for fleet: slows the nodes' clocks N times")
parser.add_argument("--keys", "--count", type=int, dest="size", help="the size itself, in place of --scale")
parser.add_argument("--only", default="", metavar="TEXT", help="for wide and loads: those whose name contains this")
parser.add_argument("--slowest-max", type=float, default=float("inf"), metavar="MS", help="for loads: of a read")
parser.add_argument("--value", type=int, default=100, metavar="BYTES", help="for million")
parser.add_argument("--time", type=float, default=20, metavar="SECONDS", help="for million: of the snapshots")
# The one benchmark that this process runs in its private network.
parser.add_argument("--inside", help=argparse.SUPPRESS)
options = parser.parse_intermixed_args()
names = [EARLIER_NAMES.get(name, name) for name in options.names or NAMES]
if set(names) - set(NAMES + OPTIONAL) or options.scale <= 0 or options.rounds < 1 or options.slow < 1:
    parser.error(f"the names are {', '.join(NAMES + OPTIONAL)}; scale, rounds and slow must be positive")
if {"fleet", "outages"} & set(names) and min(options.nodes or [3]) < 3:
    parser.error("a fleet has at least 3 nodes")


def run(name: str) -> None:
    if name in PRIVATE and not options.inside:
        if subprocess.run([RIG / "network", "check"], check=False).returncode == 0:
            subprocess.run([RIG / "network", "enter", sys.executable, "-B", *sys.argv, "--inside", name], check=True)
            return
        print("so the packets are those of the whole machine")
    comparison = importlib.import_module(name)
    size = options.size or max(1, round(comparison.SIZE * options.scale))
    print(f"== {name}, size {size:,}", flush=True)
    comparison.run(size, options)


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the servers are stopped
if options.inside:
    sys.exit(run(options.inside))
if (load := os.getloadavg()[0]) > LOAD_MAX:
    print(f"warning: the machine is busy (load {load:.1f}), so times will be too high", flush=True)

failed = 0
for name in names:
    start = time.monotonic()
    try:
        run(name)
        print(f"ok      {name} in {time.monotonic() - start:.0f} s", flush=True)
    except Exception:  # noqa: BLE001 - The other benchmarks still run.
        traceback.print_exc()
        print(f"FAILED  {name}", flush=True)
        failed += 1
print(f"{len(names) - failed} passed, {failed} failed")
sys.exit(bool(failed))
