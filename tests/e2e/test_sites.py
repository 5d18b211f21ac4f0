"""Two homes with the same private address behind NAT routers, and a public witness that relays for them. SKEIN_LONG: also an upgrade."""

import hashlib
import os
import shutil
import sys
import time
import unittest
import unittest.mock
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from agents import pid_of
from commands import eventually, sh
from site_checks import BOTH_WAYS, DIALED, IMAGE, Layout, pod_spec, server, servers, wait_for_service
from sites import outside, restart, wait_for_link, wait_for_ready
from testnet import AGENT, NODES, RUN, create, docker, fetch, function, get, kubectl, on, ready_nodes, testnet
from volumes import claim, copied, of, ready, shelf


class Relayed(Layout):
    FLAGS = "--routers random,reject"

    def test_1_homes_are_ready_and_relayed(self):
        wait_for_ready(NODES)
        # curl exits with 28 after a timeout, and with 7 after a refusal.
        for home, code in (("n2", 28), ("n3", 7)):
            self.assertEqual(fetch("n1", f"http://{outside(home)}:7443/", timeout=0.5)[0], code)
        for here, there in BOTH_WAYS:
            wait_for_link(here, "n1", "direct")
            wait_for_link("n1", here, "reversed")
            wait_for_link(here, there, "relayed", "n1")
        self.assertRegex(on("n2", AGENT, "status", check=False), r"Link +n3 relayed by n1, [\d.]+ ms")
        for reason in (f"{outside('n3')}:7443: Connection refused", f"hole punching failed at {outside('n3')}"):
            eventually(reason, lambda r=reason: r in on("n2", AGENT, "status", check=False))

    def test_2_services_and_pods_are_reachable(self):
        self.assert_pods_reach_each_other()
        for home in self.SERVERS:
            wait_for_service("n1", home)

    def test_3_exec_carries_a_long_stream(self):
        for here, there in BOTH_WAYS:
            pod, _ = server(there)
            # More than the 128 KiB at which libp2p's relay closes a circuit by default.
            text = os.urandom(200_000).hex()
            echoed = on(here, "kubectl", "exec", "-i", pod, "--", "cat", stdin=text, timeout=15)
            self.assertTrue(echoed == text, f"{len(echoed)} of {len(text)} bytes came back")

    def test_4_an_image_pushed_at_one_home_runs_at_the_other(self):
        payload = os.urandom(1_000_000)
        (IMAGE / "payload").write_bytes(payload)
        sh("tar", "-C", IMAGE, "-cf", RUN / "pushed.tar", ".")
        docker("import", RUN / "pushed.tar", "pushed:1", node="n2")
        on("n2", AGENT, "image", "push", "pushed:1", timeout=30)
        create(apiVersion="v1", kind="Pod", metadata={"name": "pushed"}, spec=pod_spec("n3", "sleep 9999", "pushed:1"))
        ready("pushed", 30)
        digest = kubectl("exec", "pushed", "--", "busybox", "sha256sum", "/payload").split()[0]
        self.assertEqual(digest, hashlib.sha256(payload).hexdigest())

    def test_5_a_volume_is_replicated_to_the_other_home(self):
        claim("notes", annotations={"skein.dev/copies": "1", "skein.dev/copy-every": "1s"})
        spec = pod_spec("n2", "echo kept >/data/note; sleep 9999", volumeMounts=[{"name": "v", "mountPath": "/data"}])
        create(apiVersion="v1", kind="Pod", metadata={"name": "notes"}, spec=spec | {"volumes": [{"name": "v", **of("notes")}]})
        self.assertEqual(copied("notes", 0, 30)[0], "n3")
        eventually("the note at n3", lambda: "kept\n" in [file.read_text() for file in shelf("notes", "n3").rglob("note")],
                   despite=[FileNotFoundError])

    def test_6_the_relay_is_killed_and_returns(self):
        testnet("kill", "n1")
        try:
            for here, there in BOTH_WAYS:
                wait_for_link(here, there, "down")
                wait_for_service(here, here)
        finally:
            testnet("start", "n1")
        began = time.monotonic()
        for here, there in BOTH_WAYS:
            wait_for_link(here, there, "relayed", "n1")
            wait_for_service(here, there)
        print(f"traffic was back {time.monotonic() - began:.1f} s after the relay started")
        wait_for_ready(NODES)

    @unittest.skipUnless(os.environ.get("SKEIN_LONG"), "long")
    def test_7_one_home_upgrades_the_other_and_their_relay(self):
        sh("strip", "-o", RUN / "old", AGENT)
        new = (RUN / "old").read_bytes() + b"a later build"
        (RUN / "new").write_bytes(new)
        # An upgrade replaces the binary, so each host needs its own.
        for node in NODES:
            (RUN / node / "bin").mkdir()
            with unittest.mock.patch.dict(os.environ, SKEIN_AGENT=str(shutil.copy(RUN / "old", RUN / node / "bin/agent"))):
                restart(node)
            wait_for_ready(NODES)
        wait_for_link("n2", "n3", "relayed", "n1")
        before = servers(2)
        report = on("n2", AGENT, "upgrade", RUN / "new", timeout=300)
        wait_for_ready(NODES)
        for node in NODES:
            self.assertTrue(Path(f"/proc/{pid_of(node)}/exe").read_bytes() == new, f"{node} runs the old build: {report}")
        self.wait_for_services()
        self.assertEqual(servers(2), before)

    def test_8_a_forwarded_port_makes_the_link_direct(self):
        restart("n3", advertise=[testnet("forward", "n3", 17443, 7443).strip()])
        for here, there in BOTH_WAYS:
            wait_for_link(here, there, DIALED)
        testnet("kill", "n1")
        self.addCleanup(testnet, "start", "n1")
        for here, there in BOTH_WAYS:
            wait_for_service(here, there)

    def test_9_a_witness_joins_by_an_advertised_ipv6_address(self):
        function("make_host", "n8")
        (RUN / "n8/no-docker").touch()
        for node in ("n1", "n8"):
            function("add_ipv6", node)
        # No IPv4 address in the token may work.
        on("n8", "nft", "add table ip only6; add chain ip only6 input { type filter hook input priority 0; iifname eth0 drop; }")
        restart("n1", advertise=[f"[{function('ipv6_address', 'n1')}]"])
        # A token takes its addresses from a file that the agent rewrites as it starts.
        wait_for_link("n1", "n2", DIALED)
        (RUN / "n8/token").write_text(on("n1", AGENT, "token", "create", "--role", "witness"))
        testnet("start", "n8")
        function("wait_for_agent", "n8", "kubeconfig")
        wait_for_link("n8", "n1", "direct")
        wait_for_link("n2", "n8", "relayed", "n1")
        eventually("n8 to be Ready at n2", lambda: "n8" in ready_nodes("n2", own=True))
        self.assertIn("node-role.kubernetes.io/witness", get("node", "n8")["metadata"]["labels"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
