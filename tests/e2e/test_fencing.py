"""Traffic to a pod with a replicated volume while links break, its agent dies and the volume is promoted, on three real nodes.
This machine is the client on the LAN. SKEIN_LONG: also automatic promotion, run-leases, a stalled agent and the host's network."""

import contextlib
import http.client
import json
import os
import signal
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents  # noqa: E402
from commands import eventually, sh  # noqa: E402
from sites import wait_for_link  # noqa: E402
from testnet import NODES, ROOT, RUN, all_ready, at, boot, get, kubectl, on, on_said, testnet  # noqa: E402
from traffic import apply, ask, connect, host, ingress, lan, served, service, thing, within  # noqa: E402
from volumes import copied, ready  # noqa: E402

EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"
UNREACHABLE = "node.kubernetes.io/unreachable"
long = unittest.skipUnless(os.environ.get("SKEIN_LONG"), "slow")


def setUpModule():
    boot("--bare")
    sh(ROOT / "testnet/sample/build", 1, RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    (RUN / "n1/config.yaml").write_text(json.dumps({"lan-addresses": [f"{lan(240)}-{lan(249)}"]}))
    testnet("kill", "n1")
    testnet("start", "n1")
    all_ready()
    deploy("db")


def deploy(name, annotations=None, when_lost="wait", port=80, **spec):
    """A StatefulSet of one on n2, with a copy of its volume on n3. Its pod answers with the name of its node."""
    script = f"echo $NODE >/www/index.html; busybox sed -i 's/listen 80;/listen {port};/' /etc/nginx.conf; exec nginx -c /etc/nginx.conf"
    container = {"name": "c", "image": "web:1", "command": ["sh", "-c", script], "volumeMounts": [{"name": "data", "mountPath": "/data"}],
                 "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]}
    copies = {"skein.dev/copies": "1", "skein.dev/copy-every": "1s", "skein.dev/when-lost": when_lost,
              "skein.dev/copies-on": "kubernetes.io/hostname in (n2,n3)"}
    kubectl("cordon", "n1", "n3")
    apply({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name, "annotations": annotations or {}}, "spec": {
        "serviceName": name, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], **spec}},
        "volumeClaimTemplates": [{"metadata": {"name": "data", "annotations": copies},
                                  "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}}]}},
          service(name, {"app": name}, target=port, type="LoadBalancer"), ingress(name, name))
    assert ready(f"{name}-0") == "n2"
    kubectl("uncordon", "n1", "n3")
    copied(f"data-{name}-0", 0)


def address(kind, name):
    def look():
        shown = get(kind, name)["status"]["loadBalancer"]["ingress"][0]["ip"]
        return int(shown.split(".")[3]) >= 240 and shown

    return eventually(f"the LAN address of {name}", look)


def holder(ip):
    cards = {json.loads(on(node, "ip", "-j", "link", "show", "eth0"))[0]["address"]: node for node in NODES}
    return cards[json.loads(sh("ip", "-j", "neighbour", "show", ip))[0]["lladdr"]]


def give_addresses_to(node, name):
    """Returns the ways to a workload by its LAN addresses, once `node` holds both."""
    ways = [(address("service", name), 80, None), (address("ingress", name), 80, f"{name}.example")]
    others = [other for other in NODES if other != node]
    kubectl("label", "node", *others, f"{EXCLUDED}=")
    for way in ways:
        eventually(f"{node} to hold {way[0]}", lambda way=way: served(*way) and holder(way[0]) == node)
    kubectl("label", "node", *others, f"{EXCLUDED}-")
    # Data paths look at their addresses once a second.
    time.sleep(1.5)
    return ways


def answer(way, inside=None):
    """The node whose pod answers a new connection, or what went wrong."""
    with within(host(inside)) if inside else contextlib.nullcontext():
        try:
            got = ask(*way, timeout=1)
        except (OSError, http.client.HTTPException) as error:
            return repr(error)
    return got.text.strip() if got.status == 200 else str(got.status)


def kept_open(way, inside=None):
    """Opens a connection; returns a function that sends one more request on it, like `answer`."""
    connection = http.client.HTTPConnection(way[2] or way[0])
    connection.auto_open = False
    with within(host(inside)) if inside else contextlib.nullcontext():
        connection.sock = connect(*way[:2], timeout=1)

    def again():
        try:
            connection.request("GET", "/")
            return connection.getresponse().read().decode().strip()
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

    assert again() == "n2", way
    return again


def answers_during(seconds, ways):
    seen, end = set(), time.monotonic() + seconds
    while time.monotonic() < end:
        seen |= {answer(*way) for way in ways}
        time.sleep(0.05)
    return seen


def revive(node):
    if not (RUN / node / "agent.pid").exists():
        testnet("start", node)
    all_ready()


class Story(unittest.TestCase):
    def new_pod_answers(self, ways, seconds):
        for way in ways:
            eventually(f"the new pod at {way}", lambda way=way: self.assertEqual(answer(way), "n3") is None, seconds)

    def test_1_one_broken_link_leaves_the_address_with_the_pod(self):
        ways = give_addresses_to("n2", "db")
        self.addCleanup(all_ready)
        self.addCleanup(testnet, "heal")
        testnet("cut", "n2", "n3")
        self.assertEqual(answers_during(5, [(way,) for way in ways]), {"n2"})
        self.assertEqual([holder(way[0]) for way in ways], ["n2", "n2"])
        # n1 bridges the agents, but not the LAN's broadcasts or the tunnels. The next test needs those tunnels gone.
        wait_for_link("n3", "n2", "relayed", "n1")
        eventually("the tunnels to close", lambda: "skein-traffic" not in on("n3", "ss", "-tnp", "state", "established", "dst", lan(2)), 10)

    def test_2_the_only_pod_answers_while_its_agent_is_dead_and_restarts(self):
        spec = get("service", "db")["spec"]
        by_n1 = (lan(1), spec["ports"][0]["nodePort"], None)
        served(*by_n1)
        self.addCleanup(revive, "n2")
        testnet("kill", "n2")
        self.assertEqual(answers_during(3, [(by_n1,)]), {"n2"})
        # n3 has not called n2 since the cut, and cannot dial it now.
        self.assertEqual(answer((spec["clusterIP"], 80, None), "n3"), "n2")
        testnet("start", "n2")
        self.assertEqual(answers_during(3, [(by_n1,)]), {"n2"})

    def test_3_after_a_promotion_nothing_reaches_the_old_pod(self):
        by_lan, spec = give_addresses_to("n2", "db"), get("service", "db")["spec"]
        by_cluster, by_pod = (spec["clusterIP"], 80, None), (get("pod", "db-0")["status"]["podIP"], 80, None)
        ways = [*((way,) for way in by_lan), *(((lan(n), spec["ports"][0]["nodePort"], None),) for n in (1, 2)),
                *((way, node) for way in (by_cluster, by_pod) for node in ("n1", "n2"))]
        connections = [kept_open(*way) for way in ways]
        self.addCleanup(revive, "n2")
        testnet("kill", "n2")
        # Each node judges for itself, and the leader may be either.
        for node in ("n1", "n3"):
            eventually(f"n2 to be unreachable from {node}", lambda node=node: UNREACHABLE in str(get(*at(node), "node", "n2")["spec"]))
        code, said = on_said("n1", "agent", "volume", "promote", "data-db-0")
        self.assertRegex(f"{code} {said}", r"^0 the volume of default/data-db-0 is on node n3 now.*\nwarning: This gives up .*\n$")
        self.assertNotIn("n2", [again() for again in connections] + [answer(*way) for way in ways])
        self.new_pod_answers(by_lan, 20)

    @long
    def test_4_an_automatic_promotion_fences_a_stalled_node_and_the_hosts_network(self):
        deploy("auto", when_lost="promote-after=1s")
        deploy("bare", when_lost="promote-after=1s", port=8088, hostNetwork=True)
        by_lan = give_addresses_to("n2", "auto")
        connections = [kept_open(way) for way in (*by_lan, (lan(2), 8088, None))]
        os.kill(stalled := agents.pid_of("n2"), signal.SIGSTOP)
        self.addCleanup(all_ready)
        self.addCleanup(os.kill, stalled, signal.SIGCONT)
        self.assertEqual(answers_during(1, [(way,) for way in by_lan]), {"n2"})
        for name in ("auto-0", "bare-0"):
            eventually(f"{name} on n3", lambda name=name: ready(name) == "n3", 60)
        self.assertNotIn("n2", [again() for again in connections] + [answer((lan(2), 8088, None))])
        self.new_pod_answers(by_lan, 5)
        kubectl("delete", "statefulset,service,ingress", "auto", "bare", "--wait=false")

    @long
    def test_5_the_address_follows_the_substitute_of_a_pod_with_a_run_lease(self):
        labels = {"app": "held"}
        container = {"name": "c", "image": "web:1"}
        kubectl("cordon", "n1", "n3")
        apply(thing("Deployment", "held", {"skein.dev/partition": "hold"}, selector={"matchLabels": labels},
                    template={"metadata": {"labels": labels}, "spec": {"containers": [container]}}),
              service("held", labels, target=80, type="LoadBalancer"), ingress("held", "held"))
        kubectl("rollout", "status", "deployment/held")
        kubectl("uncordon", "n1", "n3")
        ways = give_addresses_to("n2", "held")
        old = answer(ways[0])
        self.addCleanup(revive, "n2")
        testnet("kill", "n2")
        eventually("a substitute", lambda: len(kubectl("get", "pods", "-l", "app=held", "--field-selector=status.phase=Running",
                                                       "-o", "name").split()) == 2, 50)
        for way in ways:
            self.assertNotEqual(served(*way, seconds=6).text.strip(), old)

    @long
    def test_5_clients_leave_a_node_that_is_cut_from_its_peers_but_not_from_them(self):
        deploy("apart", when_lost="promote-after=10s")
        self.addCleanup(kubectl, "delete", "statefulset,service,ingress", "apart", "--wait=false")
        ways = give_addresses_to("n2", "apart")
        self.addCleanup(all_ready)
        self.addCleanup(testnet, "heal")
        card = json.loads(on("n2", "ip", "-j", "link", "show", "eth0"))[0]["address"]
        testnet("cut", "n2/n1,n3")
        eventually("apart-0 on n3", lambda: ready("apart-0") == "n3", 90)
        self.new_pod_answers(ways, 10)
        # Both sides reply to a client that asks again, and it may believe either.
        for ip, *_ in ways:
            [neighbour] = json.loads(sh("ip", "-j", "neighbour", "show", ip))
            sh("ip", "neighbour", "replace", ip, "dev", neighbour["dev"], "lladdr", card, "nud", "reachable")
        self.new_pod_answers(ways, 3)

    def test_6_the_lan_range_outlives_the_node_that_was_given_it(self):
        def shown():
            return [point["ip"] for point in json.loads(on("n3", "kubectl", "get", "ingress", "db", "-o", "json"))["status"]["loadBalancer"]["ingress"]]

        before = address("ingress", "db")
        testnet("kill", "n1")
        testnet("cut", "n1")
        eventually("the removal", lambda: on("n3", "agent", "remove", "n1"))
        eventually("the Node to go", lambda: "n1" not in on("n3", "kubectl", "get", "nodes"))
        time.sleep(2)
        self.assertEqual(shown(), [before])
        served(before, 80, "db.example")
        self.assertRegex(on("n3", "agent", "settings", "ls"), rf"lan-addresses +{lan(240)}-{lan(249)}\nacme +<unset>")
        for value, why in (("10.96.0.0/28", "a range overlaps that of the pods or Services"), ("x", "expected a range such as")):
            self.assertIn(f'lan-addresses "{value}": {why}', on_said("n3", "agent", "settings", "set", "lan-addresses", value)[1])
        on("n3", "agent", "settings", "set", "lan-addresses", f"{lan(230)}-{lan(239)}")
        eventually("an address of the new range", lambda: shown()[0][-3:-1] == "23")
        # Without a range, these Services would take port 80 of the nodes from the Ingress.
        on("n3", "kubectl", "delete", "service", "db", "held", "--ignore-not-found")
        on("n3", "agent", "settings", "unset", "lan-addresses")
        eventually("the nodes' addresses", lambda: shown() == [lan(2), lan(3)])


if __name__ == "__main__":
    unittest.main(verbosity=2)
