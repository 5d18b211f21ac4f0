"""An S3 server: SeaweedFS from conda-forge, with its telemetry off.

As a program it serves HTTPS, prints its settings as a line of JSON, and stops at the end of its input.
"""

import contextlib
import json
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from commands import eventually, sh

sys.path.append(str(Path(__file__).resolve().parents[1] / "clients"))
import installed

PACKAGES = Path(__file__).with_name("seaweedfs.txt")
PARTS = ("master", "volume", "filer", "s3")
PORTS = [f"{part}.{port}" for part in PARTS for port in ("port", "port.grpc")]


class Server:
    """Serves S3 on `address`, and all else on loopback. `prefix` is a command that enters a network namespace, like nsenter."""

    access_key, secret_key = "skein", "not/a+secret"

    def __init__(self, address="127.0.0.1", tls=False, prefix=()):
        installed.install(installed.conda, PACKAGES)
        self.address, self.prefix, self.process = address, prefix, None
        self.scratch = tempfile.TemporaryDirectory(prefix="skein-s3-")
        self.directory = Path(self.scratch.name)
        self.env = {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}
        with contextlib.ExitStack() as held:
            self.ports = {name: held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for name in PORTS}
        self.endpoint = f"{'https' if tls else 'http'}://{address}:{self.ports['s3.port']}"
        credentials = [{"accessKey": self.access_key, "secretKey": self.secret_key}]
        identity = {"name": "skein", "credentials": credentials, "actions": ["Admin"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        self.ca_file = self.directory / "cert.pem" if tls else None
        if tls:
            sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=s3", "-addext", f"subjectAltName=IP:{address}",
               "-addext", "basicConstraints=CA:FALSE", "-keyout", self.directory / "key.pem", "-out", self.ca_file)

    def url(self, path):
        """Returns the address of BUCKET/PREFIX as restic writes it."""
        return f"s3:{self.endpoint}/{path}"

    def start(self):
        flags = self.ports | {
            "dir": self.directory, "ip": "127.0.0.1", "ip.bind": "127.0.0.1", "master.telemetry": "false", "master.peers": "none",
            "master.volumeSizeLimitMB": 256, "volume.max": 100, "filer.localSocket": self.directory / "filer.sock", "s3": "true",
            "s3.ip.bind": self.address, "s3.config": "s3.json", "s3.port.iceberg": 0, "s3.localSocket": self.directory / "s3.sock",
        }
        if self.ca_file:
            flags |= {"s3.cert.file": self.ca_file, "s3.key.file": self.directory / "key.pem"}
        weed = installed.place(PACKAGES) / "env/bin/weed"
        with open(self.directory / "log", "a") as log:
            self.process = subprocess.Popen([*self.prefix, weed, "server", *(f"-{name}={value}" for name, value in flags.items())],
                                            cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        trust = ("--cacert", self.ca_file) if self.ca_file else ()
        try:
            eventually("SeaweedFS to answer", lambda: sh(*self.prefix, "curl", "-sSim2", "--noproxy", "*", *trust, self.endpoint), 90)
        except AssertionError as error:
            self.stop()
            raise AssertionError((self.directory / "log").read_text()[-2000:]) from error

    def stop(self):
        self.process.kill()
        self.process.wait()
        # No flag moves these.
        for part in PARTS:
            Path(f"/tmp/seaweedfs-{part}-grpc-{self.ports[part + '.port.grpc']}.sock").unlink(missing_ok=True)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()
        self.scratch.cleanup()


if __name__ == "__main__":
    with Server(tls=True) as server:
        print(json.dumps(server.env | {"url": server.url(""), "ca": str(server.ca_file)}), flush=True)
        sys.stdin.read()
