"""`agent move` and `agent failover`, run on a machine that is no node. It is also the client on the LAN.

Each service appends lines to its volumes, so a lost write is a line that was read and is missing later.
"""

import json
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import check_bound, eventually, said, sh
from compose_lab import Project, web_image
from synchronous_lab import MISSING_DEVICES, pull_plug, repair
from testnet import AGENT, NODES, RUN, address, boot, container_of, docker, get, kubectl, on

# On SIGTERM it writes once more, which only a sync after the stop can carry.
WRITER = """
x-writer: &writer
  image: web:1
  restart: always
  command:
    - sh
    - -c
    - |
      note() { for it in /v/*/; do echo $$1 >>$$it/log; sync -f $$it; done; }
      trap 'sleep 1; note stopped; exit' TERM
      httpd -h /v
      note started
      while sleep 1; do note $$RANDOM; done
"""
SHOP = WRITER + """
x-skein: {SETTINGS}
services:
  db: {<<: *writer, volumes: ["db_data:/v/a", "logs:/v/b"]}
  web: {<<: *writer, volumes: ["files:/v/a"]}
  cron: {<<: *writer, volumes: ["files:/v/a"]}
  cache: {image: "web:1", restart: always, init: true, command: sleep 10000}
volumes: {db_data: {}, logs: {}, files: {}}
"""
BROKER = WRITER + """
x-skein: {SETTINGS}
services:
  db: {<<: *writer, volumes: ["data:/v/a", "./config:/config"]}
volumes: {data: {}}
"""
COPIES = "copies: 1, copy-every: 2s"
LAPTOP = ["env", "SKEIN_CONFIG=/dev/null", f"SKEIN_DATA={RUN}/none", f"KUBECONFIG={RUN}/kubeconfig", str(AGENT)]


def setUpModule():
    boot("--bare")
    web_image()


def agent(*args, code=0):
    status, text = said(*LAPTOP, *args, stdin="", timeout=400)
    assert status == code, f"agent {' '.join(args)} exited {status}:\n{text}"
    return " ".join(text.split())


def summary(app):
    return json.loads(kubectl("get", "--raw", f"/skein.dev/apps?name={app.name}&safety=false"))["apps"][0]


def primaries(app):
    return {it["node"] for it in summary(app)["volumes"]}


def replicas(app):
    return {it["name"]: it["replicas"] for it in summary(app)["volumes"]}


def log(app, service="db", volume="a"):
    return eventually("the log", lambda: app("exec", "-T", service, "cat", f"/v/{volume}/log").split(), 90)


def runs_on(app, node):
    eventually(f"{app.name} on {node}", lambda: [summary(app)[key] for key in ("state", "nodes")] == ["Running", [node]], 180)


def lose(node):
    pull_plug(node)
    eventually(f"{node} to be lost", lambda: "NoExecute" in str(get("node", node)["spec"]), 90)
    eventually("a leader", lambda: "needs a leader" not in said(*LAPTOP, "failover", "--node", node, "--dry-run")[1], 60)


def client_in_pod(app, doomed):
    """Takes the service cache off a node. Returns a command that asks db from its network, as an app asks its database."""
    def cache():
        return next(it for it in get("pods", "-n", app.name)["items"] if it["metadata"]["name"].startswith("cache"))

    kubectl("cordon", doomed)
    kubectl("delete", "pod", cache()["metadata"]["name"], "-n", app.name)
    target = eventually("db", lambda: app("exec", "-T", "cache", "curl", "-sm3", "-o/dev/null", "-w%{remote_ip}", "db"), 90)
    kubectl("uncordon", doomed)
    pid = docker("inspect", "-f", "{{.State.Pid}}", container_of(cache()), node=cache()["spec"]["nodeName"]).strip()
    return ["nsenter", "-t", pid, "-n", "curl", "-fs", "-m", "70", f"http://{target}/a/log"]


