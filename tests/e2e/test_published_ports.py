"""Published ports of Compose projects through an upgrade from the last release: the client's address, and IPv6.

n1 and n2 are trusted and n3 is a worker. The clients stand on the testnet's switch, which is the hosts' gateway. The tests run in order.
"""

import ipaddress
import json
import os
import socket
import sys
import threading
import unittest
import unittest.mock
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from backup_lab import add_worker
from commands import eventually, sh
from compose_lab import web_image
from releases import released, using
from testnet import AGENT, NODES, RUN, boot, container_of, docker, get, identity, kubectl, on, on_said, pods, ready_nodes, testnet
from traffic import apply, data_paths, host, ingress, lan, thing, within

SWITCH = host("lab")
OUTSIDER, OUTSIDER6, NEIGHBOUR6 = "203.0.113.5", "2001:db8::a", "2001:db8::b"
TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
IP_FREEBIND = 15
before = {}


def lan6(number):
    return f"2001:db8::{number}"


def compose(project, *args):
    return on("n1", "sh", "-c", '"$@" 2>&1', "sh", "agent", "compose", "-p", project, "-f", RUN / f"{project}.json", *args, timeout=180)


def write(project, node, *ports, **more):
    service = {"image": "web:1", "stop_grace_period": "0s", "ports": ports, **more, **({"x-skein": {"node": node}} if node else {})}
    (RUN / f"{project}.json").write_text(json.dumps({"services": {"web": service}}))


def up(project, *options):
    """Starts a project, and a server in its pod. Returns what `up` said."""
    said = compose(project, "up", "-d", "--wait", *options)
    serve(pod_of(project))
    return said


def pod_of(project):
    [pod] = pods("skein.dev/compose-service=web", project).values()
    return pod


def network_of(pod):
    pid = docker("inspect", "-f", "{{.State.Pid}}", container_of(pod), node=pod["spec"]["nodeName"]).strip()
    return f"/proc/{pid}/ns/net"


served = set()


def serve(pod):
    """Tells each client of the pod's ports 7000 to 7003 the address that it has there."""
    def tell(server):
        while server.type == UDP:
            client = server.recvfrom(99)[1]
            server.sendto(client[0].encode(), client)
        while True:
            stream, client = server.accept()
            with stream:
                stream.sendall(client[0].encode())

    if pod["metadata"]["uid"] in served:
        return
    served.add(pod["metadata"]["uid"])
    with within(network_of(pod)):
        for port in range(7000, 7004):
            datagrams = socket.socket(type=UDP)
            datagrams.bind(("", port))
            for server in (socket.create_server(("", port)), datagrams):
                threading.Thread(target=tell, args=(server,), daemon=True).start()


def ask(address, port, kind=TCP, source=None, network=SWITCH, request=b"?"):
    """Returns the answer to a new client, or None if it is refused."""
    is_ipv6 = ":" in address
    with within(network):
        client = socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, kind)
        place = socket.getaddrinfo(address, port, type=kind)[0][4]
    with client:
        client.settimeout(3)
        if network == SWITCH:
            client.bind((source or (OUTSIDER6 if is_ipv6 else OUTSIDER), 0))
        try:
            client.connect(place)
            if kind == UDP or request != b"?":
                client.send(request)
            return client.recv(999).decode() or None
        except (ConnectionRefusedError, ConnectionResetError):
            return None


def seen(*args, **options):
    return eventually(f"an answer from {args}", lambda: ask(*args, **options), 40, despite=(OSError,))


def await_closed(*args, **options):
    eventually(f"{args} to close", lambda: ask(*args, **options) is None, 40, despite=(OSError,))


def restart(node, binary=AGENT):
    paths = data_paths(node)
    testnet("kill", node)
    with using(binary):
        testnet("start", node)
    eventually(f"a new data path on {node}", lambda: data_paths(node) - paths, 90)
    eventually("all nodes", lambda: all(ready_nodes(it) == set(NODES) for it in ("n1", "n2")), 90)


def floating(project):
    return eventually("a floating address", lambda: get("service", "-n", project, "web-floating")["status"]["loadBalancer"]["ingress"][0]["ip"])


def setting(value):
    return on_said("n1", "agent", "settings", "set", "ipv6-ports", value)


def setUpModule():
    with using(released()):
        boot("--bare", "--nodes", "2")
        add_worker("n3")
        web_image()
        with within(SWITCH):
            sh("ip", "addr", "add", f"{OUTSIDER}/32", "dev", "sw0")
            for address in (OUTSIDER6, NEIGHBOUR6):
                sh("ip", "addr", "add", f"{address}/64", "dev", "sw0", "nodad")
        for number, node in enumerate(NODES, 1):
            on(node, "ip", "addr", "add", f"{lan6(number)}/64", "dev", "eth0", "nodad")
        on("n1", "agent", "settings", "set", "lan-addresses", f"{lan(240)}-{lan(244)}")
        write("old", "n2", "8100:7000", "8100:7000/udp")
        model = json.loads((RUN / "old.json").read_text())
        (RUN / "old.json").write_text(json.dumps({**model, "x-skein": {"address": "auto"}}))
        up("old")
    before.update(identity({"web": pod_of("old")}))


