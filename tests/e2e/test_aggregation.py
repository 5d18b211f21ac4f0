"""Servers that extend the API of two nodes: an aggregated one that trusts only the front proxy's ConfigMap, and a conversion webhook.

With `serve DIRECTORY` this file is the first, and prints its port. With `convert DIRECTORY` it is the second, on port 8443.
The directory has tls.crt and tls.key, and for the first settings.json.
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
from testnet import ROOT, RUN, address, at, boot, create, get, kubectl, kubectl_said, started, testnet  # noqa: E402
from volumes import ready  # noqa: E402

SETTINGS = ("-n", "kube-system", "configmap", "extension-apiserver-authentication")


class Extension(BaseHTTPRequestHandler):
    def do_GET(self):
        """Serves one fish, which is named after the user who asks."""
        subject = dict(part[0] for part in self.connection.getpeercert()["subject"])
        if subject["commonName"] not in json.loads(self.server.settings["requestheader-allowed-names"]):
            return self.send_error(401)
        user = self.headers[json.loads(self.server.settings["requestheader-username-headers"])[0]]
        document = {
            "/apis/sea.example/v1": {"kind": "APIResourceList", "groupVersion": "sea.example/v1", "resources": [
                {"name": "fish", "kind": "Fish", "namespaced": False, "verbs": ["list"]}]},
            "/apis/sea.example/v1/fish": {"apiVersion": "sea.example/v1", "kind": "FishList", "items": [{"metadata": {"name": user}}]},
        }.get(self.path.partition("?")[0])
        self.reply(document)

    def do_POST(self):
        """Converts nets, whose length is in metres in v1 and in centimetres in v2."""
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        for net in request["objects"]:
            net["apiVersion"], old = request["desiredAPIVersion"], net["spec"]
            net["spec"] = {"centimetres": old["metres"] * 100} if "metres" in old else {"metres": old["centimetres"] // 100}
        self.reply(review | {"response": {"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": request["objects"]}})

    def reply(self, document):
        self.send_response(200 if document else 404)
        self.send_header("Content-Type", "application/json")
        body = json.dumps(document).encode()
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def serve(directory, aggregated):
    server, tls = ThreadingHTTPServer(("", 0 if aggregated else 8443), Extension), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "tls.crt", directory / "tls.key")
    if aggregated:
        server.settings = json.loads((directory / "settings.json").read_text())
        tls.load_verify_locations(cadata=server.settings["requestheader-client-ca-file"])
        tls.verify_mode = ssl.CERT_REQUIRED
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    print(server.server_port, flush=True)
    server.serve_forever()


def setUpModule():
    boot("--nodes", "2", "--bare")
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")


def certify(service):
    """Makes a directory with a Service's key and certificate; returns it and the `caBundle`."""
    directory = RUN / service
    directory.mkdir()
    sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={service}", "-keyout", directory / "tls.key", "-out",
       directory / "tls.crt", "-addext", f"subjectAltName=DNS:{service}.default.svc", "-addext", "basicConstraints=CA:FALSE")
    return directory, base64.b64encode((directory / "tls.crt").read_bytes()).decode()


def run_converter(directory):
    """Starts the webhook in a pod on n2, with this machine's Python."""
    paths = {"usr": "/usr", "lib": "/lib", "code": str(ROOT / "tests"), "keys": str(directory)}
    container = {"name": "c", "image": "web:1", "command": ["/usr/bin/python3", str(Path(__file__).resolve()), "convert", str(directory)],
                 "readinessProbe": {"tcpSocket": {"port": 8443}, "periodSeconds": 1},
                 "volumeMounts": [{"name": name, "mountPath": path, "readOnly": True} for name, path in paths.items()]}
    create(apiVersion="v1", kind="Pod", metadata={"name": "hook", "labels": {"app": "hook"}}, spec={
        "nodeSelector": {"kubernetes.io/hostname": "n2"}, "terminationGracePeriodSeconds": 1, "containers": [container],
        "volumes": [{"name": name, "hostPath": {"path": path, "type": "Directory"}} for name, path in paths.items()]})
    ready("hook")


def version(name, unit):
    spec = {"type": "object", "properties": {unit: {"type": "integer"}}}
    return {"name": name, "served": True, "storage": name == "v1", "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}}


class Conversion(unittest.TestCase):
    def test_every_node_converts_through_a_pod_behind_a_service(self):
        directory, bundle = certify("hook")
        run_converter(directory)
        kubectl("expose", "pod", "hook", "--port=443", "--target-port=8443")
        client = {"service": {"namespace": "default", "name": "hook", "path": "/convert"}, "caBundle": bundle}
        create(apiVersion="apiextensions.k8s.io/v1", kind="CustomResourceDefinition", metadata={"name": "nets.boat.example"}, spec={
            "group": "boat.example", "scope": "Cluster", "names": {"plural": "nets", "kind": "Net"},
            "versions": [version("v1", "metres"), version("v2", "centimetres")],
            "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": client}}})
        eventually("a write in v2", lambda: create(apiVersion="boat.example/v2", kind="Net", metadata={"name": "drift"}, spec={"centimetres": 300}))
        for node in ("n1", "n2"):
            self.assertEqual(eventually(f"v2 at {node}", lambda node=node: get(*at(node), "nets.v2.boat.example/drift")["spec"]), {"centimetres": 300})

        kubectl("delete", "pod", "hook")
        self.assertEqual(get("nets.v1.boat.example/drift")["spec"], {"metres": 3})
        self.assertIn("conversion webhook", kubectl_said("get", "nets.v2.boat.example/drift")[1])
        run_converter(directory)
        eventually("the new pod to convert", lambda: get("nets.v2.boat.example")["items"][0]["spec"] == {"centimetres": 300})


class Aggregation(unittest.TestCase):
    def test_every_node_proxies_to_an_extension_server_until_it_stops(self):
        directory, bundle = certify("sea")
        settings = get(*SETTINGS)["data"]
        # A node publishes them once it has the CA's key, which may be after it is Ready.
        self.assertEqual(eventually("the settings at n2", lambda: get(*at("n2"), *SETTINGS))["data"], settings)
        (directory / "settings.json").write_text(json.dumps(settings))
        server = started("n1", sys.executable, __file__, "serve", directory, stdout=subprocess.PIPE)
        self.addCleanup(server.communicate)
        self.addCleanup(server.kill)
        port = int(server.stdout.readline())
        create(apiVersion="v1", kind="Service", metadata={"name": "sea"}, spec={"ports": [{"port": 443}]})
        create(apiVersion="v1", kind="Endpoints", metadata={"name": "sea"}, subsets=[{"addresses": [{"ip": address()}], "ports": [{"port": port}]}])
        create(apiVersion="apiregistration.k8s.io/v1", kind="APIService", metadata={"name": "v1.sea.example"}, spec={
            "group": "sea.example", "version": "v1", "service": {"namespace": "default", "name": "sea"}, "groupPriorityMinimum": 100,
            "versionPriority": 10, "caBundle": bundle})
        self.addCleanup(kubectl, "delete", "apiservice", "v1.sea.example")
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
    if sys.argv[1:2] in (["serve"], ["convert"]):
        serve(Path(sys.argv[2]), aggregated=sys.argv[1] == "serve")
    else:
        unittest.main(verbosity=2)
