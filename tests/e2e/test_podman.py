"""Two nodes that run Podman: the baseline of image updates, the policy Always, and the words of errors and of `doctor`."""

import json
import os
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually  # noqa: E402
from test_image_updates import apply, manifest, record, runs, state, updates  # noqa: E402
from testnet import AGENT, RUN, boot, docker, function, get, kubectl, on_said  # noqa: E402
from update_registry import Front, Registry  # noqa: E402

HOSTS = ("n1", "n2")


def deploy(name, image, node, is_tracked=True):
    workload = json.loads(manifest(name, image, "digest", spec={"nodeName": node}, min_age="999d"))
    if not is_tracked:
        del workload["metadata"]["annotations"]
    apply(json.dumps(workload))


def events(reason):
    return "\n".join(f"{it['involvedObject']['name']}: {it['message']}" for it in get("events")["items"] if it["reason"] == reason)


class Podman(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        os.environ["SKEIN_ENGINE"] = "podman"
        boot("--bare", "--nodes", str(len(HOSTS)))
        cls.registry = Registry()
        cls.unlisted = Front(cls.registry)
        entries = {cls.registry.address: "true", cls.unlisted.address: "false"}
        settings = "".join(f'[[registry]]\nlocation = "{address}"\ninsecure = {value}\n' for address, value in entries.items())
        for node in HOSTS:
            (RUN / node / "docker/.config/containers/registries.conf.d/test.conf").write_text(settings)
            function("end_process", RUN / node / "docker.pid", "5")
            function("start_docker", node)
            eventually("Podman", lambda node=node: cls.registry.address in docker("info", node=node))

    def tearDown(self):
        kubectl("delete", "deploy", "--all")

    def assert_baseline(self, name, digest):
        self.assertIn(digest, json.dumps(record(f"deploy/{name}")))

    def test_a_fresh_workload_has_no_update(self):
        # Podman sorts the digests, so each image has an even chance to list its index last.
        digests = {name: self.registry.publish(f"{name}:1", name) for name in ("a", "b", "c", "d")}
        for name in digests:
            deploy(name, f"{self.registry.address}/{name}:1", "n1")
        for name, digest in digests.items():
            runs(name, name)
            updates("check", f"deploy/{name}")
            state(name, "UpToDate")
            self.assert_baseline(name, digest)

    def test_the_baseline_is_the_index_after_its_tag_has_moved(self):
        image, digest = f"{self.registry.address}/moved:1", self.registry.publish("moved:1", "old")
        for node in HOSTS:
            deploy(f"moved-{node}", image, node, is_tracked=False)
            runs(f"moved-{node}", "old")
        self.registry.publish("moved:1", "new")
        for node in HOSTS:
            deploy(f"moved-{node}", image, node)
            updates("check", f"deploy/moved-{node}")
            eventually("the baseline", lambda node=node: self.assert_baseline(f"moved-{node}", digest) is None)

    def test_always_pulls_once_for_each_release(self):
        def pulls():
            return (RUN / "registry/log").read_text().count('"GET /v2/always/manifests/1 ')

        for count, says in enumerate(("old", "new"), 1):
            self.registry.publish("always:1", says)
            for name, node in {"pulled": "n1", "present": "n1", "received": "n2", "kept": "n2"}.items():
                deploy(f"{name}-{says}", f"{self.registry.address}/always:1", node, is_tracked=False)
                runs(f"{name}-{says}", says)
                self.assertEqual(pulls(), count, name)
            eventually("an image from a node", lambda says=says: f"received-{says}" in events("PulledFromNode"))

    def test_an_error_names_podmans_settings(self):
        deploy("plain", f"{self.unlisted.address}/plain:1", "n1", is_tracked=False)
        eventually("a failed pull", lambda: "HTTPS client" in events("Failed"), seconds=60)
        self.assertIn("/etc/containers/registries.conf", events("Failed"))
        self.assertNotIn("daemon.json", events("Failed"))

    def test_doctor_and_the_node_name_podman(self):
        self.assertRegex(on_said("n1", AGENT, "doctor", "-o", "json")[1], r"Podman [\d.]+ responds")
        self.assertRegex(get("node", "n1")["status"]["nodeInfo"]["containerRuntimeVersion"], r"^podman://\d")


if __name__ == "__main__":
    unittest.main()
