"""Runs the benchmark of benches/matchmaking, for which `game` and `joins` are earlier names."""

import subprocess
from argparse import Namespace

from servers import RIG

SIZE = 1


def run(_size: int, options: Namespace) -> None:
    sizes = ["--processes", ",".join(map(str, options.nodes))] if options.nodes else []
    words = ["--release", "compat", "colyseus", "--rounds", str(options.rounds), "matchmaking", "--", *sizes]
    subprocess.run([RIG.parent / "run", *words], check=True)
