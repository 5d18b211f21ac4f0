"""Site labels and what depends on them. The witness n1 is public; n2 and the worker n4 share a home, and n3 has another.

Both homes use 192.168.1.0/24, and reach each other only through n1. SKEIN_LONG=1 adds outages, moves and a slow line.
"""

import hashlib
import os
import socket
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import sites
from commands import eventually, sh
from testnet import AGENT, ROOT, RUN, address, boot, container_of, docker, function, get, kubectl, on, on_said, settled, testnet
from traffic import apply, certificate, host, ingress, reaches, served, service, thing, within
from volumes import claim, copied, of, ready, shelf

SITE, ZONE = "skein.dev/site", "topology.kubernetes.io/zone"
LABELS = {"n1": "site-n1", "n2": "site-n2", "n3": "site-n3", "n4": "site-n2"}
IMAGE = RUN / "images/web-1"
long = unittest.skipUnless(os.environ.get("SKEIN_LONG"), "part of the long tests")


def setUpModule():
    boot("--sites", "--routers", "random,reject", "--hosts", "2,1", "--docker", "n2,n3", "--no-agents")
    (RUN / "n4/role").write_text("worker\n")
    sites.join("n1", "n2", "n3")
    sh(ROOT / "testnet/sample/build", "1", IMAGE)
    testnet("image", "web:1", IMAGE)
    apply(*(pod(f"at-{node}", node, labels={"app": "echo"}) for node in ("n2", "n3")))
    pair = certificate("pod", "pod.example")
    for name, found in settled(2, "app=echo").items():
        pid = docker("inspect", "-f", "{{.State.Pid}}", container_of(found), node=found["spec"]["nodeName"]).strip()
        with within(f"/proc/{pid}/ns/net"):
            echo = subprocess.Popen(["/usr/bin/python3", Path(__file__).with_name("echo.py"), name, *pair],
                                    stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        unittest.addModuleCleanup(echo.wait)
        unittest.addModuleCleanup(echo.kill)


def pod(name, node, image="web:1", labels=None, volume=None):
    container = {"name": "c", "image": image, "command": ["sleep", "9999"], "volumeMounts": [{"name": "v", "mountPath": "/data"}]}
    return thing("Pod", name, labels=labels, nodeSelector={"kubernetes.io/hostname": node}, terminationGracePeriodSeconds=0,
                 tolerations=[{"operator": "Exists"}], containers=[container], volumes=[{"name": "v", **(volume or {"emptyDir": {}})}])


def wait_for(probe, expected, seconds=30):
    def look():
        assert (found := probe()) == expected, found
        return True

    eventually(repr(expected), look, seconds, despite=[OSError])


def labels(key=SITE):
    return {node["metadata"]["name"]: node["metadata"]["labels"].get(key) for node in get("nodes")["items"]}


def router(node):
    return within(f"/run/netns/{function('router_ns', node)}")


def answering(node, cluster_ip):
    """Returns the pods that answer a host by TCP, by UDP and through its gateway."""
    found, own = set(), sites.inside(node)
    with within(host(node)):
        for _ in range(10):
            found |= {served(cluster_ip).pod, served(own, name="near.example").pod}
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                client.settimeout(2)
                client.sendto(b"?", (cluster_ip, 80))
                found.add(client.recv(99).decode().split()[0])
    return found


def replica_digests():
    return [hashlib.sha256(file.read_bytes()).hexdigest() for file in shelf("notes", "n3").rglob("note")]


def write_note(size):
    return kubectl("exec", "notes", "--", "sh", "-c", f"head -c {size} /dev/urandom >/data/note; sha256sum /data/note").split()[0]


def plug(node, home):
    """Carries a host to another home, where it gets the same address."""
    on(node, "ip", "link", "set", "eth0", "down")
    function("eval", f'ip -n "$lab" link set "$(port {node})" master lan{home[1:]}')
    on(node, "ip", "link", "set", "eth0", "up")
    function("set_inside_address", node)


class Zones(unittest.TestCase):
    def assert_labels_stay(self):
        # Longer than the leader holds back a tentative change.
        for _ in range(18):
            self.assertEqual(labels(), LABELS)
            time.sleep(1)

    def test_1_each_lan_is_a_site(self):
        (RUN / "n4/token").write_text(on("n1", AGENT, "token", "create", "--role", "worker"))
        began = time.monotonic()
        function("start_agent", "n4")
        wait_for(labels, LABELS)
        print(f"a worker had its site {time.monotonic() - began:.1f} s after its start")
        self.assertEqual(labels(ZONE), LABELS)

    def test_2_a_service_prefers_its_site_and_falls_back(self):
        apply(service("near", {"app": "echo"}), ingress("near", "near"))
        cluster_ip = get("service", "near")["spec"]["clusterIP"]
        wait_for(lambda: answering("n2", cluster_ip), {"at-n2", "at-n3"})
        apply(service("near", {"app": "echo"}, trafficDistribution="PreferSameZone"))
        for node, expected in (("n2", "at-n2"), ("n4", "at-n2"), ("n3", "at-n3")):
            wait_for(lambda n=node: answering(n, cluster_ip), {expected})
        kubectl("label", "pod", "at-n2", "app-")
        self.addCleanup(kubectl, "label", "pod", "at-n2", "app=echo")
        wait_for(lambda: answering("n2", cluster_ip), {"at-n3"})
        kubectl("delete", "ingress", "near")

    def test_3_only_its_site_announces_a_range(self):
        self.assertIn("expected the name of a site", on_said("n1", AGENT, "settings", "set", "lan-addresses", "a b=192.168.1.9")[1])
        on("n1", AGENT, "settings", "set", "lan-addresses", "site-n2=192.168.1.240,site-n3=192.168.1.250")
        apply(*(service(site, {"app": "echo"}, type="LoadBalancer", annotations={SITE: site}) for site in ("site-n3", "site-n2")))
        for home, own, foreign in (("n2", 240, 250), ("n3", 250, 240)):
            with router(home):
                served(f"192.168.1.{own}")
                self.assertFalse(reaches(f"192.168.1.{foreign}"))
            self.assertNotIn("lladdr", sites.on_router(home, "ip", "neigh", "show", f"192.168.1.{foreign}"))

    def test_4_a_replica_goes_to_another_site_through_the_relay(self):
        sites.wait_for_link("n2", "n3", "relayed")
        kubectl("cordon", "n3")
        claim("notes", annotations={"skein.dev/copies": "1", "skein.dev/copy-every": "1s", "skein.dev/copies-on": "skein.dev/other-site"})
        apply(pod("notes", "n2", volume=of("notes")))
        ready("notes")
        cause = 'copies-on asks for another site, but too few nodes outside "site-n2"'
        eventually("the Event", lambda: cause in kubectl("describe", "pvc", "notes"))
        self.assertIn(cause, " ".join(on_said("n1", AGENT, "why", "pvc/notes")[1].split()))
        digest = write_note(300_000)
        kubectl("uncordon", "n3")
        self.assertEqual(copied("notes", 0)[0], "n3")
        wait_for(replica_digests, [digest])

    @long
    def test_5_an_image_and_a_volume_share_a_slow_line(self):
        (IMAGE / "payload").write_bytes(os.urandom(1_000_000))
        sh("tar", "-C", IMAGE, "-cf", RUN / "slow.tar", "bin/busybox", "bin/sleep", "payload")
        docker("import", RUN / "slow.tar", "slow:1", node="n2")
        digest = write_note(10)
        wait_for(replica_digests, [digest])
        sites.uplink("n3", delay=150, rate=1)
        self.addCleanup(sites.uplink, "n3")
        began, digest = time.monotonic(), write_note(3_000_000)
        apply(pod("slow", "n3", "slow:1"))
        ready("slow", 300)
        wait_for(replica_digests, [digest], 180)
        print(f"3 MB of a volume and an image of 3 MB took {time.monotonic() - began:.0f} s")
        self.assertNotIn("Failed", kubectl("events", "--for", "pod/slow"))

    @long
    def test_6_a_site_without_uplink_keeps_its_address(self):
        testnet("uplink", "n2", "down")
        self.addCleanup(testnet, "uplink", "n2", "up")
        sites.restart("n2")
        self.assert_labels_stay()
        for home in ("n2", "n3"):
            sites.on_router(home, "ip", "neigh", "flush", "dev", "lan")
        with router("n2"):
            self.assertEqual(served("192.168.1.240").pod, "at-n2")
        with router("n3"):
            self.assertFalse(reaches("192.168.1.240"))

    @long
    def test_7_names_survive_a_broken_link_and_a_new_router(self):
        testnet("cut", "n2", "n4")
        self.addCleanup(testnet, "heal")
        sites.wait_for_link("n2", "n4", "relayed", seconds=60)
        self.assert_labels_stay()
        testnet("heal")
        sites.wait_for_link("n2", "n4", "direct|reversed", seconds=60)
        sites.on_router("n2", "ip", "link", "set", "lan", "address", "02:00:00:00:00:07")
        for prefix in ("192.168.2", "192.168.1"):
            function("eval", f'echo {prefix} >"$(site_file n2 lan)"')
            function("set_address", function("router_ns", "n2"), "lan", f"{prefix}.1/24")
            for node in ("n2", "n4"):
                function("set_inside_address", node)
            wait_for(lambda: [address("n2"), address("n4")], [f"{prefix}.20", f"{prefix}.21"], 60)
            self.assert_labels_stay()

    @long
    def test_8_a_laptop_changes_its_site(self):
        for home in ("n3", "n2"):
            began = time.monotonic()
            plug("n4", home)
            wait_for(labels, LABELS | {"n4": LABELS[home]}, 90)
            print(f"a laptop had its new site after {time.monotonic() - began:.1f} s")

    def test_9_one_label_names_a_site(self):
        kubectl("label", "node", "n2", "--overwrite", f"{SITE}=home", f"{ZONE}=rack")
        wait_for(labels, LABELS | {"n2": "home", "n4": "home"})
        self.assertEqual(labels(ZONE), LABELS | {"n2": "rack", "n4": "home"})


if __name__ == "__main__":
    unittest.main(verbosity=2)
