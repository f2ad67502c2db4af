"""hset and hget from Node.js: ioredis on redis-server, and an embedded node that is alone, or leads or follows among three."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from figures import compare
from servers import QUORATE, RIG, quorate, redis

SIZE = 6400


def run(size, options):
    root = RIG.parents[1]
    folder = Path(os.environ.get("CARGO_TARGET_DIR", root / "target")).resolve() / "compare"
    subprocess.run(["npm", "install", "--prefix", folder, "--silent", "--no-audit", "ioredis@^5.11.0"], check=True)
    script = shutil.copy(Path(__file__).with_suffix(".mjs"), folder)

    @contextmanager
    def side(name, start):
        with start() as servers:
            yield name, servers

    def measure(started):
        name, servers = started
        place = {"side": name, "secretFile": str(servers.folder / "secret")}
        if servers:
            place |= {"port": servers[0].port} if name == "redis-server" else {"seeds": servers[0].address}
        # Node.js loads an addon only by the ending .node.
        addon = shutil.copy(Path(QUORATE).with_name("libquorate_node.so"), servers.folder / "quorate.node")
        variables = [f"NAPI_RS_NATIVE_LIBRARY_PATH={addon}", f"QUORATE_TEST_ADDON={root}/bindings/node/index.mjs"]
        client = servers.start(
            "env", *variables, "node", script, size, json.dumps(place), stdout=subprocess.PIPE, text=True
        )
        if name == "leader":
            seed = client.stdout.readline().strip()
            for _ in range(2):
                servers.node("--seed", seed)
        return json.loads(client.communicate()[0])

    starts = {
        "redis-server": redis,
        "alone": lambda: quorate(0),
        "leader": lambda: quorate(0),
        "follower": lambda: quorate(2),
    }
    compare({name: partial(side, name, start) for name, start in starts.items()}, options.rounds, measure)
