"""Failed and good updates as Flux, Argo CD and Helm see them.

Flux's verdict comes from its own library, in tests/go/kstatus. That of Argo CD needs all of Kubernetes, so `argo_health` restates it."""

import itertools
import json
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import golang
from commands import eventually, said
from compose_lab import web_root
from testnet import RUN, boot, get, is_ready, kubectl, kubectl_said, pods, testnet
from volumes import claim, of, shelf

OLD, CRASHING, SHORT_LIVED, HEALTHY = 1, 2, 3, 4
CAUSE = "fatal: bad migration"
APP = f"""
trap 'exit 0' TERM
release=$(cat /release)
echo $release >/data/schema-$release
case $release in
  {CRASHING}) ;;
  {SHORT_LIVED}) httpd -f -p 8080 & sleep 3 ;;
  *) httpd -f -p 8080 & wait ;;
esac
echo '{CAUSE}'
exit 1
"""
MANAGERS = {"flux": "kustomize-controller", "argo": "argocd-controller"}
# It holds Helm's rollback back, so that the app takes writes between the two rollbacks.
HOOK = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "{{ .Release.Name }}-hook", "annotations": {"helm.sh/hook": "pre-rollback"}},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": f"app:{OLD}", "command": ["sleep", "6"]}]}}


def setUpModule():
    boot("--nodes", "1", "--bare")
    root = web_root()
    for release in (OLD, CRASHING, SHORT_LIVED, HEALTHY):
        (root / "release").write_text(str(release))
        testnet("image", f"app:{release}", root)


def workload(kind, name, release, annotations=()):
    container = {"name": "app", "image": f"app:{release}", "command": ["sh", "-c", APP],
                 "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1}, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container], "volumes": [{"name": "data", **of(name)}]}}
    annotations = {"skein.dev/rollback": "true", "skein.dev/rollback-watch": "12s", **dict(annotations)}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name, "annotations": annotations},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"app": name}}, "template": template}}


def condition(workload, kind):
    return next((it for it in workload.get("status", {}).get("conditions", []) if it["type"] == kind), {})


def is_rolled_back(workload):
    return condition(workload, "RolledBack").get("status") == "True"


def serving(name):
    """Returns the images of the ready pods."""
    return [it["spec"]["containers"][0]["image"] for it in pods(f"app={name}").values() if is_ready(it)]


def argo_health(workload):
    """The health of an unpaused workload with one replica and the default strategy, by pkg/health of argoproj/gitops-engine at 5baed56."""
    status = workload.get("status", {})
    if status.get("observedGeneration", 0) < workload["metadata"]["generation"]:
        return "Progressing"
    if workload["kind"] == "Deployment":
        if condition(workload, "Progressing").get("reason") == "ProgressDeadlineExceeded":
            return "Degraded"
        counts = ("updatedReplicas", "replicas", "availableReplicas")
    else:
        assert workload["spec"]["updateStrategy"]["rollingUpdate"]["partition"] == 0
        counts = ("updatedReplicas", "readyReplicas")
    return "Healthy" if all(status.get(it) == 1 for it in counts) else "Progressing"


