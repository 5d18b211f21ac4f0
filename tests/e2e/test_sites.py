"""Two homes with the same private address behind NAT routers, and a public member without Docker that relays for them."""

import hashlib
import json
import os
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from testnet import AGENT, ROOT, RUN, boot, create, docker, fetch, function, get, kubectl, on, ready_nodes, settled, testnet
from volumes import claim, copied, of, ready, shelf

HOMES = {"n2", "n3"}
BOTH_WAYS = (("n2", "n3"), ("n3", "n2"))
IMAGE = RUN / "images/web-1"


def setUpModule():
    boot("--sites", "--routers", "random,reject", "--bare")
    sh(ROOT / "testnet/sample/build", "1", IMAGE)
    testnet("image", "web:1", IMAGE)
    for node in HOMES:
        name = f"at-{node}"
        script = f"mkdir /site; echo {name} | tee /site/index.html; exec busybox httpd -f -h /site"
        # A Deployment, since the loss of the relay may evict the pod.
        template = {"metadata": {"labels": {"app": name}}, "spec": pod_spec(node, script)}
        create(apiVersion="apps/v1", kind="Deployment", metadata={"name": name},
               spec={"selector": {"matchLabels": {"app": name}}, "template": template})
        kubectl("expose", "deployment", name, "--port=80")


def pod_spec(node, script, image="web:1", **container):
    return {"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": image, "command": ["sh", "-c", script], **container}]}


def server(node):
    """Returns the name and address of a home's web server."""
    [(name, pod)] = settled(1, f"app=at-{node}").items()
    return name, pod["status"]["podIP"]


def wait_for_link(node, peer, path, relay=""):
    def look():
        links = json.loads(on(node, AGENT, "status", "-o", "json", check=False))["links"]
        assert (peer, path, relay) in [(link["node"], link["path"], link["relay"]) for link in links], links
        return True

    eventually(f"the link from {node} to {peer} to be {path}", look, despite=[json.JSONDecodeError])


def wait_for_homes():
    for node in ("n1", *HOMES):
        eventually(f"both homes to be Ready at {node}", lambda n=node: ready_nodes(n, own=True) >= HOMES)


def wait_for_service(node, home):
    address = on(node, "kubectl", "get", "service", f"at-{home}", "-o", "jsonpath={.spec.clusterIP}")

    def look():
        answer = fetch(node, f"http://{address}/", timeout=1)
        assert answer == (0, f"at-{home}\n"), answer
        return True

    eventually(f"the Service at {home} to answer {node}", look, 20)


def advertise(node, address):
    (RUN / node / "config.yaml").write_text(f'advertise: ["{address}"]\n')
    testnet("kill", node)
    testnet("start", node)


class Sites(unittest.TestCase):
    def test_1_homes_are_ready_and_relayed(self):
        wait_for_homes()
        # curl exits with 28 after a timeout, and with 7 after a refusal.
        for home, code in (("n2", 28), ("n3", 7)):
            self.assertEqual(fetch("n1", f"http://{function('address', home)}:7443/", timeout=0.5)[0], code)
        for here, there in BOTH_WAYS:
            wait_for_link(here, "n1", "direct")
            wait_for_link(here, there, "relayed", "n1")
        self.assertRegex(on("n2", AGENT, "status", check=False), r"Link +n3 relayed by n1, [\d.]+ ms")
        eventually("the reason", lambda: "(it has the same address as this host)" in on("n2", AGENT, "status", check=False))

    def test_2_services_and_pods_are_reachable(self):
        for here, there in BOTH_WAYS:
            (client, _), (_, address) = server(here), server(there)
            wait_for_service(here, there)
            wait_for_service("n1", there)
            for target in (address, f"at-{there}"):
                page = kubectl("exec", client, "--", "busybox", "wget", "-qO-", f"http://{target}/", timeout=15)
                self.assertEqual(page, f"at-{there}\n")

    def test_3_logs_and_exec(self):
        for here, there in BOTH_WAYS:
            pod, _ = server(there)
            self.assertEqual(on(here, "kubectl", "logs", pod, timeout=15), f"at-{there}\n")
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
        wait_for_homes()

    def test_7_a_forwarded_port_makes_the_link_direct(self):
        advertise("n3", testnet("forward", "n3", 17443, 7443).strip())
        for here, there in BOTH_WAYS:
            wait_for_link(here, there, "direct")
        testnet("kill", "n1")
        self.addCleanup(testnet, "start", "n1")
        for here, there in BOTH_WAYS:
            wait_for_service(here, there)

    def test_8_a_witness_joins_by_an_advertised_ipv6_address(self):
        function("make_host", "n4")
        (RUN / "n4/no-docker").touch()
        for node in ("n1", "n4"):
            on(node, "ip", "addr", "add", f"2001:db8::{node[1:]}/64", "dev", "eth0", "nodad")
        # No IPv4 address in the token may work.
        on("n4", "nft", "add table ip only6; add chain ip only6 input { type filter hook input priority 0; iifname eth0 drop; }")
        advertise("n1", "[2001:db8::1]")
        # A token takes its addresses from a file that the agent rewrites as it starts.
        wait_for_link("n1", "n2", "direct")
        (RUN / "n4/token").write_text(on("n1", AGENT, "token", "create", "--role", "witness"))
        testnet("start", "n4")
        function("wait_for_agent", "n4", "kubeconfig")
        wait_for_link("n4", "n1", "direct")
        wait_for_link("n2", "n4", "relayed", "n1")
        eventually("n4 to be Ready at n2", lambda: "n4" in ready_nodes("n2", own=True))
        self.assertIn("node-role.kubernetes.io/witness", get("node", "n4")["metadata"]["labels"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
