"""Stops, kills and cuts fleets that have a store, and checks what their clients keep.

Each machine has a loopback address, a host name, a temporary folder and its own path to the store: a symbolic link to
the folder, or a TCP proxy before the S3 server. store.sh provides the private network.
"""

import contextlib
import datetime
import os
import re
import secrets
import socket
import subprocess
import sys
import threading
import time
import traceback
from functools import partial

import servers
from servers import QUORATE, Servers, cut, http, network, request
from store_servers import KEY, SECRET, SERVERS, Proxy, background, s3, serve

RELEASED = os.environ.get("QUORATE_RELEASED_BIN")
# The traceback shows the condition.
until = partial(servers.until, "a condition", seconds=60, pause=0.1)


class Pod:
    def __init__(self, fleet, machine, slot=0):
        self.machine, self.ip, self.slot = machine, f"127.0.1.{machine}", slot
        flags = [
            f"--{name}={self.ip}:{port + slot}" for name, port in [("listen", 7370), ("resp", 6379), ("http", 7380)]
        ]
        self.url, self.process = f"http://{self.ip}:{7380 + slot}", fleet.spawn(machine, "serve", *flags)
        self.program = fleet.program
        fleet.pods.append(self)

    def call(self, line, timeout=5):
        with socket.create_connection((self.ip, 6379 + self.slot), timeout) as link, link.makefile() as replies:
            link.sendall(f"{line}\r\n".encode())
            reply = replies.readline().strip()
            if not reply or reply[0] == "-":
                raise OSError(reply)
            if reply[0] == "$":
                return None if reply == "$-1" else replies.readline().strip()
            return reply[1:]

    def get(self, path):
        return request(self.url + path, seconds=5)

    def status(self):
        return http(f"{self.url}/status", seconds=5)

    def metric(self, name):
        return float(re.search(rf"^{name} (.*)", self.get("/metrics"), re.MULTILINE)[1])


class Fleet:
    def __init__(self, processes, is_s3):
        self.processes, folder = processes, processes.folder
        self.folder, self.is_s3, self.options, self.fault = folder, is_s3, "", None
        self.secret, self.pods, self.proxies, self.seeds = secrets.token_hex(32), [], {}, []
        self.store = f"s3://quorate/{folder.name}" if is_s3 else f"file://{folder}/mount/store"
        self.program, self.variables = QUORATE, {}
        (folder / "objects").mkdir()
        (folder / "mount").mkdir()

    def spawn(self, machine, *words):
        if machine not in self.proxies:
            self.proxies[machine] = Proxy()
            (self.folder / f"mount-{machine}").mkdir()
            self.set_fault([machine], self.fault)
        variables = {
            "PATH": os.environ["PATH"],
            "QUORATE_URL": f"quorate://{self.secret}@{','.join(f'127.0.1.{it}' for it in self.seeds)}?{self.options}",
            "QUORATE_STORE": self.store,
            # No container gets the lease by asking for it. The suite `hosts` has those deploys.
            "QUORATE_DEPLOYMENT": "one",
            "QUORATE_RENDEZVOUS": f"{self.folder}/disk-{machine}",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.proxies[machine].listener.getsockname()[1]}",
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            **self.variables,
        }
        enter = f'hostname machine-{machine} && mount --bind mount-{machine} mount && exec "$@"'
        words = ["unshare", "--uts", "--mount", "sh", "-c", enter, "sh", self.program, *words]
        return self.processes.start(*words, cwd=self.folder, env=variables)

    def command(self, *words):
        process = self.spawn(self.seeds[0], *words)
        process.wait(90)
        return process.log.read_text()

    def set_fault(self, machines, fault):
        for machine in machines:
            self.proxies[machine].fault = fault
            link = self.folder / f"mount-{machine}/store"
            link.unlink(missing_ok=True)
            if not fault:
                link.symlink_to(self.folder / "objects")

    def start(self, count, is_awaited=True):
        """Starts machines with new addresses and empty disks."""
        self.seeds = list(range(len(self.proxies) + 1, len(self.proxies) + 1 + count))
        pods = [Pod(self, machine) for machine in self.seeds]
        until(lambda: not is_awaited or all(pod.get("/readyz") and pod.call("DBSIZE") for pod in pods))
        return pods

    def end(self, pods, is_orderly):
        for pod in pods:
            pod.process.send_signal(15 if is_orderly else 9)
        codes = [pod.process.wait(60) for pod in pods]
        assert not (is_orderly and any(codes)), codes

    def read(self, name):
        return s3("GET", f"/{self.folder.name}/{name}") if self.is_s3 else self.file(name).read_bytes()

    def write(self, name, data):
        return s3("PUT", f"/{self.folder.name}/{name}", data) if self.is_s3 else self.file(name).write_bytes(data)

    def file(self, name):
        return self.folder / "objects" / name.replace("/", "+")

    def names(self, folder="data"):
        if self.is_s3:
            return re.findall(rf"<Key>[^/]*/({folder}/[^<]*)", s3("GET", f"?prefix={self.folder.name}").decode())
        return [it.name.replace("+", "/") for it in self.file("").glob(f"{folder}+*")]

    def damage(self, name):
        data = self.read(name)
        self.write(name, data[:-1] + bytes([data[-1] ^ 1]))


