"""Sites under faults: relays that die or freeze, addresses that change, and uplinks that fail, lose packets or fill up."""

import contextlib
import os
import signal
import statistics
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from agents import gone, kill, pid_of
from commands import eventually
from site_checks import BOTH_WAYS, Incidents, Layout, outage, pod_spec, server, servers, service_address, wait_for_service
from sites import elect_a_home, inside, links, uplink, wait_for_link, wait_for_ready
from testnet import NODES, Prober, address, create, docker, kubectl, on, ready_nodes, started, testnet

# Twice the target, for an unoptimised agent on a busy machine. testnet/bench/sites measures it.
MAX_FAILOVER_SECONDS = 6


@contextlib.contextmanager
def frozen(node):
    os.kill(pid_of(node), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid_of(node), signal.SIGCONT)


@contextlib.contextmanager
def download(node, source, *flags):
    """Yields a curl that reads an endless file, and prints its bytes a second when it ends."""
    with started(node, "curl", "-fs", "-o", "/dev/null", "-w", "%{speed_download}", *flags, f"http://{source}/big",
                 stdout=subprocess.PIPE) as curl:
        try:
            yield curl
        finally:
            curl.kill()


class TwoRelays(Layout):
    FLAGS = "--routers random,reject --servers 2"
    HOLD = True

    def fail_over(self, fault):
        for home in self.SERVERS:
            for relay in ("n1", "n8"):
                wait_for_link(home, relay, "direct")
        self.wait_for_services()
        relay = wait_for_link("n2", "n3", "relayed")["relay"]
        before, service = servers(2), service_address("n2", "n3")
        with download("n2", service, "--limit-rate", "5M") as curl:
            time.sleep(2)
            self.assertIsNone(curl.poll())
            seconds = outage("n2", "n3", lambda: fault(relay))
        print(f"traffic was back after {seconds:.1f} s")
        prober = Prober("n2", [f"{service}:80"], interval=100, timeout=3000)
        # Longer than it takes to replace the pods of a lost node.
        time.sleep(10)
        self.assertEqual(prober.end()["failed"], [])
        for here, there in BOTH_WAYS:
            wait_for_link(here, there, "relayed", "n8" if relay == "n1" else "n1")
        self.doCleanups()
        self.assertEqual(servers(2), before)
        self.assertLess(seconds, MAX_FAILOVER_SECONDS)

    def test_1_the_relay_is_killed_under_load(self):
        def fault(relay):
            self.addCleanup(testnet, "start", relay)
            self.addCleanup(gone, kill(relay))

        self.fail_over(fault)

    def test_2_the_relay_freezes_under_load(self):
        self.fail_over(lambda relay: self.enterContext(frozen(relay)))


class Roaming(Layout):
    FLAGS = "--routers drop,drop --hosts 2,1"
    SERVERS = ("n2", "n3", "n4")

    def setUp(self):
        self.wait_until_healed()

    def wait_until_healed(self):
        wait_for_ready(["n1", *self.SERVERS])
        self.wait_for_services(60)
        wait_for_link("n2", "n4", "direct")
        wait_for_link("n2", "n3", "punched", seconds=60)

    def move(self, *args):
        before = servers(3)
        print(f"traffic was back after {outage('n3', 'n2', lambda: testnet('move', *args)):.1f} s")
        self.wait_until_healed()
        self.assert_pods_reach_each_other([*BOTH_WAYS, ("n2", "n4")])
        self.assertEqual(servers(3), before)

    def test_1_the_outside_address_of_a_site_changes(self):
        # The second change brings back an address of which the other router still has records.
        for _ in range(2):
            self.move("--router", "n2")

    def test_2_a_lan_is_renumbered(self):
        self.move("--lan", "n2")
        for node in ("n2", "n4"):
            self.assertEqual(address(node, "n3"), inside(node))

    def test_3_a_host_sleeps_and_wakes_behind_another_address(self):
        with frozen("n3"):
            testnet("cut", "n3")
            try:
                eventually("n3 to be NotReady", lambda: "n3" not in ready_nodes("n2"))
                testnet("move", "--router", "n3")
                on("n2", "kubectl", "create", "configmap", "overnight")
                time.sleep(20)
            finally:
                testnet("heal")
        eventually("n3 to catch up", lambda: on("n3", "kubectl", "get", "configmap", "overnight"), 15)
        self.wait_until_healed()


