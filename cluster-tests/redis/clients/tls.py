"""The checks of `run compat tls`: `tls.py <folder of the Node.js clients> [word...]`.

Owns: the certificates, and three fresh nodes for each check. The clients that count through a kill are failover.mjs and failover.py.
Invariant: with one exception the certificates name no IP address, so a client that checks them works only if the nodes give host names.
"""

import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import traceback
import urllib.request
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import redis
from servers import QUORATE, printed, quorate, until

CLIENTS, WORDS = sys.argv[1], sys.argv[2:]
USER, PASSWORD = os.environ.get("QUORATE_TEST_USER", "app"), "secret-of-the-test"
TEMPORARY = tempfile.TemporaryDirectory()
FOLDER = Path(TEMPORARY.name)
AUTHORITY = FOLDER / "ca.pem"


def run(*words, check=True, **options):
    done = subprocess.run(
        [str(word) for word in words], check=False, capture_output=True, text=True, timeout=100, **options
    )
    assert not check or done.returncode == 0, done.stdout + done.stderr
    return (done.stdout + ("" if check else done.stderr)).strip()


def issue(name, *more, key=("ec", "-pkeyopt", "ec_paramgen_curve:P-256")):
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        *key,
        "-nodes",
        "-days",
        2,
        "-subj",
        f"/CN={name}",
        "-keyout",
        f"{name}.key",
        "-out",
        f"{name}.pem",
        *more,
        cwd=FOLDER,
    )


def issue_leaf(name, hosts="DNS:localhost", **options):
    issue(
        name,
        "-CA",
        "ca.pem",
        "-CAkey",
        "ca.key",
        "-addext",
        f"subjectAltName={hosts}",
        "-addext",
        "basicConstraints=critical,CA:FALSE",
        **options,
    )


def url(node, user=USER):
    return f"rediss://{user}:{PASSWORD}@localhost:{node.port}"


def cli(node, *words, user=USER, check=True):
    return run("redis-cli", "--no-auth-warning", "-u", url(node, user), "--cacert", AUTHORITY, *words, check=check)


@contextmanager
def cluster(*flags, count=3, is_cluster=False, hosts="DNS:localhost"):
    issue_leaf("node", hosts)
    (FOLDER / "node.toml").write_text(f'[resp]\npassword = "{PASSWORD}"\ncluster = {str(is_cluster).lower()}\n')
    tls = ["--tls-cert-file", FOLDER / "node.pem", "--tls-key-file", FOLDER / "node.key", "--resp-host", "localhost"]
    with quorate(count, "--config", FOLDER / "node.toml", *tls, *flags) as nodes:
        if USER != "default":
            own = ["--cert", FOLDER / "node.pem", "--key", FOLDER / "node.key"]
            assert (
                cli(nodes[0], *own, "ACL", "SETUSER", USER, "on", f">{PASSWORD}", "~*", "&*", "+@all", user="default")
                == "OK"
            )
            for node in nodes:
                until("the user", lambda node=node: cli(node, *own, "PING", check=False) == "PONG")
        yield nodes


def failover(name, mode):
    # The cluster mode of redis-py replaces the name `localhost`, and no other, by its address.
    hosts = "IP:127.0.0.1,DNS:localhost" if (name, mode) == ("redis-py8", "cluster") else "DNS:localhost"
    with cluster(is_cluster=mode == "cluster", hosts=hosts) as nodes:
        program = (
            [sys.executable, Path(__file__).with_name("failover.py")]
            if name == "redis-py8"
            else ["node", "failover.mjs", name]
        )
        names = {
            "QUORATE_TEST_RESP": ",".join(f"localhost:{node.port}" for node in nodes),
            "QUORATE_TEST_LOGIN": f"{USER}:{PASSWORD}",
            "NODE_EXTRA_CA_CERTS": str(AUTHORITY),
            "SSL_CERT_FILE": str(AUTHORITY),
        }
        print(run(*program, mode, cwd=CLIENTS, env=os.environ | names))


def redis_cli():
    """It has no mode of its own for that, so it asks a survivor for the master."""
    with cluster() as nodes:

        def master(asked):
            host, port = cli(asked, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster").split()
            assert host == "localhost", host
            return next(node for node in nodes if node.port == int(port))

        first = master(nodes[0])
        assert cli(first, "INCR", "n") == "1"
        first.kill()
        first.wait()
        assert cli(master(next(node for node in nodes if node is not first)), "INCR", "n") == "2"


def renewal():
    with cluster(count=1) as [node]:

        def shown():
            return ssl.get_server_certificate(("localhost", node.port))

        client, old = redis.from_url(url(node), ssl_ca_certs=AUTHORITY), shown()
        first = client.client_id()
        issue_leaf("next", key=["rsa:2048"])
        new = (FOLDER / "next.pem").read_text()
        for text, cause in [(new[:300], "ends within a PEM section"), (new, "cannot be used with the key")]:
            (FOLDER / "node.pem").write_text(text)
            printed(node, f"keeping the previous certificate.*{cause}")
            assert shown() == old
        shutil.copy(FOLDER / "next.key", FOLDER / "node.key")
        until("the new certificate", lambda: shown() == new)
        assert client.client_id() == first


def client_certificates():
    issue_leaf("client")
    with cluster("--tls-ca-cert-file", AUTHORITY, count=1) as [node]:
        assert cli(node, "--cert", FOLDER / "client.pem", "--key", FOLDER / "client.key", "PING") == "PONG"
        assert "PONG" not in cli(node, "PING", check=False)
        printed(node, "no TLS handshake.*no certificates")
        assert "needs TLS" in run("redis-cli", "-p", node.port, "PING", check=False)


def https_and_unix_socket():
    with cluster("--https", "--unix-socket", FOLDER / "redis.sock", count=1) as [node]:
        secure = node.url.replace("http://127.0.0.1", "https://localhost")
        with urllib.request.urlopen(
            f"{secure}/readyz", context=ssl.create_default_context(cafile=AUTHORITY), timeout=30
        ) as reply:
            assert reply.read() == b"ok\n"
        assert node.id in run(QUORATE, "status", "--json", "--http", node.url)
        run(QUORATE, "backup", "--http", node.url, FOLDER / "backup")
        assert node.id in run(QUORATE, "status", "--json", "--http", secure, "--tls-ca-cert-file", AUTHORITY)
        assert "--tls-ca-cert-file" in run(QUORATE, "status", "--http", secure, check=False)
        local = ["redis-cli", "--no-auth-warning", "-s", FOLDER / "redis.sock"]
        assert "NOAUTH" in run(*local, "PING", check=False)
        assert "flags=U" in run(*local, "--user", USER, "--pass", PASSWORD, "CLIENT", "INFO")


def main():
    issue("ca", "-addext", "keyUsage=keyCertSign")
    checks = {check.__name__: check for check in (redis_cli, renewal, client_certificates, https_and_unix_socket)}
    for name in ("ioredis5", "ioredis6", "redis6", "redis-py8"):
        checks |= {f"{name} {mode}": partial(failover, name, mode) for mode in ("sentinel", "cluster")}
    chosen, failed = {name: check for name, check in checks.items() if all(word in name for word in WORDS)}, 0
    for name, check in chosen.items():
        try:
            check()
            print(f"ok      {name}", flush=True)
        except Exception:  # noqa: BLE001 - The other checks still run.
            failed += 1
            print(f"FAILED  {name}\n{traceback.format_exc()}", flush=True)
    print(f"{len(chosen) - failed} passed, {failed} failed")
    return failed > 0 or not chosen


sys.exit(main())
