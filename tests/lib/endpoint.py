"""Reads from a node's API without starting kubectl, which costs many times the CPU time of the request."""

import argparse
import base64
import functools
import http.client
import json
import socket
import ssl
import tempfile
from urllib.parse import urlencode, urlsplit

from commands import sh

# The API groups that tests poll.
GROUPS = ("/api/v1", "/apis/apps/v1", "/apis/batch/v1", "/apis/coordination.k8s.io/v1", "/apis/discovery.k8s.io/v1")
TIMEOUT = 10

GET = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
GET.add_argument("words", nargs="*")
GET.add_argument("--context", default="")
GET.add_argument("-n", "--namespace", default="default")
GET.add_argument("-A", "--all-namespaces", action="store_true")
GET.add_argument("-l", "--selector", default="")
GET.add_argument("--field-selector", default="")


class Endpoint:
    """The server and the credentials of a kubeconfig's context."""

    def __init__(self, kubectl, kubeconfig, context):
        config = json.loads(sh(kubectl, "--kubeconfig", kubeconfig, "config", "view", "--raw", "--minify", "--context", context, "-o", "json"))
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        server = urlsplit(cluster["server"])
        self.host, self.port = server.hostname, server.port
        self.server_name = cluster.get("tls-server-name", self.host)
        self.authority = base64.b64decode(cluster["certificate-authority-data"]).decode()
        self.credentials = base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"])
        self.context = functools.cache(self.new_context)

    def new_context(self, *protocols):
        """Returns a TLS context that offers these protocols."""
        context = ssl.create_default_context(cadata=self.authority)
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(self.credentials)
            context.load_cert_chain(file.name)
        if protocols:
            context.set_alpn_protocols(protocols)
        return context

    def read(self, path):
        """Returns the object at a path. Each call connects again, since tests cut links and kill agents."""
        connection = http.client.HTTPConnection(self.host, self.port)
        with socket.create_connection((self.host, self.port), TIMEOUT) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self.context().wrap_socket(plain, server_hostname=self.server_name) as connection.sock:
                connection.request("GET", path)
                answer = connection.getresponse()
                text = answer.read().decode()
        if answer.status not in (200, 404):
            raise http.client.HTTPException(text)
        assert answer.status == 200, text
        return json.loads(text)

    @functools.cached_property
    def resources(self):
        """The resources of GROUPS with their group, by each name that kubectl accepts."""
        return {name: (group, it) for group in GROUPS for it in self.read(group)["resources"] if "/" not in it["name"]
                for name in (it["name"], it["kind"].lower(), *it.get("shortNames", []))}


@functools.cache
def endpoint_of(kubectl, kubeconfig, context, _contents):
    return Endpoint(kubectl, kubeconfig, context)


def get(kubectl, kubeconfig, arguments):
    """Answers as `kubectl get -o json` does. Returns None if kubectl is needed: for other flags and kinds, or for its retries."""
    asked, unknown = GET.parse_known_intermixed_args([str(argument) for argument in arguments])
    if unknown or len(asked.words) not in (1, 2):
        return None
    kind, *name = asked.words
    try:
        endpoint = endpoint_of(kubectl, kubeconfig, asked.context, kubeconfig.read_bytes())
        if kind.lower() not in endpoint.resources:
            return None
        group, resource = endpoint.resources[kind.lower()]
        scope = ["namespaces", asked.namespace] if resource["namespaced"] and not asked.all_namespaces else []
        query = "" if name else "?" + urlencode({"labelSelector": asked.selector, "fieldSelector": asked.field_selector})
        found = endpoint.read("/".join([group, *scope, resource["name"], *name]) + query)
    except (OSError, http.client.HTTPException):
        return None
    for item in [found] if name else found["items"]:
        item.update(apiVersion=found["apiVersion"], kind=resource["kind"])
        item["metadata"].pop("managedFields", None)
    return found if name else {"apiVersion": "v1", "kind": "List", "items": found["items"]}
