"""What people bring along, on three nodes: an exporter on every machine, a store whose members have names, a nightly job, a
quota, an app that follows its load, and work that makes room for what is urgent. It leaves the cluster as it found it."""

import json
import re
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import at_once, eventually  # noqa: E402
from testnet import (NODES, ROOT, Prober, address, at, boot, create, fetch, get, is_ready, kubectl, kubectl_said,  # noqa: E402
                     pods, testnet, wait_until_seen)

MANIFESTS = ROOT / "testnet/manifests"
HERE = ("-n", "workloads")
MONITORING = ("-n", "monitoring")


def setUpModule():
    boot("--nodes", "3")
    testnet("manifests/exporter")
    kubectl("create", "namespace", "workloads")
    unittest.addModuleCleanup(kubectl, "delete", "namespace", "workloads", timeout=90)
    # What takes its time begins now, each at another node.
    kubectl(*at("n1"), "apply", "-f", MANIFESTS / "node-exporter.yaml")
    unittest.addModuleCleanup(kubectl, "delete", "--ignore-not-found", "-f", MANIFESTS / "node-exporter.yaml", timeout=90)
    wait_until_seen("namespace", "workloads")
    for node, name in (("n2", "store"), ("n3", "nightly")):
        # The nightly job must not be due during the tests, at whatever hour they run.
        manifest = (MANIFESTS / f"{name}.yaml").read_text().replace("30 3 * * *", f"30 {(time.gmtime().tm_hour + 12) % 24} * * *")
        kubectl(*at(node), *HERE, "apply", "-f", "-", stdin=manifest)


def say(text):
    print(f"      {text}", flush=True)


def rolled_out(namespace, what):
    kubectl(*namespace, "rollout", "status", what, "--timeout=90s", timeout=100)


def members(node="n1"):
    return pods("app=store", "workloads", node)


def exporters():
    """The exporters by their nodes."""
    return {p["spec"]["nodeName"]: p for p in pods("app=node-exporter", "monitoring").values()}


def uids(found):
    return {name: pod["metadata"]["uid"] for name, pod in found.items()}


def since(pod, condition):
    return next(c["lastTransitionTime"] for c in pod["status"]["conditions"] if c["type"] == condition)


