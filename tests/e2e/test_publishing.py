"""The steps of docs/guides/publishing.md: a public witness without Docker serves an app at home, with a certificate from Pebble.

SKEIN_LONG: also `agent doctor` and the UI across sites, and the tunnel while idle, on a bad line and when its path changes."""

import contextlib
import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import certificates_lab as lab
import sites
from browser import Browser
from commands import eventually, sh
from testnet import AGENT, NAME, ROOT, RUN, boot, function, get, kubectl, on, on_said, ready_nodes, settled, started, testnet
from traffic import apply, ask, connect, data_paths, host, ingress, lan, reaches, served, service, thing, unpacked, within

long = unittest.skipUnless(os.environ.get("SKEIN_LONG"), "slow")
PUBLIC = "skein.dev/public"
SITE = "plain.example.org"
TRUST = lab.FOLDER / "root.crt"
# The provider's router, which is on the server's link.
NEIGHBOUR = "lab"
MESH_PORT, API_PORT, UI_PORT = 7443, 6443, 7843
LARGE_BYTES = 2_000_000
NGINX = """user root; daemon off; pid /run/nginx.pid; events {} http { server { listen 8080; root /www;
    location /large {} location / { return 200 "$http_x_forwarded_for $http_x_real_ip"; } } }"""


def setUpModule():
    os.environ["SSL_CERT_FILE"] = str(lab.FOLDER / "ca.crt")
    boot("--sites", "--routers", "random,reject", "--docker", "n2", "--bare")
    sh(ROOT / "testnet/sample/build", 1, RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    script = f'head -c {LARGE_BYTES} /dev/zero >/www/large; echo "$0" >/etc/nginx.conf; exec nginx -c /etc/nginx.conf'
    labels, container = {"app": "photos"}, {"name": "c", "image": "web:1", "command": ["sh", "-c", script, NGINX]}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    apply(thing("Deployment", "photos", selector={"matchLabels": labels}, template=template),
          service("photos", labels, type="NodePort"), ingress("private", "photos"))
    lab.create_server_certificate()
    lab.start_dns(sites.outside("n1"))
    lab.start_pebble(unpacked("pebble", "usr/bin/pebble"))
    settled(1, "app=photos")


def visit(client=served, **options):
    """Requests the published site from the public client."""
    server = sites.outside("n1")
    with within(host("x1")):
        return client(server, 443, SITE, trust=TRUST, **options)


def node_port():
    return get("service", "photos")["spec"]["ports"][0]["nodePort"]


def pod_address():
    [pod] = settled(1, "app=photos").values()
    return pod["status"]["podIP"]


def tunnel_count(node, peer, counter):
    """Sums a counter of `ss` over the connections of a node's data path to another site."""
    lines = on(node, "ss", "-HOtnpi", "state", "established", "dst", sites.outside(peer)).splitlines()
    return sum(int(count) for line in lines if "skein-traffic" in line for count in re.findall(rf" {counter}:(\d+)", line))


def answering_ports(client):
    """Returns the server's listening TCP ports that do not close a client's connection at once."""
    server, found = sites.outside("n1"), set()
    ports = {int(line.split()[3].rpartition(":")[2]) for line in on("n1", "ss", "-Hltn").splitlines()} | {node_port()}
    for port in ports:
        with within(host(client)), contextlib.suppress(ConnectionRefusedError), connect(server, port) as connection:
            if not select.select([connection], [], [], 1)[0]:
                found.add(port)
    return found


def hold_handshakes(server, is_full, stop):
    """Keeps 128 connections to the mesh port open from 64 addresses. Half of them begin a tunnel's handshake."""
    held = {}
    with within(host(NEIGHBOUR)):
        while not stop.wait(0.05):
            closed = select.select(held.values(), [], [], 0)[0]
            for number in range(128):
                if held.get(number) in closed:
                    held.pop(number).close()
                if number not in held:
                    held[number] = socket.create_connection((server, MESH_PORT), 10, (f"203.0.113.{1 + number // 2}", 0))
                    with contextlib.suppress(OSError):
                        held[number].send(b"\x16" * (number % 2))
            is_full.set()
    for connection in held.values():
        connection.close()


def doctor(node, names=("link", "path", "relay", "public")):
    checks = json.loads(on(node, AGENT, "doctor", "-o", "json", check=False))["checks"]
    return [check for check in checks if check["name"] in names]


class Publishing(unittest.TestCase):
    def test_1_nothing_is_public_unasked(self):
        self.assertIn("remove the label first", on("n1", "sh", "-c", "! kubectl delete node n1 2>&1"))
        with within(host("n2")):
            served("127.0.0.1", 80, "private.example")
        address = get("service", "photos")["spec"]["clusterIP"]
        with within(host("n1")):
            served(address)
        for port in (80, 443, node_port()):
            self.assertRaises(ConnectionRefusedError, connect, sites.outside("n1"), port)

    def test_2_a_labelled_ingress_gets_a_certificate_and_the_clients_address(self):
        on("n1", AGENT, "settings", "set", "acme", f"https://{lan(lab.ZONES)}:14000/dir")
        manual = (ROOT / "docs/guides/publishing.md").read_text()
        kubectl("apply", "-f", "-", stdin=manual.split("```yaml")[1].split("```")[0].replace("photos.example.org", SITE))
        self.assertEqual(visit(seconds=60, X_Forwarded_For="192.0.2.9").text.split(), [sites.outside("x1")] * 2)
        server = {"ip": sites.outside("n1")}
        self.assertEqual(get("ingress", "photos")["status"]["loadBalancer"]["ingress"], [server])
        self.assertNotIn(server, get("ingress", "private")["status"]["loadBalancer"]["ingress"])

    def test_3_the_rest_stays_private(self):
        server = sites.outside("n1")
        apply(ingress("admin", "photos", SITE, "/admin"))
        visit(path="/admin", status=404)
        self.assertEqual(ask(server, 80, "private.example").status, 404)
        for value, status in (("false", 200), ("yes", 404)):
            kubectl("label", "--overwrite", "node", "n1", f"{PUBLIC}={value}")
            served(server, 80, "private.example", status=status)

    def test_4_services_and_routes_are_published_by_the_same_label(self):
        server = sites.outside("n1")
        apply(thing("Gateway", "edge", gatewayClassName="skein", listeners=[{"name": "http", "protocol": "HTTP", "port": 8000}]),
              thing("HTTPRoute", "photos", parentRefs=[{"name": "edge"}], rules=[{"backendRefs": [{"name": "photos", "port": 80}]}]))
        for kind, port in (("service", node_port()), ("httproute", 8000)):
            kubectl("label", kind, "photos", f"{PUBLIC}=true")
            served(server, port)
            kubectl("label", kind, "photos", f"{PUBLIC}-")
            eventually(f"the port of the {kind} to close", lambda port=port: not reaches(server, port))

    def test_5_the_app_stays_up_while_either_agent_restarts(self):
        for node in ("n1", "n2"):
            for step in ("kill", "start"):
                testnet(step, node)
                for _ in range(10):
                    self.assertEqual(visit(ask).status, 200, f"after the {step} of {node}")
                    time.sleep(0.1)
            eventually("n2 to be Ready", lambda: "n2" in ready_nodes("n1"))

    def test_6_a_neighbour_cannot_route_into_the_cluster(self):
        targets = [(get("service", "photos")["spec"]["clusterIP"], 80), (pod_address(), 8080), ("10.96.0.10", 53)]
        for address, _ in targets:
            sh("ip", "-n", f"{NAME}-{NEIGHBOUR}", "route", "add", address, "via", sites.outside("n1"))

        def reached(client):
            found = []
            for target in targets:
                with within(host(client)), contextlib.suppress(OSError), connect(*target, timeout=1):
                    found.append(target)
            return found

        with within(host("n1")):
            server = self.enterContext(socket.socket(type=socket.SOCK_DGRAM))
        server.bind((sites.outside("n1"), 0))
        server.settimeout(5)
        # As in the kernel's default, which does not check a packet's source.
        on("n1", "sh", "-c", "for file in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$file; done")

        def is_heard_as_a_pod():
            for source in (targets[1][0], ""):
                with within(host(NEIGHBOUR)), socket.socket(type=socket.SOCK_DGRAM) as client:
                    client.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
                    client.bind((source, 0))
                    client.sendto(source.encode(), server.getsockname())
            return bool(list(iter(lambda: server.recv(99), b"")))

        for value, expected in (("false", targets), ("true", [])):
            kubectl("label", "--overwrite", "node", "n1", f"{PUBLIC}={value}")
            eventually(f"the neighbour to reach {expected}", lambda expected=expected: reached(NEIGHBOUR) == expected)
            self.assertEqual(is_heard_as_a_pod(), value == "false")
        eventually("the server itself to reach all", lambda: reached("n1") == targets)
        visit()

    def test_7_only_the_listed_ports_answer(self):
        listed = {80, 443, MESH_PORT}
        eventually("the API and the UI to answer too", lambda: answering_ports("x1") == listed | {API_PORT, UI_PORT})
        self.assertEqual([check["status"] for check in doctor("n1", ["api-clients"])], ["warning"])
        sites.restart("n1", api_clients="private")
        sites.wait_for_link("n1", "n2", "reversed|direct")
        eventually("the API to answer a private address", lambda: "n2" in ready_nodes("n1"))
        for client in ("x1", NEIGHBOUR):
            eventually(f"{listed} to answer {client}", lambda client=client: answering_ports(client) == listed)
        self.assertLessEqual({API_PORT, UI_PORT}, answering_ports("n1"))
        self.assertEqual(doctor("n1", ["api-clients"]), [])

    def test_8_strangers_cannot_keep_a_member_out(self):
        sh("ip", "-n", f"{NAME}-{NEIGHBOUR}", "route", "add", "local", "203.0.113.0/24", "dev", "lo")
        is_full, stop = threading.Event(), threading.Event()
        strangers = threading.Thread(target=hold_handshakes, args=(sites.outside("n1"), is_full, stop))
        strangers.start()
        self.addCleanup(strangers.join)
        self.addCleanup(stop.set)
        self.assertTrue(is_full.wait(30))
        testnet("kill", "n2")
        for pid in data_paths("n2"):
            os.kill(int(pid), signal.SIGKILL)
        testnet("start", "n2")
        began = time.monotonic()
        sites.wait_for_link("n2", "n1", "direct", seconds=10)
        print(f"the member was back after {time.monotonic() - began:.1f} s")
        eventually("a new reverse tunnel", lambda: tunnel_count("n2", "n1", "bytes_received"))
        visit()
        self.assertTrue(strangers.is_alive())


@long
class Reports(unittest.TestCase):
    def test_doctor_explains_links_and_finds_no_fault_in_nat(self):
        sites.wait_for_link("n2", "n3", "relayed")
        eventually("three sites", lambda: len(get("nodes", "-l", "skein.dev/site")["items"]) == 3)
        self.assertEqual([check for check in doctor("n1") if check["status"] != "ok"], [])
        checks = doctor("n2")
        self.assertEqual([check["summary"] for check in checks if check["status"] != "ok"],
                         ["n1 is the only relay; without it n2 cannot connect to n3"])
        [link] = [check for check in checks if re.fullmatch(r"n2 to n3: relayed by n1, [\d.]+ ms", check["summary"])]
        self.assertIn("--advertise", link["evidence"][-1])

    def test_the_ui_shows_links(self):
        function("install", "chromium chromedriver", "chromium", "chromium-driver", timeout=900)
        with Browser(f"{NAME}-n3") as browser:
            browser.open(on("n3", AGENT, "ui").strip())
            browser.menu("Machines")
            browser.wait("relayed by n1", "[aria-label=Links]")
            self.assertRegex(browser.text("[aria-label=Links] [data-key=n2]"), r"relayed by n1\s+[\d.]+ ms\s+\w")


@long
class Tunnels(unittest.TestCase):
    def test_1_an_idle_tunnel_is_silent(self):
        visit()
        time.sleep(3)
        before = tunnel_count("n2", "n1", "segs_out")
        time.sleep(15)
        self.assertGreater(before, 0)
        self.assertLessEqual(tunnel_count("n2", "n1", "segs_out") - before, 4)

    def test_2_the_app_returns_when_the_home_gets_a_new_address(self):
        visit()
        testnet("move", "--router", "n2")
        began = time.monotonic()
        visit(seconds=10, timeout=0.5)
        print(f"the app was back after {time.monotonic() - began:.1f} s")
        eventually("a new reverse tunnel", lambda: tunnel_count("n1", "n2", "segs_out"), 15)

    def test_3_udp_crosses_two_slow_lines_and_a_download_leaves_room(self):
        sites.wait_for_link("n3", "n2", "relayed")
        for node in ("n2", "n3"):
            self.addCleanup(sites.uplink, node)
            # With loss, a flow's first datagram may be dropped.
            sites.uplink(node, delay=150, rate=1)
        address, [pod] = get("service", "photos")["spec"]["clusterIP"], settled(1, "app=photos").values()
        container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("docker://")
        pid = on("n2", "docker", "inspect", "-f", "{{.State.Pid}}", container).strip()
        with within(f"/proc/{pid}/ns/net"), socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind(("", 8080))
            server.settimeout(5)
            with within(host("n3")), socket.socket(type=socket.SOCK_DGRAM) as client:
                client.sendto(b"once", (address, 80))
                self.assertEqual(server.recv(9), b"once")
        sites.uplink("n3", delay=150, loss=2, rate=1)
        for loss in (2, 0):
            sites.uplink("n2", delay=150, loss=loss, rate=1)
            with started("n1", "curl", "-sm", "60", "-o", "/dev/null", f"http://{address}/large") as download:
                round_trips, requests = [], []
                while download.poll() is None:
                    round_trips.append(sites.links("n1")["n2"]["rttMs"] or 9999)
                    began = time.monotonic()
                    self.assertEqual(visit(ask, timeout=15).status, 200)
                    requests.append(round(time.monotonic() - began, 1))
                    self.assertIn("n2", ready_nodes("n1"))
            print(f"at {loss} % loss, round trips of the mesh: {round_trips} ms; requests: {requests} s")
            self.assertEqual(download.returncode, 0)
            self.assertLess(sorted(round_trips)[len(round_trips) // 2], 700)

    def test_4_packets_leave_the_relay_once_a_port_is_forwarded(self):
        address = pod_address()
        self.assertEqual(on_said("n3", "curl", "-sm", "5", f"http://{address}:8080/")[0], 0)
        self.assertEqual(tunnel_count("n3", "n2", "bytes_sent"), 0)
        with started("n3", RUN / "images/web-1/bin/busybox", "ping", "-i0.1", "-s1000", address, stdout=subprocess.DEVNULL) as ping:
            try:
                # Nothing advertises the port, so the observed address has to be dialed.
                testnet("forward", "n2", 7443)
                for here, there in (("n3", "n2"), ("n2", "n3")):
                    eventually(f"packets from {here} in a tunnel", lambda a=here, b=there: tunnel_count(a, b, "bytes_sent") > 20_000, 70)
            finally:
                ping.kill()


if __name__ == "__main__":
    unittest.main(verbosity=2)
