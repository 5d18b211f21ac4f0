"""An operator built on controller-runtime (tests/go/operator) does its job, and again after its node dies."""

import base64
import json
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import golang
from commands import eventually, sh
from testnet import NODES, RUN, all_ready, at, boot, container_of, docker, get, kubectl, pods, settled, testnet

TIMEOUT = 120
REPLICAS = "app=operator"


def setUpModule():
    boot("--bare")
    golang.image("operator")
    key, certificate = RUN / "webhook.key", RUN / "webhook.crt"
    sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate, "-subj", "/CN=operator",
       "-addext", "subjectAltName=DNS:operator.default.svc")
    kubectl("create", "secret", "tls", "operator", "--key", key, "--cert", certificate)
    manifest = Path(__file__).with_name("operator.yaml").read_text()
    kubectl("apply", "-f", "-", stdin=manifest.replace("CA_BUNDLE", base64.b64encode(certificate.read_bytes()).decode()))
    for node in NODES:
        settled(2, REPLICAS, node)
        wait_for_webhooks(node)


def apply(node, name, *flags, **spec):
    widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec}
    return kubectl(*at(node), "apply", *flags, "-f", "-", stdin=json.dumps(widget))


def wait_for_webhooks(node):
    eventually(f"the webhooks to answer {node}", lambda: apply(node, "probe", "--dry-run=server"), TIMEOUT)


def elected(node="n1", former=None):
    """Waits until a pod other than `former` holds the Lease, and returns its name."""
    def look():
        pod = get(*at(node), "lease", "widgets")["spec"]["holderIdentity"].partition("_")[0]
        return pod != former and pod

    return eventually("an elected replica", look, TIMEOUT)


def wait_until_reconciled(node, name, colour):
    def look():
        widget = get(*at(node), "widget", name)
        assert widget["status"] == {"observedGeneration": widget["metadata"]["generation"], "reconciledBy": elected(node)}, widget
        assert widget["metadata"]["finalizers"] == ["example.com/receipt"], widget
        return widget["spec"] == get(*at(node), "configmap", name)["data"] == {"colour": colour}

    eventually(f"{name} to be {colour} at {node}", look, TIMEOUT)


def wait_until_finalized(node, name):
    eventually(f"{name} to be gone at {node}", lambda: not kubectl(*at(node), "get", "widget,configmap", name, "--ignore-not-found"), TIMEOUT)
    return eventually(f"the receipt of {name}", lambda: get(*at(node), "configmap", f"{name}-receipt")["data"]["by"])


class Operator(unittest.TestCase):
    def check_life_cycle(self, node, name):
        with self.assertRaisesRegex(AssertionError, 'denied the request: unknown colour "plaid"'):
            apply(node, name, colour="plaid")
        apply(node, name)
        wait_until_reconciled(node, name, "red")
        apply(node, name, colour="blue")
        wait_until_reconciled(node, name, "blue")
        kubectl(*at(node), "delete", "configmap", name, "--wait=false")
        wait_until_reconciled(node, name, "blue")
        kubectl(*at(node), "delete", "widget", name, "--wait=false")
        self.assertEqual(wait_until_finalized(node, name), elected(node))

    def test_1_widgets_are_admitted_reconciled_and_finalized_at_every_node(self):
        for node in NODES:
            self.check_life_cycle(node, f"at-{node}")

    def test_2_only_the_elected_replica_reconciles(self):
        self.assertEqual([pod for pod in pods(REPLICAS) if "Starting workers" in kubectl("logs", pod)], [elected()])

    def test_3_the_operator_follows_quick_edits_and_comes_to_rest(self):
        home = pods(REPLICAS)[elected()]["spec"]["nodeName"]
        node = next(it for it in NODES if it != home)
        for colour in ("red", "blue") * 5 + ("green",):
            apply(node, "edited", colour=colour)
        wait_until_reconciled(home, "edited", "green")

        def is_at_rest():
            before = get(*at(home), "widget", "edited")
            time.sleep(3)
            return before == get(*at(home), "widget", "edited")

        eventually("the version to stay the same", is_at_rest)

    def test_4_another_replica_takes_over_when_the_node_dies(self):
        former = elected()
        pod = pods(REPLICAS)[former]
        dead = pod["spec"]["nodeName"]
        node = next(it for it in NODES if it != dead)
        for name in ("kept", "dropped"):
            apply(dead, name, colour="green")
            wait_until_reconciled(node, name, "green")
        testnet("cut", dead)
        testnet("kill", dead)
        docker("kill", container_of(pod), node=dead)

        kubectl(*at(node), "delete", "widget", "dropped", "--wait=false")
        self.assertEqual(wait_until_finalized(node, "dropped"), elected(node, former))
        wait_until_reconciled(node, "kept", "green")
        wait_for_webhooks(node)
        self.check_life_cycle(node, "meanwhile")
        apply(node, "kept", colour="blue")

        testnet("heal")
        testnet("start", dead)
        all_ready(seconds=TIMEOUT)
        wait_until_reconciled(dead, "kept", "blue")
        wait_until_finalized(dead, "dropped")
        settled(2, REPLICAS, dead)
        wait_for_webhooks(dead)
        self.check_life_cycle(dead, "afterwards")


if __name__ == "__main__":
    unittest.main(verbosity=2)