@contextlib.contextmanager
def clients(pods, line="INCR counter"):
    """Repeats a command at each pod. Gives a list of (start, end, pod, reply), in which a failure is an OSError."""
    calls, is_over = [], threading.Event()

    def repeat(pod):
        while not is_over.wait(0.02 * len(pods)):
            start = time.time()
            try:
                reply = pod.call(line.format(slice=int(start * 10)), 2)
            except OSError as error:
                reply = error
            calls.append((start, time.time(), pod, reply))

    threads = [background(repeat, pod) for pod in pods]
    try:
        yield calls
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


def counts(calls):
    return [(int(reply), start, end, pod) for start, end, pod, reply in list(calls) if isinstance(reply, str)]


def problem(pods, words):
    return next((text for pod in pods for text in pod.status()["problems"] if words in text), None)


def reported_time(pods):
    """Returns up to when the state is complete, according to the report of a take."""
    report = until(lambda: problem(pods, "may be lost"))
    return datetime.datetime.fromisoformat(re.search(r"up to (\S+)Z", report)[1] + "+00:00").timestamp()


def recreate(fleet, count):
    pods = fleet.start(count)
    with clients(pods) as calls:
        until(lambda: len(counts(calls)) >= 150)
        start = time.time()
        fleet.end(pods, True)
    stopped = time.time()
    pods = fleet.start(count)
    last, kept = max(counts(calls))[0], int(pods[0].call("GET counter"))
    assert last <= kept <= last + count and not problem(pods, "may be lost"), (last, kept)
    return f"{kept} of {last} writes kept; stop {stopped - start:.1f} s, start {time.time() - stopped:.1f} s"


def kill_and_start(fleet, pods, writes):
    """Returns the seconds until new pods serve, and how long before the kill the loss begins: truly, and by the report."""
    with clients(pods) as calls:
        until(lambda: len(counts(calls)) >= writes)
        killed = time.time()
        fleet.end(pods, False)
    # The pods share a kernel, so by default each write has waited for the store.
    may_lose = "store_loss" in fleet.options or pods[0].program == RELEASED
    pods = fleet.start(len(pods))
    pause, kept = time.time() - killed, int(pods[0].call("GET counter"))
    first_lost = min([end for value, _, end, _ in counts(calls) if value > kept] + [killed])
    reported = reported_time(pods)
    assert reported <= first_lost, (reported, first_lost)
    assert may_lose or max(counts(calls))[0] <= kept, "an acknowledged write is lost"
    return pause, killed - first_lost, killed - reported


def kill_all(fleet, pods=None):
    # The clients make at most 50 calls a second, so these outlast the 2 s that may be lost.
    pause, lost, reported = kill_and_start(fleet, pods or fleet.start(3), 170)
    assert pause < 30 and reported <= 2, (pause, reported)
    return f"serves after {pause:.1f} s; lost {lost:.2f} s, reported {reported:.2f} s"


def kill_twelve(fleet):
    return kill_all(fleet, fleet.start(12))


def large(fleet):
    """Stops and kills a fleet with 200 MB of state."""
    values = {f"key-{number}": secrets.token_urlsafe(45_000) for number in range(3_400)}
    fleet.options = "store_loss=2s"
    pods = fleet.start(3)
    for key, value in values.items():
        pods[0].call(f"SET {key} {value}")
    start = time.time()
    fleet.end(pods, True)
    stopped = time.time()
    pods = fleet.start(3)
    text = f"stop {stopped - start:.1f} s, start {time.time() - stopped:.1f} s; after a kill: {kill_all(fleet, pods)}"
    assert all(fleet.pods[-1].call(f"GET {key}") == value for key, value in values.items()), "a value was lost"
    return text


