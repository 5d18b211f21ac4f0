"""Hole punching between two homes. SKEIN_LONG: also double NAT, no server, a host with only IPv6, and the owner's own WireGuard."""

import os
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from site_checks import BOTH_WAYS, DIALED, Layout, outage, servers
from sites import configure, join, links, outside, uplink, wait_for_link, wait_for_ready
from testnet import NAME, NODES, RUN, address, function, on, testnet

long = unittest.skipUnless(os.environ.get("SKEIN_LONG"), "long")


class Punched(Layout):
    FLAGS = "--routers drop,drop --hosts 2,2"

    def test_1_neighbours_are_direct_and_all_other_pairs_punched(self):
        wait_for_link("n2", "n4", "direct")
        wait_for_link("n3", "n5", "direct")
        for here in ("n2", "n4"):
            for there in ("n3", "n5"):
                wait_for_link(here, there, "punched", seconds=60)
                wait_for_link(there, here, "punched")
        self.assert_pods_reach_each_other()

    def test_2_punched_links_outlive_the_relay(self):
        before = servers(2)
        testnet("kill", "n1")
        try:
            # Longer than a link takes to time out.
            time.sleep(4)
            for here, there in BOTH_WAYS:
                self.assertEqual(links(here)[there]["path"], "punched")
            self.wait_for_services()
        finally:
            testnet("start", "n1")
        self.assertEqual(servers(2), before)

    @long
    def test_3_a_broken_link_is_relayed_and_then_punched_again(self):
        for node in self.SERVERS:
            wait_for_link(node, "n1", "direct")
        before = servers(2)
        seconds = outage("n2", "n3", lambda: testnet("cut", "n2", "n3"))
        print(f"traffic was back after {seconds:.1f} s")
        wait_for_link("n2", "n3", "relayed", "n1")
        testnet("heal")
        wait_for_link("n2", "n3", "punched", seconds=150)
        self.assert_pods_reach_each_other()
        self.assertEqual(servers(2), before)


@long
class DoubleNat(Layout):
    FLAGS = "--routers drop,double --no-agents"

    @classmethod
    def prepare(cls):
        uplink("n2", delay=10)
        uplink("n3", delay=50)
        join("n2", "n3")

    def test_a_hole_is_punched_through_both_routers_on_lines_of_unequal_delay(self):
        for here, there in BOTH_WAYS:
            wait_for_link(here, there, "punched", seconds=60)
        eventually("the round trip of both lines", lambda: 55 < (links("n2")["n3"]["rttMs"] or 0) < 100)
        self.assert_pods_reach_each_other()


@long
class NoServer(Layout):
    FLAGS = "--servers 0 --routers reject,random --hosts 2,1"
    SERVERS = ("n2", "n3", "n4")

    def test_one_forwarded_port_joins_both_homes(self):
        wait_for_link("n3", "n2", "direct")
        wait_for_link("n2", "n3", "reversed")
        wait_for_link("n4", "n2", "direct")
        wait_for_link("n3", "n4", "relayed", "n2")
        self.assert_pods_reach_each_other([*BOTH_WAYS, ("n3", "n4"), ("n4", "n3")])


@long
class Ipv6Only(Layout):
    FLAGS = "--ipv6"
    SERVERS = ("n2", "n9")

    def test_its_pods_reach_a_home_that_has_only_ipv4(self):
        self.assertEqual(on("n9", "ip", "-4", "addr", "show", "eth0"), "")
        wait_for_link("n9", "n1", DIALED)
        wait_for_link("n9", "n2", "relayed", "n1")
        self.assert_pods_reach_each_other([("n2", "n9"), ("n9", "n2")])


@long
class WireGuard(Layout):
    """The server is the hub of a WireGuard network, and accepts no mesh connection outside it."""

    FLAGS = "--routers random,reject --no-agents"

    @classmethod
    def prepare(cls):
        function("install", "wireguard-go wg", "wireguard-go", "wireguard-tools")
        # wireguard-go names its control socket after the interface, in a directory that all hosts share.
        interface = {node: f"w{node}{NAME[:11]}" for node in NODES}
        public = {}
        for node, link in interface.items():
            key = RUN / node / "wireguard.key"
            key.write_text(sh("wg", "genkey"))
            public[node] = sh("wg", "pubkey", stdin=key.read_text()).strip()
            on(node, "wireguard-go", link)
            cls.addClassCleanup(on, node, "ip", "link", "del", link)
            on(node, "wg", "set", link, "listen-port", 51820, "private-key", key)
            on(node, "ip", "addr", "add", f"10.77.0.{node[1:]}/24", "dev", link)
            on(node, "ip", "link", "set", link, "up")
            configure(node, address=f"10.77.0.{node[1:]}")
        for home in cls.SERVERS:
            on("n1", "wg", "set", interface["n1"], "peer", public[home], "allowed-ips", f"10.77.0.{home[1:]}/32")
            on(home, "wg", "set", interface[home], "peer", public["n1"], "allowed-ips", "10.77.0.0/24",
               "endpoint", f"{outside('n1')}:51820", "persistent-keepalive", 25)
        on("n1", "nft", "add table ip vpn; add chain ip vpn input { type filter hook input priority 0; "
                        "iifname eth0 tcp dport != 6443 drop; }")
        join("n2", "n3")

    def test_the_homes_connect_directly_inside_it(self):
        wait_for_ready(NODES)
        for here, there in BOTH_WAYS:
            self.assertEqual(address(here), f"10.77.0.{here[1:]}")
            wait_for_link(here, there, "direct")
        self.assert_pods_reach_each_other()


if __name__ == "__main__":
    unittest.main(verbosity=2)
