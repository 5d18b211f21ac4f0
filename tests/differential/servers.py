"""One keep-alive connection to either API server."""

import http.client
import json
import random
import ssl
import string
import sys
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from api import Administrator

# Stands in requests and answers for a word that is new with each connection, so that runs do not meet each other's objects.
RUN = "zzrun"


@dataclass
class Response:
    code: int
    body: object
    warnings: list

    def at(self, *path, default=None):
        """The value at a path in the body."""
        value = self.body
        try:
            for step in path:
                value = value[step]
        except (KeyError, IndexError, TypeError):
            return default
        return value


class Server:
    def __init__(self, host, port, context, headers):
        self.connection = http.client.HTTPSConnection(host, port, context=context, timeout=30)
        self.headers = {"User-Agent": "client", "Accept": "application/json", "Content-Type": "application/json"} | headers
        self.run = "zz" + "".join(random.choices(string.ascii_lowercase, k=3))

    def ask(self, method, path, body=None, headers=None):
        """Sends bytes as they are, and any other body as JSON. A broken connection gives the code 0."""
        if body is not None:
            body = (body if isinstance(body, bytes) else json.dumps(body, separators=(",", ":")).encode()).replace(RUN.encode(), self.run.encode())
        try:
            response = self.send(method, path.replace(RUN, self.run), body, self.headers | (headers or {}))
            text = response.read().decode(errors="replace").replace(self.run, RUN)
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            return Response(0, repr(error), [])
        warnings = [value.replace(self.run, RUN) for value in response.headers.get_all("Warning", [])]
        try:
            decoded = json.loads(text)
        except ValueError:
            decoded = text
        return Response(response.status, decoded, warnings)

    def send(self, *request):
        """Sends once more if the server had closed the idle connection, as HTTP/1.1 allows it to."""
        try:
            self.connection.request(*request)
            return self.connection.getresponse()
        except (ConnectionError, ssl.SSLEOFError):
            self.connection.close()
            self.connection.request(*request)
            return self.connection.getresponse()


def skein():
    """The first node of the testnet."""
    administrator = Administrator()
    return Server(administrator.host, administrator.port, administrator.context(), {})


def upstream(directory):
    """The kube-apiserver that `testnet/upstream up` started in a directory."""
    config = json.loads((Path(directory) / "kubeconfig").read_text())
    host, port = config["clusters"][0]["cluster"]["server"].removeprefix("https://").split(":")
    context = ssl.create_default_context(cafile=Path(directory) / "certs/apiserver.crt")
    return Server(host, int(port), context, {"Authorization": f"Bearer {config['users'][0]['user']['token']}"})