def pair(fleet, role, fault):
    pods = fleet.start(2)
    leader = until(lambda: next((it for it in pods if it.status()["raft"]["role"] == "leader"), None))
    pods.append(Pod(fleet, leader.machine, 1))
    until(lambda: pods[2].get("/readyz") and len(leader.status()["voters"]) == 2)
    victims = [it for it in pods if (it.machine == leader.machine) == (role == "leader")]
    # All pods contend for a new lock ten times a second. No lock ends during the case.
    with clients(pods) as calls, clients(pods, "SET lock-{slice} 1 NX PX 600000") as grants:
        until(lambda: len(counts(calls)) >= 100)
        with contextlib.nullcontext() if fault == "dies" else cut("127.0.1.1:127.0.1.2", "127.0.1.2:127.0.1.1"):
            fleet.end(victims if fault == "dies" else [], False)
            fleet.set_fault([victims[0].machine], "down" if fault == "isolated" else None)
            start = time.time()
            pause = min(until(lambda: [end for _, began, end, _ in counts(calls) if began > start])) - start
            # The other side must not serve during this time.
            time.sleep(3)
            assert len({pod.machine for _, began, _, pod in counts(calls) if began > start}) == 1, "two sides serve"
        living = [it for it in pods if it.process.poll() is None]
        until(lambda: all(it.call("INCR healed") for it in living))
    values = [it[0] for it in counts(calls)]
    locks = [f"lock-{int(began * 10)}" for began, _, _, reply in grants if reply == "OK"]
    assert len(set(values)) == len(values), "a write was lost"
    assert len(set(locks)) == len(locks) == int(living[0].call(f"EXISTS {' '.join(locks)}")), "a lock was lost"
    assert pause < 15, pause
    return f"serves after {pause:.1f} s; {len(values)} writes and {len(locks)} locks kept"


def outage(fleet, fault):
    # With this setting, pods on one kernel go on as three machines would.
    fleet.options = "store_loss=2s"
    pods = fleet.start(3)
    seconds = int(os.environ.get("OUTAGE_SECONDS", "25")) if fault == "down" else 25
    memory = []
    with clients(pods, f"SET ballast {'x' * 60_000}") as calls:
        fleet.set_fault(fleet.seeds, fault)
        for _ in range(5):
            time.sleep(seconds / 5)
            memory.append(int(max(it.metric("quorate_process_resident_memory_bytes") for it in pods)) >> 20)
        assert problem(pods, "is behind") and pods[0].metric("quorate_store_copy_age_seconds") > 10
        fleet.set_fault(fleet.seeds, None)
        until(lambda: not problem(pods, "store") and pods[0].metric("quorate_store_copy_age_seconds") < 3)
    assert all(it[3] == "OK" for it in calls) and max(memory) < 400, memory
    slowest = max(end - start for start, end, _, _ in calls)
    return f"{len(calls)} writes, slowest {slowest:.2f} s, memory {memory} MiB; after a kill: {kill_all(fleet, pods)}"


def damage(fleet):
    pods = fleet.start(1)
    with clients(pods, f"SET counter {'1' * 10_000}"):
        until(lambda: any(it.endswith("/2") for it in fleet.names()))
    fleet.end(pods, True)
    name, head = max(fleet.names(), key=lambda it: int(it.split("/")[-1])), fleet.read("head")
    fleet.damage("head")
    fleet.damage(name)
    pods = fleet.start(1, False)
    until(lambda: problem(pods, "`head` is damaged"))
    assert "FAIL  store" in fleet.command("doctor")
    fleet.write("head", head)
    until(lambda: problem(pods, name))
    output = fleet.command("recover", "--yes")
    assert until(lambda: pods[0].call("GET counter")) and until(lambda: problem(pods, "may be lost")), output
    # The leader writes the spare head at its start, and then after its new snapshot.
    until(lambda: pods[0].status()["store"]["lists"] >= 5)
    fleet.end(pods, True)
    fleet.write("head", fleet.read("head.spare"))
    assert fleet.start(1)[0].call("GET counter")
    return "each damaged object is named; `recover` and the spare head continue"


def prune(fleet):
    fleet.options = "store_history=0s"
    [pod] = fleet.start(1)
    pod.call("SETRANGE large 6000000 x")
    for number in range(1_500):
        pod.call(f"SET key-{number % 50} {number:060000}")
        time.sleep(0.01)
    # 90 MB were written. Two snapshots of 9 MB stay, each with a little over 16 MiB of entries at most.
    until(lambda: pod.status()["store"]["deletes"] > 5)
    fleet.end([pod], True)
    size = sum(len(fleet.read(name)) for name in fleet.names())
    [pod] = fleet.start(1)
    assert pod.call("STRLEN large") == "6000001" and pod.call("GET key-49").endswith("1499") and size < 80e6, size
    return f"{size >> 20} MiB stay"


