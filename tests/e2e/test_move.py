"""`agent move` and `agent failover`, run on a machine that is no node. It is also the client on the LAN.

Each service appends lines to its volumes, so a lost write is a line that was read and is missing later.
"""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents
from commands import check_bound, eventually, said, sh
from compose_lab import Project, web_image
from shop import apply
from synchronous_lab import BINDINGS, MISSING_DEVICES, Binding, Watch, disk, helpers, process_file, pull_plug, repair, replica_files, throttled
from testnet import AGENT, NODES, ROOT, RUN, address, all_ready, boot, container_of, docker, get, kubectl, on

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
DATABASE = WRITER + """
x-skein: {SETTINGS}
services:
  db: {<<: *writer, volumes: ["data:/v/a", "logs:/v/b"]}
volumes: {data: {}, logs: {}}
"""
COPIES = "copies: 1, copy-every: 2s"
LAPTOP = ["env", "SKEIN_CONFIG=/dev/null", f"SKEIN_DATA={RUN}/none", f"KUBECONFIG={RUN}/kubeconfig", str(AGENT)]


def setUpModule():
    boot("--bare")
    web_image()


def agent(*args, code=0, kubeconfig=RUN / "kubeconfig"):
    status, text = said(*LAPTOP[:-1], f"KUBECONFIG={kubeconfig}", LAPTOP[-1], *args, stdin="", timeout=400)
    assert status == code, f"agent {' '.join(args)} exited {status}:\n{text}"
    return " ".join(text.split())


def summary(app):
    return json.loads(kubectl("get", "--raw", f"/skein.dev/apps?name={app.name}&safety=false"))["apps"][0]


def primaries(app):
    return {it["node"] for it in summary(app)["volumes"]}


def replicas(app):
    return {it["name"]: it["replicas"] for it in summary(app)["volumes"]}


def in_sync(app):
    return {it["synchronous"] for it in summary(app)["volumes"]}


def states(app):
    """The state of each replica of the volume data, by node."""
    conditions = get("pvc", "data", "-n", app.name)["status"]["conditions"]
    return {it["type"].removeprefix("CopyOn-"): it["reason"] for it in conditions}


def volume_of(app, claim="data"):
    return get("pvc", claim, "-n", app.name)["spec"]["volumeName"]


@contextlib.contextmanager
def moving(app, node):
    with subprocess.Popen([*LAPTOP, "move", app.name, "--to", node, "--yes"]) as command:
        try:
            yield command
        finally:
            command.kill()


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


class Case(unittest.TestCase):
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


