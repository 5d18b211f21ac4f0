"""What a pod may ask of its machine, and how a machine looks after itself: one node, with settings."""

import base64
import json
import os
import signal
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents  # noqa: E402
from commands import eventually, sh  # noqa: E402
from testnet import (ROOT, RUN, Prober, address, boot, create, docker, get, is_ready, kubectl, kubectl_said, pods, restarts,  # noqa: E402
                     settled, started, testnet)

HOST = RUN / "n1"
MANIFESTS = ROOT / "testnet/manifests"
SETTINGS = {"allowed-unsafe-sysctls": ["net.core.*"], "pids-limit": 64, "devices": ["example.com/fuse=/dev/fuse"],
            "static-pods": str(HOST / "static"), "registries": str(HOST / "registries.yaml")}
# One of three such letters in a row is written in another way by each of base64's alphabets.
PASSWORD = "what???~~~"


def setUpModule():
    boot("--nodes", "1")
    (HOST / "static").mkdir()
    restart()


def restart(more=()):
    (HOST / "config.yaml").write_text(json.dumps({**SETTINGS, **dict(more)}))
    testnet("kill", "n1")
    testnet("start", "n1")
    eventually("the node", lambda: get("node", "n1")["status"]["allocatable"]["example.com/fuse"] == "1")


def manifest(name, script="sleep 1000", container=(), **spec):
    container = {"name": "c", "image": "web:1", "command": ["/bin/sh", "-c", script], **dict(container)}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"story": "pods"}},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], **spec}}


def run(*args, **options):
    create(**manifest(*args, **options))


def inside(name, script):
    eventually(f"{name} to be ready", lambda: is_ready(get("pod", name)))
    return kubectl("exec", name, "--", "sh", "-c", f"({script}) 2>&1; true").strip()


def says(name, words, kind="pod", seconds=30):
    eventually(f"{name} to say {words!r}", lambda: words in kubectl("describe", kind, name), seconds)


def condition(name):
    return next(c["status"] for c in get("node", "n1")["status"]["conditions"] if c["type"] == name)


