"""Fast clients of a node's Kubernetes API."""

import http.client
import json
import os
import tempfile

from endpoint import Endpoint
from testnet import RUN


class Administrator(Endpoint):
    """Where a node's API is, and what proves to it that the administrator asks. Takes kubectl a moment."""

    def __init__(self, node="n1"):
        super().__init__(RUN / "bin/kubectl", RUN / node / "data/kubeconfig", node)
        # The certificate and its key. Several may write them at once, and others read them meanwhile.
        self.pem = RUN / node / "administrator.pem"
        with tempfile.NamedTemporaryFile("wb", dir=RUN / node, delete=False) as file:
            file.write(self.credentials)
        os.replace(file.name, self.pem)


class Api:
    """One connection to the Kubernetes API of a node."""

    def __init__(self, node="n1", administrator=None):
        asks = administrator or Administrator(node)
        self.connection = http.client.HTTPSConnection(asks.host, asks.port, context=asks.context(), timeout=60)

    def ask(self, method, path, body=None):
        data = json.dumps(body) if body is not None else None
        self.connection.request(method, path, data, {"Content-Type": "application/json"})
        answer = self.connection.getresponse()
        text = answer.read()
        assert answer.status < 300, (method, path, answer.status, text)
        return json.loads(text)

    def stream(self, path):
        """Opens a watch; yields its events."""
        self.connection.request("GET", path)
        answer = self.connection.getresponse()
        assert answer.status == 200, answer.read()
        while line := answer.readline():
            yield json.loads(line)
