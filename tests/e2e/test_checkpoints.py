"""Checkpoints of replicated volumes: on a worker whose agent is killed during the copy, and through a drain and a failover."""

import json
import re
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from shop import Shop, apply
from testnet import AGENT, ROOT, RUN, boot, function, get, is_ready, kubectl, kubectl_said, on, pods, ready_nodes, testnet
from volumes import claim, copied, of, shelf

WORKER = "n3"


def setUpModule():
    boot("--bare", "--nodes", "2")
    function("make_host", WORKER)
    (RUN / WORKER / "token").write_text(on("n1", AGENT, "token", "create", "--role", "worker"))
    testnet("start", WORKER)
    eventually("the worker to be Ready", lambda: WORKER in ready_nodes("n1"))
    sh(ROOT / "testnet/manifests/databases", timeout=600)


def used_mib():
    used = get("quota", "disk")["status"]["used"]["requests.storage"]
    return int(used[:-2]) * {"Mi": 1, "Gi": 1024}[used[-2:]]


class Notes:
    """An app whose pod may run on n2 or the worker. Each version appends its number to a file at its start."""

    def __init__(self, name):
        self.name = name
        claim(name, annotations={"skein.dev/copies-on": "kubernetes.io/hostname!=n1"})
        self.deploy(1)
        self.node = self.serving(1)
        self.other = "n2" if self.node == WORKER else WORKER

    def deploy(self, version):
        script = "trap exit TERM; grep -qx $VERSION /data/log || echo $VERSION >>/data/log; sleep 9999 & wait"
        container = {"name": "app", "image": "databases:1", "command": ["sh", "-c", script],
                     "env": [{"name": "VERSION", "value": str(version)}], "volumeMounts": [{"name": "v", "mountPath": "/data"}]}
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["n1"]}]}
        pod = {"containers": [container], "volumes": [{"name": "v", **of(self.name)}],
               "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}}
        labels, annotations = {"app": self.name}, {"skein.dev/rollback": "true", "skein.dev/rollback-watch": "20m"}
        apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": self.name, "annotations": annotations},
               "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}})

    def serving(self, version, node=None):
        """Waits until the only pod is ready and runs this version. Returns its node."""
        def look():
            [pod] = pods(f"app={self.name}").values()
            assert is_ready(pod) and pod["spec"]["containers"][0]["env"][0]["value"] == str(version), pod["status"]
            return node in (None, pod["spec"]["nodeName"]) and pod["spec"]["nodeName"]

        return eventually(f"version {version} of {self.name}", look, 180, every=0.5, despite=(ValueError,))

    def replicate(self, every):
        kubectl("annotate", "pvc", self.name, "skein.dev/copies=1", f"skein.dev/copy-every={every}")

    def holders(self):
        volume = get("pvc", self.name)["spec"]["volumeName"]
        leases = json.loads(kubectl("get", "leases", "-n", "kube-system", "-o", "json"))["items"]
        [binding] = [it for it in leases if it["spec"].get("holderIdentity") == volume]
        return json.loads(binding["metadata"]["annotations"]["skein.dev/checkpoints"])["checkpoints"][-1].get("holders", [])

    def logs(self, node, directory):
        return [log.read_text().split() for log in shelf(self.name, node).glob(f"{directory}/log")]

    def roll_back(self):
        on("n1", AGENT, "rollback", f"deployment/{self.name}", "--with-data", "--yes", timeout=180)
        self.serving(1, self.other)


class Checkpoints(unittest.TestCase):
    def test_a_worker_restores_its_volumes_and_their_replicas(self):
        shop = Shop("shop", node=WORKER, watch="5m")
        before = shop.serving(1)
        shop.sql("insert into orders values ('tea')")
        data, uploads = shelf("shop-data", WORKER), shelf("shop-uploads", WORKER)
        sh("dd", "if=/dev/urandom", f"of={data}/data-0/ballast", "bs=1M", "count=1024", timeout=300)
        shop.run("sh", "-c", "echo old >/uploads/note")
        kubectl("annotate", "pvc", "shop-uploads", "skein.dev/copies=1", "skein.dev/copy-every=1s")
        replica = shelf("shop-uploads", copied("shop-uploads", 0)[0]) / "copy/data/note"

        shop.deploy(3, image=shop.new_image())
        eventually("the first copy", lambda: list(data.glob("checkpoint-*.draft/data/ballast")), 60, every=0.01)
        testnet("kill", WORKER)
        testnet("start", WORKER)
        shop.serving(3, seconds=240)
        print("checkpoints took", re.findall(r"Took a checkpoint in (\d+ ms)", kubectl("events")))
        shop.run("sh", "-c", "echo new >/uploads/note")
        eventually("the new version's write on the replica", lambda: replica.read_text() == "new\n")
        kubectl("annotate", "--overwrite", "pvc", "shop-uploads", "skein.dev/copy-every=1h")

        # The claims alone exceed this quota, which must not stop the rollback.
        kubectl("create", "quota", "disk", "--hard=requests.storage=3Gi")
        shop.deploy(1)
        shop.serving(1, but=before, seconds=240)
        self.assertEqual(shop.sql("select item from orders"), "tea")
        sh("cmp", data / "data-0/ballast", *data.glob("kept-update-*/ballast"))
        self.assertEqual([note.read_text() for note in uploads.glob("kept-update-*/note")], ["new\n"])
        eventually("the Event of a volume too large for a spare", lambda: "CheckpointUsedUp" in kubectl("events"))
        eventually("the restored data on the replica", lambda: replica.read_text() == "old\n")
        eventually("the kept data to count", lambda: used_mib() > 3072 + 100 + 1024)
        eventually("the spare to go", lambda: not list(uploads.glob("checkpoint-*/spare")), 60)
        shop.deploy(3, ATTEMPT="2")
        eventually("the next update to wait", lambda: "agent volume purge" in on("n1", AGENT, "why", "deployment/shop"))
        kubectl("patch", "quota/disk", "-p", '{"spec": {"hard": {"requests.storage": "4Gi"}}}')
        larger = '{"spec": {"resources": {"requests": {"storage": "200Mi"}}}}'
        self.assertIn("exceeded quota", kubectl_said("patch", "pvc/shop-uploads", "-p", larger)[1])
        self.assertNotIn("MemberRefused", kubectl("events", "-A"))

        shop.run("sh", "-c", "echo later >/uploads/note")
        testnet("kill", WORKER)
        testnet("start", WORKER)
        eventually("a later write to outlive a restart", lambda: replica.read_text() == "later\n", 60)
        kubectl("delete", "deployment/shop", "pvc/shop-uploads", timeout=120)
        eventually("the checkpoint to go with the volume", lambda: not list(uploads.glob("checkpoint-*")))
        for volume, left in ((data, 1), (uploads, 0)):
            [kept] = volume.glob("kept-update-*")
            name = f"{volume.name}/{kept.name}"
            self.assertIn(name, on("n1", AGENT, "volume", "ls", "-n", "default"))
            on("n1", AGENT, "volume", "purge", name)
            eventually(f"{left} MiB of kept data to count", lambda left=left: used_mib() == 3072 + left)
        self.assertFalse(uploads.exists())

    def notes(self, name):
        # The quota of another test would hold the update.
        kubectl("delete", "quota/disk", "--ignore-not-found")
        self.addCleanup(kubectl, "delete", f"deployment/{name}", "--ignore-not-found")
        return Notes(name)

    def test_checkpoint_follows_a_drain_and_outlasts_its_restore(self):
        notes = self.notes("drained")
        notes.deploy(2)
        notes.serving(2)
        self.addCleanup(kubectl, "uncordon", notes.node)
        # The replica is younger than the checkpoint.
        notes.replicate("1h")
        kubectl("drain", notes.node, "--pod-selector=app=drained", timeout=120)
        notes.serving(2, notes.other)
        self.assertEqual(notes.logs(notes.other, "data-1"), [["1", "2"]])

        notes.roll_back()
        self.assertEqual(notes.logs(notes.other, "data-1"), [["1"]])
        self.assertEqual(notes.logs(notes.other, "kept-update-*"), [["1", "2"]])
        self.assertEqual(notes.logs(notes.other, "checkpoint-*/spare"), [["1"]])
        for node in (notes.node, notes.other):
            eventually(f"the copies on {node} to go", lambda node=node: not notes.logs(node, "checkpoint-*/*"), 90)
            self.assertEqual(notes.logs(node, "kept-checkpoint-*"), [])

    def test_checkpoint_follows_a_failover(self):
        notes = self.notes("promoted")
        notes.replicate("1s")
        copied("promoted", 0)
        notes.deploy(2)
        notes.serving(2)
        eventually("the checkpoint on the replica", lambda: notes.other in notes.holders(), 60)
        eventually("the new version's write there", lambda: notes.logs(notes.other, "copy/data") == [["1", "2"]])

        # Only n1 votes in a cluster of two trusted nodes, so either of the others can fail.
        self.addCleanup(testnet, "start", notes.node)
        testnet("kill", notes.node)
        eventually("the primary to be lost", lambda: notes.node not in ready_nodes("n1"), 90)
        kubectl("annotate", "pvc", "promoted", "skein.dev/promote=true")
        notes.serving(2, notes.other)
        notes.roll_back()
        self.assertEqual(notes.logs(notes.other, "data-1"), [["1"]])

        testnet("start", notes.node)
        kept = f"{shelf('promoted', notes.node).name}/kept-0"
        eventually("the kept data in `why`", lambda: kept in on("n1", AGENT, "why", "pvc/promoted", check=False), 120)
        self.assertEqual(notes.logs(notes.node, "kept-0"), [["1", "2"]])
        self.assertEqual(notes.logs(notes.node, "*checkpoint-*") + notes.logs(notes.node, "checkpoint-*/data"), [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