class ClientAddresses(unittest.TestCase):
    def test_1_a_node_of_the_release_is_named(self):
        self.assertRegex(seen(lan(1), 8100), r"^10\.240\.\d+\.1$")
        restart("n1")
        self.assertRegex(seen(lan(1), 8100), r"^10\.240\.\d+\.1$")
        self.assertIn("allow lists will not hold while it runs on n2", compose("old", "up", "-d", "--dry-run"))
        for subject in ((), ("old",)):
            self.assertIn("allow lists will not hold", on_said("n1", "agent", "why", *subject)[1])
        write("mixed", "n1", "8200:7000")
        said = up("mixed")
        self.assertNotIn("allow lists", said)
        # Only the pod's node needs this build.
        self.assertEqual(seen(lan(2), 8200), OUTSIDER)

    def test_2_a_running_project_gains_it_with_the_upgrade(self):
        restart("n2")
        restart("n3")
        for address in (lan(1), lan(2), lan(3), floating("old")):
            for kind in (TCP, UDP):
                self.assertEqual([seen(address, 8100, kind, source) for source in (OUTSIDER, lan(254))], [OUTSIDER, lan(254)], address)
        self.assertEqual(identity({"web": pod_of("old")}), before)
        self.assertNotIn("allow lists", compose("old", "up", "-d") + on_said("n1", "agent", "why")[1])

    def test_3_a_floating_address_on_another_node_keeps_it(self):
        excluded = "node.kubernetes.io/exclude-from-external-load-balancers"
        kubectl("label", "node", "n2", f"{excluded}=true")
        self.addCleanup(kubectl, "label", "node", "n2", f"{excluded}-")
        address = floating("old")
        eventually("n2 to give the address up", lambda: address not in on("n2", "nft", "list", "chain", "inet", table("n2"), "forward"))
        self.assertEqual([seen(address, 8100, kind) for kind in (TCP, UDP)], [OUTSIDER] * 2)

    def test_4_a_worker_does_not_pass_on_another_nodes_address(self):
        own = get("node", "n3")["spec"]["podCIDR"].split("/")[0]
        for kind in (TCP, UDP):
            self.assertEqual(seen(lan(3), 8100, kind, network=host("n1")), own)
            self.assertEqual(seen(lan(1), 8100, kind, network=host("n3")), lan(3))

    def test_5_a_service_of_kubernetes_is_unchanged(self):
        apply(thing("Pod", "plain", labels={"app": "plain"}, nodeName="n2", terminationGracePeriodSeconds=0, containers=[{"name": "c", "image": "web:1"}]),
              thing("Service", "plain", type="NodePort", selector={"app": "plain"}, ports=[{"port": 7000, "nodePort": 30700}]))
        kubectl("wait", "--for=condition=Ready", "pod/plain", "--timeout=60s")
        serve(get("pod", "plain"))
        self.assertRegex(seen(lan(1), 30700), r"^10\.240\.\d+\.1$")

    def test_6_a_node_without_a_firewall_is_named(self):
        broken = RUN / "broken"
        broken.mkdir()
        (broken / "nft").symlink_to("/bin/false")
        self.addCleanup(restart, "n2")
        with unittest.mock.patch.dict(os.environ, PATH=f"{broken}:{os.environ['PATH']}"):
            restart("n2")
        eventually("the warning", lambda: "allow lists will not hold" in on_said("n1", "agent", "why", "old")[1])
        self.assertIn("allow lists will not hold while it runs on n2", compose("old", "up", "-d", "--dry-run"))
        self.assertTrue(seen(lan(1), 8100))


def table(node):
    return next(word for word in on(node, "nft", "list", "tables").split() if word.startswith("skein-"))


