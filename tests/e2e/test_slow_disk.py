"""The disk of a volume's home stands still for a while, in the midst of rounds."""

import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import sh  # noqa: E402
from testnet import ROOT, RUN, at, boot, create, get, kubectl, ready_nodes, restarts  # noqa: E402
from volumes import claim, copied, inside, pod, shelf  # noqa: E402


def setUpModule():
    boot("--bare", "--nodes", "2")
    sh(ROOT / "testnet/manifests/databases", timeout=600)


class Story(unittest.TestCase):
    def test_the_node_goes_on_and_the_copy_catches_up(self):
        claim("slow", annotations={"skein.dev/copies": "1", "skein.dev/copy-every": "1s"})
        home = RUN / "n2/data/volumes" / f"pvc-{get('pvc', 'slow')['metadata']['uid']}"
        sh("sh", "-ec", 'truncate -s 200M "$0"; mkfs.ext4 -q "$0"; mount --mkdir "$0" "$1"', RUN / "disk", home)
        create(**pod("slow", command=["sh", "-c", "while sleep 0.1; do date >>/data/log; done"], nodeName="n2"))
        inside("slow", "echo before >/data/note")
        copied("slow", time.time())
        for number in range(3):
            sh("fsfreeze", "-f", home)
            try:
                end = time.monotonic() + 8
                while time.monotonic() < end:
                    self.assertEqual(ready_nodes("n1"), {"n1", "n2"})
                    kubectl(*at("n2"), "annotate", "--overwrite", "--request-timeout=2s", "pvc/slow", f"look={time.time()}")
                self.assertEqual(inside("slow", "echo alive"), "alive")
            finally:
                sh("fsfreeze", "-u", home)
            inside("slow", f"echo {number} >/data/note")
            copied("slow", time.time() + 1)
            self.assertEqual((shelf("slow", "n1") / "copy/data/note").read_text(), f"{number}\n")
        self.assertEqual(restarts(get("pod", "slow")), 0)


if __name__ == "__main__":
    unittest.main(verbosity=2)
