"""The backends behind both gateways. They note every request, and answer as the request in progress prescribes."""

import contextlib
import socket
import ssl
import threading
import time
from dataclasses import dataclass

import pki
from case import Reply
from wire import encoded, head_bytes, pairs, read_body, read_head

# The endpoints of each Service. Nothing listens at `dead`, `secure` speaks TLS, and `dated` does with a certificate of version 1.
SERVICES = {name: [name] for name in ("echo", "other", "auth", "errors", "mirror", "secure", "dated", "dead")}
SERVICES |= {"pool": ["pool-0", "pool-1", "pool-2"], "empty": []}

arrivals = []
replies = {}


@dataclass
class Arrival:
    backend: str
    method: str
    target: str
    # By lower-case name; several values are joined by line feeds.
    headers: dict
    body: bytes = b""
    # On TLS: the server name, and the client certificate that the backend's CA has issued.
    sni: str | None = None
    certificate: bytes | None = None


def start(name, address):
    """Returns the port."""
    if name == "dead":
        return 9
    listener = socket.create_server((address, 0), backlog=256)
    context = tls_context(name) if name in ("secure", "dated") else None

    def accept():
        while True:
            threading.Thread(target=serve, args=(name, listener.accept()[0], context), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener.getsockname()[1]


def tls_context(backend):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pki.backend(backend))
    context.load_verify_locations(pki.file("backend-ca.crt"))
    context.verify_mode = ssl.CERT_OPTIONAL
    context.sni_callback = lambda connection, name, _: setattr(connection, "sni", name)
    return context


def serve(name, connection, context):
    with contextlib.suppress(OSError, EOFError, ValueError):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(connection, server_side=True) if context else connection as stream, stream.makefile("rb") as reader:
            while exchange(name, stream, reader):
                pass


def exchange(name, stream, reader):
    """Serves one request. Returns whether the connection stays open."""
    line, headers = read_head(reader)
    method, target, version = line.split(" ")
    arrival = Arrival(name, method, target, headers)
    if isinstance(stream, ssl.SSLSocket):
        arrival.sni, arrival.certificate = getattr(stream, "sni", None), stream.getpeercert(True)
    reply = replies.get(name) or replies.get(name.split("-")[0]) or Reply()
    if not getattr(reply, "early", False):
        if headers.get("expect", "").lower() == "100-continue":
            stream.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
        arrival.body = read_body(reader, headers)
    arrivals.append(arrival)
    reply = reply(arrival) if callable(reply) else reply
    time.sleep(reply.delay)
    stream.sendall(response(name, method, reply) if reply.raw is None else reply.raw)
    return reply.raw is None and not reply.early and version == "HTTP/1.1" and headers.get("connection") != "close"


def response(name, method, reply):
    body, headers = encoded(name if reply.body is None else reply.body), [("X-Backend", name), *pairs(reply.headers)]
    given = {key.lower() for key, _ in headers}
    if reply.status in (204, 304):
        body = b""
    else:
        headers += [pair for pair in (("Content-Type", "text/plain"), ("Content-Length", len(body))) if pair[0].lower() not in given]
    return head_bytes(f"HTTP/1.1 {reply.status} Reply", headers) + (b"" if method == "HEAD" else body)
