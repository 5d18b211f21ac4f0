"""Release e6667c2 and this build in one idle cluster. The release closes a silent link, which this build leaves open."""

import os
import sys
import time
import unittest
import unittest.mock
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually
from site_checks import Incidents
from sites import wait_for_ready
from testnet import AGENT, NODES, boot, leader, on, settled, testnet

builds = {}


def restart(node):
    testnet("kill", node)
    with unittest.mock.patch.dict(os.environ, SKEIN_AGENT=str(builds[node])):
        testnet("start", node)
    wait_for_ready(NODES, 60)


def elect_one_of(*nodes):
    for _ in range(12):
        if (found := eventually("a leader", lambda: leader("n3"))) in nodes:
            return
        restart(found)
    raise AssertionError(f"none of {nodes} won an election")


def setUpModule():
    released = testnet("released", "e6667c2", timeout=3000).strip()
    with unittest.mock.patch.dict(os.environ, SKEIN_AGENT=released):
        boot()
    builds.update(n1=released, n2=AGENT, n3=AGENT)
    restart("n2")
    restart("n3")
    settled()


class MixedBuilds(unittest.TestCase):
    maxDiff = None

    def assert_stable(self, seconds):
        # The spare connections of a restart are closed first.
        time.sleep(15)
        incidents = Incidents()
        time.sleep(seconds)
        self.assertEqual(incidents.failures() + incidents.leader_changes() + incidents.matching("connected to a member"), [])

    def test_1_under_a_leader_of_the_release(self):
        elect_one_of("n1")
        self.assert_stable(40)

    def test_2_under_a_leader_of_this_build(self):
        elect_one_of("n2", "n3")
        self.assert_stable(40)

    def test_3_at_the_slow_pace(self):
        on("n3", AGENT, "pace", "slow")
        self.assert_stable(150)


if __name__ == "__main__":
    unittest.main(verbosity=2)
