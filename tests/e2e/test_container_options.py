"""The annotation skein.dev/containers on a real Docker: settings, volume seeding, health checks and start order."""

import json
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually  # noqa: E402
from compose_lab import Project  # noqa: E402
from testnet import RUN, boot, container_of, docker, get, is_ready, kubectl, kubectl_said, pods, restarts, testnet  # noqa: E402

ANNOTATION = "skein.dev/containers"
IMAGE = "options:1"
PREPARE = """
echo 'app:x:1234:1234::/:/bin/sh' >>/etc/passwd; printf 'app:x:1234:\\nvideo:x:44:\\n' >>/etc/group
busybox mkdir -p /data/sub /bare; echo image >/data/sub/file; busybox ln -s sub/file /data/link
busybox chown -R 1234:1234 /data /bare; busybox chmod 750 /data /bare
"""


def setUpModule():
    boot("--nodes", "1", "--bare")
    testnet("sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    docker("run", "--name=base", "--network=none", "--entrypoint=/bin/sh", "--health-cmd=test -e /dev/shm/up",
           "--health-interval=200ms", "--health-retries=1", "web:1", "-ec", PREPARE)
    docker("commit", "base", IMAGE)
    docker("commit", "-c", "VOLUME /data", "-c", 'ENTRYPOINT ["/absent"]', "-c", 'CMD ["sleep", "1000"]', "base", "volume:1")
    docker("rm", "base")


def template(name, options, script="sleep 1000", container=(), **spec):
    container = {"name": "c", "image": IMAGE, "command": ["/bin/sh", "-c", script], **dict(container)}
    return {"metadata": {"labels": {"app": name}, "annotations": {ANNOTATION: json.dumps({"c": options})}},
            "spec": {"terminationGracePeriodSeconds": 2, "containers": [container], **spec}}


def pod(name, *args, **options):
    made = {"apiVersion": "v1", "kind": "Pod", **template(name, *args, **options)}
    made["metadata"]["name"] = name
    return made


def deployment(name, *args, **options):
    spec = {"selector": {"matchLabels": {"app": name}}, "strategy": {"type": "Recreate"}, "template": template(name, *args, **options)}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def listed(*objects):
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})


def apply(*objects):
    kubectl("apply", "-f", "-", stdin=listed(*objects))


def inside(name, script):
    eventually(f"{name} to run", lambda: "running" in state(get("pod", name)))
    return kubectl("exec", name, "--", "sh", "-c", f"({script}) 2>&1; true").strip()


def state(found):
    return found["status"].get("containerStatuses", [{"state": {}}])[0]["state"]


def only(app, unlike=None):
    """Waits for the one pod of a Deployment, other than the pod named `unlike`."""
    eventually(f"a pod of {app}", lambda: len(found := pods(f"app={app}")) == 1 and unlike not in found)
    return next(iter(pods(f"app={app}")))


def says(name, words):
    eventually(f"{name} to say {words!r}", lambda: words in state(get("pod", name)).get("waiting", {}).get("message", ""))


