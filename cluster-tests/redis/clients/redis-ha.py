"""Runs a command with a real Redis at hand that fails over: `redis-ha.py <sentinel|cluster> <command...>`.

Owns: one master, two replicas and three Sentinels, or a cluster of three masters with a replica each, on free ports of this machine.
Invariant: all of them end with the command. What is not the default: down-after-milliseconds and cluster-node-timeout, 2000 ms each.
"""

import os
import socket
import subprocess
import sys

from servers import REDIS, Servers, free_ports, until

MODE, COMMAND = sys.argv[1], sys.argv[2:]
TIMEOUT = "2000"


def ask(port, *words):
    with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
        request = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        connection.sendall(f"*{len(words)}\r\n{request}".encode())
        return connection.recv(65_536).decode()


def start(servers, port, *more):
    (place := servers.folder / str(port)).mkdir()
    servers.start(REDIS, *more, "--port", port, "--bind", "127.0.0.1", "--dir", place)


def sentinels(servers, ports):
    master, *replicas = ports[:3]
    plain = ["--save", "", "--appendonly", "no"]
    start(servers, master, *plain)
    for port in replicas:
        start(servers, port, *plain, "--replicaof", f"127.0.0.1 {master}")
    until("two replicas", lambda: ask(master, "INFO", "replication").count("state=online") == 2)
    for port in ports[3:]:
        file = servers.folder / f"{port}.conf"
        with open(file, "w", encoding="ascii") as settings:
            settings.write(f"sentinel monitor mymaster 127.0.0.1 {master} 2\n")
            settings.write(f"sentinel down-after-milliseconds mymaster {TIMEOUT}\n")
        start(servers, port, file, "--sentinel")
    for port in ports[3:]:
        until("three Sentinels", lambda port=port: "\r\n$1\r\n2\r\n$6\r\nquorum" in ask(port, "SENTINEL", "MASTER", "mymaster"))
        until("replicas at a Sentinel", lambda port=port: ask(port, "SENTINEL", "REPLICAS", "mymaster").startswith("*2"))


def cluster(servers, ports):
    more = ["--save", "", "--appendonly", "no", "--cluster-enabled", "yes", "--cluster-node-timeout", TIMEOUT]
    for port, bus in zip(ports, free_ports(len(ports))):
        start(servers, port, *more, "--cluster-port", str(bus))
    until("six servers", lambda: all("PONG" in ask(port, "PING") for port in ports))
    nodes = [f"127.0.0.1:{port}" for port in ports]
    create = ["redis-cli", "--cluster", "create", *nodes, "--cluster-replicas", "1", "--cluster-yes"]
    subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
    until("the cluster", lambda: all("cluster_state:ok" in ask(port, "CLUSTER", "INFO") for port in ports))
    until("the replicas", lambda: all("master_link_status:up" in ask(port, "INFO", "replication") for port in ports[3:]))


with Servers() as servers:
    ports = free_ports(6)
    {"sentinel": sentinels, "cluster": cluster}[MODE](servers, ports)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    places = {"QUORATE_TEST_RESP": ",".join(addresses[:3]), "QUORATE_TEST_SENTINELS": ",".join(addresses[3:])}
    code = subprocess.run(COMMAND, env={**os.environ, "QUORATE_TEST_FLAVOUR": "redis", **places}, check=False).returncode
sys.exit(code)
