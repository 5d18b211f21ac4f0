"""A node without peers keeps every acknowledged write through a power cut. Only a real file system shows that its syncs reach the kernel."""

import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents  # noqa: E402
from api import Api  # noqa: E402
from commands import eventually, sh  # noqa: E402
from testnet import RUN, boot, function, get, testnet  # noqa: E402

DATA = RUN / "n1/data"
MAPS = "/api/v1/namespaces/default/configmaps"


def setUpModule():
    boot("--nodes", "1", "--no-docker")


def start_on(disk):
    sh("mount", "-o", "loop", disk, DATA)
    testnet("start", "n1")
    eventually("the API", lambda: get("nodes")["items"])


class Power(unittest.TestCase):
    def test_acknowledged_writes_survive(self):
        function("end_process", RUN / "n1/agent.pid", "10")
        sh("mkfs.ext4", "-q", "-b4096", "-d", DATA, RUN / "disk-0", "256M")
        start_on(RUN / "disk-0")
        acknowledged, lost_unsynced = {}, False
        for cut in range(1, 4):
            api = Api()
            for name in (f"map-{cut}-{n}" for n in range(20)):
                acknowledged[name] = {"text": name * 100}
                api.ask("POST", MAPS, {"metadata": {"name": name, "labels": {"test": "power"}}, "data": acknowledged[name]})
            api.ask("DELETE", f"{MAPS}/map-1-{cut}")
            del acknowledged[f"map-1-{cut}"]
            (unsynced := DATA / f"unsynced-{cut}").write_text("lost")
            agents.cut_disk_power("n1")
            agents.gone(agents.kill("n1"))
            api.connection.close()
            sh("umount", "-l", DATA)
            # A mount namespace of another test may keep the dead file system mounted, so a copy takes its place.
            sh("cp", RUN / f"disk-{cut - 1}", RUN / f"disk-{cut}")
            start_on(RUN / f"disk-{cut}")
            # Any program's sync(2) can save the file of one round.
            lost_unsynced |= not unsynced.exists() or unsynced.read_text() != "lost"
            found = {it["metadata"]["name"]: it["data"] for it in get("configmaps", "-l", "test=power")["items"]}
            self.assertEqual(set(found), set(acknowledged))
            self.assertEqual(found, acknowledged)
        self.assertTrue(lost_unsynced, "a cut must lose what was not synced")


if __name__ == "__main__":
    unittest.main(verbosity=2)