class Relocation(unittest.TestCase):
    def setUp(self):
        repair()

    def deploy(self, name, text, settings=""):
        """Starts an app on n2, and waits for its replicas."""
        app = Project(name, text.replace("SETTINGS", settings), "n2", {"config/app.conf": "x"})
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false")
        kubectl("cordon", "n1", "n3")
        app("up", "-d", "--wait", timeout=300)
        kubectl("uncordon", *NODES)
        app.node = None
        if settings:
            eventually("the replicas", lambda: all(replicas(app).values()), 120)
        return app

    def assert_moves(self, app, node):
        volumes = {("db", "a"): 1, ("db", "b"): 1, ("web", "a"): 2}
        before = {it: log(app, *it) for it in volumes}
        self.assertIn(f"is on {node}.", agent("move", app.name, "--to", node, "--yes"))
        self.assertEqual(summary(app)["nodes"], [node])
        for it, writers in volumes.items():
            after = log(app, *it)
            self.assertEqual(after[:len(before[it])], before[it])
            self.assertEqual(after.count("stopped"), before[it].count("stopped") + writers)

    def test_1_an_app_without_replicas_moves_whole_and_stays(self):
        app = self.deploy("plain", SHOP)
        self.assertIn("Moves the volume db_data from n2 to n3", agent("move", "plain", "--to", "n3", "--dry-run"))
        self.assertIn("pass --yes", agent("move", "plain", "--to", "n3", code=1))
        self.assertIn("no such node", agent("move", "plain", "--to", "n9", code=1))
        self.assertIn("no node", agent("failover", "--node", "n9", code=1))
        self.assertIn("Nothing needs to fail over", agent("failover", "plain"))
        self.assertEqual(summary(app)["nodes"], ["n2"])
        self.assert_moves(app, "n3")
        app.node = "n2"
        app("up", "-d", "--wait")
        self.assertEqual(summary(app)["nodes"], ["n3"])
        eventually("the old copies to go", lambda: not any(replicas(app).values()), 60)
        with subprocess.Popen([*LAPTOP, "move", "plain", "--to", "n1", "--yes"], stdout=subprocess.PIPE, text=True) as command:
            next(line for line in command.stdout if line.startswith("Preparing"))
            command.kill()
        runs_on(app, "n1")
        self.assertEqual(log(app).count("stopped"), 2)

    def test_2_a_move_to_a_node_that_dies_leaves_the_app_running(self):
        app = self.deploy("unlucky", SHOP)
        plan = json.loads(kubectl("get", "--raw", "/skein.dev/apps/plan?name=unlucky&action=move&to=n3"))
        pull_plug("n3")
        eventually("the request", lambda: kubectl("patch", "namespace", "unlucky", "--type=merge", "-p", json.dumps(plan["patches"][0]["body"])))
        eventually("the Event", lambda: "was given up" in kubectl("get", "events", "--field-selector=involvedObject.name=unlucky"), 90)
        runs_on(app, "n2")
        self.assertNotIn("stopped", log(app))

    def test_3_a_node_fails_over_except_what_is_pinned(self):
        shop = self.deploy("shop", SHOP, COPIES)
        broker = self.deploy("broker", BROKER, COPIES + ", when-lost: promote-after=1s")
        self.assertIn("./config", agent("move", "broker", "--to", "n3", "--yes", code=1))
        self.assertIn("./config", said(*LAPTOP, "why", "-n", "broker")[1])
        self.assertIn("./config", agent("what-if", "lose", "n2", code=4))
        # A move leaves nothing that would keep the app from failing over.
        self.assert_moves(shop, "n3")
        self.assert_moves(shop, "n2")
        before = log(shop)
        eventually("one replica of each", lambda: all(len(it) == 1 for it in replicas(shop).values()), 90)
        time.sleep(15)
        written = log(broker)
        lose("n2")
        self.assertIn("./config", agent("volume", "promote", "data", "-n", "broker", code=1))
        kubectl("annotate", "pvc", "data", "-n", "broker", "skein.dev/promote=true")
        self.assertIn("gives up the writes after", agent("failover", "shop", "--dry-run"))
        self.assertEqual(primaries(shop), {"n2"})
        text = agent("failover", "--node", "n2", "--yes", code=1)
        self.assertIn("db stays down: db is pinned to n2, where it mounts ./config", text)
        self.assertIn("shop runs again", text)
        self.assertEqual(log(shop)[:len(before)], before)
        self.assertEqual(primaries(broker), {"n2"})
        repair()
        runs_on(broker, "n2")
        self.assertEqual(log(broker)[:len(written)], written)

    def test_4_a_pinned_service_has_two_ways_out(self):
        forced, edited = (self.deploy(name, BROKER, COPIES) for name in ("forced", "edited"))
        before = [log(app) for app in (forced, edited)]
        time.sleep(15)
        lose("n2")
        agent("failover", "forced", "--force", "--yes", code=1)
        self.assertNotEqual(primaries(forced), {"n2"})
        edited.edit(', "./config:/config"', "")
        self.assertIn("lost node n2", edited.refused("up", "-d"))
        eventually("the pin to go", lambda: "stays" not in agent("failover", "edited", "--dry-run"))
        self.assertIn("edited runs again", agent("failover", "edited", "--yes"))
        repair()
        # The volume follows its pinned service back.
        runs_on(forced, "n2")
        self.assertEqual([log(app)[:len(it)] for app, it in zip((forced, edited), before, strict=True)], before)

    def test_5_replicas_that_share_a_pod_come_together(self):
        app = self.deploy("pair", SHOP, COPIES + ", when-lost: promote-after=1s")
        [other] = {"n1", "n3"} - set(replicas(app)["db_data"])
        kubectl("annotate", "pvc", "logs", "-n", "pair", f"skein.dev/copies-on=kubernetes.io/hostname={other}")
        eventually("both replicas", lambda: replicas(app)["db_data"] == replicas(app)["logs"] == [other], 120)
        self.assertIn("logs can keep only 0 of 1 replicas", agent("move", "pair", "--to", other, "--dry-run"))
        lose("n2")
        eventually("the failover", lambda: "n2" not in primaries(app) and summary(app)["state"] == "Running", 180)

    @unittest.skipIf(MISSING_DEVICES, "synchronous volumes need FUSE and loop devices")
    def test_6_a_synchronous_app_moves_and_its_address_survives_the_plug(self):
        floating = address().rpartition(".")[0] + ".240"
        on("n1", "agent", "settings", "set", "lan-addresses", floating)
        text = SHOP.replace("db: {<<: *writer,", 'db: {<<: *writer, ports: ["8080:80"],')
        app = self.deploy("safe", text, "copies: 1, copy-mode: sync, address: auto")
        url = f"http://{floating}:8080/a/log"
        self.assert_moves(app, "n3")
        eventually("the address", lambda: sh("curl", "-fsS", "-m", 3, url), 60)
        # The plug takes the address, the pods and the volumes at once.
        lines = [(line, node) for node in NODES for path in (RUN / node).glob("*.log") for line in path.read_text().splitlines()]
        _, holder = max(it for it in lines if "now announcing LAN address" in it[0])
        agent("move", "safe", "--to", holder, "--yes")
        eventually("the replicas", lambda: all(it["synchronous"] for it in summary(app)["volumes"]), 120)
        # The last line may not have been synced.
        before = eventually("the address", lambda: sh("curl", "-fsS", "-m", 3, url), 60).split()[:-1]
        commands = [["curl", "-fs", "-m", "70", url], client_in_pod(app, holder)]
        self.addCleanup(repair)
        began, clients = time.monotonic(), []
        pull_plug(holder)
        while not any(it.poll() == 0 for it in clients[::2]):
            self.assertLess(time.monotonic() - began, 150)
            clients += [self.enterContext(subprocess.Popen(it, stdout=subprocess.PIPE, text=True)) for it in commands]
            time.sleep(0.5)
        seconds = time.monotonic() - began
        answers = [it.communicate()[0] for it in clients]
        print(f"served again after {seconds:.1f} s; curl's exit codes: {[it.returncode for it in clients]}")
        self.assertEqual(max(answers, key=len).split()[:len(before)], before)
        check_bound(self, "seconds until the address serves", seconds, 30)
        check_bound(self, "seconds until no client hangs", time.monotonic() - began, 45)


if __name__ == "__main__":
    unittest.main(verbosity=2)
