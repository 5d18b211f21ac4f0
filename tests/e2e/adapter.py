"""An adapter of metrics, on a host of the testnet. As real ones it has the API review who asks, and whether they may. Prints its port.

    python3 adapter.py FOLDER      with tls.crt and tls.key, and for each metric a file with its value
"""

import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, quote, urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from api import Api  # noqa: E402

FOLDER = Path(sys.argv[1])


class Adapter(BaseHTTPRequestHandler):
    def do_GET(self):
        url, api = urlsplit(self.path), Api()
        _, _, group, _, _, namespace, *about, metric = url.path.split("/")
        token = self.headers["Authorization"].removeprefix("Bearer ")
        user = api.ask("POST", "/apis/authentication.k8s.io/v1/tokenreviews", {"spec": {"token": token}})["status"]["user"]
        wish = {"user": user["username"], "resourceAttributes": {"verb": "list", "group": group, "resource": metric, "namespace": namespace}}
        if not api.ask("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": wish})["status"]["allowed"]:
            return self.send_error(403)
        names = about[1:] or [""]
        if about == ["pods", "*"]:
            selector = quote(parse_qs(url.query)["labelSelector"][0])
            names = [pod["metadata"]["name"] for pod in api.ask("GET", f"/api/v1/namespaces/{namespace}/pods?labelSelector={selector}")["items"]]
        body = json.dumps({"items": [{"describedObject": {"name": name}, "value": (FOLDER / metric).read_text()} for name in names]})
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


server, tls = ThreadingHTTPServer(("", 0), Adapter), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(FOLDER / "tls.crt", FOLDER / "tls.key")
server.socket = tls.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
