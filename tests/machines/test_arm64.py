"""An emulated arm64 machine installs the package, joins an x86_64 node and runs pods, with and without the memory cgroup."""

import os
import shutil
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from guest import HOST, SERVE, SHARED, TIMEOUT, Guest, inside, pod_spec, ready, run_pod, usage, wait  # noqa: E402
from images import Registry  # noqa: E402
from machine import package_for  # noqa: E402
from testnet import boot, create, fetch, function, get, is_ready, kubectl, kubectl_said, pods, restarts  # noqa: E402
from volumes import claim, copied, of  # noqa: E402

FLAVOUR = os.environ.get("SKEIN_GUEST", "arm64")
LIMITS = {"resources": {"limits": {"cpu": "200m", "memory": "64Mi"}}}


def setUpModule():
    global machine, registry, image
    package = package_for("arm64")
    function("install", "busybox", "busybox-static")
    boot("--nodes", "1", "--bare")
    machine = Guest(FLAVOUR)
    print(machine.run("uname -srm; docker --version; cp /usr/bin/busybox /srv"))
    registry = Registry()
    image = registry.publish("both", {"amd64": shutil.which("busybox"), "arm64": SHARED / "busybox"})
    machine.join(package)


def reaches(client, service):
    """The machine type that answers a pod's request to a Service, or None."""
    code, text = kubectl_said("exec", client, "--", "timeout", "10", "wget", "-qO-", f"http://{service}/")
    return text.strip() if code == 0 else None


def services_work():
    wait("x86_64 to reach arm64", lambda: reaches("x86", "arm") == "aarch64")
    wait("arm64 to reach x86_64", lambda: reaches("arm", "x86") == "x86_64")


class Arm64(unittest.TestCase):
    def test_1_pods_have_probes_exec_logs_and_limits(self):
        self.assertEqual(get("node", HOST)["metadata"]["labels"]["kubernetes.io/arch"], "arm64")
        self.assertEqual(machine.run("getconf PAGESIZE"), {"arm64": "4096", "arm64-16k": "16384"}[FLAVOUR])
        timing = {"periodSeconds": 5, "timeoutSeconds": 30}
        run_pod("arm", pod_spec(image, SERVE, {
            **LIMITS, "readinessProbe": {"exec": {"command": ["test", "-e", "/ready"]}, **timing},
            "startupProbe": {"httpGet": {"port": 80}, "failureThreshold": 60, **timing},
            "livenessProbe": {"httpGet": {"port": 80, "path": "/index.html"}, **timing}}))
        ready("arm")
        self.assertEqual(kubectl("logs", "arm"), "serving on aarch64\n")
        self.assertEqual(inside("arm", "cat /etc/hostname /sys/fs/cgroup/memory.max").split(), ["arm", str(64 << 20)])
        self.assertEqual(kubectl_said("exec", "-i", "arm", "--", "sh", "-c", "read code; exit $code", stdin="7\n")[0], 7)
        inside("arm", "rm /ready")
        wait("the exec probe to fail", lambda: not is_ready(get("pod", "arm")))
        inside("arm", "rm /www/index.html")
        wait("the HTTP probe to restart it", lambda: restarts(get("pod", "arm")) == 1)
        ready("arm")

    def test_2_services_work_in_both_directions(self):
        run_pod("x86", pod_spec(image, SERVE), "n1")
        ready("x86")
        for name in ("arm", "x86"):
            kubectl("expose", "pod", name, "--port=80", "--type=NodePort")
        services_work()
        port = get("service", "x86")["spec"]["ports"][0]["nodePort"]
        self.assertEqual(fetch("n1", f"http://{function('address', HOST)}:{port}/", 30), (0, "x86_64\n"))

    def test_3_a_network_policy_admits_one_client_and_denies_another(self):
        run_pod("other", pod_spec(image, SERVE), "n1")
        ready("other")
        wait("both clients to be admitted", lambda: reaches("other", "arm"))
        create(apiVersion="networking.k8s.io/v1", kind="NetworkPolicy", metadata={"name": "arm"}, spec={
            "podSelector": {"matchLabels": {"app": "arm"}}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "x86"}}}]}]})
        wait("the other client to be denied", lambda: not reaches("other", "arm"))
        self.assertEqual([reaches(client, "arm") for client in ("x86", "other")], ["aarch64", None])
        kubectl("delete", "networkpolicy", "arm")
        wait("it to be admitted again", lambda: reaches("other", "arm"))

    def test_4_a_replicated_volume_moves_to_x86_64_and_back(self):
        spec = pod_spec(image, SERVE, {"volumeMounts": [{"name": "v", "mountPath": "/data"}]}, volumes=[{"name": "v", **of("data")}])
        claim("data", annotations={"skein.dev/copies": "1", "skein.dev/copy-every": "5s"})
        self.addCleanup(kubectl, "uncordon", "n1", HOST)
        written = ""
        for node, other in ((HOST, "n1"), ("n1", HOST), (HOST, "n1")):
            kubectl("cordon", other)
            kubectl("uncordon", node)
            create(apiVersion="v1", kind="Pod", metadata={"name": "writer"}, spec=spec)
            self.assertEqual(ready("writer")["spec"]["nodeName"], node)
            self.assertEqual(inside("writer", "test ! -e /data/file || sha256sum /data/file"), written)
            kubectl("uncordon", other)
            written = inside("writer", "dd if=/dev/urandom bs=1M count=2 >>/data/file; sha256sum /data/file")
            self.assertEqual(copied("data", int(time.time()), TIMEOUT)[0], other)
            kubectl("delete", "pod", "writer")

    def test_5_an_image_without_arm64_is_explained_and_runs_on_x86_64(self):
        prefers = {"weight": 100, "preference": {"matchExpressions": [{"key": "kubernetes.io/arch", "operator": "In", "values": ["arm64"]}]}}
        for name, listed in (("single", False), ("listed", True)):
            spec = pod_spec(registry.publish(name, {"amd64": shutil.which("busybox")}, listed), SERVE,
                            affinity={"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [prefers]}})
            create(apiVersion="apps/v1", kind="Deployment", metadata={"name": name}, spec={
                "selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": spec}})
            self.addCleanup(kubectl, "delete", "deployment", name)

        def warnings(name):
            events = get("events", "--field-selector=type=Warning")["items"]
            return [event["message"] for event in events if f"busybox:{name}" in event["message"] and "arm64" in event["message"]]

        for name in ("single", "listed"):
            print(*wait(f"an Event that names the image {name} and arm64", lambda name=name: warnings(name)), sep="\n")
            wait(f"{name} on n1", lambda name=name: [pod["spec"]["nodeName"] for pod in pods(f"app={name}").values() if is_ready(pod)] == ["n1"])

    def test_6_without_the_memory_cgroup_pods_with_limits_run_and_are_measured(self):
        global machine
        kubectl("delete", "pod", "arm")
        machine.power_off()
        machine = Guest(FLAVOUR, "cgroup_disable=memory")
        self.assertNotIn("memory", machine.run("cat /sys/fs/cgroup/cgroup.controllers"))
        run_pod("arm", pod_spec(image, f"while :; do :; done & {SERVE}", LIMITS))
        ready("arm")
        self.assertEqual(inside("arm", "cat /sys/fs/cgroup/cpu.max"), "20000 100000")
        services_work()
        self.assertLess(usage("arm")[0], 400)
        self.assertIn("cgroup_enable=memory", machine.run("agent doctor 2>&1 || true"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