class TwoHomes(Layout):
    def test_1_the_homes_punch_again_after_each_change_of_address(self):
        wait_for_link("n2", "n3", "punched", seconds=90)
        for home in ("n2", "n2", "n3", "n3"):
            began = time.monotonic()
            outage("n3", "n2", lambda home=home: testnet("move", "--router", home))
            for here, there in BOTH_WAYS:
                wait_for_link(here, there, "punched", seconds=60)
            print(f"punched again after {time.monotonic() - began:.1f} s")

    def test_2_a_stateful_set_returns_from_a_clean_reboot_without_a_leader(self):
        spec = pod_spec("n2", "echo start >>/data/log; exec sleep 10000", volumeMounts=[{"name": "data", "mountPath": "/data"}])
        del spec["nodeSelector"]
        claim = {"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}
        kubectl("cordon", "n3")
        create(apiVersion="apps/v1", kind="StatefulSet", metadata={"name": "db"}, spec={
            "selector": {"matchLabels": {"db": "db"}}, "template": {"metadata": {"labels": {"db": "db"}}, "spec": spec},
            "volumeClaimTemplates": [claim]})

        def wait_for_starts(count):
            eventually(f"start {count}", lambda: len(on("n2", "kubectl", "exec", "db-0", "--", "cat", "/data/log").split()) == count, 90)

        wait_for_starts(1)
        # The leader is still there during the first shutdown.
        for count in (2, 3):
            pid = pid_of("n2")
            os.kill(pid, signal.SIGPWR)
            gone(pid, 90)
            self.assertEqual(docker("ps", "-q", "--filter", "label=skein.dev/type=container", node="n2").split(), [])
            testnet("uplink", "n2", "down")
            testnet("start", "n2")
            wait_for_starts(count)
            wait_for_service("n2", "n2", 60)


class FailedUplink(Layout):
    FLAGS = "--hosts 2,2"
    SERVERS = ("n2", "n3", "n4")

    def test_a_site_keeps_its_pods_and_traffic_and_heals(self):
        def containers():
            return [docker("ps", "-q", node=node) for node in self.SERVERS]

        self.wait_for_services()
        before, incidents = containers(), Incidents()
        prober = Prober("n2", [f"{service_address('n2', node)}:80" for node in ("n2", "n4")], interval=100, timeout=3000)
        testnet("uplink", "n2", "down")
        # Past the 60 s after which a side without a quorum has a caretaker.
        time.sleep(75)
        self.assertEqual(prober.end()["failed"], [])
        self.assertEqual(containers(), before)
        self.assertEqual(ready_nodes("n1"), {"n1", "n3"})
        # The tests that expect no failure rely on these log lines.
        self.assertTrue(incidents.failures())
        for node in ("n2", "n3"):
            on(node, "kubectl", "create", "configmap", f"by-{node}")
        testnet("uplink", "n2", "up")
        began = time.monotonic()
        wait_for_ready(["n1", *self.SERVERS])
        self.wait_for_services(60)
        print(f"healed after {time.monotonic() - began:.1f} s")
        for node in self.SERVERS:
            eventually(f"both sides' writes at {node}", lambda n=node: on(n, "kubectl", "get", "configmap", "by-n2", "by-n3"))
        servers(3)


class BadUplink(Layout):
    """The leader's uplink is the bad one, so all heartbeats cross it."""

    FLAGS = "--routers random,reject"
    HOLD = True

    @contextlib.contextmanager
    def no_failure(self, **shape):
        """Yields the home with that uplink, and the other."""
        home = elect_a_home()
        self.wait_for_services(60)
        self.addCleanup(uplink, home)
        uplink(home, **shape)
        time.sleep(5)
        wait_for_ready(NODES)
        before, incidents = servers(2), Incidents()
        yield home, dict(BOTH_WAYS)[home]
        self.assertEqual(incidents.failures() + incidents.leader_changes(), [])
        self.assertEqual(servers(2), before)

    def saturate(self, home, client, source):
        round_trips = []
        with download(client, source, "-m", "30") as curl:
            while curl.poll() is None:
                round_trips.append(links(home)[client]["rttMs"] or float("inf"))
                time.sleep(1)
            mbit = float(curl.stdout.read()) * 8 / 1e6
        print(f"{mbit:.2f} Mbit/s; round trip {statistics.median(round_trips):.0f} ms at the median, {max(round_trips):.0f} at worst")
        self.assertEqual(curl.returncode, 28, "the transfer broke before curl's time limit")
        self.assertGreater(mbit, 0.5)

    def test_1_a_relayed_transfer_fills_1_mbit(self):
        with self.no_failure(rate=1, delay=20) as (home, other):
            self.saturate(home, other, service_address(other, home))

    def test_2_a_transfer_to_the_server_fills_1_mbit(self):
        with self.no_failure(rate=1, delay=20) as (home, _):
            self.saturate(home, "n1", service_address("n1", home))

    def test_3_a_transfer_into_the_home_from_a_pod_address_fills_1_mbit(self):
        with self.no_failure(rate=1, delay=20) as (home, other):
            self.saturate(other, home, server(other)[1])

    def test_4_a_minute_at_150_ms_and_2_percent_loss(self):
        with self.no_failure(delay=150, loss=2) as (home, other):
            time.sleep(60)
            wait_for_service(other, home)


if __name__ == "__main__":
    unittest.main(verbosity=2)
