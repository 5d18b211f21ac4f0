"""Checkpoints of a replicated 1 GiB volume whose primary is a worker, with the agent killed in the middle of the copy."""

import re
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from shop import Shop
from testnet import AGENT, ROOT, RUN, boot, function, get, kubectl, kubectl_said, on, ready_nodes, testnet
from volumes import copied, shelf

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
        eventually("the restored data on the replica", lambda: replica.read_text() == "old\n")
        eventually("the kept data to count", lambda: used_mib() > 3072 + 100 + 1024)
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


if __name__ == "__main__":
    unittest.main(verbosity=2)
