"""A registry on this machine's address on the testnet's switch, with busybox images for one or several architectures."""

import gzip
import hashlib
import io
import json
import tarfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from testnet import function

OCI = "application/vnd.oci.image"
APPLETS = "sh cat dd echo httpd mkdir rm sha256sum sleep test timeout touch uname wget".split()


class Registry(ThreadingHTTPServer):
    def __init__(self):
        super().__init__((f"10.200.{function('subnet')}.253", 0), Handler)
        # Media types and contents, by digest and by tag.
        self.blobs = {"": ("application/json", b"{}")}
        threading.Thread(target=self.serve_forever, daemon=True).start()
        unittest.addModuleCleanup(self.shutdown)

    def publish(self, tag, programs, listed=True):
        """Publishes busybox, given as its path by architecture, with or without a manifest list. Returns the image's name."""
        manifests = [self.add_image(tag, architecture, program) for architecture, program in programs.items()]
        top = self.add_document(f"{OCI}.index.v1+json", manifests=manifests) if listed else manifests[0]
        self.blobs[tag] = self.blobs[top["digest"]]
        return f"{self.server_address[0]}:{self.server_port}/busybox:{tag}"

    def add_image(self, tag, architecture, program):
        files, platform = layer_of(program), {"os": "linux", "architecture": architecture}
        # The label keeps Docker from taking two tags for one image.
        config = {**platform, "config": {"Env": ["PATH=/bin"], "Labels": {"tag": tag}}, "rootfs": {"type": "layers", "diff_ids": [digest(files)]}}
        manifest = self.add_document(f"{OCI}.manifest.v1+json", config=self.add(f"{OCI}.config.v1+json", json.dumps(config).encode()),
                                     layers=[self.add(f"{OCI}.layer.v1.tar+gzip", gzip.compress(files, 1, mtime=0))])
        return {**manifest, "platform": platform}

    def add_document(self, media_type, **fields):
        return self.add(media_type, json.dumps({"schemaVersion": 2, "mediaType": media_type, **fields}).encode())

    def add(self, media_type, content):
        self.blobs[digest(content)] = media_type, content
        return {"mediaType": media_type, "size": len(content), "digest": digest(content)}


class Handler(BaseHTTPRequestHandler):
    def handle(self):
        if self.rfile.peek(1)[:1].isalpha():
            super().handle()
        else:
            # Docker tries TLS first, and falls back to HTTP after this answer.
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")

    def do_GET(self):
        if not (blob := self.server.blobs.get(self.path.rsplit("/", 1)[1])):
            return self.send_error(404)
        self.send_response(200)
        self.send_header("Content-Type", blob[0])
        self.send_header("Content-Length", len(blob[1]))
        self.send_header("Docker-Content-Digest", digest(blob[1]))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(blob[1])

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


def digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def layer_of(busybox):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:
        tar.add(busybox, "bin/busybox")
        for applet in APPLETS:
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
    return archive.getvalue()
