"""A rollback and a move of a synchronous volume whose helper is still that of a release (SKEIN_UPGRADE_FROM)."""

import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import synchronous_lab as lab
import test_switches
from backup_lab import agent
from releases import released, using
from synchronous_lab import SYNC
from test_switches import WATCHED, App, on_nodes
from test_upgrade_synchronous import upgrade
from testnet import NODES, boot, get, kubectl

BALLAST_MIB = 16


def has_older_helper(app):
    return any(it["type"] == "OlderHelper" for it in get("pvc", app.name)["status"].get("conditions", []))


@unittest.skipIf(lab.MISSING_DEVICES, f"synchronous volumes need {' and '.join(lab.MISSING_DEVICES)}")
class OlderHelper(unittest.TestCase):
    assert_undone = test_switches.Rollbacks.assert_undone

    @classmethod
    def setUpClass(cls):
        with using(released()):
            boot("--bare")
        lab.prepare("3G")
        kubectl("cordon", "n1", "n3")
        cls.updated = App("updated", nodes=NODES, settings=SYNC | on_nodes("n1", "n2"), annotations=WATCHED)
        cls.moved = App("moved", nodes=NODES, settings=SYNC | on_nodes("n1"))
        apps = (cls.updated, cls.moved)
        for app in apps:
            app.writes(on="n2")
            app.fill(BALLAST_MIB)
        kubectl("uncordon", *NODES)
        for app in apps:
            app.protected()
        upgrade(*NODES)
        for app in apps:
            app.wait("the condition OlderHelper", lambda app=app: has_older_helper(app), 120)

    def test_a_rollback_returns_to_a_checkpoint_that_is_a_directory(self):
        app = self.updated
        app.protected()
        app.deploy(2)
        app.restarted(2, 1)
        self.assertTrue(app.event_objects("CheckpointAsDirectory"))
        agent("rollback", f"statefulset/{app.name}", "--with-data", "--yes")
        self.assert_undone(app)
        app.protected()
        app.check_files()

    def test_the_replica_moves_without_a_seed(self):
        app = self.moved
        app.protected()
        kubectl("annotate", "--overwrite", "pvc", app.name, *(f"{key}={value}" for key, value in on_nodes("n3").items()))
        app.replica_is("n3", "InSync")
        self.assertEqual(app.protected(), ("n2", "n3"))
        app.writes()
        self.assertEqual((app.lost(), app.checksum(), len(app.starts(1))), ([], app.ballast, 1))
        app.check_files()


if __name__ == "__main__":
    unittest.main(verbosity=2)