def restore(fleet):
    pods = fleet.start(1)
    pods[0].call("SET key 1")
    assert "ok    store" in fleet.command("doctor")
    fleet.end(pods, True)
    source, fleet.store = fleet.store, f"{fleet.store}/second"
    fleet.file("second").mkdir()
    output = fleet.command("restore", "--yes", source)
    assert fleet.start(1)[0].call("GET key") == "1", output
    return output.splitlines()[-1]


def other_store(fleet):
    """Restarts two processes with another store. The journal on their machine still names the first."""
    [first] = fleet.start(1)
    pods = [first, Pod(fleet, first.machine, 1)]
    until(lambda: pods[1].get("/readyz") and pods[1].call("SET key 1"))
    for pod in pods:
        fleet.end([pod], True)
    fleet.store += "/second"
    fleet.file("second").mkdir()
    pods = [Pod(fleet, first.machine, slot) for slot in (0, 1)]
    until(lambda: all(pod.get("/readyz") and pod.call("GET key") == "1" for pod in pods))
    return "both serve, and the key is kept"


def stranger(fleet):
    fleet.variables = {"RENDER": "true", "RENDER_SERVICE_ID": "srv-game"}
    fleet.end(fleet.start(1), True)
    assert "could not use it" not in fleet.command("doctor")
    fleet.variables |= {"RENDER_SERVICE_ID": "srv-preview", "IS_PULL_REQUEST": "true"}
    output = fleet.command("doctor")
    assert "could not use it" in output and "srv-game" in output, output
    return "`doctor` names the owner"


def history(fleet):
    """Undoes a FLUSHALL two restarts later, and then that restore."""
    [pod] = fleet.start(1)
    for number in range(300):
        pod.call(f"SET key-{number} 1")
    time.sleep(1.2)
    before = datetime.datetime.fromtimestamp(time.time() - 1, datetime.UTC).isoformat()
    pod.call("FLUSHALL")
    for count in (1, 2):
        # So much is written that a new snapshot replaces the chain.
        for number in range(300):
            pod.call(f"SET ballast {number:060000}")
        until(lambda count=count: len(fleet.names("history")) >= count)
        fleet.end([pod], True)
        [pod] = fleet.start(1)
    fleet.end([pod], True)
    after = str(time.time())
    assert "1 keys, verified" in fleet.command("backup", "--format=rdb", "stopped.rdb")
    assert "300 keys, verified" in fleet.command("backup", "--format=rdb", f"--at={before}", "before.rdb")
    assert "are intact" in fleet.command("doctor", "--verify")
    for moment, count in [(before, "300"), (after, "1")]:
        output = fleet.command("restore", "--yes", f"--at={moment}")
        [pod] = fleet.start(1)
        assert pod.call("DBSIZE") == count and "complete up to" in output.splitlines()[-1], output
        fleet.end([pod], True)
    return "all 300 keys are back"


def overlap(fleet, fault):
    """A new container waits for the lease of one that it cannot find. The old one's store is flaky or down."""
    # With this setting, each write shows which of them serves.
    fleet.options = "store_loss=2s"
    [old] = fleet.start(1)
    fleet.fault = "flaky" if fault == "flaky" else None
    [new] = fleet.start(1, False)
    until(lambda: fleet.is_s3 and fleet.read("head.waiting") or fleet.file("head.waiting").exists())
    time.sleep(11)
    with clients([old, new]) as calls:
        fleet.set_fault([old.machine], fault)
        time.sleep(40 if fault == "flaky" else 15)
        ended = time.time()
        fleet.end([old], False)
        until(lambda: any(it[3] is new for it in counts(calls)))
    last_old = max(start for _, start, _, pod in counts(calls) if pod is old)
    first, _, first_end, _ = min((it for it in counts(calls) if it[3] is new), key=lambda it: it[2])
    assert last_old < first_end and problem([new], "may be lost"), (last_old, first_end)
    lost = max(value for value, _, _, pod in counts(calls) if pod is old) + 1 - first
    return f"the new one serves {first_end - ended:.1f} s after the kill; {lost} writes lost, with a report"


