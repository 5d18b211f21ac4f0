"""API aggregation on two nodes, with an extension server that trusts only the front proxy's ConfigMap.

With `serve DIRECTORY` this file is that server. The directory has tls.crt, tls.key and settings.json. It prints its port.
"""

import base64
import json
import ssl
import subprocess
import sys
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh  # noqa: E402
from testnet import RUN, address, at, boot, create, get, kubectl, kubectl_said, started  # noqa: E402

SETTINGS = ("-n", "kube-system", "configmap", "extension-apiserver-authentication")


class Extension(BaseHTTPRequestHandler):
    """Serves one fish, which is named after the user who asks."""

    def do_GET(self):
        subject = dict(part[0] for part in self.connection.getpeercert()["subject"])
        if subject["commonName"] not in json.loads(self.server.settings["requestheader-allowed-names"]):
            return self.send_error(401)
        user = self.headers[json.loads(self.server.settings["requestheader-username-headers"])[0]]
        document = {
            "/apis/sea.example/v1": {"kind": "APIResourceList", "groupVersion": "sea.example/v1", "resources": [
                {"name": "fish", "kind": "Fish", "namespaced": False, "verbs": ["list"]}]},
            "/apis/sea.example/v1/fish": {"apiVersion": "sea.example/v1", "kind": "FishList", "items": [{"metadata": {"name": user}}]},
        }.get(self.path.partition("?")[0])
        self.send_response(200 if document else 404)
        self.send_header("Content-Type", "application/json")
        body = json.dumps(document).encode()
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def serve(directory):
    server, tls = ThreadingHTTPServer(("", 0), Extension), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.settings = json.loads((directory / "settings.json").read_text())
    tls.load_cert_chain(directory / "tls.crt", directory / "tls.key")
    tls.load_verify_locations(cadata=server.settings["requestheader-client-ca-file"])
    tls.verify_mode = ssl.CERT_REQUIRED
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    print(server.server_port, flush=True)
    server.serve_forever()


def setUpModule():
    boot("--nodes", "2", "--bare", "--no-docker")


class Aggregation(unittest.TestCase):
    def test_every_node_proxies_to_an_extension_server_until_it_stops(self):
        directory = RUN / "extension"
        directory.mkdir()
        sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=sea", "-keyout", directory / "tls.key", "-out",
           directory / "tls.crt", "-addext", "subjectAltName=DNS:sea.default.svc", "-addext", "basicConstraints=CA:FALSE")
        settings = get(*SETTINGS)["data"]
        self.assertEqual(get(*at("n2"), *SETTINGS)["data"], settings)
        (directory / "settings.json").write_text(json.dumps(settings))
        server = started("n1", sys.executable, __file__, "serve", directory, stdout=subprocess.PIPE)
        self.addCleanup(server.communicate)
        self.addCleanup(server.kill)
        port = int(server.stdout.readline())
        create(apiVersion="v1", kind="Service", metadata={"name": "sea"}, spec={"ports": [{"port": 443}]})
        create(apiVersion="v1", kind="Endpoints", metadata={"name": "sea"}, subsets=[{"addresses": [{"ip": address()}], "ports": [{"port": port}]}])
        create(apiVersion="apiregistration.k8s.io/v1", kind="APIService", metadata={"name": "v1.sea.example"}, spec={
            "group": "sea.example", "version": "v1", "service": {"namespace": "default", "name": "sea"}, "groupPriorityMinimum": 100,
            "versionPriority": 10, "caBundle": base64.b64encode((directory / "tls.crt").read_bytes()).decode()})
        kubectl("wait", "--for=condition=Available", "apiservices", "--all")

        self.assertIn("Forbidden", kubectl_said("--as=jane", "get", "fish")[1])
        kubectl("create", "clusterrole", "fish", "--verb=list", "--resource=fish.sea.example")
        kubectl("create", "clusterrolebinding", "fish", "--clusterrole=fish", "--user=jane")
        for node in ("n1", "n2"):
            eventually(f"jane's fish on {node}", lambda node=node: get(*at(node), "--as=jane", "fish")["items"][0]["metadata"]["name"] == "jane")

        server.kill()
        kubectl("wait", "--for=condition=Available=False", "apiservice", "v1.sea.example")
        self.assertEqual(get("apiservice", "v1.sea.example")["status"]["conditions"][0]["reason"], "FailedDiscoveryCheck")


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        serve(Path(sys.argv[2]))
    else:
        unittest.main(verbosity=2)
