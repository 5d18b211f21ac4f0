"""Programs that are slow to install, against a real testnet: OpenTofu, Ansible and upstream's kube-scheduler."""

import json
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "lib"))
from commands import eventually, sh
from installed import conda, install, pip, place
from testnet import RUN, boot, create, get, is_ready, kubectl, testnet

KUBECONFIG = RUN / "kubeconfig"


def setUpModule():
    boot("--nodes", "1")


class Tools(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_opentofu_applies_changes_and_destroys_manifests(self):
        listed = HERE / "tofu/opentofu.txt"
        install(conda, listed)
        programs = place(listed) / "env"
        shutil.copy(HERE / "tofu/main.tf", self.folder)
        kubectl("create", "namespace", "tofu")
        kubectl("apply", "-f", HERE.parent / "kubectl/fixtures/widgets.yaml")
        kubectl("wait", "--for=condition=Established", "crd", "--all")

        def tofu(*args):
            return sh("env", f"KUBE_CONFIG_PATH={KUBECONFIG}", f"HOME={self.folder}", programs / "bin/tofu", f"-chdir={self.folder}",
                      *args, "-no-color", timeout=300)

        tofu("init", f"-plugin-dir={programs}/plugins")
        self.assertIn("4 added", tofu("apply", "-auto-approve", "-var=size=1"))
        self.assertEqual(json.loads(tofu("output", "-json"))["api"]["value"], get("service", "kubernetes")["spec"]["clusterIP"])
        self.assertIn("No changes", tofu("plan", "-var=size=1"))
        self.assertIn("3 changed", tofu("apply", "-auto-approve", "-var=size=2"))
        self.assertEqual(get("-n", "tofu", "deployment", "web")["status"]["readyReplicas"], 2)
        self.assertEqual(get("-n", "tofu", "widget", "widget")["spec"]["size"], 2)
        self.assertIn("4 destroyed", tofu("destroy", "-auto-approve", "-var=size=2"))
        self.assertEqual(get("-n", "tofu", "deployments,services,widgets")["items"], [])

    def test_ansible_applies_scales_and_executes(self):
        listed = HERE / "python/ansible.txt"
        install(pip, listed)
        kubectl("create", "namespace", "ansible")
        variables = {"kubeconfig": str(KUBECONFIG), "ansible_python_interpreter": sys.executable}
        sh("env", f"PYTHONPATH={place(listed)}", f"HOME={self.folder}", "LC_ALL=C.UTF-8", sys.executable, "-m", "ansible", "playbook",
           "--extra-vars", json.dumps(variables), HERE / "playbook.yaml", stdin="", timeout=400)
        self.assertEqual(get("-n", "ansible", "deployment", "web")["status"]["readyReplicas"], 2)

    def test_kube_scheduler_binds_pods_with_the_default_roles(self):
        pod = {"schedulerName": "second", "containers": [{"name": "web", "image": "web:1"}]}
        create(apiVersion="v1", kind="Pod", metadata={"name": "second"}, spec=pod)
        create(apiVersion="v1", kind="Pod", metadata={"name": "nowhere"}, spec=pod | {"nodeSelector": {"disk": "none"}})
        log = self.start_scheduler("second")
        try:
            eventually("the pod to run", lambda: is_ready(get("pod", "second")), seconds=90)
            eventually("its Event", lambda: [e for e in get("events", "--field-selector=reason=Scheduled")["items"]
                                             if e.get("reportingComponent") == "second"])
            condition = eventually("a reason", lambda: get("pod", "nowhere")["status"]["conditions"])[0]
        except AssertionError as error:
            raise AssertionError(log.read_text()[-4000:]) from error
        self.assertEqual((condition["reason"], "didn't match" in condition["message"]), ("Unschedulable", True))
        self.assertNotRegex(log.read_text(), "forbidden|Failed to watch")

    def start_scheduler(self, name):
        """Runs kube-scheduler as the user `system:kube-scheduler`, with leader election. Returns its log."""
        config = json.loads(kubectl("config", "view", "--raw", "--minify", "-o", "json"))
        config["users"][0]["user"]["as"] = "system:kube-scheduler"
        (self.folder / "kubeconfig").write_text(json.dumps(config))
        (self.folder / "config").write_text(json.dumps({
            "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": str(self.folder / "kubeconfig")}, "profiles": [{"schedulerName": name}],
        }))
        program = Path(testnet("upstream", "install", timeout=600).strip()) / "kube-scheduler"
        log = self.folder / "log"
        scheduler = subprocess.Popen([program, f"--config={self.folder}/config", "--secure-port=0"], stderr=self.enterContext(log.open("w")))
        self.addCleanup(scheduler.wait)
        self.addCleanup(scheduler.kill)
        return log


if __name__ == "__main__":
    unittest.main(verbosity=2)
