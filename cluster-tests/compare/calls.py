"""hset and hget from Node.js: ioredis on redis-server, and an embedded node that is a follower among three."""
import json
import os
import shutil
import subprocess
from pathlib import Path

from figures import compare
from servers import QUORATE, Cluster, quorate, redis

SIZE = 6400
ROOT = Path(__file__).resolve().parents[2]


def run(size, options):
    folder, here = ROOT / "target/compare", ROOT / "cluster-tests/compare"
    install = ['source "$0" && install_node "$@"', here.parent / "install-node.sh", folder, here / "package.json", here / "calls.mjs"]
    subprocess.run(["bash", "-c", *install], check=True)
    addon = shutil.copy(Path(QUORATE).with_name("libquorate_node.so"), folder / "quorate_node.node")
    environment = os.environ | {"NAPI_RS_NATIVE_LIBRARY_PATH": addon, "QUORATE_TEST_ADDON": ROOT / "bindings/node/index.mjs"}

    def measure(servers):
        first = servers[0]
        place = [first.address, servers.folder / "secret", first.url] if isinstance(servers, Cluster) else [str(first.port)]
        return json.loads(subprocess.check_output(["node", folder / "calls.mjs", str(size), *place], env=environment, timeout=300))

    compare({"redis-server": redis, "embedded follower": lambda: quorate(2)}, options.rounds, measure)
