"""Servers that tell what they were asked, and by whom; run in a pod's network.   echo.py NAME CERTIFICATE KEY

8080: HTTP and UDP. 8081: HTTP behind the PROXY protocol. 8443: HTTPS. 9000: gRPC.
"""

import collections
import concurrent.futures
import hashlib
import http.server
import json
import socket
import socketserver
import ssl
import sys
import threading
import time

import grpc

NAME = sys.argv[1]
SEEN = collections.Counter()


class Echo(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        if self.server.server_address[1] == 8081:
            head = self.rfile.read(28)
            assert head.startswith(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"), head
            self.client_address = socket.inet_ntoa(head[16:20]), 0
        super().handle()

    def body(self):
        if "transfer-encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        pieces = []
        while piece := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            pieces.append(piece)
        return b"".join(pieces)

    def head(self, status, **headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()

    def answer(self):
        body, last = self.body(), self.path.split("/")[-1]
        SEEN[self.path] += 1
        is_first = SEEN[self.path] == 1
        if self.headers["upgrade"]:
            self.head(101, Upgrade="websocket", Connection="Upgrade")
            self.close_connection = True
            while data := self.rfile.read1(65536):
                self.wfile.write(data)
        elif last == "gone" or last == "drop" and is_first:
            self.close_connection = True
        elif last == "endless":
            self.head(200, Transfer_Encoding="chunked")
            for n in range(10**6):
                self.wfile.write(b"10000\r\n" + n.to_bytes(4) * 16384 + b"\r\n")
        else:
            time.sleep(3 if last == "slow" else 0)
            status = 503 if last == "flaky" and is_first else 401 if last == "auth" and self.headers["cookie"] != "me" else 200
            told = json.dumps({"pod": NAME, "client": self.client_address[0], "port": self.client_address[1], "path": self.path,
                               "sum": hashlib.sha256(body).hexdigest(), "seen": dict(SEEN),
                               "headers": {name.lower(): ",".join(self.headers.get_all(name)) for name in self.headers}}).encode()
            self.head(status, Content_Length=len(told), X_User="ann")
            self.wfile.write(told if self.command != "HEAD" else b"")

    do_GET = do_HEAD = do_POST = do_PUT = answer


class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 512


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(*sys.argv[2:])
for port in (8080, 8081, 8443):
    server = Server(("", port), Echo)
    if port == 8443:
        server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()

chat = grpc.stream_stream_rpc_method_handler(lambda words, _: (NAME.encode() + word for word in words))
calls = grpc.server(concurrent.futures.ThreadPoolExecutor(4), [grpc.method_handlers_generic_handler("test.Echo", {"Chat": chat})])
calls.add_insecure_port("0.0.0.0:9000")
calls.start()

datagrams = socket.socket(type=socket.SOCK_DGRAM)
datagrams.bind(("", 8080))
print("ready", flush=True)
while True:
    _, client = datagrams.recvfrom(65536)
    datagrams.sendto(f"{NAME} {client[0]}".encode(), client)
