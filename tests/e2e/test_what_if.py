"""The command `agent what-if` on one node without Docker, where no pod finds a node. Its predictions have tests in Rust."""

import json
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import said  # noqa: E402
from testnet import AGENT, RUN, boot, kubectl  # noqa: E402

APP = """
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {tier: front}}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: c, image: "web:1", args: ["<&>"], ports: [{containerPort: 80}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, ports: [{port: 80}]}
"""


def setUpModule():
    boot("--nodes", "1", "--no-docker")


def what_if(*words, stdin=None):
    return said(AGENT, "what-if", *words, f"--kubeconfig={RUN / 'kubeconfig'}", stdin=stdin)


class WhatIf(unittest.TestCase):
    def test_apply_has_the_results_of_kubectl(self):
        for manifest in [APP, APP, APP.replace(", labels: {tier: front}", "")]:
            code, text = what_if("apply", "-f", "-", "-n", "shop", "-o", "json", stdin=manifest)
            self.assertEqual(code, 0, text)
            real = [line.split()[-1] for line in kubectl("apply", "-f", "-", "-n", "shop", stdin=manifest).splitlines()]
            self.assertEqual([change["action"] for change in json.loads(text)["objects"]], real)
        code, text = what_if("scale", "deploy/web", "--replicas", "2", "-n", "shop")
        self.assertEqual((code, text.splitlines()[0]), (4, "Scaling Deployment shop/web to 2 would cause 1 problem; 2 pods would stay pending."))
        self.assertEqual(kubectl("get", "pods", "-n", "shop", "-o", "name"), "")

    def test_a_directory_is_read_and_a_broken_file_is_named(self):
        with tempfile.TemporaryDirectory() as name:
            directory = Path(name)
            (directory / "README.md").write_text("[")
            (directory / "map.json").write_text(json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}))
            (directory / "more").mkdir()
            (directory / "more/broken.yaml").write_text("a: 1\n---\nb: [\n")
            code, text = what_if("apply", "-f", directory)
            self.assertEqual((code, text.split()[-3:]), (0, ["ConfigMap", "default/a", "created"]))
            code, text = what_if("apply", "-R", "-f", directory)
            self.assertEqual(code, 1)
            self.assertIn("broken.yaml: the document that starts at line 2", text)

    def test_exit_codes(self):
        self.assertEqual(what_if("drain", "n1")[0], 0)
        self.assertEqual(what_if("lose", "n1")[0], 4)
        self.assertEqual(what_if("lose", "n9"), (1, 'agent: nodes "n9" not found\n'))
        self.assertEqual(what_if("scale", "deploy/web", "--replicas", "-1")[0], 2)
        code, text = what_if("apply", "-f", "/dev/zero")
        self.assertEqual((code, "the limit is 3 MiB" in text), (1, True))


if __name__ == "__main__":
    unittest.main(verbosity=2)
