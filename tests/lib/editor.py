"""A user who has the role `edit` in one namespace, and that namespace's grants."""

import contextlib
import http.client
import json
import socket
import ssl

from commands import eventually, said, sh
from testnet import KUBECTL, RUN, get, kubectl
from traffic import apply, listed

GRANT_ANNOTATIONS = ("skein.dev/grants", "skein.dev/recorded-grants")
TESTNET_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TESTNET_TLS.check_hostname, TESTNET_TLS.verify_mode = False, ssl.CERT_NONE


@contextlib.contextmanager
def connection(address, port, name=None, tls=True, timeout=20):
    """Yields an HTTP connection that accepts any certificate."""
    with contextlib.closing(http.client.HTTPConnection(name or f"{address}:{port}")) as opened:
        opened.auto_open = False
        opened.sock = socket.create_connection((address, port), timeout)
        opened.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            opened.sock = TESTNET_TLS.wrap_socket(opened.sock, server_hostname=name)
        yield opened


def grants(namespace):
    """Returns those that an administrator has given, and those that the leader has recorded."""
    annotations = get("namespace", namespace)["metadata"].get("annotations", {})
    return {grant for key in GRANT_ANNOTATIONS for grant in annotations.get(key, "").replace(",", " ").split()}


def placed(namespace, *manifests):
    return [it | {"metadata": it["metadata"] | {"namespace": namespace}} for it in manifests]


class Editor:
    """Creates the namespace and a ServiceAccount that has the ClusterRole `role` in it."""

    def __init__(self, namespace, level="baseline", role="edit"):
        self.namespace, self.kubeconfig = namespace, RUN / f"{namespace}.kubeconfig"
        account = {"name": "editor", "namespace": namespace}
        apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": {"pod-security.kubernetes.io/enforce": level}}},
              {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account},
              {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": account,
               "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
               "subjects": [{"kind": "ServiceAccount", **account}]})
        self.log_in()

    def log_in(self):
        self.token = eventually("a token", lambda: kubectl("create", "token", "editor", "-n", self.namespace, "--duration=4h").strip())
        config = json.loads(kubectl("config", "view", "--raw", "--minify", "-o", "json"))
        config["users"][0]["user"] = {"token": self.token}
        config["contexts"][0]["context"]["namespace"] = self.namespace
        self.kubeconfig.write_text(json.dumps(config))

    def run(self, verb, *manifests):
        """Runs `kubectl VERB` on manifests, which must succeed."""
        return sh(KUBECTL[0], "--kubeconfig", self.kubeconfig, verb, "-f", "-", stdin=listed(placed(self.namespace, *manifests)))

    def refusal(self, manifest):
        """Returns the message with which the API asks for a grant. Nothing is stored."""
        code, text = said(KUBECTL[0], "--kubeconfig", self.kubeconfig, "create", "--dry-run=server", "-f", "-",
                          stdin=listed(placed(self.namespace, manifest)))
        assert code and "Forbidden" in text and "grant" in text, text
        return text

    def request(self, address, method, path, body=None, media="json"):
        """Returns the status and the body of an API request, without the cost of starting kubectl."""
        with connection(address, 6443) as api:
            api.request(method, path, body and json.dumps(body), {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{media}"})
            answer = api.getresponse()
            return answer.status, answer.read().decode()