class Story(unittest.TestCase):
    def test_1_an_exporter_runs_on_every_machine(self):
        rolled_out(MONITORING, "daemonset/node-exporter")
        found = exporters()
        self.assertEqual(set(found), set(NODES))
        for node, pod in found.items():
            self.assertEqual((pod["spec"]["priority"], pod["status"]["hostIP"]), (2_000_001_000, address(node)))
            code, text = fetch("n1", f"http://{address(node)}:9100/metrics")
            self.assertEqual(code, 0, text)
            for metric in ('node_network_receive_bytes_total{device="eth0"}', "node_memory_MemTotal_bytes", "node_load1",
                           'node_filesystem_size_bytes{'):
                self.assertIn(metric, text)
        # What Prometheus asks to find them.
        slices = get(*MONITORING, "endpointslices", "-l", "kubernetes.io/service-name=node-exporter")["items"]
        there = {one for s in slices for e in s["endpoints"] for one in e["addresses"]}
        self.assertEqual(there, {address(node) for node in NODES})

    def test_2_a_new_exporter_takes_turns_and_the_old_one_comes_back(self):
        before = uids(exporters())
        kubectl(*MONITORING, "set", "env", "daemonset/node-exporter", "GOMAXPROCS=1")
        rolled_out(MONITORING, "daemonset/node-exporter")
        after = exporters()
        self.assertEqual(set(after), set(NODES))
        self.assertFalse(set(uids(after).values()) & set(before.values()))
        # One port a machine: none began before the other had gone, and one machine came after the other.
        ready = sorted((since(pod, "Ready"), pod["metadata"]["creationTimestamp"]) for pod in after.values())
        for (was_ready, _), (_, made) in zip(ready, ready[1:]):
            self.assertLessEqual(was_ready, made, ready)
        kubectl(*MONITORING, "rollout", "undo", "daemonset/node-exporter")
        rolled_out(MONITORING, "daemonset/node-exporter")
        self.assertTrue(all("env" not in pod["spec"]["containers"][0] for pod in exporters().values()))

    def test_3_members_of_a_store_have_names_that_stay(self):
        rolled_out(HERE, "statefulset/store")
        found = members()
        self.assertEqual(sorted(found), ["store-0", "store-1", "store-2"])
        self.assertEqual(sorted(pod["spec"]["nodeName"] for pod in found.values()), list(NODES))
        self.assertLessEqual(since(found["store-0"], "Ready"), found["store-1"]["metadata"]["creationTimestamp"])
        self.assertLessEqual(since(found["store-1"], "Ready"), found["store-2"]["metadata"]["creationTimestamp"])
        self.each_finds_each()

        kubectl(*HERE, "delete", "pod", "store-1", timeout=60)
        rolled_out(HERE, "statefulset/store")
        after = members()
        changed = {name for name, uid in uids(after).items() if uids(found).get(name) != uid}
        self.assertEqual((sorted(after), changed), (sorted(found), {"store-1"}))
        self.each_finds_each()

    def each_finds_each(self):
        """Every member is asked by its name, from every member: they are on three machines."""
        for name in members():
            for other, pod in members().items():
                def answers(name=name, other=other):
                    return kubectl(*HERE, "exec", name, "-c", "store", "--", "curl", "-sS", "-m", "3", f"http://{other}.store/")

                # Names have 5 s to live.
                eventually(f"{other} for {name}", lambda: f" on {other}\n" in answers(), seconds=10)
                text = kubectl(*HERE, "exec", name, "-c", "store", "--", "nslookup", f"{other}.store.workloads.svc.cluster.local")
                self.assertIn(pod["status"]["podIP"], text)

    def test_4_a_store_is_rolled_out_from_its_end(self):
        before = uids(members())
        kubectl(*HERE, "patch", "statefulset", "store", "-p", json.dumps({"spec": {
            "updateStrategy": {"rollingUpdate": {"partition": 2}},
            "template": {"spec": {"containers": [{"name": "store", "image": "web:2"}]}}}}))
        rolled_out(HERE, "statefulset/store")

        def images():
            return [pod["spec"]["containers"][0]["image"] for _, pod in sorted(members().items())]

        self.assertEqual(images(), ["web:1", "web:1", "web:2"])
        self.assertEqual([name for name, uid in sorted(uids(members()).items()) if before[name] == uid], ["store-0", "store-1"])
        kubectl(*HERE, "rollout", "undo", "statefulset/store")
        eventually("the old version", lambda: images() == ["web:1"] * 3 and all(map(is_ready, members().values())), seconds=60)
        kubectl(*HERE, "scale", "statefulset/store", "--replicas=2")
        eventually("the last to go", lambda: sorted(members()) == ["store-0", "store-1"])
        kubectl(*HERE, "scale", "statefulset/store", "--replicas=3")
        rolled_out(HERE, "statefulset/store")

    def test_5_a_nightly_job_runs_when_it_is_time(self):
        cron = get(*HERE, "cronjob", "nightly")
        self.assertEqual((cron["spec"]["timeZone"], cron.get("status", {})), ("Europe/Berlin", {}))
        kubectl(*HERE, "create", "job", "tonight", "--from=cronjob/nightly")
        # Let it be night.
        began = time.time()
        kubectl(*HERE, "patch", "cronjob", "nightly", "-p", '{"spec": {"schedule": "* * * * *"}}')
        kubectl(*HERE, "wait", "--for=condition=complete", "job/tonight", "--timeout=60s", timeout=70)
        pages = kubectl(*HERE, "logs", "job/tonight")
        self.assertEqual(re.findall(r"on (store-\d)\n", pages), ["store-0", "store-1", "store-2"])
        Story.night = began

    def test_6_a_quota_holds_whichever_nodes_are_asked_at_once(self):
        kubectl("create", "namespace", "few")
        self.addCleanup(kubectl, "delete", "namespace", "few", timeout=60)
        kubectl("-n", "few", "create", "quota", "few", "--hard=pods=4")
        for node in NODES:
            eventually(f"the quota at {node}", lambda n=node: get(*at(n), "-n", "few", "quota", "few")["status"]["hard"] == {"pods": "4"})
        said = {}

        def make(name, node):
            # No machine is like that, so none has to run them.
            pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
                   "spec": {"nodeSelector": {"made-of": "gold"}, "containers": [{"name": "c", "image": "web:1"}]}}
            said[name] = kubectl_said(*at(node), "-n", "few", "create", "-f", "-", stdin=json.dumps(pod))

        names = [f"p{n}" for n in range(9)]
        at_once(make, names, NODES * 3)
        refused = [text for code, text in said.values() if code != 0]
        self.assertEqual(len(refused), 5, said)
        for text in refused:
            self.assertRegex(text, r'pods "p\d" is forbidden: exceeded quota: few, requested: pods=1, used: pods=4, limited: pods=4')
        for node in NODES:
            eventually(f"what is used at {node}", lambda n=node: get(*at(n), "-n", "few", "quota", "few")["status"]["used"] == {"pods": "4"})
        kubectl("-n", "few", "delete", "pod", next(name for name, (code, _) in said.items() if code == 0), timeout=30)
        eventually("room for another", lambda: make("late", "n2") or said["late"][0] == 0)

    def test_7_what_can_wait_makes_room_for_what_is_urgent(self):
        for name, value in (("spare", -10), ("urgent", 1000)):
            kubectl("create", "priorityclass", name, f"--value={value}")
            self.addCleanup(kubectl, "delete", "priorityclass", name)

        def spec(priority, node):
            # More than half of a machine, so that there is room for one.
            cpu = get("node", node)["status"]["allocatable"]["cpu"]
            millis = int(cpu[:-1]) if cpu.endswith("m") else int(cpu) * 1000
            return {"priorityClassName": priority, "terminationGracePeriodSeconds": 1, "containers": [
                {"name": "c", "image": "web:1", "resources": {"requests": {"cpu": f"{millis * 6 // 10}m"}}}]}

        labels = {"app": "spare"}
        create(apiVersion="apps/v1", kind="Deployment", metadata={"name": "spare", "namespace": "workloads"}, spec={
            "replicas": 3, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec("spare", "n1")}})
        rolled_out(HERE, "deployment/spare")
        before = pods("app=spare", "workloads")
        self.assertEqual(sorted(pod["spec"]["nodeName"] for pod in before.values()), list(NODES))

        began = time.monotonic()
        create(apiVersion="v1", kind="Pod", metadata={"name": "urgent", "namespace": "workloads"}, spec=spec("urgent", "n1"))
        kubectl(*HERE, "wait", "--for=condition=Ready", "pod/urgent", "--timeout=30s", timeout=40)
        say(f"an urgent pod is ready after {time.monotonic() - began:.1f} s on a full cluster")

        def phases():
            return sorted(pod["status"]["phase"] for pod in pods("app=spare", "workloads").values())

        eventually("one to wait", lambda: phases() == ["Pending", "Running", "Running"])
        self.assertIn("Preempted", kubectl(*HERE, "get", "events"))
        self.assertEqual(len(set(before) & set(pods("app=spare", "workloads"))), 2, "one had to go")
        kubectl(*HERE, "delete", "pod", "urgent", timeout=30)
        rolled_out(HERE, "deployment/spare")

    def test_8_an_app_follows_its_load(self):
        kubectl(*HERE, "apply", "-f", MANIFESTS / "busy.yaml")
        self.addCleanup(kubectl, *HERE, "delete", "-f", MANIFESTS / "busy.yaml", timeout=60)
        rolled_out(HERE, "deployment/busy")

        def running():
            return sum(map(is_ready, pods("app=busy", "workloads").values()))

        eventually("a first measurement", lambda: "0%/50%" in kubectl(*HERE, "get", "hpa", "busy"), seconds=40)
        began = time.monotonic()
        [loaded] = pods("app=busy", "workloads")
        kubectl(*HERE, "exec", loaded, "--", "sh", "-c", "(timeout 40 sh -c 'until [ -e /tmp/rest ]; do :; done' >/dev/null 2>&1 &)")
        eventually("more pods under load", lambda: running() == 4, seconds=40)
        say(f"from load to four pods that are ready: {time.monotonic() - began:.1f} s")
        kubectl(*HERE, "exec", loaded, "--", "touch", "/tmp/rest")
        self.assertIn("SuccessfulRescale", kubectl(*HERE, "get", "events"))
        eventually("one pod at rest", lambda: running() == 1, seconds=90)

    def test_8_ten_replicas_are_replaced_under_load_without_a_failed_request(self):
        manifest = (MANIFESTS / "careful.yaml").read_text().replace("replicas: 2", "replicas: 10")
        kubectl(*HERE, "apply", "-f", "-", stdin=manifest.replace("progressDeadlineSeconds: 15", "progressDeadlineSeconds: 90"))
        rolled_out(HERE, "deployment/careful")
        before, target = pods("app=careful", "workloads"), f"{get(*HERE, 'service', 'careful')['spec']['clusterIP']}:80"
        probers = [Prober(node, [target], interval=50, timeout=5000) for node in NODES]
        kubectl(*HERE, "set", "image", "deployment/careful", "web=web:2")
        rolled_out(HERE, "deployment/careful")
        # The last old pods take their leave after the rollout is called done.
        eventually("the old pods to go", lambda: len(get(*HERE, "pods", "-l", "app=careful")["items"]) == 10)
        reports = [prober.end() for prober in probers]
        self.assertEqual((len(before), set(before) & set(pods("app=careful", "workloads"))), (10, set()))
        for report in reports:
            self.assertEqual(report["failed"], [])
            self.assertEqual({answer.split(" on ")[0] for answer in report["who"]}, {"web version 1", "web version 2"})
        say(f"{sum(report['attempts'] for report in reports)} requests during a rollout, all answered")

    def test_9_the_night_comes_once(self):
        def last():
            status = get(*HERE, "cronjob", "nightly")["status"]
            return status if "lastSuccessfulTime" in status else None

        status = eventually("a run that ended well", last, seconds=90)
        runs = [j for j in get(*HERE, "jobs")["items"] if j["metadata"].get("ownerReferences") and j["metadata"]["name"] != "tonight"]
        minutes = [int(j["metadata"]["name"].removeprefix("nightly-")) for j in runs]
        self.assertEqual(len(minutes), len(set(minutes)))
        self.assertGreaterEqual(min(minutes) * 60, Story.night - 60)
        self.assertRegex(status["lastScheduleTime"], r":00Z$")
        say(f"{len(runs)} runs by the clock")


if __name__ == "__main__":
    unittest.main(verbosity=2)
