"""Debian's docker-registry on the testnet's switch, behind fronts that add what a public registry does."""

import base64
import hashlib
import io
import json
import platform
import socket
import ssl
import subprocess
import tarfile
import threading
import unittest
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

from commands import eventually, sh
from testnet import ROOT, RUN, function

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
OCI = "application/vnd.oci.image"
PAGE_TAGS = 2


class Registry:
    def __init__(self):
        function("install", "docker-registry", "docker-registry")
        self.host, directory = f"10.200.{function('subnet')}.253", RUN / "registry"
        with socket.create_server((self.host, 0)) as free:
            self.address = f"{self.host}:{free.getsockname()[1]}"
        sh(ROOT / "testnet/sample/build", "1", directory / "web")
        self.layer = io.BytesIO()
        with tarfile.open(fileobj=self.layer, mode="w") as archive:
            archive.add(directory / "web/bin/busybox", "busybox")
        storage = {"filesystem": {"rootdirectory": str(directory / "data")}, "delete": {"enabled": True}}
        (directory / "config.yml").write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": self.address}}))
        with (directory / "log").open("w") as log:
            server = subprocess.Popen(["docker-registry", "serve", directory / "config.yml"], stdout=log, stderr=log)
        unittest.addModuleCleanup(server.wait)
        unittest.addModuleCleanup(server.kill)
        eventually("the registry", lambda: self.send("GET", "/v2/"), despite=(OSError,))

    def send(self, method, path, body=None, headers=()):
        connection = HTTPConnection(self.address, timeout=30)
        try:
            connection.request(method, path, body, dict(headers))
            response = connection.getresponse()
            return response.status, response.headers, response.read()
        finally:
            connection.close()

    def tls(self):
        """Returns a server context with a self-signed certificate for the registry's host, which is in `tls.crt`."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=registry", "-addext", "basicConstraints=CA:FALSE",
           "-addext", f"subjectAltName=IP:{self.host}", "-keyout", RUN / "tls.key", "-out", RUN / "tls.crt")
        context.load_cert_chain(RUN / "tls.crt", RUN / "tls.key")
        return context

    def put(self, repository, kind, content, tag=None):
        """Uploads a blob, a manifest or an index, and returns its descriptor."""
        media, path = f"{OCI}.{kind}.v1" + (".tar" if kind == "layer" else "+json"), f"/v2/{repository}"
        is_blob = kind in ("layer", "config")
        if not is_blob:
            content = json.dumps({"schemaVersion": 2, "mediaType": media, **content}).encode()
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        if is_blob:
            path = self.send("POST", f"{path}/blobs/uploads/")[1]["Location"] + f"&digest={digest}"
        else:
            path += f"/manifests/{tag or digest}"
        status, _, body = self.send("PUT", path, content, {"Content-Type": media})
        assert status == 201, body
        return {"mediaType": media, "digest": digest, "size": len(content)}

    def publish(self, name, says, crashes=False, year=1970, architectures=("s390x", ARCHITECTURE)):
        """Publishes an index of images that print `says`, and returns its digest. The same arguments give the same digest."""
        (repository, tag), manifests = name.split(":"), []
        layer = self.put(repository, "layer", self.layer.getvalue())
        command = ["/busybox", "sh", "-c", f"echo {says}; " + ("exit 1" if crashes else "exec /busybox sleep 9999")]
        for architecture in architectures:
            target = {"os": "linux", "architecture": architecture}
            config = {**target, "created": f"{year}-01-01T00:00:00Z", "config": {"Cmd": command, "Labels": {"of": repository}},
                      "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
            manifest = {"config": self.put(repository, "config", json.dumps(config).encode()), "layers": [layer]}
            manifests.append({**self.put(repository, "manifest", manifest), "platform": target})
        return self.put(repository, "index", {"manifests": manifests}, tag)["digest"]


class Front(ThreadingHTTPServer):
    """Paginates tags, records the agents' requests, and asks for a token if it has a `login` or `is_anonymous`.

    With `redirect` it sends every request on to that front instead.
    """

    def __init__(self, registry, login=None, tls=None, is_anonymous=False, redirect=None):
        super().__init__((registry.host, 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.registry, self.login, self.address = registry, login, f"{registry.host}:{self.server_port}"
        self.origin = f"{'https' if tls else 'http'}://{self.address}"
        self.asked, self.retry_after, self.is_down = [], None, False
        self.is_anonymous, self.redirect, self.authorizations = is_anonymous, redirect, set()
        # While it is clear, the agents get no answer.
        self.answers = threading.Event()
        self.answers.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()
        unittest.addModuleCleanup(self.server_close)
        unittest.addModuleCleanup(self.shutdown)


class Handler(BaseHTTPRequestHandler):
    def handle(self):
        if self.server.is_down:
            return
        if self.rfile.peek(1)[:1].isalpha():
            super().handle()
        else:
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")

    def answer(self):
        front, url, authorization = self.server, urlsplit(self.path), self.headers["Authorization"]
        is_agent = self.headers["User-Agent"].startswith("skein/")
        if is_agent and authorization:
            front.authorizations.add(authorization)
        if front.redirect:
            return 307, {"Location": front.redirect.origin + self.path}, b""
        if url.path == "/token":
            is_known = front.is_anonymous or authorization == f"Basic {base64.b64encode(front.login.encode()).decode()}"
            return (200, {}, b'{"token": "granted"}') if is_known else (401, {}, b"")
        if (front.login or front.is_anonymous) and authorization != "Bearer granted":
            return 401, {"WWW-Authenticate": f'Bearer realm="{front.origin}/token",service="tests"'}, b""
        if is_agent and url.path != "/v2/":
            front.asked.append((self.client_address[0], self.command, url.path))
            front.answers.wait()
        if front.retry_after:
            return 429, {"Retry-After": front.retry_after}, b""
        accept = {"Accept": ", ".join(self.headers.get_all("Accept", []))}
        status, headers, body = front.registry.send(self.command, url.path, headers=accept)
        if status != 200 or not url.path.endswith("/tags/list"):
            return status, headers, body
        rest = sorted(tag for tag in json.loads(body)["tags"] if [tag] > parse_qs(url.query).get("last", []))
        link = {"Link": f'<{url.path}?last={rest[PAGE_TAGS - 1]}>; rel="next"'} if rest[PAGE_TAGS:] else {}
        return 200, link, json.dumps({"tags": rest[:PAGE_TAGS]}).encode()

    def do_GET(self):
        status, headers, body = self.answer()
        self.send_response_only(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_HEAD = do_GET
