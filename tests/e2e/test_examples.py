"""Follows docs/getting-started.md from the deployment on, and applies the other examples."""

import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from testnet import ROOT, RUN, address, boot, get, kubectl, kubectl_said, on, settled, testnet

EXAMPLES = ROOT / "docs/examples"
PAGES = "/usr/share/nginx/html"


def setUpModule():
    boot("--nodes", "3", "--bare")
    # The testnet cannot pull images, so the sample app's nginx takes the name and the document root of the official one.
    files = RUN / "images/nginx"
    sh(ROOT / "testnet/sample/build", "1", files)
    config = files / "etc/nginx.conf"
    config.write_text(config.read_text().replace("root /www;", f"root {PAGES};"))
    testnet("image", "nginx:1.28-alpine", files)


class Examples(unittest.TestCase):
    def assert_page_is_served(self, ingress):
        def page():
            return on("n1", "curl", "-fsS", "-m", "3", "--resolve", f"hello.home.example:80:{ingress}", "http://hello.home.example/")

        self.assertEqual(eventually("the page", page, 30), "Hello from Skein\n")

    def test_1_the_app_gets_a_host_name_and_moves_with_its_volume(self):
        lan = address().rsplit(".", 1)[0]
        on("n2", "agent", "settings", "set", "lan-addresses", f"{lan}.240-{lan}.250")
        kubectl("apply", "-f", EXAMPLES / "hello.yaml")
        kubectl("rollout", "status", "deployment/hello", "--timeout=90s", timeout=100)
        kubectl("exec", "deployment/hello", "--", "sh", "-c", f'echo "Hello from Skein" > {PAGES}/index.html')
        ingress = eventually("an address", lambda: kubectl("get", "ingress", "hello", "-o", "jsonpath={..ingress[0].ip}"))
        self.assertIn(ingress, [f"{lan}.{n}" for n in range(240, 251)])
        self.assert_page_is_served(ingress)

        def has_replica():
            conditions = get("pvc", "hello")["status"].get("conditions", [])
            return any(c["type"].startswith("CopyOn-") and c["status"] == "True" for c in conditions)

        eventually("a replica", has_replica, 60)
        (before,) = [pod["spec"]["nodeName"] for pod in settled(1, "app=hello").values()]
        kubectl("drain", before, "--ignore-daemonsets", timeout=90)
        kubectl("rollout", "status", "deployment/hello", "--timeout=90s", timeout=100)
        (after,) = [pod["spec"]["nodeName"] for pod in settled(1, "app=hello").values()]
        self.assertNotEqual(after, before)
        self.assert_page_is_served(ingress)
        kubectl("uncordon", before)

    def test_2_every_example_is_accepted_without_a_warning(self):
        manifests = sorted(EXAMPLES.glob("*.yaml"))
        self.assertGreaterEqual(len(manifests), 4)
        for manifest in manifests:
            code, output = kubectl_said("apply", "--validate=strict", "-f", manifest)
            self.assertEqual(code, 0, output)
            self.assertNotIn("Warning", output)


if __name__ == "__main__":
    unittest.main(verbosity=2)