class HealthRules(unittest.TestCase):
    """No workload has the annotation `rollback-strict`: the tool's field manager must be enough."""

    @classmethod
    def setUpClass(cls):
        judge = subprocess.Popen([golang.build("kstatus")], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        cls.kstatus = cls.enterClassContext(judge)
        cls.workloads = {f"{tool}-{kind.lower()}": (tool, kind) for tool in MANAGERS for kind in ("Deployment", "StatefulSet")}
        for name in cls.workloads:
            claim(name)

    def judge(self, tool, workload):
        if tool == "argo":
            return argo_health(workload), ""
        print(json.dumps(workload), file=self.kstatus.stdin)
        verdict = json.loads(self.kstatus.stdout.readline())
        return verdict["status"], verdict["message"]

    def apply(self, name, release, is_over):
        """Returns the tool's verdicts from its write until `is_over` holds for the object and a verdict, and the last message."""
        (tool, kind), verdicts = self.workloads[name], []
        manifest = json.dumps(workload(kind, name, release))
        answer = kubectl("apply", "--server-side", "--force-conflicts", f"--field-manager={MANAGERS[tool]}", "-f", "-", "-o", "json", stdin=manifest)
        seen = itertools.chain([json.loads(answer)], (get(kind.lower(), name) for _ in itertools.count()))

        def look():
            found = next(seen)
            verdict, message = self.judge(tool, found)
            verdicts.append(verdict)
            assert is_over(found, verdict), f"{verdict}: {found.get('status')}"
            return verdicts, message

        return eventually(f"the end of the update of {name} to {release}", look, 90, every=0.1)

    def succeeds(self, name, release):
        verdicts, _ = self.apply(name, release, lambda _, verdict: verdict in ("Current", "Healthy"))
        self.assertEqual(serving(name), [f"app:{release}"])
        self.assertFalse({"Failed", "Degraded"} & set(verdicts), verdicts)

    def fails(self, name, release):
        def is_over(found, _):
            return is_rolled_back(found) and found["status"].get("readyReplicas") == 1 and serving(name) == [f"app:{OLD}"]

        verdicts, message = self.apply(name, release, is_over)
        self.assertFalse({"Current", "Healthy"} & set(verdicts), verdicts)
        # Argo CD has no failed state for a StatefulSet.
        self.assertEqual(verdicts[-1], {"argo-deployment": "Degraded", "argo-statefulset": "Progressing"}.get(name, "Failed"))
        if name.startswith("flux"):
            self.assertIn(CAUSE, message)

    def story(self, name):
        self.succeeds(name, OLD)
        self.fails(name, SHORT_LIVED)
        self.succeeds(name, HEALTHY)

    def test_flux_with_a_deployment(self):
        self.story("flux-deployment")

    def test_flux_with_a_stateful_set(self):
        self.story("flux-statefulset")

    def test_argo_cd_with_a_deployment(self):
        self.story("argo-deployment")

    def test_argo_cd_with_a_stateful_set(self):
        self.story("argo-statefulset")


class Helm:
    """The cases for the Helm in `binary`, whose flag `atomic` rolls a failed upgrade back."""

    binary = atomic = ""

    def helm(self, *args):
        return said("env", f"HOME={RUN}", RUN / "bin" / self.binary, f"--kubeconfig={RUN}/kubeconfig", *args, timeout=120)

    def upgrade(self, release, *flags, seconds=25):
        return self.helm("upgrade", "--install", self.name, self.chart, f"--set=release={release}", "--wait", f"--timeout={seconds}s", *flags)

    def install(self, name, annotations=()):
        self.name = f"{self.binary}-{name}"
        self.chart = RUN / "charts" / self.name
        (self.chart / "templates").mkdir(parents=True)
        (self.chart / "Chart.yaml").write_text("{apiVersion: v2, name: app, version: 1.0.0}")
        (self.chart / "templates/app.yaml").write_text(json.dumps(workload("Deployment", self.name, "{{ .Values.release }}", annotations)))
        (self.chart / "templates/hook.yaml").write_text(json.dumps(HOOK))
        claim(self.name)
        code, output = self.upgrade(OLD, seconds=60)
        self.assertEqual(code, 0, output)

    def files(self):
        return set(kubectl("exec", f"deployment/{self.name}", "--", "ls", "/data").split())

    def assert_rolled_back(self):
        self.assertTrue(is_rolled_back(get("deployment", self.name)))
        eventually("the old release", lambda: serving(self.name) == [f"app:{OLD}"])
        self.assertEqual(self.files(), {f"schema-{OLD}"})

    def test_wait_succeeds_once_the_old_version_is_back(self):
        self.install("lenient")
        code, output = self.upgrade(CRASHING, seconds=60)
        self.assertEqual(code, 0, output)
        self.assert_rolled_back()

    def test_wait_fails_a_strict_rollout(self):
        self.install("strict", {"skein.dev/rollback-strict": "true"})
        code, output = self.upgrade(SHORT_LIVED)
        self.assertEqual(code, 1, output)
        self.assertIn("UPGRADE FAILED", output)
        self.assert_rolled_back()

    def test_helms_own_rollback_restores_nothing_twice(self):
        self.install("atomic", {"skein.dev/rollback-strict": "true"})
        [first] = pods(f"app={self.name}")
        # The pod that has taken each write.
        written = {}
        with ThreadPoolExecutor() as pool:
            upgrade = pool.submit(self.upgrade, CRASHING, self.atomic)
            while not upgrade.done():
                name = f"write-{len(written)}"
                for pod in (pod for pod, it in pods(f"app={self.name}").items() if pod != first and is_ready(it)):
                    if kubectl_said("exec", pod, "--", "touch", f"/data/{name}")[0] == 0:
                        written[name] = pod
                time.sleep(0.5)
        code, output = upgrade.result()
        self.assertEqual(code, 1, output)
        history = json.loads(self.helm("history", self.name, "-o", "json")[1])
        self.assertEqual((history[-1]["description"], history[-1]["status"]), ("Rollback to 1", "deployed"), output)
        # A second restore could begin after Helm has ended.
        time.sleep(5)
        self.assertGreater(len(written), 1, "no write came between the two rollbacks")
        self.assertEqual(self.files(), {f"schema-{OLD}", *written})
        self.assertEqual(set(pods(f"app={self.name}")), set(written.values()))
        self.assertEqual(len(list(shelf(self.name, "n1").glob("kept-*"))), 1)


class Helm4(Helm, unittest.TestCase):
    binary, atomic = "helm", "--rollback-on-failure"


class Helm3(Helm, unittest.TestCase):
    binary, atomic = "helm3", "--atomic"

    @classmethod
    def setUpClass(cls):
        testnet("tools", "--all")


if __name__ == "__main__":
    unittest.main(verbosity=2)
