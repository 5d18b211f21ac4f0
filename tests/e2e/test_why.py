"""`agent why` on one node with real Docker: many faults at once, as an administrator and as a user of one namespace."""

import json
import os
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, said, sh  # noqa: E402
from testnet import AGENT, RUN, boot, create, get, is_ready, kubectl, started  # noqa: E402

ADMIN = RUN / "kubeconfig"
SLEEP = ["sleep", "10000"]
FILL_64_MIB = "x=a; while [ ${#x} -lt 67108864 ]; do x=$x$x; done; sleep 10000"


def setUpModule():
    boot("--nodes", "1")


def template(name, spec=None, **container):
    container = {"name": "c", "image": "web:1", "command": SLEEP, **container}
    return {"metadata": {"labels": {"app": name}}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], **(spec or {})}}


def workload(name, kind="Deployment", namespace="default", spec=None, replicas=1, **container):
    create(apiVersion="apps/v1", kind=kind, metadata={"name": name, "namespace": namespace},
           spec={"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(name, spec, **container)})


def why(*words, kubeconfig=ADMIN):
    return json.loads(sh(AGENT, "why", f"--kubeconfig={kubeconfig}", *words, "-o", "json"))["findings"]


def causes(*words, **options):
    return {(finding["object"].get("name"), finding["cause"]) for finding in why(*words, **options)}


def until(name, cause, *words):
    """Waits for the first finding about an object to have a cause, and returns it."""
    def look():
        first = why(name, *words)[0]
        assert first["cause"] == cause, first
        return first

    return eventually(f"{name} to have the cause {cause}", look, seconds=60, every=0.5)


def paste(command):
    """Runs a suggested command in a shell, as a user would."""
    path = f"{RUN / 'bin'}:{AGENT.parent}:{os.environ['PATH']}"
    return sh("env", f"PATH={path}", f"KUBECONFIG={ADMIN}", "KUBE_EDITOR=true", "sh", "-c", command)


def registry():
    """Starts a registry that wants a password on the node's loopback address, and returns its process and an image in it."""
    script = Path(__file__).with_name("registry.py")
    process = started("n1", sys.executable, script, RUN / "images/web-1", "user:password", stdout=subprocess.PIPE)
    return process, f"127.0.0.1:{process.stdout.readline().strip()}/private:1"


def stop(process):
    process.kill()
    process.communicate()


EXPECTED = {
    "big": "InsufficientCpu", "picky": "NodeSelectorMismatch", "misspelt": "InvalidImageName", "typo": "ImageNotOnNode",
    "private": "ImagePullDenied", "offline": "RegistryUnreachable", "unconfigured": "ConfigMapMissing",
    "lost": "CommandNotFound", "plain": "CommandNotExecutable", "crash": "ContainerCrashed", "hog": "OutOfMemory",
    "dead": "LivenessProbeFailed", "orphan": "ServiceAccountMissing", "batch": "BackoffLimitExceeded", "crowd": "QuotaExceeded",
}


class Why(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        (running, private), (stopped, offline) = registry(), registry()
        cls.addClassCleanup(stop, running)
        stop(stopped)
        workload("fine")
        workload("big", resources={"requests": {"cpu": "500"}}, replicas=3)
        workload("picky", spec={"nodeSelector": {"disk": "ssd"}})
        workload("misspelt", image="Web:1")
        workload("typo", kind="StatefulSet", image="web:typo", imagePullPolicy="Never")
        workload("private", image=private)
        workload("offline", image=offline)
        workload("unconfigured", envFrom=[{"configMapRef": {"name": "settings"}}])
        workload("lost", command=["no-such-program"])
        workload("plain", command=["/etc/hostname"])
        workload("crash", command=["sh", "-c", "echo the database is away; exit 3"])
        workload("hog", command=["sh", "-c", FILL_64_MIB], resources={"limits": {"memory": "16Mi"}})
        workload("dead", livenessProbe={"tcpSocket": {"port": 81}, "periodSeconds": 1, "failureThreshold": 1})
        workload("orphan", spec={"serviceAccountName": "robot"})
        create(apiVersion="batch/v1", kind="Job", metadata={"name": "batch"},
               spec={"backoffLimit": 0, "template": template("batch", {"restartPolicy": "Never"}, command=["false"])})
        kubectl("create", "namespace", "team")
        kubectl("create", "quota", "few", "-n", "team", "--hard=pods=1")
        workload("crowd", namespace="team", replicas=2, resources={"requests": {"cpu": "500"}})

    def test_1_every_fault_is_listed_once_with_its_cause(self):
        def look():
            missing = set(EXPECTED.items()) - causes()
            assert not missing, (missing, why())
            return True

        eventually("all causes", look, seconds=70, every=1)
        names = [finding["object"].get("name") for finding in why("-n", "default")]
        self.assertEqual(sorted(names), sorted(EXPECTED.keys() - {"crowd"}))

    def test_2_the_text_is_a_sentence_then_evidence_then_a_command(self):
        lines = sh(AGENT, "why", f"--kubeconfig={ADMIN}", "deploy/big").splitlines()
        self.assertEqual(lines[0], "Deployment default/big has 3 pods that cannot be scheduled because no suitable node has the requested 500 cpu free.")
        self.assertIn("Node n1 comes nearest", lines[1])
        self.assertEqual(lines[-1], "  Try: kubectl edit deployment/big -n default")
        pod = get("pods", "-l", "app=fine")["items"][0]["metadata"]["name"]
        self.assertIn("on node n1 because", sh(AGENT, "why", f"--kubeconfig={ADMIN}", "pod", pod))

    def test_3_a_user_of_one_namespace_sees_only_that(self):
        kubectl("create", "serviceaccount", "dev", "-n", "team")
        kubectl("create", "rolebinding", "dev", "-n", "team", "--clusterrole=view", "--serviceaccount=team:dev")
        config = json.loads(kubectl("config", "view", "--raw", "--minify", "--flatten", "-o", "json"))
        config["users"][0]["user"] = {"token": kubectl("create", "token", "dev", "-n", "team").strip()}
        config["contexts"][0]["context"]["namespace"] = "team"
        file = RUN / "dev.kubeconfig"
        file.write_text(json.dumps(config))
        eventually("the user's problems", lambda: ("crowd", "QuotaExceeded") in causes(kubeconfig=file))
        self.assertEqual({finding["object"].get("namespace") for finding in why(kubeconfig=file)}, {"team"})
        answer = json.dumps([why(name, kubeconfig=file) for name in ("deploy/crowd", "deploy/big")])
        self.assertIn("InsufficientCpu", answer)
        self.assertNotIn("n1", answer)
        self.assertNotIn("default", answer)
        code, text = said(AGENT, "why", f"--kubeconfig={file}", "deploy/big", "-n", "default")
        self.assertNotEqual(code, 0)
        self.assertIn("forbidden", text)

    def test_4_the_commands_work_when_pasted(self):
        eventually("the log", lambda: "the database is away" in paste(until("deploy/crash", "ContainerCrashed")["command"]))
        for name in ("big", "picky", "lost", "private"):
            paste(until(f"deploy/{name}", EXPECTED[name])["command"])
        (quota,) = [finding for finding in why("deploy/crowd", "-n", "team") if finding["cause"] == "QuotaExceeded"]
        self.assertIn("few", paste(quota["command"]))
        for name in ("unconfigured", "orphan", "hog"):
            paste(until(f"deploy/{name}", EXPECTED[name])["command"])
        limits = get("deploy", "hog")["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]
        self.assertEqual(limits, {"memory": "32Mi"})
        kubectl("set", "image", "statefulset/typo", "c=web:1")
        until("sts/typo", "Healthy")
        until("deploy/unconfigured", "Healthy")

    def test_5_a_pod_that_is_gone_has_a_story(self):
        def only_pod():
            (pod,) = get("pods", "-l", "app=fine")["items"]
            return is_ready(pod) and pod["metadata"]["name"]

        rolled = only_pod()
        kubectl("rollout", "restart", "deploy/fine")
        until(f"pod/{rolled}", "RolledOut")
        drained = eventually("the new pod", only_pod, despite=(ValueError,))
        kubectl("drain", "n1", "--pod-selector=app=fine")
        until(f"pod/{drained}", "Drained")
        paste(until("deploy/fine", "NodesCordoned")["command"])
        until("deploy/fine", "Healthy")

    def test_6_a_custom_resource_is_explained_by_its_conditions(self):
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        create(apiVersion="apiextensions.k8s.io/v1", kind="CustomResourceDefinition", metadata={"name": "databases.example.com"},
               spec={"group": "example.com", "scope": "Namespaced", "names": {"plural": "databases", "kind": "Database"},
                     "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]})
        condition = {"type": "Ready", "status": "False", "reason": "NoBackupBucket", "message": "bucket b is missing"}
        eventually("the kind", lambda: create(apiVersion="example.com/v1", kind="Database", metadata={"name": "main"},
                                              status={"conditions": [condition]}))
        finding = until("database/main", "ConditionFailed")
        self.assertIn("bucket b is missing", finding["evidence"][0])
        self.assertIn(("main", "ConditionFailed"), causes())
        self.assertIn("NoBackupBucket", paste(finding["command"]))

    def test_7_an_editor_is_root_until_the_command_is_pasted(self):
        kubectl("create", "namespace", "shop")
        kubectl("create", "rolebinding", "ann", "-n", "shop", "--clusterrole=edit", "--user=ann")
        ask = (AGENT, "why", f"--kubeconfig={ADMIN}", "-n", "shop")
        escape = "kubectl run root -n shop --as=ann --image=web:1 --privileged --dry-run=server"
        eventually("a privileged pod to be admitted", lambda: paste(escape))
        text = sh(*ask)
        self.assertIn("Nothing is wrong.\n\nNote: User ann can become root", text)
        self.assertEqual(why("-n", "shop"), [])
        paste(text.split("Try: ")[1])
        self.assertIn("violates PodSecurity", paste(f"! {escape} 2>&1"))
        self.assertEqual(sh(*ask).strip(), "Nothing is wrong.")


if __name__ == "__main__":
    unittest.main(verbosity=2)
