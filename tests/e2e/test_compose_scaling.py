"""`x-skein.scale` and `x-skein.sleep-after` on two real nodes, with wrk as the judge."""

import contextlib
import json
import re
import shutil
import signal
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from apps_lab import laptop, read
from backup_lab import Schedule, agent
from commands import at_terminal, check_bound, eventually, sh
from compose_lab import Project
from git_lab import GitLab
from testnet import RUN, get, kubectl
from traffic import lan

# Compressing /heavy is the work of a request. The pause is that of a program which needs a moment before it listens.
SERVE = """echo -n "$$TEXT" >/www/index.html; cp /bin/nginx /www/heavy; sleep 1
sed -i 's/access_log .*/access_log off; gzip on; gzip_types *; gzip_comp_level 1; keepalive_requests 1000000;/' /etc/nginx.conf
exec nginx -c /etc/nginx.conf"""
SCALE = {"min": 1, "max": 4, "cpu": "70%", "down-after": "10s"}
RESERVED = {"resources": {"reservations": {"cpus": "0.1"}}}
IDLE = {"image": "web:1", "command": "sleep 1000", "stop_signal": "SIGKILL"}


def file(settings, port, text="one", others=None, **keys):
    """Returns a Compose file whose service `web` has `settings` as its `x-skein`."""
    web = {"image": "web:1", "command": ["sh", "-c", SERVE], "environment": {"TEXT": text}, "ports": [f"{port}:80"],
           "restart": "always", "stop_signal": "SIGQUIT", "x-skein": settings}
    return json.dumps({"services": {"web": web | keys, **(others or {})}, "volumes": {"data": {}}}, indent=1)


def deployment(name):
    return get("deployment", "web", "-n", name)


def count(name):
    return deployment(name)["spec"]["replicas"]


def ready(name):
    return deployment(name)["status"].get("readyReplicas", 0)


def pods(name):
    return {it["metadata"]["uid"] for it in get("pods", "-n", name, "-l", "skein.dev/compose-service=web")["items"]}


def autoscalers(name):
    return get("horizontalpodautoscalers", "-n", name)["items"]


def page(port):
    return read(f"http://{lan(1)}:{port}/", seconds=60)


