"""Names, networks and published ports of Compose projects, on two real nodes. This machine is the client on the LAN."""

import contextlib
import json
import os
import socket
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually  # noqa: E402
from testnet import RUN, boot, container_of, docker, fetch, kubectl, kubectl_said, on, on_said, pods, testnet  # noqa: E402
from traffic import lan, served, within  # noqa: E402

N2 = f"/run/netns/{os.environ['SKEIN_TESTNET']}-n2"


def web(node, **more):
    return {"image": "web:1", "stop_grace_period": "0s", "x-skein": {"node": node}, **more}


def fixed(last):
    return {"ipv4_address": f"172.29.7.{last}"}


def shop(db_node):
    return {
        "services": {
            "front": web("n1", ports=["8080:80", "5300:5300/udp"], networks={"default": fixed(2), "proxy": fixed(18)},
                         extra_hosts=["host.docker.internal:host-gateway"]),
            "app": web("n1", ports=["127.0.0.1:8081:80"], networks=["default", "back"], external_links=["pg:database"], hostname="app-host",
                       dns=["172.29.7.34"]),
            "My_DB": web(db_node, networks={"back": {"aliases": ["sql.v1"], **fixed(34)}}, container_name="pg", hostname=f"db-{db_node}",
                         healthcheck={"test": ["CMD", "test", "-e", "/never"], "interval": "1h"}),
            "off": web("n2", network_mode="none"),
        },
        "networks": {"back": {"internal": True}, "proxy": {"external": True}},
    }


def blog(*ports):
    return {"services": {"wiki": web("n2", networks=["shared"], container_name="app", hostname="wiki-host", ports=list(ports), dns=[lan(253)])},
            "networks": {"shared": {"external": True, "name": "proxy"}}}


def up(name, model, *environment):
    (RUN / f"{name}.json").write_text(json.dumps(model))
    return on_said("n1", "env", *environment, "agent", "compose", "-p", name, "-f", RUN / f"{name}.json", "up", "-d")


def running(service, project="shop", node=None):
    def look():
        [pod] = pods(f"skein.dev/compose-service={service}", project).values()
        return pod["status"]["phase"] == "Running" and node in (None, pod["spec"]["nodeName"]) and pod

    return eventually(f"{service} to run", look, 60, despite=(ValueError,))


def run(service, *command, project="shop"):
    return kubectl_said("exec", "-n", project, f"deploy/{service}", "--", *command)


def curl(service, url, project="shop", seconds=1):
    return run(service, "curl", "-sS", "-m", seconds, "-w", "at %{remote_ip}", url, project=project)


def reached(service, url, answerer, project="shop"):
    """Waits until that host answers; returns the address that was dialled."""
    def look():
        assert f" on {answerer}" in (text := curl(service, url, project)[1]), text
        return text.split()[-1]

    return eventually(f"{service} to reach {url}", look)


def network_of(service, project="shop"):
    pod = running(service, project)
    pid = docker("inspect", "-f", "{{.State.Pid}}", container_of(pod), node=pod["spec"]["nodeName"]).strip()
    return within(f"/proc/{pid}/ns/net")


def datagrams(network, address=("", 0)):
    with network:
        bound = socket.socket(type=socket.SOCK_DGRAM)
    bound.bind(address)
    bound.settimeout(0.3)
    unittest.addModuleCleanup(bound.close)
    return bound


def arrives(client, address, server):
    def look():
        client.sendto(b"?", address)
        return server.recvfrom(9)[1][0]

    return eventually(f"a datagram to {address}", look, 15, despite=(OSError,))


@contextlib.contextmanager
def machine_at(address):
    """Makes n2 a machine that really has the address, and yields its UDP port 7."""
    on("n2", "ip", "address", "add", address, "dev", "lo")
    on("n1", "ip", "route", "add", address, "via", lan(2))
    try:
        with datagrams(within(N2), (address, 7)) as server:
            yield server
    finally:
        on("n1", "ip", "route", "del", address)
        on("n2", "ip", "address", "del", f"{address}/32", "dev", "lo")


