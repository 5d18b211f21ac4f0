"""The addresses at which members find each other: IPv6, observed, mapped by miniupnpd, and a name whose address changes.

Both routers randomise ports, so no hole is punched between the homes."""

import json
import re
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import sites
from commands import eventually, sh
from testnet import AGENT, NAME, ROOT, RUN, boot, fetch, function, on, on_said, ready_nodes, started, testnet
from traffic import unpacked

# curl's exit code for a refused connection.
REFUSED = 7
# miniupnpd does not serve a router whose address is in a reserved range. These exist only inside the testnet, which has no way out.
OUTSIDE = ("198.20.0.2", "198.20.0.3")


def setUpModule():
    boot("--sites", "--routers", "random,random", "--hosts", "2,3", "--ipv6", "--docker", "n9", "--no-agents")
    sites.configure("n1")


def annotation(node, name):
    return json.loads(on("n1", "kubectl", "get", "node", node, "-o", "json"))["metadata"]["annotations"].get(f"skein.dev/{name}", "")


def wait_for_annotation(node, name, value):
    def look():
        found = annotation(node, name)
        assert found == value, found
        return True

    eventually(f"{name} of {node} to be {value!r}", look)


def admit(node, *flags, issuer="n1"):
    (RUN / node / "token").write_text(on(issuer, AGENT, "token", "create", *(flags or ("--role", "witness"))))
    testnet("start", node)


def wait_for_status(node, pattern):
    def look():
        status = on(node, AGENT, "status", check=False)
        found = re.search(pattern, status)
        assert found, status
        return found

    return eventually(f"the status of {node} to match {pattern}", look, 40)


def mapped(node, protocol, outside=OUTSIDE[0]):
    return wait_for_status(node, rf"forwards ({outside}:\d+) to port 7443 \({protocol}\)")[1]


def stop(node):
    function("end_process", RUN / node / "agent.pid", 15)


def is_open(address):
    return on_said("x1", "timeout", 1, "bash", "-c", f"exec 3<>/dev/tcp/{address.replace(':', '/')}")[0] == 0


class Router:
    """miniupnpd on the first home's router."""

    def __init__(self):
        self.program = unpacked("miniupnpd-nftables", "usr/sbin/miniupnpd")
        self.process = None

    def reboot(self, pcp="yes"):
        self.stop()
        sites.on_router("n2", "nft", """table inet upnp {
            chain miniupnpd { }; chain prerouting_miniupnpd { }; chain postrouting_miniupnpd { }
            chain prerouting { type nat hook prerouting priority -101; jump prerouting_miniupnpd; }; }""")
        config = RUN / "miniupnpd.conf"
        config.write_text(f"ext_ifname=wan\nlistening_ip=lan\nenable_natpmp={pcp}\nenable_upnp=yes\nsecure_mode=yes\n"
                          "upnp_table_name=upnp\nupnp_nat_table_name=upnp\nuuid=00000000-0000-4000-8000-000000000001\n")
        with (RUN / "miniupnpd.log").open("a") as log:
            self.process = started("r2", self.program, "-d", "-f", config, "-P", RUN / "miniupnpd.pid", stdout=log, stderr=log)

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None
            sites.on_router("n2", "nft", "delete table inet upnp")

    def set_address(self, address):
        function("set_address", f"{NAME}-lab", "u2", "198.20.0.1/29")
        function("set_address", f"{NAME}-r2", "wan", f"{address}/29", "198.20.0.1")

    def count_mappings(self):
        return sites.on_router("n2", "nft", "list chain inet upnp prerouting_miniupnpd").count("dnat")