class Scaling(GitLab):
    nodes = 2

    def project(self, name, text, **options):
        project = Project(name, text, **options)
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false", "--ignore-not-found")
        return project

    def set_count(self, name, replicas):
        """Stands in for a load. The autoscaler keeps the number for its `down-after`."""
        kubectl("scale", "deployment", "web", "-n", name, f"--replicas={replicas}")
        eventually(f"{replicas} replicas", lambda: ready(name) == replicas, 90)

    def fall_asleep(self, name):
        eventually("sleep", lambda: count(name) == 0 and not pods(name), 90)

    @contextlib.contextmanager
    def load(self, url, *options):
        """Runs wrk meanwhile, and fails if one of its requests does."""
        process = subprocess.Popen(["wrk", "-t1", "-d10m", "--timeout", "20s", *map(str, options), url], stdout=subprocess.PIPE, text=True)
        try:
            yield
        finally:
            process.send_signal(signal.SIGINT)
            report = process.communicate(timeout=30)[0]
        print(url, *options, *re.findall(r"\d+ requests in \S+|Socket errors.*|Non-2xx.*", report))
        self.assertGreater(int(re.search(r"(\d+) requests in", report)[1]), 20, report)
        self.assertNotRegex(report, "Socket errors|Non-2xx")

    def test_a_spike_adds_replicas_and_no_request_fails(self):
        if not shutil.which("wrk"):
            sh("flock", "/run/skein-apt.lock", "apt-get", "install", "-y", "-qq", "--no-install-recommends", "wrk", timeout=600)
        labels = {"traefik.http.routers.web.rule": "Host(`spike.test`)"}
        project = self.project("spike", file({"scale": SCALE}, 8081, deploy=RESERVED, labels=labels))
        project("up", "--wait")
        eventually("a measurement", lambda: "1 replica (1 to 4): CPU at" in project("ps"), 60)
        eventually("the route", lambda: read(f"http://{lan(1)}/", "-H", "Host: spike.test") == "one")
        (RUN / "slow.lua").write_text("function delay() return 50 end\n")
        steady, url = ("-c2", "-s", RUN / "slow.lua"), f"http://{lan(1)}:8081/"
        with self.load(url, *steady, "-H", "Connection: close"), self.load(f"http://{lan(1)}/", *steady, "-H", "Host: spike.test"):
            with self.load(url + "heavy", "-c8", "-H", "Connection: close", "-H", "Accept-Encoding: gzip"):
                began = time.monotonic()
                eventually("four replicas", lambda: ready("spike") == 4, 120, every=1)
                seconds = time.monotonic() - began
                print(f"four replicas after {seconds:.0f} s")
                check_bound(self, "seconds from the spike to four replicas", seconds, 45)
                self.assertIn("nothing to change", project("up", "--wait"))
                self.assertRegex(laptop("apps"), r"web: 4 replicas \(1 to 4\): CPU at \d+% for a target of 70%")
                time.sleep(5)
            eventually("one replica", lambda: len(pods("spike")) == 1, 120, every=1)
            time.sleep(2)

    def test_commands_leave_the_count_alone(self):
        settings = {"scale": SCALE | {"down-after": "1h"}, "rollback": "spec", "rollback-watch": "3s"}
        project = self.project("count", file(settings, 8082))
        project("up", "--wait")
        self.set_count("count", 3)
        before = pods("count")
        self.assertIn("nothing to change", project("up", "--wait"))
        self.assertEqual(pods("count"), before)
        rows = [json.loads(line) for line in project.run("ps", "--format", "json").stdout.splitlines()]
        self.assertEqual([row["Scaling"].partition(":")[0] for row in rows], ["3 replicas (1 to 4)"] * 3)
        self.assertEqual(len(project.run("ps").stdout.splitlines()), 4)

        project.write("compose.yaml", file(settings, 8082, "two"))
        project("up", "--wait")
        self.assertEqual((count("count"), page(8082)), (3, "two"))
        project.write("compose.yaml", file(settings, 8082, command="false"))
        self.assertEqual(project.run("up", "--wait", timeout=300).returncode, 1)
        eventually("the rollback", lambda: page(8082) == "two", 120)
        self.assertEqual(count("count"), 3)
        project.write("compose.yaml", file(settings, 8082, "two"))
        project("up", "--wait")

        project("stop")
        # The autoscaler looks every 10 s.
        time.sleep(12)
        self.assertEqual(count("count"), 0)
        project("start")
        project("restart")
        self.assertEqual(count("count"), 3)

        self.assertIn("x-skein.scale is off", project("up", "-d", "--scale", "web=2"))
        self.assertEqual((count("count"), autoscalers("count")), (2, []))
        project("up", "-d")
        self.assertEqual((count("count"), len(autoscalers("count"))), (2, 1))
        project.write("compose.yaml", file({}, 8082, "two"))
        project("up", "--wait")
        self.assertEqual((count("count"), autoscalers("count")), (1, []))

    def test_an_idle_service_sleeps_and_is_not_broken(self):
        client = IDLE | {"depends_on": {"web": {"condition": "service_started"}}}
        project = self.project("idle", file({"sleep-after": "5s", "scale": SCALE}, 8083, others={"client": client}))
        project("up", "--wait")
        self.fall_asleep("idle")
        self.assertIn("nothing to change", project("up", "--wait"))
        project("restart", "client")
        self.assertRegex(project("ps"), "(?s)Asleep.*web: asleep after 5s without a connection")
        self.assertRegex(laptop("apps", "idle"), r"(?s)idle \(Compose project\): Running.*web: asleep")
        self.assertEqual([it for it in json.loads(laptop("why", "-n", "idle", "-o", "json"))["findings"] if it["severity"] != "info"], [])
        self.assertIn("is asleep", project.refused("exec", "-T", "web", "true"))
        self.assertEqual(count("idle"), 0)

        # A new pod's address and its network policy reach the proxy in either order.
        for _ in range(4):
            self.assertEqual(page(8083), "one")
            self.fall_asleep("idle")
        # Requests by name wake it, and keep it awake for longer than its idle time.
        ask = "curl -sfm 60 web"
        self.assertEqual(project("exec", "-T", "client", "sh", "-c", ask), "one")
        awake = pods("idle")
        self.assertEqual(project("exec", "-T", "client", "sh", "-c", f"for i in $(seq 7); do sleep 2; {ask}; done"), "one" * 7)
        self.assertEqual(pods("idle"), awake)

        self.fall_asleep("idle")
        project("stop", "web")
        self.assertEqual(read(f"http://{lan(1)}:8083/", seconds=4), "")
        self.assertEqual(count("idle"), 0)
        project("start", "web")
        self.fall_asleep("idle")
        # A change is tried at once, and a version that fails does not fall asleep.
        project.write("compose.yaml", file({"sleep-after": "5s"}, 8083, others={"client": client}, command="false"))
        self.assertIn("exited", project.refused("up", "--wait"))
        time.sleep(10)
        self.assertEqual(count("idle"), 1)
        project("down")
        self.assertEqual(autoscalers("idle"), [])

    def test_git_sees_no_drift_in_the_count(self):
        settings = {"scale": SCALE | {"down-after": "1h"}}
        repository = self.repository("drift")
        self.addCleanup(kubectl, "delete", "namespace", "busy", "lazy", "--wait=false", "--ignore-not-found")
        commit = repository.commit({"busy/compose.yaml": file(settings, 8084), "lazy/compose.yaml": file({"sleep-after": "5s"}, 8085)})
        self.add(repository)
        for name in ("busy", "lazy"):
            self.wait_for(name, commit=commit)
        self.set_count("busy", 2)
        self.fall_asleep("lazy")
        self.wait_for_head(repository.commit({"README": "no change to an app"}))
        self.assertEqual([(it["state"], it.get("drift") or []) for it in self.apps().values()], [("Synced", [])] * 2)
        self.assertEqual((count("busy"), count("lazy")), (2, 0))
        commit = repository.commit({"busy/compose.yaml": file(settings, 8084, "two"), "lazy/compose.yaml": file({"sleep-after": "5s"}, 8085, "two")})
        for name in ("busy", "lazy"):
            self.wait_for(name, commit=commit)
        self.assertEqual((count("busy"), page(8084), page(8085)), (2, "two", "two"))

    def test_shared_data_needs_consent_and_a_sleeper_is_restored(self):
        project = self.project("kept", file({"scale": SCALE}, 8086, volumes=["data:/data"]))
        self.assertIn('write to the same data at "/data"', project.refused("up", "-d"))
        project.write("compose.yaml", file({"scale": SCALE | {"shared-data": True}, "sleep-after": "15s"}, 8086, volumes=["data:/data"]))
        project("up", "--wait")
        project("exec", "-T", "web", "sh", "-c", "echo -n monday >/data/note")
        self.fall_asleep("kept")
        schedule = Schedule("nightly", RUN)
        self.addCleanup(schedule.remove)
        schedule.run()
        self.assertRegex(agent("backup", "drill", "kept"), "kept: (started|checked)")
        project("down", "-v", "--yes")
        schedule.restore("kept")
        self.assertEqual(page(8086), "one")
        self.assertEqual(project("exec", "-T", "web", "cat", "/data/note"), "monday")
        self.assertEqual(len(autoscalers("kept")), 1)

    def test_each_command_names_the_anonymous_volumes_that_it_deletes(self):
        project = self.project("scratch", json.dumps({"services": {"web": IDLE | {"restart": "always", "scale": 2, "volumes": ["/cache"]}}}))
        self.assertIn("deletes its data, as do automatic updates and scaling", project("up", "--wait"))
        project("exec", "-T", "web", "touch", "/cache/note")
        loss = 'the data at "/cache" in each replica of service "web" that is '
        for command, fate in (("stop", "stopped"), ("restart", "replaced"), ("down", "removed")):
            declined = at_terminal("n", project.command(command))
            self.assertRegex(str(declined), f"(?s){loss}{fate}.*nothing was changed")
        self.assertEqual(project("exec", "-T", "web", "ls", "/cache"), "note\n")
        target = next(node for node in ("n1", "n2") if any(pod["spec"]["nodeName"] != node for pod in get("pods", "-n", "scratch")["items"]))
        self.assertIn(loss + "replaced", laptop("move", "scratch", "--to", target, "--dry-run"))
        # Scripts go on.
        self.assertIn(loss + "replaced", project("restart"))
        self.assertIn(loss + "replaced", laptop("rollback", "deployment/web", "-n", "scratch", "--dry-run"))
        self.assertRegex(project("stop"), f"(?s)files outside volumes and folders are lost.*{loss}stopped")
        self.assertNotIn(loss, project("down"))

    def test_protect_names_the_anonymous_volumes_of_the_replicas_that_it_replaces(self):
        reader = IDLE | {"restart": "always", "scale": 2, "volumes": ["/cache", "./data:/data:ro"]}
        writer = IDLE | {"restart": "always", "volumes": ["./data:/data"]}
        project = self.project("folder", json.dumps({"services": {"web": reader, "db": writer}}), files={"data/note": "monday"})
        project("up", "--wait")
        plan = sh("sh", "-c", '"$@" 2>&1', "-", *project.command()[:-1], "protect", "--dry-run")
        self.assertIn('the data at "/cache" in each replica of service "web" that is replaced', plan)
        self.assertIn("outside volumes and folders are lost", plan)

    def test_a_tenant_scales_within_its_quota(self):
        project = self.project("ann", file({"scale": SCALE | {"down-after": "1h"}}, 8087), node=None)
        kubectl("create", "namespace", "ann")
        kubectl("create", "quota", "small", "-n", "ann", "--hard=pods=2")
        kubectl("create", "serviceaccount", "ann", "-n", "ann")
        kubectl("create", "rolebinding", "ann", "-n", "ann", "--clusterrole=edit", "--serviceaccount=ann:ann")
        config = json.loads(kubectl("config", "view", "--raw", "--minify", "-o", "json"))
        config["users"][0]["user"] = {"token": kubectl("create", "token", "ann", "-n", "ann").strip()}
        project.kubeconfig = RUN / "ann.json"
        project.kubeconfig.write_text(json.dumps(config))
        project("up", "--wait")
        kubectl("scale", "deployment", "web", "-n", "ann", "--replicas=4")
        eventually("as many replicas as fit", lambda: ready("ann") == 2, 90)
        self.assertIn("nothing to change", project("up", "--wait"))
        self.assertIn("quota", laptop("why", "-n", "ann", code=None))
        self.assertEqual(len(pods("ann")), 2)


if __name__ == "__main__":
    unittest.main()
