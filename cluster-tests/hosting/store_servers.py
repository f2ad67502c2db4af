"""Starts a real S3 server on loopback, with the bucket `quorate`, and passes requests to it with faults."""

import contextlib
import json
import os
import random
import socket
import subprocess
import threading
import time
import uuid
from functools import partial

from servers import Servers, until

PORT = 8333
KEY, SECRET = "test", "test-secret"
UNAVAILABLE = b"HTTP/1.1 503 Slow Down\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
CEPH_SETTINGS = """[global]
fsid = {fsid}
mon host = [v2:127.0.0.1:3300]
public addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
run dir = {folder}
log file = {folder}/$name.log
mon cluster log file = {folder}/cluster.log
crash dir = {folder}
mon data = {folder}/mon
mon data avail crit = 1
osd data = {folder}/osd
osd objectstore = memstore
memstore device bytes = 4000000000
osd crush chooseleaf type = 0
osd pool default size = 1
osd pool default pg num = 4
rgw data = {folder}
rgw frontends = beast endpoint=127.0.0.1:{port}
"""


def background(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def s3(method, path, body=None):
    words = ["curl", "-sf", "--noproxy", "*", "-X", method, "--aws-sigv4", "aws:amz:us-east-1:s3"]
    words += ["-u", f"{KEY}:{SECRET}", "-H", "x-amz-content-sha256:UNSIGNED-PAYLOAD"]
    words += [f"http://127.0.0.1:{PORT}/quorate{path}"]
    words += ["-H", "content-type:application/octet-stream", "--data-binary", "@-"] if body else []
    done = subprocess.run(words, input=body, capture_output=True, check=False)
    return None if done.returncode else done.stdout


def seaweedfs(folder, start):
    user = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [user]}))
    flags = "-dir=. -ip=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=50"
    flags += f" -volume.minFreeSpace=0 -s3 -s3.port={PORT} -s3.config=s3.json"
    start(os.environ.get("WEED", "weed"), "server", *flags.split())


def minio(folder, start):
    os.environ.update(MINIO_ROOT_USER=KEY, MINIO_ROOT_PASSWORD=SECRET, MINIO_BROWSER="off", MINIO_UPDATE="off")
    start("minio", "server", "--address", f"127.0.0.1:{PORT}", "--certs-dir", str(folder / "certs"), "minio")


def ceph(folder, start):
    """One monitor, one OSD in memory, and the gateway."""
    fsid, osd = str(uuid.uuid4()), str(uuid.uuid4())
    (folder / "osd").mkdir()
    (folder / "ceph.conf").write_text(CEPH_SETTINGS.format(fsid=fsid, folder=folder, port=PORT))
    os.environ["CEPH_CONF"] = str(folder / "ceph.conf")

    def run(line):
        subprocess.run(line.split(), cwd=folder, check=True, capture_output=True, timeout=180)

    run(f"monmaptool --create --addv a [v2:127.0.0.1:3300] --fsid {fsid} monmap")
    run("ceph-mon --mkfs -i a --monmap monmap")
    start("ceph-mon", "-f", "-i", "a")
    run(f"ceph osd new {osd}")
    run(f"ceph-osd -i 0 --mkfs --osd-uuid {osd}")
    start("ceph-osd", "-f", "-i", "0")
    run(f"radosgw-admin user create --uid test --display-name test --access-key {KEY} --secret {SECRET}")
    start("radosgw", "-f")


SERVERS = {"s3": seaweedfs, "minio": minio, "ceph": ceph}


@contextlib.contextmanager
def serve(kind):
    with Servers() as servers:
        SERVERS[kind](servers.folder, partial(servers.start, cwd=servers.folder))
        until("the bucket", lambda: s3("PUT", "") is not None, 120, pause=0.1)
        until("an object", lambda: s3("PUT", "/ready", b"1") is not None, pause=0.1)
        yield


class Proxy:
    """Passes TCP to the server. `fault` is None, "down", "slow", "mute", which drops the replies, or "flaky", with
    which a fifth of the requests get 503, are dropped, or lose their reply."""

    def __init__(self):
        self.fault = None
        self.listener = socket.create_server(("127.0.0.1", 0))
        background(self.accept)

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            server = socket.create_connection(("127.0.0.1", PORT))
            link = {"mishap": None}
            background(self.copy, client, server, link, False)
            background(self.copy, server, client, link, True)

    def copy(self, source, target, link, is_reply):
        with source, contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(1 << 16)) and self.fault != "down":
                is_request = not is_reply and data.startswith((b"GET /", b"PUT /", b"DELETE /"))
                if is_request and self.fault == "flaky" and random.random() < 0.2:
                    link["mishap"] = random.choice(["refused", "dropped", "mute"])
                    if link["mishap"] == "refused":
                        source.sendall(UNAVAILABLE)
                if is_reply and self.fault == "slow":
                    time.sleep(6)
                is_mute = "mute" in (self.fault, link["mishap"])
                if not (is_mute if is_reply else link["mishap"] in ("refused", "dropped")):
                    target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)
