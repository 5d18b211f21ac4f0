"""A registry on the loopback address with one image, for those who know the password. Prints its port.

    python3 registry.py FOLDER USER:PASSWORD [PORT [CERTIFICATE KEY]]

With an empty USER:PASSWORD it is open to all. With a certificate it speaks only HTTPS. The repository `forged`
has the manifest's tag and nothing else. The repository `limited` is like Docker Hub: it names a manifest's digest in a
header, and answers 429 for manifests to the methods that the file FOLDER/limited lists.
"""

import base64
import hashlib
import json
import platform
import ssl
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
blobs = {"": b"{}"}


def part(media, content):
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    blobs[digest] = content
    return {"mediaType": f"application/vnd.docker.{media}", "size": len(content), "digest": digest}


layer = part("image.rootfs.diff.tar", subprocess.check_output(["tar", "-C", sys.argv[1], "-c", "bin"]))
config = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
          "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}, "config": {}}
blobs["1"] = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST, "layers": [layer],
                         "config": part("container.image.v1+json", json.dumps(config).encode())}).encode()
manifest = part("", blobs["1"])


class Registry(BaseHTTPRequestHandler):
    def handle(self):
        # Docker tries TLS first. With the containerd image store it tries HTTP only after an answer in HTTP.
        if self.rfile.peek(1)[:1].isalpha():
            super().handle()
        else:
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")

    def do_GET(self):
        if "/forged/" in self.path and not self.path.endswith("/1"):
            self.send_error(404)
            return
        known = not sys.argv[2] or self.headers["Authorization"] == f"Basic {base64.b64encode(sys.argv[2].encode()).decode()}"
        body = blobs[self.path.rsplit("/", 1)[1]] if known else b'{"errors": [{"code": "UNAUTHORIZED", "message": "who?"}]}'
        status, is_hub = 200 if known else 401, "/limited/manifests/" in self.path
        if is_hub and self.command in Path(sys.argv[1], "limited").read_text():
            status, body = 429, b'{"errors": [{"code": "TOOMANYREQUESTS", "message": "You have reached your pull rate limit"}]}'
        self.send_response(status)
        if is_hub and status == 200:
            self.send_header("Docker-Content-Digest", manifest["digest"])
        self.send_header("Docker-Distribution-API-Version", "registry/2.0")
        self.send_header("WWW-Authenticate", 'Basic realm="tests"')
        self.send_header("Content-Type", MANIFEST if status == 200 else "application/json")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[3]) if sys.argv[3:] else 0), Registry)
if sys.argv[4:]:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*sys.argv[4:])
    server.socket = tls.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
