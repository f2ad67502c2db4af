"""Starts the processes of the Python suites and benchmarks, and tells what they cost.

Whatever is started here ends with its `with` block. The logs stay only after a failure.
"""

import base64
import json
import os
import re
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

from clients import Refused

RIG = Path(__file__).resolve().parent
QUORATE = os.environ["QUORATE_BIN"]
REDIS = os.environ.get("QUORATE_REDIS_SERVER", "redis-server")
# A program that .ci/dist trains writes its counts only when it ends in order.
IS_TRAINING = "LLVM_PROFILE_FILE" in os.environ
PORTS = ("--resp", "127.0.0.1:0", "--http", "127.0.0.1:0")


def until(what, condition, seconds=90, pause=0.01):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError, Refused):
            if found := condition():
                return found
        time.sleep(pause)
    raise AssertionError(f"waited in vain for {what}")


def bound(kind):
    """A socket on a free port."""
    one = socket.socket(type=kind)
    one.bind(("127.0.0.1", 0))
    return one


def free_ports(count, kind=socket.SOCK_STREAM):
    return [one.getsockname()[1] for one in [bound(kind) for _ in range(count)]]


def request(url, body=None, seconds=10):
    """Returns the text of a reply with a good status. Logs in as the node's user if a node asks for that."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        reply = opener.open(url, body, seconds)
    except urllib.error.HTTPError as refusal:
        if not (path := refusal.headers["quorate-token-file"]):
            raise
        login = base64.b64encode(b":" + Path(path).read_bytes().split()[-1]).decode()
        reply = opener.open(urllib.request.Request(url, body, {"authorization": f"Basic {login}"}), timeout=seconds)
    with reply:
        return reply.read().decode()


def http(url, body=None, seconds=10):
    return json.loads(request(url, None if body is None else json.dumps(body).encode(), seconds))


def network(*words):
    """Calls the script that builds private networks, and returns what it prints."""
    return subprocess.check_output([RIG / "network", *words], text=True)


@contextmanager
def cut(*pairs):
    """Cuts pairs of the private network. Fails if that has dropped nothing."""
    network("cut", *pairs)
    try:
        yield
    finally:
        dropped = int(network("heal"))
    assert dropped > 0, "the cut has dropped no packet"


def memory_of(process, field="VmRSS"):
    """Returns MiB."""
    return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) / 1024


class Servers(list):
    """The processes of one side."""

    def __enter__(self):
        self.folder, self.started = Path(tempfile.mkdtemp(prefix="quorate-test-")), []
        return self

    def __exit__(self, failure, *_):
        for process in self.started:
            if IS_TRAINING:
                process.terminate()
                with suppress(subprocess.TimeoutExpired):
                    process.wait(30)
            process.kill()
            process.wait()
        if failure:
            print(f"the logs are in {self.folder}")
        else:
            shutil.rmtree(self.folder)

    def start(self, *words, port=None, **options):
        """Starts a process with a log. `options` are those of Popen."""
        log = self.folder / f"{len(self.started)}.log"
        # Each process is a machine of its own, unless the caller names a folder.
        options["env"] = options.get("env", os.environ) | {"XDG_STATE_HOME": str(log.with_suffix(".state"))}
        with log.open("w") as output:
            process = subprocess.Popen([str(word) for word in words], **{"stdout": output, "stderr": output} | options)
        self.started.append(process)
        process.log, process.port = log, port
        return process

    def memory(self, field="VmRSS"):
        """MiB of the largest process."""
        return max(memory_of(one, field) for one in self)

    def spent(self):
        """Microseconds of processor time, of all processes."""
        # Python has no clock_getcpuclockid. This is the number that it returns on Linux.
        return sum(time.clock_gettime_ns(~one.pid << 3 | 2) for one in self) / 1000

    def wakeups(self):
        """Voluntary context switches, of all threads that still run."""
        count = 0
        for thread in (thread for one in self for thread in Path(f"/proc/{one.pid}/task").glob("*/status")):
            with suppress(FileNotFoundError, ProcessLookupError):
                count += int(re.search(r"\nvoluntary_ctxt_switches:\s*(\d+)", thread.read_text())[1])
        return count


def printed(process, pattern, seconds=90):
    until(pattern, lambda: re.search(pattern, process.log.read_text()) or process.poll() is not None, seconds)
    if not (found := re.search(pattern, process.log.read_text())):
        raise AssertionError(process.log.read_text())
    return found


class Cluster(Servers):
    """Nodes that share a secret, each with the others as its seeds."""

    command = (QUORATE, "serve")

    def node(self, *flags):
        seeds = [word for one in self if one.poll() is None for word in ("--seed", one.address)]
        node = self.serve(*self.command, "--secret-file", self.folder / "secret", *seeds, *flags)
        node.flags = flags
        return node

    def serve(self, *words):
        return self.ready(self.start(*words, *PORTS))

    def ready(self, node, seconds=90):
        """Waits until a node prints its addresses."""
        ready = printed(node, r"ready node=(\S+) cluster=(\S+) resp=\S+:(\d+) http=(\S+)\n", seconds)
        node.id, node.address, node.port, node.url = ready[1], ready[2], int(ready[3]), f"http://{ready[4]}"
        return node

    def is_whole(self):
        states = (http(f"{one.url}/status") for one in self)
        return all(
            state["node"]["state"] == "ready" and set(state["voters"]) == {one.id for one in self} for state in states
        )

    def leader(self):
        return until(
            "a leader", lambda: [one for one in self if http(f"{one.url}/status")["raft"]["role"] == "leader"]
        )[0]

    def term(self):
        return max(http(f"{one.url}/status")["raft"]["term"] for one in self)

    def restart(self):
        """Kills all nodes, and starts them again at their addresses."""
        for node in self:
            node.kill()
            node.wait()
        for index, node in enumerate(self):
            self[index] = self.node(*node.flags, "--listen", node.address)
        until("all nodes to vote", self.is_whole)

    def replace(self, node):
        """Kills a node, and waits until a new one votes in its place."""
        node.kill()
        node.wait()
        self[self.index(node)] = self.node("--listen", node.address, "--bootstrap-expect", len(self))
        until("all nodes to vote", self.is_whole)


class Fleet(Cluster):
    """A fleet of one QUORATE_URL, with a copy on each node. Each node counts as a machine of its own: it shares no host name and no lock folder."""

    def __init__(self, seeds, voters, slow=1):
        """The clocks of the nodes run `slow` times slower, which gives them so many times the processor time in each of their seconds."""
        hosts = ",".join(f"127.0.0.1:{port}" for port in seeds)
        self.setting, self.voters = f"QUORATE_URL=quorate://{secrets.token_hex(32)}@{hosts}?voters={voters}", voters
        self.seeds, self.slow, self.clock = seeds, slow, []
        if slow != 1:
            found = [
                *Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"),
                *Path("/usr/lib").glob("faketime/libfaketimeMT.so.1"),
            ]
            if not found:
                raise AssertionError("slow clocks need libfaketime")
            self.clock = [f"LD_PRELOAD={found[0]}", f"FAKETIME=+0 x{1 / slow}"]

    def launch(self, port, *flags):
        """Starts a node and does not wait for it."""
        folder = self.folder / f"machine-{len(self.started)}"
        folder.mkdir()
        variables = [self.setting, "QUORATE_COPY=always", *self.clock, f"TMPDIR={folder}"]
        place = ["--host", folder.name, "--listen", f"127.0.0.1:{port}"]
        return self.start("env", *variables, *self.command, *place, *flags, *PORTS)

    def is_whole(self):
        states, ids = [http(f"{one.url}/status") for one in self], {one.id for one in self}
        return all(
            state["node"]["state"] == "ready" and len(state["voters"]) == self.voters and ids >= set(state["voters"])
            for state in states
        )


@contextmanager
def quorate(count=1, *flags, is_durable=False, config="", command=None, kind=Cluster):
    """`command` takes the cluster, and returns the words to run in place of `quorate serve`."""
    with kind() as nodes:
        if command:
            nodes.command = command(nodes)
        (nodes.folder / "secret").touch(0o600)
        (nodes.folder / "secret").write_bytes(subprocess.check_output([QUORATE, "keygen"]))
        if config:
            (file := nodes.folder / "node.toml").write_text(config)
            flags += ("--config", file)
        for number in range(count):
            disk = ["--data-dir", nodes.folder / f"data{number}"] if is_durable else []
            nodes.append(nodes.node("--bootstrap-expect", count, *disk, *flags))
        until("all nodes to vote", nodes.is_whole)
        yield nodes


@contextmanager
def redis(program=REDIS, file=None, flags=()):
    with Servers() as servers:
        if file:
            shutil.copy(file, servers.folder / "dump.rdb")
        [port] = free_ports(1)
        place = ["--port", port, "--bind", "127.0.0.1", "--dir", servers.folder]
        servers.append(servers.start(program, *place, "--save", "", *flags, port=port))
        printed(servers[0], "Ready to accept")
        yield servers


ONE = {"redis-server": redis, "one node": quorate}
THREE = {"three nodes": lambda: quorate(3)}
