"""Runs the program and Node.js against a resolver that is silent at first. `dns.sh` provides the namespaces."""

import json
import os
import socket
import subprocess
import threading
import time
from http.client import HTTPConnection

from servers import QUORATE, Servers, until

PORT, SECRET, SEED = 29000, "5e" * 32, "fleet.test:29001"
URL = f"quorate://{SECRET}@{SEED}"
GAME = """
const { ClusterPresence } = await import(process.env.QUORATE_TEST_ADDON);
const presence = new ClusterPresence(JSON.parse(process.argv[1]));
const timer = setInterval(() => {}, 1000);
process.on("SIGTERM", () => (clearInterval(timer), presence.shutdown()));
"""
asked, answering = threading.Event(), threading.Event()


def resolve(server):
    """Answers every query for an IPv4 address with 127.0.0.1, once `answering` is set."""
    while True:
        query, client = server.recvfrom(512)
        asked.set()
        if answering.is_set():
            count = int(query.endswith(b"\0\1\0\1"))
            record = bytes.fromhex("c00c 0001 0001 00000000 0004 7f000001")
            server.sendto(
                query[:2] + bytes([0x81, 0x80, 0, 1, 0, count, 0, 0, 0, 0]) + query[12:] + record * count, client
            )


def status(path):
    connection = HTTPConnection("127.0.0.1", PORT, timeout=10)
    connection.request("GET", path)
    return connection.getresponse().status


def game(**options):
    return ["node", "--input-type=module", "-e", GAME, json.dumps({"http": PORT, **options})]


def check(servers, name, words, recovers):
    asked.clear()
    answering.clear()
    folder = servers.folder / str(len(servers.started))
    process = servers.start("env", f"QUORATE_RENDEZVOUS={folder}", *words)
    until("/healthz", lambda: asked.is_set() and status("/healthz") == 200, 30)
    assert status("/readyz") == 503
    if recovers:
        answering.set()
        until("/readyz", lambda: status("/readyz") == 200)
    started = time.monotonic()
    process.terminate()
    assert process.wait(30) == 0
    print(f"ok {name}, DNS {'returns' if recovers else 'stays silent'}: exit after {time.monotonic() - started:.2f} s")


assert "QUORATE_TEST_NETWORK" in os.environ, "this needs a private network: use compat dns"
with Servers() as servers, socket.socket(type=socket.SOCK_DGRAM) as resolver:
    # A lookup takes 150 s, which is longer than any wait above.
    (settings := servers.folder / "resolv.conf").write_text("nameserver 127.0.0.1\noptions timeout:30 attempts:5\n")
    subprocess.check_call(["mount", "--bind", settings, "/etc/resolv.conf"])
    resolver.bind(("127.0.0.1", 53))
    threading.Thread(target=resolve, args=[resolver], daemon=True).start()
    (secret := servers.folder / "secret").write_text(SECRET)
    os.chmod(secret, 0o600)
    program = [QUORATE, "serve", "--no-resp", "--http", f"127.0.0.1:{PORT}"]
    check(servers, "program with a seed", [*program, "--seed", SEED, "--secret-file", secret], False)
    check(servers, "Node.js with a seed", game(seeds=SEED, secret=SECRET), False)
    for recovers in (False, True):
        check(servers, "program with a URL", [f"QUORATE_URL={URL}", *program], recovers)
        check(servers, "Node.js with a URL", game(url=URL), recovers)