def setUpModule():
    boot("--nodes", "2", "--bare")
    testnet("sample/build", 1, RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    on("n1", "agent", "settings", "set", "lan-addresses", lan(240))
    for name, model in (("shop", shop("n2")), ("blog", blog())):
        code, text = up(name, model)
        assert code == 0, text
    for service in ("front", "app", "my-db", "off"):
        running(service)
    running("wiki", "blog")


class Networks(unittest.TestCase):
    def test_1_every_name_reaches_an_unready_pod_on_an_undeclared_port(self):
        addresses = {reached("app", f"http://{name}", "db-n2") for name in ("My_DB", "pg", "sql.v1", "database", "pg.shop_back")}
        self.assertEqual(len(addresses), 1)
        self.assertEqual(curl("app", "http://pg:81")[0], 7, "a closed port is refused")
        self.assertEqual(reached("app", "http://app", "app-host"), running("app")["status"]["podIP"])
        reached("front", "http://shop-app-1", "app-host")
        reached("front", "http://host.docker.internal:8080", "shop-front-1")

    def test_2_networks_are_isolated(self):
        db, app, front = (running(name)["status"]["podIP"] for name in ("my-db", "app", "front"))
        reached("my-db", "http://app", "app-host")
        self.assertNotEqual(run("front", "nslookup", "pg.shop.svc.cluster.local")[0], 0)
        self.assertEqual(run("app", "nslookup", "-type=a", "pg.shop.svc.cluster.local")[0], 0)
        for service, address, project in (("front", db, "shop"), ("wiki", app, "blog"), ("off", front, "shop"), ("my-db", front, "shop")):
            self.assertEqual(curl(service, f"http://{address}", project, 0.5)[0], 28, (service, address))

    def test_3_an_external_network_joins_projects_but_own_names_come_first(self):
        reached("front", "http://wiki", "wiki-host")
        reached("wiki", "http://front", "shop-front-1", "blog")
        reached("front", "http://app", "app-host")

    def test_4_other_names_go_to_the_services_own_server(self):
        server = socket.socket(type=socket.SOCK_DGRAM)
        self.addCleanup(server.close)
        server.bind((lan(253), 53))
        server.settimeout(5)
        curl("wiki", "http://outside.example", "blog", 0.5)
        self.assertIn(b"\x07outside\x07example\0", server.recv(512))

    def test_5_published_ports_answer_on_every_node_and_loopback_on_one(self):
        for node in (1, 2):
            self.assertIn(" on shop-front-1", served(lan(node), 8080).text)
            self.assertRaises(ConnectionRefusedError, socket.create_connection, (lan(node), 8081), 2)
        server = datagrams(network_of("front"), ("", 5300))
        arrives(datagrams(within("/proc/self/ns/net")), (lan(2), 5300), server)
        self.assertIn(" on app-host", fetch("n1", "http://127.0.0.1:8081")[1])
        self.assertEqual(fetch("n2", "http://127.0.0.1:8081")[0], 7)
        self.assertEqual(curl("front", f"http://{lan(1)}:8081")[0], 7)

    def test_6_a_taken_port_is_refused(self):
        code, text = up("blog", blog("8080:80"))
        self.assertNotEqual(code, 0)
        self.assertIn('blog.json:1: service "wiki": port 8080/tcp is already published by service "front" of project "shop"', text)
        self.assertNotIn("published", kubectl("get", "services", "-n", "blog"))

    def test_6_a_tenant_has_every_name_and_learns_of_a_taken_port_first(self):
        kubectl("create", "namespace", "tenant")
        kubectl("create", "rolebinding", "edit", "-n", "tenant", "--clusterrole=edit", "--serviceaccount=tenant:ann")
        kubectl("create", "serviceaccount", "ann", "-n", "tenant")
        config = json.loads(kubectl("config", "view", "--raw", "-o", "json"))
        config["users"][0]["user"] = {"token": kubectl("create", "token", "ann", "-n", "tenant").strip()}
        (RUN / "ann.json").write_text(json.dumps(config))
        ann = f"KUBECONFIG={RUN}/ann.json", f"SKEIN_DATA={RUN}/none"
        services = {"client": web("n1", ports=["8090:80", "8080:80"], networks=["default", "proxy"]),
                    "my_db": web("n2", networks={"default": fixed(34)})}
        model = {"services": services, "networks": {"proxy": {"name": "proxy"}}}
        self.assertIn('tenant.json:1: service "client": port 8080/tcp is already published by a Service', up("tenant", model, *ann)[1])
        self.assertEqual(kubectl("get", "services,deployments,networkpolicies", "-n", "tenant", "-o", "name"), "")
        services["client"]["ports"].pop()
        code, text = up("tenant", model, *ann)
        self.assertEqual((code, text.count("warning: network")), (0, 1), text)
        self.assertIn('network "proxy" reaches no other project', text)
        for name in ("my_db", "my_db.tenant_default", "172.29.7.34"):
            reached("client", f"http://{name}", "tenant-my-db-1", "tenant")
        reached("app", "http://172.29.7.34", "db-n2")
        self.assertEqual(curl("client", f"http://{running('wiki', 'blog')['status']['podIP']}", "tenant", 0.5)[0], 28)

    def test_7_a_fixed_address_answers_on_its_network_only(self):
        reached("app", "http://172.29.7.34", "db-n2")
        reached("my-db", "http://172.29.7.34", "db-n2")
        reached("app", "http://172.29.7.2", "shop-front-1")
        reached("wiki", "http://172.29.7.18", "shop-front-1", "blog")
        server = datagrams(network_of("my-db"), ("", 53))
        curl("app", "http://outside.example", seconds=0.5)
        self.assertIn(b"\x07outside\x07example\0", server.recv(512))
        with machine_at("172.29.7.34") as machine:
            arrives(datagrams(network_of("front")), ("172.29.7.34", 7), machine)

    def test_7_a_fixed_address_takes_none_of_the_cluster_or_the_lan(self):
        wiki, client = running("wiki", "blog")["status"]["podIP"], datagrams(network_of("front"))
        for last, address, network in ((3, wiki, network_of("wiki", "blog")), (4, lan(253), within("/proc/self/ns/net"))):
            addresses = json.dumps({"proxy": address, "shop_default": f"172.29.7.{last}"})
            kubectl("annotate", "--overwrite", "-n", "shop", "service/app-names", f"skein.dev/addresses={addresses}")
            reached("front", f"http://172.29.7.{last}", "app-host")
            server = datagrams(network, (address, 0))
            arrives(client, server.getsockname(), server)

    def test_8_names_and_fixed_addresses_follow_a_pod_that_moves(self):
        address, client = reached("app", "http://pg", "db-n2"), datagrams(network_of("app"))
        self.assertEqual(arrives(client, (address, 7), datagrams(network_of("my-db"), ("", 7))), running("app")["status"]["podIP"])
        arrives(client, ("172.29.7.34", 8), datagrams(network_of("my-db"), ("", 8)))
        code, text = up("shop", shop("n1"))
        self.assertEqual(code, 0, text)
        running("my-db", node="n1")
        self.assertEqual(reached("app", "http://pg", "db-n1"), address)
        arrives(client, (address, 7), datagrams(network_of("my-db"), ("", 7)))
        arrives(client, ("172.29.7.34", 8), datagrams(network_of("my-db"), ("", 8)))

    def test_9_a_fixed_address_without_a_pod_is_refused(self):
        kubectl("scale", "-n", "shop", "deploy/my-db", "--replicas=0")
        eventually("the pod to go", lambda: not pods("skein.dev/compose-service=my-db", "shop"))
        with machine_at("172.29.7.34"):
            with within(N2):
                self.addCleanup(socket.create_server(("172.29.7.34", 8099)).close)
            eventually("a refusal", lambda: curl("app", "http://172.29.7.34:8099")[0] == 7)


if __name__ == "__main__":
    unittest.main(verbosity=2)