class Story(unittest.TestCase):
    def tearDown(self):
        kubectl("delete", "pods", "-l", "story=pods", "--wait=false")

    def serve(self, program, *args):
        """Starts a server of ours on the host; returns its port."""
        server = started("n1", sys.executable, Path(__file__).with_name(program), *args, stdout=subprocess.PIPE)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        return int(server.stdout.readline())

    def test_01_the_kernel_is_as_the_pod_wants_it(self):
        def sysctls(**values):
            return {"sysctls": [{"name": name, "value": value} for name, value in values.items()]}

        (HOST / "data/seccomp").mkdir()
        (HOST / "data/seccomp/no-folders.json").write_text(json.dumps(
            {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]}))
        run("tuned", shareProcessNamespace=True, securityContext={
            **sysctls(**{"kernel/shm_rmid_forced": "1", "net.core.somaxconn": "777"}),
            "seccompProfile": {"type": "Localhost", "localhostProfile": "no-folders.json"}})
        run("open", hostPID=True, hostIPC=True, securityContext={"seccompProfile": {"type": "Unconfined"}})
        run("unsafe", securityContext=sysctls(**{"kernel.msgmax": "1"}))
        self.assertEqual(inside("tuned", "cd /proc; cat sys/kernel/shm_rmid_forced sys/net/core/somaxconn 1/comm").split(), ["1", "777", "pause"])
        self.assertIn("Operation not permitted", inside("tuned", "mkdir /x"))
        for namespace in ("pid", "ipc"):
            self.assertEqual(inside("open", f"busybox readlink /proc/self/ns/{namespace}"), os.readlink(f"/proc/self/ns/{namespace}"))
        # Docker's own profile forbids it.
        self.assertEqual(inside("open", "busybox unshare -U echo free"), "free")
        says("unsafe", 'forbidden sysctl: "kernel.msgmax" not allowlisted')

    def test_02_who_forks_without_end_harms_nobody_else(self):
        run("forks", "for n in $(busybox seq 200); do sleep 1000 & done; wait", {"terminationMessagePolicy": "FallbackToLogsOnError"},
            restartPolicy="Never")
        says("forks", "can't fork")
        self.assertEqual([restarts(pod) for pod in settled().values()], [0, 0, 0])

    def test_03_a_pod_grows_while_it_runs(self):
        def resize(**limits):
            patch = {"spec": {"containers": [{"name": "c", "resources": {"limits": limits, "requests": limits}}]}}
            return kubectl_said("patch", "pod", "grows", "--subresource=resize", "-p", json.dumps(patch))[1]

        def limit():
            return int(inside("grows", "cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes 2>/dev/null")) >> 20

        run("grows", container={"resources": {"limits": {"cpu": "100m", "memory": "32Mi"}}})
        self.assertEqual(limit(), 32)
        self.assertIn("patched", resize(cpu="200m", memory="64Mi"))
        eventually("more memory", lambda: limit() == 64)
        kubectl("create", "quota", "little", "--hard=limits.memory=10Gi")
        self.addCleanup(kubectl, "delete", "quota", "little")
        self.assertIn("exceeded quota: little", resize(memory="11Gi"))
        resize(cpu="10000")
        says("grows", "Node didn't have enough capacity: cpu")
        status = get("pod", "grows")["status"]["containerStatuses"][0]
        self.assertEqual((status["restartCount"], status["resources"]["limits"]), (0, {"cpu": "200m", "memory": "64Mi"}))

    def test_04_a_device_is_one_pods_at_a_time(self):
        wants = {"resources": {"limits": {"example.com/fuse": 1, "example.com/licence": 1}}}
        run("first", container=wants)
        says("first", "Insufficient example.com/licence")
        kubectl("patch", "node", "n1", "--subresource=status", "-p", '{"status":{"capacity":{"example.com/licence":"4"}}}')
        self.assertEqual(inside("first", "test -c /dev/fuse && echo opened </dev/fuse"), "opened")
        run("second", container=wants)
        says("second", "Insufficient example.com/fuse")
        kubectl("delete", "pod", "first")
        self.assertEqual(inside("second", "ls /dev/fuse"), "/dev/fuse")

    def test_05_helpers_come_first_and_a_broken_version_takes_nothing_down(self):
        kubectl("apply", "-f", MANIFESTS / "sidecar.yaml", "-f", MANIFESTS / "careful.yaml")
        self.addCleanup(kubectl, "delete", "-f", MANIFESTS / "careful.yaml")
        before = settled(2, "app=careful")
        prober = Prober("n1", [f"{get('service', 'careful')['spec']['clusterIP']}:80"], interval=50, timeout=5000)
        kubectl("set", "env", "deployment/careful", "START=/bin/missing")
        says("-lapp=careful", "/bin/missing: not found")
        self.assertIn("exceeded its progress deadline", kubectl_said("rollout", "status", "deployment/careful", timeout=60)[1])
        kubectl("rollout", "undo", "deployment/careful")
        self.assertEqual((set(settled(2, "app=careful")), prober.end()["failed"]), (set(before), []))
        kubectl("wait", "--for=condition=complete", "job/sidecar")
        self.assertEqual(kubectl("logs", "job/sidecar", "-c", "work"), "prepared\n")

    def test_06_workers_follow_a_queue_to_zero_and_back(self):
        folder = RUN / "adapter"
        folder.mkdir()
        sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=adapter", "-keyout", folder / "tls.key", "-out",
           folder / "tls.crt", "-addext", "subjectAltName=DNS:adapter.default.svc", "-addext", "basicConstraints=CA:FALSE")
        for metric, value in (("queue", "0"), ("sessions", "30"), ("hits", "20")):
            (folder / metric).write_text(value)
        port = self.serve("adapter.py", folder)
        create(apiVersion="v1", kind="Service", metadata={"name": "adapter"}, spec={"ports": [{"port": 443}]})
        create(apiVersion="v1", kind="Endpoints", metadata={"name": "adapter"}, subsets=[{"addresses": [{"ip": address()}], "ports": [{"port": port}]}])
        trusted = {"caBundle": base64.b64encode((folder / "tls.crt").read_bytes()).decode()}
        for group, tls in (("external.metrics.k8s.io", trusted), ("custom.metrics.k8s.io", {"insecureSkipTLSVerify": True})):
            create(apiVersion="apiregistration.k8s.io/v1", kind="APIService", metadata={"name": f"v1beta1.{group}"}, spec={
                "group": group, "version": "v1beta1", "service": {"namespace": "default", "name": "adapter"},
                "groupPriorityMinimum": 100, "versionPriority": 100, **tls})
        kubectl("wait", "--for=condition=Available", "apiservices", "--all")
        raw = ("get", "--raw", "/apis/external.metrics.k8s.io/v1beta1/namespaces/default/queue")
        self.assertEqual(json.loads(kubectl(*raw))["items"][0]["value"], "0")
        self.assertIn("Forbidden", kubectl_said("--as=nobody", *raw)[1])

        about = {"describedObject": {"apiVersion": "v1", "kind": "Service", "name": "web"}}
        for name, kind, least, more in (("queue", "External", 0, {}), ("sessions", "Pods", 1, {}), ("hits", "Object", 1, about)):
            kubectl("create", "deployment", name, "--image=web:1")
            self.addCleanup(kubectl, "delete", "deployment,hpa", name)
            metric = {"metric": {"name": name}, "target": {"type": "AverageValue", "averageValue": "10"}, **more}
            create(apiVersion="autoscaling/v2", kind="HorizontalPodAutoscaler", metadata={"name": name}, spec={
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}, "minReplicas": least, "maxReplicas": 3,
                "metrics": [{"type": kind, kind.lower(): metric}], "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}})

        def sizes():
            return [one["spec"]["replicas"] for one in get("deployments", "queue", "sessions", "hits")["items"]]

        eventually("no worker", lambda: sizes()[0] == 0)
        (folder / "queue").write_text("15")
        eventually("workers for all", lambda: sizes() == [2, 3, 2])

    def test_06b_a_runtime_class_needs_its_runtime(self):
        run("usual", runtimeClassName="runc")
        run("graphic", runtimeClassName="nvidia")
        self.assertEqual(inside("usual", "echo in"), "in")
        says("graphic", 'no runtime for "nvidia" is configured')

    def test_07_a_private_image_comes_with_a_password_and_goes_when_the_disk_is_full(self):
        registry = f"127.0.0.1:{self.serve('registry.py', RUN / 'images/web-1', f'goose:{PASSWORD}')}"
        for name, password in (("wrong", "guess"), ("right", PASSWORD)):
            kubectl("create", "secret", "docker-registry", name, f"--docker-server={registry}", "--docker-username=goose", f"--docker-password={password}")
        private = {"image": f"{registry}/private:1"}
        run("stranger", container=private, imagePullSecrets=[{"name": "wrong"}, {"name": "gone"}])
        says("stranger", "ErrImagePull")
        says("stranger", "Unable to retrieve some image pull secrets (gone)")
        run("member", container=private, imagePullSecrets=[{"name": "wrong"}, {"name": "right"}])
        self.assertEqual(inside("member", "echo in"), "in")
        eventually("the node to have it", lambda: private["image"] in str(get("node", "n1")["status"]["images"]))
        kubectl("delete", "pod", "stranger", "member")

        (HOST / "kubelet").mkdir(exist_ok=True)
        (HOST / "kubelet/config.json").write_text(json.dumps({"auths": {registry: {"username": "goose", "password": PASSWORD}}}))
        (HOST / "registries.yaml").write_text(f"mirrors:\n  '127.0.0.1:1':\n    endpoint: ['http://{registry}']\nconfig:\n")
        run("mirrored", container={"image": "127.0.0.1:1/other:1"})
        self.assertEqual(inside("mirrored", "cat /etc/hostname"), "mirrored")
        says("mirrored", 'registries.yaml: the file: unknown key "config"')
        kubectl("delete", "pod", "mirrored")

        run("writes")
        inside("writes", "head -c 50000000 /dev/zero >/tmp/much")
        for pulled in (HOST / "data/pulled").iterdir():
            os.utime(pulled, (0, 0))
        self.addCleanup(restart)
        restart({"least-disk": "1000Ti"})
        says("writes", "The node was low on resource: ephemeral-storage")
        images = docker("images", "--format", "{{.Repository}}:{{.Tag}}").split()
        self.assertEqual(([name for name in images if name.startswith("127.")], "web:2" in images, condition("DiskPressure")), ([], True, "True"))
        eventually("its files to go", lambda: not docker("ps", "-aq", "--filter", "label=io.kubernetes.pod.name=writes").strip())
        run("late")
        says("late", "node.kubernetes.io/disk-pressure")

    def test_08_who_takes_too_much_is_evicted_and_nobody_else(self):
        before = settled()
        for name, volume in (("eats", {"medium": "Memory"}), ("hoards", {"sizeLimit": "10Mi"})):
            run(name, container={"volumeMounts": [{"name": "v", "mountPath": "/v"}]}, volumes=[{"name": "v", "emptyDir": volume}])
        inside("eats", "head -c 50000000 /dev/zero >/v/much")
        inside("hoards", "head -c 11000000 /dev/zero >/v/much")
        self.addCleanup(restart)
        restart({"least-memory": "1000Ti"})
        says("hoards", 'Usage of EmptyDir volume "v" exceeds the limit "10Mi"')
        says("eats", "The node was low on resource: memory")
        # The STATUS column says so only until the container has exited, as in Kubernetes.
        eventually("its status to say so", lambda: get("pod", "eats")["status"]["reason"] == "Evicted")
        self.assertEqual((condition("MemoryPressure"), set(settled())), ("True", set(before)))

    def test_09_a_daemon_that_a_client_calls_failed_is_replaced(self):
        labels = {"app": "daemon"}
        create(apiVersion="apps/v1", kind="DaemonSet", metadata={"name": "daemon"}, spec={
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": manifest("daemon")["spec"]}})
        self.addCleanup(kubectl, "delete", "daemonset", "daemon")
        (pod,) = settled(1, "app=daemon").values()
        kubectl("patch", "pod", pod["metadata"]["name"], "--subresource=status", "-p", '{"status": {"phase": "Failed"}}')
        eventually("another", lambda: pod["metadata"]["uid"] not in str(settled(1, "app=daemon")))

    def test_10_a_static_pod_follows_its_file_and_stops_in_order_before_its_machine(self):
        def write(version):
            container = {"env": [{"name": "VERSION", "value": version}], "volumeMounts": [{"name": "v", "mountPath": "/v"}],
                         "lifecycle": {"preStop": {"exec": {"command": ["touch", f"/v/stopped-{version}"]}}}}
            pod = manifest("own", "exec start", container, terminationGracePeriodSeconds=10, volumes=[{"name": "v", "hostPath": {"path": str(HOST / "said")}}])
            (HOST / "static/own.json").write_text(json.dumps(pod))
            eventually(f"version {version}", lambda: inside("own-n1", "echo $VERSION") == version)

        write("1")
        write("2")
        before, pid = settled(), agents.pid_of()
        os.kill(pid, signal.SIGPWR)
        agents.gone(pid)
        self.assertTrue((HOST / "said/stopped-2").exists())
        self.assertEqual(docker("ps", "-q", "--filter", "label=skein.dev/type=container").split(), [])
        testnet("start", "n1")
        self.assertEqual(inside("own-n1", "echo $VERSION"), "2")
        eventually("substitutes", lambda: sum(map(is_ready, pods().values())) == 3)
        self.assertEqual({pods()[name]["status"]["reason"] for name in before}, {"Terminated"})
        (HOST / "static/own.json").unlink()
        eventually("it to go with its file", lambda: "own-n1" not in kubectl("get", "pods"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