class Options(unittest.TestCase):
    def test_settings_reach_the_container(self):
        missing = RUN / "n1/made/here"
        apply(pod("tuned", {
            "user": "app", "groupAdd": ["video"], "init": True, "stopSignal": "SIGUSR1", "pidsLimit": 50, "cpuset": "0",
            "ulimits": {"nofile": {"soft": 500, "hard": 600}}, "oomScoreAdj": 321, "shmSize": 128 << 20,
            "devices": [{"source": "/dev/zero", "target": "/dev/zeros", "permissions": "r"}], "deviceCgroupRules": ["c 189:* rwm"],
            "tmpfs": {"/scratch": "size=3m,exec"}, "sysctls": {"net.ipv4.ip_forward": "1", "net.ipv4.conf.all.src_valid_mark": "1"},
        }, container={"volumeMounts": [{"name": "host", "mountPath": "/host"}]},
            volumes=[{"name": "host", "hostPath": {"path": str(missing)}}]))
        self.assertEqual(inside("tuned", "busybox id -u; busybox id -G").split(), ["1234", "1234", "44"])
        # An exec's own soft limit is unreliable: runc sets it while its Go runtime may be raising it.
        self.assertRegex(inside("tuned", "cat /proc/1/limits"), r"Max open files +500 +600 ")
        files = "1/comm 1/oom_score_adj sys/net/ipv4/ip_forward sys/net/ipv4/conf/all/src_valid_mark"
        self.assertEqual(inside("tuned", f"cd /proc; cat {files}").split(), ["docker-init", "321", "1", "1"])
        self.assertEqual(inside("tuned", "test -c /dev/zeros && echo device"), "device")
        mounts = inside("tuned", "cat /proc/mounts")
        self.assertRegex(mounts, r"/dev/shm .*size=131072k")
        self.assertRegex(mounts, r"/scratch tmpfs .*size=3072k")
        found = json.loads(docker("inspect", container_of(get("pod", "tuned"))))[0]
        self.assertEqual((found["Config"]["StopSignal"], found["HostConfig"]["PidsLimit"]), ("SIGUSR1", 50))
        self.assertTrue(missing.is_dir())

    def test_an_empty_volume_is_filled_from_the_image_once(self):
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
                 "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}
        mounts = [{"name": "data", "mountPath": "/data"}, {"name": "memory", "mountPath": "/bare", "subPath": "a"},
                  {"name": "memory", "mountPath": "/absent", "subPath": "b"}]
        volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}]
        options = {"user": "app", "seed": ["/data", "/bare", "/absent"]}
        first, second = (pod(name, options, container={"volumeMounts": mounts}, volumes=volumes) for name in ("first", "second"))
        apply(claim, first)
        self.assertEqual(inside("first", "busybox stat -c %u:%a /data /bare /absent; cat /data/link; echo own >/data/link").split(),
                         ["1234:750", "1234:750", "0:1777", "image"])
        apply(second)
        self.assertEqual(inside("second", "cat /data/sub/file"), "own")
        self.assertEqual(docker("ps", "-aq", "--filter=name=skein_seed").strip() + docker("volume", "ls", "-q").strip(), "")

    def test_a_compose_service_keeps_the_volume_that_only_its_image_declares(self):
        project = Project("kept", """
            services:
              db:
                image: volume:1
                entrypoint: []
                hostname: My_DB
                user: app
                init: true
                depends_on: {job: {condition: service_completed_successfully}}
              job: {image: "volume:1", entrypoint: [cat, /data/link]}
              plain: {image: "web:1"}
        """)

        def read():
            return project.run("exec", "-T", "db", "cat", "/data/link", "/proc/sys/kernel/hostname").stdout.split()

        project("up", "-d")
        self.assertEqual(read(), ["image", "My_DB"])
        project("exec", "-T", "db", "sh", "-c", "echo own >/data/link")
        docker("kill", *docker("ps", "-q", "--filter=name=k8s_.*_db-.*_kept_").split())
        eventually("the data after a reboot", lambda: read() == ["own", "My_DB"])
        project("restart", "db")
        self.assertEqual(read(), ["own", "My_DB"])
        project.edit("hostname: My_DB", "hostname: listed\n    volumes: [/data]")
        project("up", "-d")
        self.assertEqual(read(), ["own", "listed"])
        self.assertEqual(len(kubectl("get", "pvc", "-n", "kept", "-o", "name").split()), 2)
        project("down", "-v")
        self.assertEqual(kubectl("get", "pvc", "-n", "kept", "-o", "name").split(), [])

    def test_an_exited_container_stays_exited_until_its_sandbox_is_new(self):
        apply(pod("once", {"restart": "no"}, "exit 3"))
        eventually("the exit", lambda: "terminated" in state(get("pod", "once")))
        testnet("kill", "n1")
        testnet("start", "n1")
        eventually("the exit after the agent's restart", lambda: "terminated" in state(get("pod", "once")))
        time.sleep(2)
        found = get("pod", "once")
        self.assertEqual((found["status"]["phase"], restarts(found), state(found)["terminated"]["exitCode"]), ("Running", 0, 3))
        docker("kill", docker("ps", "-q", "--filter=name=k8s_POD_once").strip())
        eventually("a second run", lambda: restarts(get("pod", "once")) == 1)

    def test_a_container_waits_for_the_current_pods_of_its_dependencies(self):
        wait = [{"kind": "Deployment", "name": "db", "container": "c", "condition": "ready"},
                {"kind": "Job", "name": "migrate", "condition": "completed"}, {"kind": "DaemonSet", "name": "each", "condition": "started"}]
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "migrate"},
               "spec": {"template": template("migrate", {}, "true", restartPolicy="Never")}}
        each = {**deployment("each", {}), "kind": "DaemonSet"}
        del each["spec"]["strategy"]
        db = app = None
        for version in (1, 2):
            script = f"sleep 100{version}"
            apply(job, each, deployment("db", {"imageHealthcheck": {}}, script), deployment("app", {"waitFor": wait}, script))
            db, app = only("db", db), only("app", app)
            says(app, "waiting for Deployment db to be ready")
            self.assertIn("podIP", get("pod", app)["status"])
            inside(db, "true")
            self.assertFalse(is_ready(get("pod", db)) or is_ready(get("pod", app)))
            inside(db, "echo >/dev/shm/up")
            eventually("the app", lambda name=app: is_ready(get("pod", name)))

    def test_the_api_refuses_bad_forbidden_and_changed_options(self):
        kubectl("create", "namespace", "guarded")
        kubectl("label", "namespace", "guarded", "pod-security.kubernetes.io/enforce=baseline")
        for options, why in [({"privileged": True}, 'unknown option "privileged"'),
                             ({"waitFor": [{"container": "d", "condition": "ready"}]}, "which the pod does not have"),
                             ({"devices": [{"source": "/dev/zero"}]}, "must not set devices")]:
            self.assertIn(why, kubectl_said("create", "-n", "guarded", "-f", "-", stdin=listed(pod("bad", options)))[1])
        apply(pod("fixed", {}, nodeSelector={"no": "node"}))
        said = kubectl_said("annotate", "pod", "fixed", "--overwrite", ANNOTATION + '={"c": {"init": true}}')[1]
        self.assertIn("may not remove or update container options", said)


if __name__ == "__main__":
    unittest.main(verbosity=2)
