"""Writes and reads through the embedded clients of hiqlite and quorate, at the leader and at a follower of three processes.

Both sides run the loop in cluster-tests/src/embedded/load.rs, with 100-byte values over 10,000 keys. The delay is the mean: the time of a load,
times its callers, divided by its calls. Processor time is that of all three processes. This makes the comparison fair:

- Disk: neither side writes a file. hiqlite has its fastest set-up: only its cache, with its log and its snapshots in memory.
  It takes a snapshot after 100,000 entries in place of 10,000. quorate has its default settings.
- Writes: on both sides a write returns when a majority has it in memory.
- Reads: hiqlite's cache reads the copy of its own node, which may be behind. So do quorate's local reads beside them.
  That cache has no linearizable read, so quorate's linearizable reads have a table of their own.
- Encryption: quorate always encrypts its traffic, so hiqlite runs with TLS.
- Runtime: tokio's multi-threaded one with one worker, or TOKIO_WORKER_THREADS if it is set. The callers are tasks on it.
- Allocator: the system's on both sides. Each project has a feature for jemalloc, and hiqlite's own figures use it.
- Optimisation: level 2 and thin LTO on both sides. For hiqlite, tokio, bytes and ring have level 3. For quorate, the benchmark's
  loop has level 1, as in the release profile.

The crate in hiqlite/ pins the version. It is built on the first run, unless QUORATE_TEST_HIQLITE names the built program.
"""

import json
import os
import re
import secrets
import subprocess
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from figures import compare, same
from servers import QUORATE, Cluster, free_ports, quorate, until

SIZE = 10_000
KEYS = 10_000
HERE = Path(__file__).resolve().parent
ENVIRONMENT = {"TOKIO_WORKER_THREADS": "1"} | dict(os.environ) | {"NO_PROXY": "127.0.0.1"}
# For each number of callers, the calls as a multiple of the size. Quick calls need more: processor time has steps of 10 ms.
REMOTE, LOCAL = {1: 1, 64: 5}, {1: 50, 64: 50}


class Embedded(Cluster):
    """Processes that answer each line of their standard input with a line of JSON."""

    def start(self, *words: object) -> subprocess.Popen:
        return super().start(*words, cwd=self.folder, env=ENVIRONMENT, stdin=subprocess.PIPE, bufsize=0)

    def node(self, *flags: object) -> subprocess.Popen:
        return super().node("--name", f"node-{len(self)}", *flags)


class Hiqlite(Embedded):
    def is_whole(self) -> bool:
        return all(ask(one, "status")["voters"] == len(self) for one in self)

    def leader(self) -> subprocess.Popen:
        return until("a leader", lambda: [one for one in self if ask(one, "status")["is_leader"]])[0]


def ask(process: subprocess.Popen, line: str) -> dict[str, float]:
    def answers() -> list[str]:
        if process.poll() is not None:
            raise AssertionError(f"a process ended at '{line}': {process.log.read_text()[-2000:]}")
        return re.findall(r"^(\{.*\})\n", process.log.read_text(), re.MULTILINE)

    known, deadline = len(answers()), time.monotonic() + 300
    process.stdin.write(f"{line}\n".encode())
    # It looks less often than `until`, to leave the processors to the nodes.
    while not (new := answers()[known:]):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited in vain for the answer to '{line}'")
        time.sleep(0.05)
    return json.loads(new[0])


def built() -> Path:
    if program := os.environ.get("QUORATE_TEST_HIQLITE"):
        return Path(program).resolve()
    target = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve() / "hiqlite"
    subprocess.run(
        ["cargo", "build", "--release", "--manifest-path", HERE / "hiqlite/Cargo.toml", "--target-dir", target],
        check=True,
    )
    return target / "release/embedded-hiqlite"


@contextmanager
def hiqlite(program: Path) -> Iterator[Embedded]:
    ports, secret = free_ports(6), f"SECRET={secrets.token_hex(32)}"
    with Hiqlite() as nodes:
        nodes.extend(nodes.start("env", secret, program, number, *ports) for number in (1, 2, 3))
        until("all nodes to vote", nodes.is_whole)
        yield nodes
        same("hiqlite's files", [path.name for path in nodes.folder.iterdir() if path.suffix != ".log"], [])


def embedding(nodes: Embedded) -> list[object]:
    program = Path(os.environ.get("QUORATE_TEST_WITH", Path(QUORATE).with_name("cluster-tests"))).resolve()
    return [program, "embedded", "--load", "--listen", "127.0.0.1:0"]


def replicated(nodes: Embedded, calls: int, version: int) -> None:
    """Waits until each node has what the writes of this version wrote."""
    until(
        "each node to have the values",
        lambda: not any(ask(one, f"read {min(calls, KEYS)} 1 {version}")["wrong"] for one in nodes),
    )


def measure(size: int, loads: list[tuple[str, str, dict[int, int]]], nodes: Embedded) -> dict[str, float]:
    """Each load has a name, its words and its calls. Reads must come first: they expect the first version of each key."""
    leader, figures, version = nodes.leader(), {}, 0
    places = {"leader": leader, "follower": next(one for one in nodes if one is not leader)}
    ask(leader, f"write {KEYS} 64 {version}")
    replicated(nodes, KEYS, version)
    for name, words, multiples in loads:
        for place, node in places.items():
            for callers, multiple in multiples.items():
                calls = max(callers, size * multiple)
                version += words == "write"
                before = nodes.spent()
                outcome = ask(node, f"{words} {calls} {callers} {version}")
                row = f"{name} at the {place}, {callers} at once"
                figures[f"{row}: delay µs"] = outcome["seconds"] * 1e6 * callers / calls
                figures[f"{row}: processor µs"] = (nodes.spent() - before) / calls
                same(f"wrong values of a {row}", outcome["wrong"], 0)
                same("the leader's process", nodes.leader().pid, leader.pid)
                if words == "write":
                    replicated(nodes, calls, version)
    return figures


def run(size: int, options: Namespace) -> None:
    ours = {"quorate": partial(quorate, 3, command=embedding, kind=Embedded)}
    both = {"hiqlite": partial(hiqlite, built())} | ours
    compare(both, options.rounds, partial(measure, size, [("local read", "read", LOCAL), ("write", "write", REMOTE)]))
    print()
    compare(ours, options.rounds, partial(measure, size, [("linearizable read", "linearizable read", REMOTE)]))