class Addresses(unittest.TestCase):
    def test_1_an_ipv6_only_host_creates_a_cluster_and_runs_a_pod(self):
        (RUN / "founder").write_text("n9")
        testnet("start", "n9")
        function("wait_for_agent", "n9", "kubeconfig")
        admit("n1", "--role", "witness", "--from", "2001:db8:1::/64", issuer="n9")
        sites.wait_for_ready(["n1", "n9"])
        self.assertIn("https://[2001:db8:9::2]:6443", on("n9", AGENT, "kubeconfig"))
        sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
        testnet("image", "web:1", RUN / "images/web-1")
        on("n1", "kubectl", "run", "six", "--image=web:1", "--port=80", "--expose", "--command", "--",
           "sh", "-c", "mkdir /site; echo six >/site/index.html; exec busybox httpd -f -h /site")
        service = on("n1", "kubectl", "get", "service", "six", "-o", "jsonpath={.spec.clusterIP}")
        for node in ("n9", "n1"):
            eventually(f"the Service to answer {node}", lambda n=node: fetch(n, f"http://{service}/") == (0, "six\n"), 60)
        page = on("n1", "kubectl", "--context", "n9", "exec", "six", "--", "busybox", "wget", "-qO-", "http://six/")
        self.assertEqual(page, "six\n")
        link = on("n9", AGENT, "ui").split()[0]
        self.assertTrue(link.startswith("https://[2001:db8:9::2]:7843/"), link)
        on("n1", "curl", "-fsk", link)

    def test_2_a_host_with_ipv4_opens_only_the_mesh_on_ipv6(self):
        refused = [port for port in (6443, 7443, 7843, 10250) if fetch("n9", f"http://[2001:db8:1::2]:{port}/", 1)[0] == REFUSED]
        self.assertEqual(refused, [6443, 7843, 10250])

    def test_3_a_new_ipv6_address_is_followed(self):
        on("n9", "ip", "addr", "add", "2001:db8:9::7/64", "dev", "eth0")
        on("n9", "ip", "addr", "change", "2001:db8:9::2/64", "dev", "eth0", "preferred_lft", 0)
        wait_for_annotation("n9", "ipv6-address", "[2001:db8:9::7]:7443")
        on("n9", "ip", "addr", "del", "2001:db8:9::2/64", "dev", "eth0")
        eventually("kubectl to reach n9", lambda: on("n1", "kubectl", "--context", "n9", "get", "nodes", timeout=5))
        eventually("the mesh to reach n9", lambda: on("n1", "kubectl", "exec", "six", "--", "sh", "-c", "echo up", timeout=5))

    def test_4_three_machines_join_at_once_over_a_bad_line(self):
        sites.uplink("n3", delay=150, loss=2)
        self.addCleanup(sites.uplink, "n3")
        began = time.monotonic()
        admit("n3")
        admit("n5")
        admit("n7", "--role", "worker")
        eventually("both witnesses to be Ready", lambda: ready_nodes("n1", own=True) >= {"n3", "n5"}, 60)
        print(f"Ready after {time.monotonic() - began:.1f} s")
        for node in ("n3", "n5", "n7"):
            wait_for_annotation(node, "observed-addresses", f"{sites.outside('n3')}:7443")
            self.assertNotIn("failed to obtain a new API certificate", (RUN / node / "agent.log").read_text())
        self.assertEqual([annotation(node, "observed-addresses") for node in ("n1", "n9")], ["", ""])

    def test_5_a_worker_that_advertises_anothers_address_is_named(self):
        sites.restart("n7", advertise=["[2001:db8:1::2]"])
        self.addCleanup(stop, "n7")
        wait_for_annotation("n7", "advertise", "[2001:db8:1::2]:7443")
        wait_for_status("n9", r"Link +n7 relayed.*\[2001:db8:1::2\]:7443: another node answers")
        self.assertNotIn(sites.links("n9")["n1"]["path"], ("relayed", "down"))

    def test_6_a_name_is_followed_to_its_new_address(self):
        hosts = RUN / "hosts"
        hosts.write_text(f"{sites.outside('n2')} home.test\n")
        with_name = ("unshare", "-m", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts)
        stop("n3")
        sh(*with_name, ROOT / "testnet/start", "n3")
        testnet("forward", "n2", 17443, 7443)
        testnet("forward", "n2", 6443, 6443)
        sites.configure("n2", advertise=["home.test:17443"])
        admit("n2")
        sites.wait_for_link("n3", "n2", "direct", seconds=60)
        testnet("move", "--router", "n2")
        sites.wait_for_link("n3", "n2", "relayed", seconds=60)
        hosts.write_text(f"{sites.outside('n2')} home.test\n")
        sites.wait_for_link("n3", "n2", "direct", seconds=90)
        wait_for_annotation("n2", "observed-addresses", f"{sites.outside('n2')}:7443")
        sh(*with_name, ROOT / "testnet/on", "n3", "kubectl", "--context", "n2@home.test", "get", "nodes")

    def test_7_ports_are_mapped(self):
        router = Router()
        self.addCleanup(router.stop)
        sites.restart("n2", port_mapping="auto")
        wait_for_status("n2", r"router 192.168.1.1 grants no mapping \(PCP: no answer; NAT-PMP: no answer; UPnP: no answer")
        router.reboot()
        print(wait_for_status("n2", "Mapping .*behind NAT.*")[0])
        router.set_address(OUTSIDE[0])
        for setting, pcp, protocol in (("auto", "no", "UPnP"), ("nat-pmp", "yes", "NAT-PMP"), ("auto", "yes", "PCP")):
            with self.subTest(protocol):
                stop("n2")
                router.reboot(pcp)
                sites.configure("n2", port_mapping=setting)
                testnet("start", "n2")
                address = mapped("n2", protocol)
                wait_for_annotation("n2", "mapped-address", address)
                sites.wait_for_link("n3", "n2", "mapped", seconds=60)
                sites.restart("n2", port_mapping=setting)
                self.assertEqual((mapped("n2", protocol), router.count_mappings()), (address, 1), "after kill -9")
                router.reboot(pcp)
                eventually("the mapping to be restored", lambda a=address: is_open(a), 75)
                stop("n2")
                self.assertEqual(router.count_mappings(), 0)
        testnet("start", "n2")
        sites.configure("n4", port_mapping="upnp")
        admit("n4")
        self.assertNotEqual(mapped("n4", "UPnP"), mapped("n2", "PCP"))
        router.set_address(OUTSIDE[1])
        # `auto` falls back if the router refuses PCP while its address changes.
        for node, protocol in (("n2", "(?:PCP|NAT-PMP|UPnP)"), ("n4", "UPnP")):
            wait_for_annotation(node, "mapped-address", mapped(node, protocol, OUTSIDE[1]))
        # With the server out of reach, only a mapped address in the token works.
        on("x1", "ip", "route", "add", "unreachable", sites.outside("n1"))
        admit("x1")
        eventually("x1 to be Ready", lambda: "x1" in ready_nodes("n1", own=True), 60)

    def test_8_a_token_with_only_stale_addresses_names_them(self):
        token, stale = on("n1", AGENT, "token", "create"), sites.outside("n1")
        for node in ("n1", "n2", "n3", "n4", "n5", "n9", "x1"):
            stop(node)
        code, text = on_said("x1", AGENT, "join", token, "--data", RUN / "stale", "--node-name", "stale")
        print(text.splitlines()[-1])
        self.assertEqual(code, 1)
        self.assertRegex(text, f"no member admitted this machine within 30 s: .*{stale}:7443: .*create another token")
        self.assertFalse((RUN / "stale/identity").exists())


if __name__ == "__main__":
    unittest.main(verbosity=2)
