"""hset and hget from Node.js: ioredis on redis-server, and an embedded node that is alone, or leads or follows among three."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path

from figures import compare
from servers import QUORATE, RIG, quorate, redis

SIZE = 6400
ROOT = RIG.parents[1]
# The servers that run before the client starts.
NODE_SIDES = {
    "redis-server": partial(redis, flags=("--appendonly", "yes")),
    "alone": partial(quorate, 0),
    "leader": partial(quorate, 0),
    "follower": partial(quorate, 2),
}


@cache
def installed_script():
    folder = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "compare"
    subprocess.run(["npm", "install", "--prefix", folder, "--silent", "--no-audit", "ioredis@^6.2.0"], check=True)
    return shutil.copy(Path(__file__).with_suffix(".mjs"), folder)


@contextmanager
def side(name, start):
    with start() as servers:
        yield name, servers


def run_in_node(name, servers, size, plan=None):
    """Runs the client of a side, and returns its figures. `plan` is a file of `apis.py`."""
    place = {"side": name, "secretFile": str(servers.folder / "secret"), "plan": plan}
    if servers:
        place |= {"port": servers[0].port} if name == "redis-server" else {"seeds": servers[0].address}
    # Node.js loads an addon only by the ending .node.
    addon = shutil.copy(Path(QUORATE).with_name("libquorate_node.so"), servers.folder / "quorate.node")
    variables = [f"NAPI_RS_NATIVE_LIBRARY_PATH={addon}", f"QUORATE_TEST_ADDON={ROOT}/bindings/node/index.mjs"]
    words = ["env", *variables, "node", installed_script(), size, json.dumps(place)]
    client = servers.start(*words, stdout=subprocess.PIPE, text=True)
    if name == "leader":
        seed = client.stdout.readline().strip()
        for _ in range(2):
            servers.node("--seed", seed)
    return json.loads(client.communicate()[0])


def run(size, options):
    sides = {name: partial(side, name, start) for name, start in NODE_SIDES.items()}
    compare(sides, options.rounds, lambda started: run_in_node(*started, size))
