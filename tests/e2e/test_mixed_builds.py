"""A release (SKEIN_UPGRADE_FROM) and this build in one idle cluster. e6667c2 closes a silent link, which this build leaves open."""

import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually
from compose_lab import Project, web_image
from releases import LEVEL, released, using
from site_checks import Incidents
from sites import wait_for_ready
from testnet import AGENT, NODES, RUN, at, boot, get, kubectl, leader, on, settled, started, testnet

builds = {}
from_level_7 = unittest.skipIf(LEVEL < 7, "the first release is tested only for its handshake")


def restart(node):
    testnet("kill", node)
    with using(builds[node]):
        testnet("start", node)
    wait_for_ready(NODES, 60)


def elect_one_of(*nodes):
    for _ in range(12):
        if (found := eventually("a leader", lambda: leader("n3"))) in nodes:
            return
        restart(found)
    raise AssertionError(f"none of {nodes} won an election")


def setUpModule():
    with using(released()):
        boot()
    builds.update(n1=released(), n2=AGENT, n3=AGENT)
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

    def assert_connects_by_tls(self, blocked):
        """Restarts the release on n1, whose firewall refuses new mesh connections in the chain `blocked`."""
        on("n1", "nft", "-f", "-", stdin=f"""table inet one_way {{
            chain {blocked} {{ type filter hook {blocked} priority 0; tcp dport 7443 tcp flags & (syn | ack) == syn reject with tcp reset; }}
        }}""")
        self.addCleanup(on, "n1", "nft", "delete table inet one_way")
        capture = RUN / f"{blocked}.pcap"
        with capture.open("wb") as file, started("n1", "tcpdump", "--immediate-mode", "-s", "512", "-i", "eth0", "-w", "-", "tcp port 7443",
                                                 stdout=file, stderr=subprocess.PIPE) as tcpdump:
            try:
                self.assertIn("listening", tcpdump.stderr.readline())
                restart("n1")
                for writer, reader in (("n1", "n2"), ("n2", "n1")):
                    name = f"{blocked}-{writer}"
                    kubectl(*at(writer), "create", "configmap", name)
                    eventually(f"{name} at {reader}", lambda reader=reader, name=name: get(*at(reader), "configmap", name))
            finally:
                tcpdump.terminate()
        # A fallback to Noise would connect them too. The protocol is negotiated in plaintext.
        packets = capture.read_bytes()
        self.assertEqual([name for name in (b"/tls/1.0.0\n", b"/noise\n") if name in packets], [b"/tls/1.0.0\n"])

    @from_level_7
    def test_1_under_a_leader_of_the_release(self):
        # This comes first, while n1 still leads: successors are ranked by node ID, so it may never win again.
        elect_one_of("n1")
        self.assert_stable(40)

    @from_level_7
    def test_2_under_a_leader_of_this_build(self):
        elect_one_of("n2", "n3")
        self.assert_stable(40)

    def test_3_the_release_dials_this_build(self):
        self.assert_connects_by_tls(blocked="input")

    def test_4_this_build_dials_the_release(self):
        self.assert_connects_by_tls(blocked="output")

    @from_level_7
    def test_5_at_the_slow_pace(self):
        on("n3", AGENT, "pace", "slow")
        self.assert_stable(150)

    @unittest.skipIf(LEVEL < 10, "an older release has no `compose logs` to compare")
    def test_6_logs_outlive_their_container_on_upgraded_nodes(self):
        # This comes last, since it upgrades n1.
        web_image()
        text = "services: {web: {image: 'web:1', entrypoint: [sh, -c, 'echo hello; sleep 1000'], stop_signal: SIGKILL, x-skein: {node: %s}}}"
        new, old = Project("new", text % "n2", node="n3"), Project("old", text % "n1", node="n3")

        def shows(project, count):
            eventually(f"{count} lines of {project.name}", lambda: project("logs", "--no-log-prefix") == "hello\n" * count)

        for project in (new, old):
            project("up", "-d")
            shows(project, 1)
            project("restart")
        shows(new, 2)
        shows(old, 1)
        new.node = "n1"
        shows(new, 1)
        # The container that the release has started has no label with its owner.
        builds["n1"] = AGENT
        restart("n1")
        old("restart")
        shows(old, 2)


if __name__ == "__main__":
    unittest.main(verbosity=2)
