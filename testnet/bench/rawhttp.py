"""An HTTP/1.1 client that costs a fraction of http.client: requests are encoded ahead, and one thread serves all connections."""

import contextlib
import json
import re
import select
import socket
import ssl
import time
from dataclasses import dataclass
from pathlib import Path

TIMEOUT = 60
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


@dataclass
class Timings:
    """The seconds that a run took: in all, of the client's CPU, and for each request."""

    total: float
    cpu: float
    each: list[float]


@dataclass
class Endpoint:
    """An HTTPS server, and the header lines that every request to it carries."""

    address: tuple[str, int]
    context: ssl.SSLContext
    headers: str = ""

    def encode(self, method: str, path: str, body: dict | None = None, content_type: str = "application/json") -> bytes:
        text = json.dumps(body) if body else ""
        return (f"{method} {path} HTTP/1.1\r\nHost: {self.address[0]}\r\nUser-Agent: bench\r\n{self.headers}"
                f"Content-Type: {content_type}\r\nContent-Length: {len(text)}\r\n\r\n{text}").encode()

    def connect(self) -> ssl.SSLSocket:
        plain = socket.create_connection(self.address, TIMEOUT)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.context.wrap_socket(plain, server_hostname=self.address[0])

    def run(self, requests: list[bytes], clients: int = 1) -> Timings:
        """Sends the requests over `clients` connections, each of which waits for its answer. Handshakes are not timed."""
        with contextlib.ExitStack() as stack:
            ready = [stack.enter_context(self.connect()) for _ in range(clients)]
            for connection in ready:
                # Reads past the TLS session tickets, which select would take for an answer.
                connection.sendall(self.encode("GET", "/version"))
                read_answer(connection)
            waiting, sent_at, each = iter(requests), {}, []
            began, cpu = time.perf_counter(), time.process_time()
            while True:
                for connection in ready:
                    if connection in sent_at:
                        read_answer(connection)
                        each.append(time.perf_counter() - sent_at.pop(connection))
                    if request := next(waiting, None):
                        sent_at[connection] = time.perf_counter()
                        connection.sendall(request)
                if not sent_at:
                    return Timings(time.perf_counter() - began, time.process_time() - cpu, each)
                ready = select.select(list(sent_at), [], [], TIMEOUT)[0]
                assert ready, f"no answer within {TIMEOUT} s"


def upstream_endpoint(directory: Path) -> Endpoint:
    """Returns the API server that testnet/upstream runs in a directory."""
    config = json.loads((directory / "kubeconfig").read_text())
    host, port = config["clusters"][0]["cluster"]["server"].removeprefix("https://").split(":")
    context = ssl.create_default_context(cafile=directory / "certs/apiserver.crt")
    return Endpoint((host, int(port)), context, f"Authorization: Bearer {config['users'][0]['user']['token']}\r\n")


def read_answer(connection: ssl.SSLSocket) -> bytes:
    """Reads one successful answer in JSON. A chunked body keeps its framing."""
    data = b""
    while more := connection.recv(65536):
        data += more
        head, separator, body = data.partition(b"\r\n\r\n")
        length = CONTENT_LENGTH.search(head)
        if separator and (len(body) >= int(length[1]) if length else body.endswith(b"\r\n0\r\n\r\n")):
            assert head.startswith(b"HTTP/1.1 2"), data
            return body
    raise ConnectionError("the server closed the connection")