class Relocation(Case):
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
        self.assertIn("gives up the writes to volume shop/", agent("failover", "shop", "--dry-run"))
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
        self.assertNotIn(None, in_sync(app))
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

    def test_7_a_stateful_set_moves_with_the_claim_of_each_pod(self):
        kubectl("create", "namespace", "set")
        self.addCleanup(kubectl, "delete", "namespace", "set", "--wait=false")
        container = {"name": "c", "image": "web:1", "command": ["sh", "-c", "hostname >>/v/log; sleep 10000"],
                     "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
        pod = {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [container], "terminationGracePeriodSeconds": 1}}
        claim = {"metadata": {"name": "v"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}}
        kubectl("cordon", "n3")
        apply({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db", "namespace": "set"},
               "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "db"}}, "template": pod, "volumeClaimTemplates": [claim]}})
        eventually("both pods", lambda: get("statefulset", "db", "-n", "set")["status"].get("readyReplicas") == 2, 180)
        kubectl("uncordon", "n3")
        self.assertIn("set is on n3.", agent("move", "set", "--to", "n3", "--yes"))
        for name in ("db-0", "db-1"):
            self.assertEqual(get("pod", name, "-n", "set")["spec"]["nodeName"], "n3")
            self.assertEqual(kubectl("exec", name, "-n", "set", "--", "cat", "/v/log").split(), [name] * 2)

    @unittest.skipIf(MISSING_DEVICES, "synchronous volumes need FUSE and loop devices")
    def test_8_a_tenant_may_protect_but_not_move_or_fail_over(self):
        app = self.deploy("tenant", DATABASE)
        config = json.loads(kubectl("config", "view", "--raw", "-o", "json"))
        config["contexts"] = [it | {"context": it["context"] | {"namespace": "tenant"}} for it in config["contexts"]]
        for role in ("view", "edit"):
            kubectl("create", "serviceaccount", role, "-n", "tenant")
            kubectl("create", "rolebinding", role, "-n", "tenant", f"--clusterrole={role}", f"--serviceaccount=tenant:{role}")
            config["users"][0]["user"] = {"token": kubectl("create", "token", role, "-n", "tenant").strip()}
            (app.dir / role).write_text(json.dumps(config))
        for command in ("move tenant --to n3", "move tenant --cancel", "failover tenant"):
            self.assertIn("this needs the right to", agent(*command.split(), "--yes", kubeconfig=app.dir / "edit", code=1))
        self.assertRegex(agent("protect", "tenant", "--yes", kubeconfig=app.dir / "view", code=1), "forbidden|may not")
        self.assertNotRegex(kubectl("get", "namespace/tenant", "pvc/data", "pvc/logs", "-n", "tenant", "-ojson"), "dev/(move|failover|copies)")
        agent("protect", "tenant", "--yes", kubeconfig=app.dir / "edit")
        self.assertNotIn(None, in_sync(app))


def marked_regions(file):
    """Counts the bits in the first page of a volume file's bitmap."""
    return int.from_bytes(os.pread(file.fileno(), 4096, 4096)).bit_count()


@unittest.skipIf(MISSING_DEVICES, "synchronous volumes need FUSE and loop devices")
class PastTheReplica(Case):
    """Moves from n2 to n3 while the synchronous replicas are on n1. A second node has every synced write at all times."""

    def protected(self, name, mebibytes=100):
        app = self.deploy(name, DATABASE, 'copy-mode: sync, copies-on: "kubernetes.io/hostname=n1"')
        eventually("the replicas", lambda: in_sync(app) == {"n1"}, 120)
        kubectl("annotate", "pvc", "--all", "-n", name, "skein.dev/copies-on-")
        app("exec", "-T", "db", "sh", "-c", f"dd if=/dev/urandom of=/v/a/big bs=1M count={mebibytes}; md5sum /v/a/big >/v/b/sum; sync -f /v/*")
        return app

    def watch(self, app, is_done):
        """Waits, and fails if a volume lacks a complete replica for longer than a report of one may take."""
        began = covered = time.monotonic()
        while not is_done():
            if all(replicas(app).values()):
                covered = time.monotonic()
            self.assertLess(time.monotonic() - covered, 3, states(app))
            self.assertLess(time.monotonic() - began, 400, states(app))
            time.sleep(0.1)

    @contextlib.contextmanager
    def copying(self, app):
        """Yields the command of a move while n3 has a part of the volume data, whose replica on n1 is still in sync."""
        def is_partly_copied():
            files = replica_files("n3", volume_of(app))
            return states(app).get("n3") == "Copying" and any(it.stat().st_blocks * 512 > 10 << 20 for it in files)

        with throttled("n3", 40), moving(app, "n3") as command:
            self.watch(app, lambda: is_partly_copied() or command.poll() is not None)
            self.assertEqual(states(app), {"n1": "InSync", "n3": "Copying"})
            yield command

    def assert_has(self, app, node, lines):
        runs_on(app, node)
        self.assertEqual(log(app)[:len(lines)], lines)
        app("exec", "-T", "db", "md5sum", "-c", "/v/b/sum")

    def assert_has_not_moved(self, app, bindings):
        eventually("the partial copy to go", lambda: not replica_files("n3", volume_of(app)) and states(app) == {"n1": "InSync"}, 60)
        self.assertEqual(bindings.records(volume_of(app)), ["n1"])
        runs_on(app, "n2")
        self.assertNotIn("stopped", log(app))

    def test_1_a_plug_right_after_the_move_needs_no_command(self):
        app = self.protected("after")
        self.assertNotRegex(agent("move", "after", "--to", "n3", "--dry-run"), "To risk no write|it takes `agent failover`")
        with Watch(BINDINGS) as bindings, moving(app, "n3") as command:
            self.watch(app, lambda: command.poll() is not None)
        for claim in ("data", "logs"):
            records = [it.in_sync for _, it in bindings.bindings(volume_of(app, claim)) if it.primary == "n2"]
            self.assertEqual([node for node, _ in itertools.groupby(records)], ["n1", "n3"])
        self.assertEqual((command.returncode, in_sync(app)), (0, {"n2"}))
        lines = app("exec", "-T", "db", "sh", "-c", "echo moved >>/v/a/log; cat /v/a/log; sync -f /v/a").split()
        pull_plug("n3")
        self.assert_has(app, "n2", lines)

    def test_1b_the_swap_compares_no_recent_writes(self):
        app = self.protected("recent", 1)
        agent("move", "recent", "--to", "n1", "--yes")
        app("exec", "-T", "db", "sh", "-c", "dd if=/dev/urandom of=/v/a/recent bs=1M count=200 conv=fsync")
        [helper] = helpers("n1", volume_of(app))
        [path] = (disk("n1") / volume_of(app)).glob("data-*")
        with path.open("rb") as file, moving(app, "n2") as command:
            began = time.monotonic()
            self.assertGreaterEqual(marked_regions(file), 30)
            # The next link compares what this helper leaves marked, and then erases the bitmap.
            eventually("the helper to exit", lambda: not process_file(helper, "cmdline"), 60, every=0.005)
            self.assertLess(marked_regions(file), 20)
            self.assertEqual(command.wait(120), 0)
        check_bound(self, "a move to the replica", time.monotonic() - began, 25)

    def test_1c_the_checkpoint_arrives_before_the_app_stops(self):
        app = self.protected("updated", 60)
        kubectl("annotate", "deployment", "db", "-n", "updated", "skein.dev/rollback=true", "skein.dev/rollback-watch=1h")
        kubectl("set", "env", "deployment/db", "-n", "updated", "VERSION=2")
        kubectl("rollout", "status", "deployment/db", "-n", "updated", timeout=180)

        def holders():
            bindings = map(Binding.of, get("leases", "-n", "kube-system", "-l", "deed")["items"])
            return next(it.holders for it in bindings if it.volume == volume_of(app))

        eventually("the checkpoint", lambda: "n1" in holders(), 60)
        self.assertIn("has a checkpoint from before an update, which n3 lacks", said(*LAPTOP, "move", app.name, "--to", "n3", "--dry-run")[1])
        # The checkpoint then differs from the replica, and takes seconds to send.
        app("exec", "-T", "db", "sh", "-c", "dd if=/dev/urandom of=/v/a/big bs=1M count=60 conv=notrunc,fsync")
        with throttled("n3", 40), moving(app, "n3") as command:
            eventually("the switchover", lambda: "switchover" in str(get("namespace", "updated")["metadata"]), 180, every=0.05)
            self.assertIn("n3", holders())
            self.assertEqual(command.wait(180), 0)

    def test_2_a_plug_at_the_handover_needs_no_command(self):
        app = self.protected("handover", 1)
        lines = log(app)
        with moving(app, "n3"):
            self.watch(app, lambda: "n3" in primaries(app))
            pull_plug("n3")
        self.assert_has(app, "n2", lines)
        self.assertIn("stopped", log(app))

    def test_3_a_plug_during_the_copy_needs_no_command(self):
        app = self.protected("during")
        with self.copying(app):
            lines = app("exec", "-T", "db", "sh", "-c", "echo copying >>/v/a/log; cat /v/a/log; sync -f /v/a").split()
            pull_plug("n2")
        # The small volume has waited for the large one, so both go to the same node.
        self.assertEqual(eventually("the failover", lambda: "n2" not in (found := primaries(app)) and found, 120), {"n1"})
        self.assert_has(app, "n1", lines)

    def test_4_a_cancelled_move_leaves_the_old_replica_in_sync(self):
        app = self.protected("cancelled")
        with Watch(BINDINGS) as bindings:
            with self.copying(app) as command:
                self.assertIn("Ends the move to n3. Each service runs where its volumes are now.", agent("move", "cancelled", "--cancel", "--yes"))
                self.assertEqual(command.wait(60), 1)
            self.assert_has_not_moved(app, bindings)
        self.assertIn("is not being moved", agent("move", "cancelled", "--cancel"))

    def test_4b_a_plug_of_the_target_leaves_the_old_replica_in_sync(self):
        app = self.protected("abandoned")
        with Watch(BINDINGS) as bindings:
            with self.copying(app) as command:
                pull_plug("n3")
                self.assertEqual(command.wait(120), 1)
            repair()
            self.assert_has_not_moved(app, bindings)

    def test_5_a_target_that_cannot_keep_a_replica_leaves_the_old_one_in_sync(self):
        def restart(*wrapper):
            os.kill(agents.pid_of("n3"), signal.SIGTERM)
            agents.gone(agents.pid_of("n3"))
            sh(*wrapper, ROOT / "testnet/start", "n3")
            all_ready()

        self.addCleanup(restart)
        restart("unshare", "--mount", "--propagation=unchanged", "sh", "-ec",
                'mount --make-rprivate /dev; mount --bind -o nodev /dev/fuse /dev/fuse; exec "$@"', "sh")
        app = self.protected("unable", 1)
        with moving(app, "n3") as command:
            self.watch(app, lambda: in_sync(app) != {"n1"} or command.poll() is not None)
        self.assertEqual((command.returncode, in_sync(app)), (1, {"n1"}))
        self.assertNotIn("stopped", log(app))


if __name__ == "__main__":
    unittest.main(verbosity=2)