class Ipv6(unittest.TestCase):
    def assert_only_ipv4(self, port, number=1):
        seen(lan(number), port)
        self.assertIsNone(ask(lan6(number), port), port)

    def test_1_a_new_port_answers_and_each_client_has_a_stand_in(self):
        write("new", "n2", "8300:7000", "8300:7000/udp", "0.0.0.0:8301:7001", f"{lan(2)}:8302:7002", "7003")
        self.assertRegex(up("new"), r"port 7003, 8300 also answers on IPv6.*240\.0\.0\.0/4")
        stand_ins = [{seen(lan6(number), 8300, kind, source) for number in (1, 2, 3) for kind in (TCP, UDP)} for source in (OUTSIDER6, NEIGHBOUR6)]
        [first], [second] = stand_ins
        self.assertNotEqual(first, second)
        self.assertIn(ipaddress.ip_address(first), ipaddress.ip_network("240.0.0.0/4"))
        self.assertEqual(seen(lan6(1), get("service", "-n", "new", "web-random")["spec"]["ports"][0]["nodePort"]), first)
        self.assertRegex(seen("::1", 8300, network=host("n1")), r"^10\.240\.")
        self.assert_only_ipv4(8301)
        self.assert_only_ipv4(8302, 2)
        self.assertNotIn("IPv6", compose("new", "up", "-d"))
        self.assertEqual(seen(lan6(1), 8300), first)

    def test_2_older_ports_and_the_gateway_open_only_by_the_setting(self):
        apply(thing("Service", "site", selector={"app": "plain"}, ports=[{"port": 80}]), ingress("site", "site", whitelist_source_range=f"{OUTSIDER6}/128, 0.0.0.0/0"))
        write("mixed", "n1", "8200:7000", "8201:7001")
        up("mixed")
        self.assertIn("closed on IPv6: 8200/tcp", compose("mixed", "down"))
        up("mixed")
        seen(lan6(1), 8201)
        for port in (8100, 8200, 30700):
            self.assert_only_ipv4(port)
        self.assertIn("expected new, all or off", setting("yes")[1])
        self.assertIn("may be public", setting("all")[1])
        for port in (8100, 8200):
            seen(lan6(1), port)
        for port in (8301, 30700):
            self.assert_only_ipv4(port)
        setting("off")
        await_closed(lan6(1), 8300)
        self.assertEqual(seen(lan(1), 8300), OUTSIDER)
        on("n1", "agent", "settings", "unset", "ipv6-ports")
        seen(lan6(1), 8300)
        self.assert_only_ipv4(8100)

    def test_3_the_gateway_judges_the_real_address(self):
        def status(address, source=None):
            return seen(address, 80, source=source, request=b"GET / HTTP/1.1\r\nHost: site.example\r\n\r\n").split()[1]

        # With a range, the gateway leaves the nodes' addresses for a floating one, which is IPv4.
        on("n1", "agent", "settings", "unset", "lan-addresses")
        eventually("the gateway", lambda: status(lan(1)) == "200")
        self.assertIsNone(ask(lan6(1), 80))
        setting("all")
        self.addCleanup(setting, "new")
        self.assertEqual([status(lan6(1), source) for source in (OUTSIDER6, NEIGHBOUR6)], ["200", "403"])

    def test_4_source_ranges_hold(self):
        def restrict(*ranges):
            kubectl("patch", "service", "-n", "new", "web-published", "--type=merge", "-p", json.dumps({"spec": {"loadBalancerSourceRanges": ranges}}))

        self.addCleanup(restrict)
        restrict("0.0.0.0/0")
        await_closed(lan6(1), 8300)
        restrict("0.0.0.0/0", f"{OUTSIDER6}/128")
        for kind in (TCP, UDP):
            seen(lan6(1), 8300, kind)
        self.assertIsNone(ask(lan6(1), 8300, source=NEIGHBOUR6))
        self.assertRaises(TimeoutError, ask, lan6(1), 8300, UDP, NEIGHBOUR6)

    def test_5_a_public_node_opens_only_what_is_public(self):
        seen(lan6(3), 8300)
        kubectl("label", "node", "n3", "skein.dev/public=true")
        self.addCleanup(kubectl, "label", "node", "n3", "skein.dev/public-")
        await_closed(lan6(3), 8300)
        kubectl("label", "service", "-n", "new", "web-published", "skein.dev/public=true")
        self.assertEqual(seen(lan6(3), 8300), seen(lan6(1), 8300))

    def test_6_a_host_programs_port_is_taken_only_with_a_grant(self):
        with within(host("n1")):
            program = socket.create_server(("::1", 8400), family=socket.AF_INET6)
        with program:
            write("late", "n2", "8400:7000")
            up("late")
            seen(lan(1), 8400)
            eventually("the Event", lambda: "8400/TCP on IPv6: a program of the host had it first" in kubectl("get", "events", "-A"), 60)
        restart_with_new_data_path("n1")
        seen(lan6(1), 8300)
        self.assert_only_ipv4(8400)
        kubectl("annotate", "namespace", "late", "skein.dev/grants=port:8400/TCP")
        seen(lan6(1), 8400)

    def test_7_a_pod_does_not_pass_for_an_outsider(self):
        network = network_of(pod_of("new"))
        bridge = next(it for it in json.loads(on("n2", "ip", "-j", "link")) if it["ifname"].startswith("skb"))["ifname"]
        on("n2", "sysctl", "-qw", f"net.ipv6.conf.{bridge}.disable_ipv6=0")
        on("n2", "ip", "addr", "add", "fe80::1/64", "dev", bridge, "nodad")
        with within(network):
            sh("sysctl", "-qw", "net.ipv6.conf.eth0.disable_ipv6=0")
            sh("ip", "addr", "add", "fe80::2/64", "dev", "eth0", "nodad")
        eventually("a port that nothing has to refuse", lambda: ask("fe80::1%eth0", 8399, network=network) is None, despite=(OSError,))
        self.assertRaises(TimeoutError, ask, "fe80::1%eth0", 8300, network=network)

    def test_7_an_outsider_does_not_pass_for_the_host(self):
        write("forged", "n1", "8600:7004/udp")
        up("forged")
        with within(network_of(pod_of("forged"))):
            server = self.enterContext(socket.socket(type=UDP))
        server.bind(("", 7004))
        server.settimeout(1)

        def send(text, source, network=SWITCH):
            with within(network), socket.socket(socket.AF_INET6, UDP) as client:
                client.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
                client.bind((source, 0))
                client.sendto(text, (lan6(1), 8600))

        eventually("the port", lambda: send(b"early", OUTSIDER6) or server.recv(99), 40, despite=(OSError,))
        server.settimeout(10)
        send(b"forged", lan6(1))
        send(b"outsider", OUTSIDER6)
        self.assertNotIn(b"forged", list(iter(lambda: server.recv(99), b"outsider")))
        send(b"host", lan6(1), host("n1"))
        self.assertEqual(server.recv(99), b"host")

    def test_8_a_port_that_docker_has_narrowed_is_not_adopted(self):
        docker("network", "create", "-o", "com.docker.network.bridge.host_binding_ipv4=127.0.0.1", "narrow")
        labels = {"project": "narrow", "service": "web", "oneoff": "False", "container-number": "1"}

        def start(port):
            docker("run", "-d", "--name", "narrow-web-1", "--network", "narrow", "-p", port, "--stop-timeout=0",
                   *(f"--label=com.docker.compose.{key}={value}" for key, value in labels.items()), "web:1")
            write("narrow", None, port)

        start("8502:7000")
        status, said = on_said("n1", "agent", "compose", "-p", "narrow", "-f", RUN / "narrow.json", "up", "-d", "--adopt", timeout=180)
        self.assertIn("only on 127.0.0.1", said)
        self.assertNotEqual(status, 0)
        self.assertIn("127.0.0.1:8502", docker("port", "narrow-web-1"))
        docker("rm", "-f", "narrow-web-1")
        start("127.0.0.1:8502:7000")
        up("narrow", "--adopt")
        seen("127.0.0.1", 8502, network=host("n1"))
        self.assertIsNone(ask(lan(1), 8502))

    def test_8_an_adopted_port_listens_where_dockers_did(self):
        # Without its userland proxy, Docker publishes on IPv6 only for a network that has it.
        docker("network", "create", "--ipv6", "--subnet", "fd00:91::/64", "six")
        for project, port, network in (("four", 8500, "bridge"), ("six", 8501, "six")):
            labels = {"project": project, "service": "web", "oneoff": "False", "container-number": "1"}
            docker("run", "-d", "--name", f"{project}-web-1", "--network", network, "-p", f"{port}:7000", "--stop-timeout=0",
                   *(f"--label=com.docker.compose.{key}={value}" for key, value in labels.items()), "web:1")
            self.assertEqual("[::]" in docker("port", f"{project}-web-1"), project == "six")
            write(project, None, f"{port}:7000")
            self.assertEqual("also answers on IPv6" in up(project, "--adopt"), project == "six")
        seen(lan6(1), 8501)
        compose("four", "up", "-d")
        self.assert_only_ipv4(8500)

    def test_9_a_node_that_listens_on_ipv4_stays_closed(self):
        seen(lan6(3), 8300)
        (RUN / "n3/config.yaml").write_text("listen: 0.0.0.0\n")
        restart("n3")
        await_closed(lan6(3), 8300)
        seen(lan(3), 8300)


def restart_with_new_data_path(node):
    """Replaces the data path while a client connects on IPv6 without a pause."""
    failures, done = [], threading.Event()

    def probe():
        while not done.wait(0.01):
            with within(SWITCH):
                try:
                    socket.create_connection((lan6(node[1:]), 8300), 5).close()
                except OSError as error:
                    failures.append(error)

    prober = threading.Thread(target=probe)
    prober.start()
    try:
        with unittest.mock.patch.dict(os.environ, RUST_LOG="info,hyper=warn"):
            restart(node)
        eventually("the old data path to exit", lambda: len(data_paths(node)) == 1, 90)
    finally:
        done.set()
        prober.join()
    assert not failures, failures


if __name__ == "__main__":
    unittest.main(verbosity=2)
