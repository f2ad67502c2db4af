"""Runs a command with a real Redis at hand that fails over: `redis-ha.py <sentinel|cluster> <command...>`.

Owns: one master, two replicas and three Sentinels, or a cluster of three masters with a replica each, on free ports of this machine.
Invariant: all of them end with the command. What is not the default: down-after-milliseconds and cluster-node-timeout, 2000 ms each.
"""

import os
import socket
import subprocess
import sys
import tempfile
import time

MODE, COMMAND = sys.argv[1], sys.argv[2:]
SERVER = os.environ.get("QUORATE_REDIS_SERVER", "redis-server")
TIMEOUT = "2000"


def free_ports(count):
    probes = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [probe.getsockname()[1] for probe in probes]
    for probe in probes:
        probe.close()
    return ports


def ask(port, *words):
    with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
        request = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        connection.sendall(f"*{len(words)}\r\n{request}".encode())
        return connection.recv(65_536).decode()


def until(what, check):
    end = time.monotonic() + 40
    while time.monotonic() < end:
        try:
            if check():
                return
        except OSError:
            pass
        time.sleep(0.05)
    raise SystemExit(f"redis-ha: {what}: not within 40 s")


def start(folder, port, *more):
    place = os.path.join(folder, str(port))
    os.mkdir(place)
    command = [SERVER, *more, "--port", str(port), "--bind", "127.0.0.1", "--dir", place]
    return subprocess.Popen(command, cwd=place, stdout=subprocess.DEVNULL)


def sentinels(folder, ports):
    master, *replicas = ports[:3]
    plain = ["--save", "", "--appendonly", "no"]
    yield start(folder, master, *plain)
    for port in replicas:
        yield start(folder, port, *plain, "--replicaof", f"127.0.0.1 {master}")
    until("two replicas", lambda: ask(master, "INFO", "replication").count("state=online") == 2)
    for port in ports[3:]:
        file = os.path.join(folder, f"{port}.conf")
        with open(file, "w", encoding="ascii") as settings:
            settings.write(f"sentinel monitor mymaster 127.0.0.1 {master} 2\n")
            settings.write(f"sentinel down-after-milliseconds mymaster {TIMEOUT}\n")
        yield start(folder, port, file, "--sentinel")
    for port in ports[3:]:
        until("three Sentinels", lambda port=port: "\r\n$1\r\n2\r\n$6\r\nquorum" in ask(port, "SENTINEL", "MASTER", "mymaster"))
        until("replicas at a Sentinel", lambda port=port: ask(port, "SENTINEL", "REPLICAS", "mymaster").startswith("*2"))


def cluster(folder, ports):
    more = ["--save", "", "--appendonly", "no", "--cluster-enabled", "yes", "--cluster-node-timeout", TIMEOUT]
    for port, bus in zip(ports, free_ports(len(ports))):
        yield start(folder, port, *more, "--cluster-port", str(bus))
    until("six servers", lambda: all("PONG" in ask(port, "PING") for port in ports))
    nodes = [f"127.0.0.1:{port}" for port in ports]
    create = ["redis-cli", "--cluster", "create", *nodes, "--cluster-replicas", "1", "--cluster-yes"]
    subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
    until("the cluster", lambda: all("cluster_state:ok" in ask(port, "CLUSTER", "INFO") for port in ports))
    until("the replicas", lambda: all("master_link_status:up" in ask(port, "INFO", "replication") for port in ports[3:]))


def main():
    ports, running = free_ports(6), []
    with tempfile.TemporaryDirectory() as folder:
        try:
            for process in {"sentinel": sentinels, "cluster": cluster}[MODE](folder, ports):
                running.append(process)
            list_of = lambda some: ",".join(f"127.0.0.1:{port}" for port in some)
            places = {"QUORATE_TEST_RESP": list_of(ports[:3]), "QUORATE_TEST_SENTINELS": list_of(ports[3:])}
            return subprocess.run(COMMAND, env={**os.environ, "QUORATE_TEST_FLAVOUR": "redis", **places}, check=False).returncode
        finally:
            for process in running:
                process.kill()
                process.wait()


sys.exit(main())