def flaky(fleet):
    """Replaces a fleet in order and then kills it, while a fifth of the requests go wrong."""
    fleet.fault = "flaky"
    text = recreate(fleet, 3)
    pause, lost, _ = kill_and_start(fleet, fleet.pods[-3:], 500)
    return f"{text}; after a kill: serves after {pause:.1f} s, lost {lost:.2f} s"


def upgrade(fleet, how):
    """Goes from the last release to this one and back, twice: node by node, by a hand-over, or after a kill."""
    fleet.program, fleet.variables = RELEASED, {"NODE_ENV": "production"}
    pods, values = fleet.start(3 if how == "rolling" else 1), []
    for number, fleet.program in enumerate([QUORATE, RELEASED] * 2):
        fleet.variables["QUORATE_DEPLOYMENT"] = str(number)
        if how == "kill":
            kill_all(fleet, pods)
            pods = fleet.pods[-1:]
            continue
        for index, old in enumerate(pods):
            with clients(pods) as calls:
                until(lambda calls=calls: len(counts(calls)) >= 20)
                successors = fleet.start(1) if how == "hand-over" else []
                fleet.end([old], True)
                pods[index] = new = successors[0] if successors else Pod(fleet, old.machine)
                until(lambda new=new: new.get("/readyz"))
            values += [it[0] for it in counts(calls)]
        assert len(set(values)) == len(values) and max(values) <= int(
            until(lambda pod=pods[0]: pod.call("GET counter"))
        )
        assert not problem(pods, "may be lost")
    return f"the counter is at {pods[0].call('GET counter')}"


def is_at_rest(pods):
    """Waits until the store has all earlier entries, and returns whether none was added meanwhile."""
    before, start = [it.status()["raft"]["applied"] for it in pods], time.time()
    until(lambda: all(time.time() - it.metric("quorate_store_copy_age_seconds") > start for it in pods))
    return before == [it.status()["raft"]["applied"] for it in pods]


def cost(fleet, count, loss):
    fleet.options = f"store_loss={loss}"
    pods, texts = fleet.start(count), []
    seconds = int(os.environ.get("COST_SECONDS", "22"))
    until(lambda: all(len(it.status()["voters"]) == count and it.status()["store"]["copy_age_ms"] for it in pods))
    until(lambda: is_at_rest(pods))
    for name, busy in [("idle", []), ("busy", pods[:1])]:
        with clients(busy, f"SET key {'x' * 100}") as calls:
            before = [it.status()["store"] for it in pods]
            time.sleep(seconds)
            after = [it.status()["store"] for it in pods]
        day = {
            key: sum(b[key] - a[key] for a, b in zip(before, after, strict=True)) * 86_400 // seconds
            for key in ("writes", "lists", "reads", "sent_bytes")
        }
        assert day["writes"] < (80_000 if busy else 50_000) and day["reads"] < 30_000, day
        texts.append(f"{name} ({len(calls) // seconds} calls/s), a day: {day}")
    return "; ".join(texts)


def main(kind="folder", *chosen):
    is_s3 = kind in SERVERS
    cases = [(recreate, 12), (recreate, 1), (kill_all,), (kill_twelve,), (large,)]
    cases += [(damage,), (prune,), (restore,), (history,), (cost, 3, "2s"), (overlap, "down")]
    cases += [(other_store,), (stranger,)]
    cases += [(pair, role, fault) for role in ("leader", "follower") for fault in ("dies", "cut", "isolated")]
    cases += [(outage, fault) for fault in (["down", "slow", "mute"] if is_s3 else ["down"])]
    cases += [(flaky,), (overlap, "flaky"), (cost, 1, "2s"), (cost, 1, "5s")] if is_s3 else []
    cases += [(upgrade, how) for how in ("rolling", "hand-over", "kill")] if RELEASED else []
    cases = {"-".join(map(str, [case.__name__, *rest])): (case, rest) for case, *rest in cases}
    usage = f"usage: folder|{'|'.join(SERVERS)} [{'|'.join(cases)}]..."
    assert (is_s3 or kind == "folder") and set(chosen) <= set(cases), usage
    network("bridge")
    failed = 0
    with serve(kind) if is_s3 else contextlib.nullcontext():
        for name in chosen or cases:
            case, arguments = cases[name]
            try:
                with Servers() as processes:
                    print(f"ok    {name}: {case(Fleet(processes, is_s3), *arguments)}", flush=True)
            except (AssertionError, OSError, subprocess.SubprocessError):
                failed += 1
                print(f"FAIL  {name}\n{traceback.format_exc()}", flush=True)
    print(f"{len(chosen or cases) - failed} passed, {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
