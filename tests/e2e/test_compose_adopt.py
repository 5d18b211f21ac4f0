"""`agent compose up --adopt`, `build` and data from a laptop, on two nodes. The old containers get Compose's labels by hand."""

import json
import os
import signal
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, said, sh  # noqa: E402
from testnet import AGENT, ROOT, RUN, boot, create, docker, get, kubectl, kubectl_said, on, on_said, ready_nodes  # noqa: E402
from volumes import claim  # noqa: E402

HOME = RUN / "adopt"
DOCKERFILE = """FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
VOLUME /declared
CMD ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]
"""
FILL = """cd /data; mkdir -p sub/empty; echo first >sub/note; ln sub/note twin; ln -s /nowhere link; mkfifo pipe
chown -R 70:71 .; chmod 2750 . sub; chmod 640 twin; touch -d '2020-02-02 02:02' twin sub .
echo outer >/outer/note; echo anonymous >/anonymous/note; echo declared >/declared/note"""
LIST = "cd /data; find . | sort | xargs stat -c '%N %F %u:%g %a %h %Y'; cat twin /outer/note /anonymous/note /declared/note"
DB = {"image": "old:1", "restart": "always", "volumes": ["data:/data", "outer:/outer", "/anonymous"]}
POD_LABELS = ("--label=skein.dev/node=another", "--label=io.kubernetes.pod.uid=1234")
VOLUMES = {"data": {}, "outer": {"external": True}}


def setUpModule():
    boot("--bare", "--nodes", "2")
    HOME.mkdir()
    sh(ROOT / "testnet/sample/build", "1", RUN / "web")
    sh("cp", RUN / "web/bin/busybox", HOME)
    (HOME / "Dockerfile").write_text(DOCKERFILE)
    docker("build", "-t", "old:1", HOME)
    eventually("both nodes", lambda: ready_nodes("n1") == {"n1", "n2"})


def write(project, services, **rest):
    (HOME / project).mkdir(exist_ok=True)
    (HOME / project / "compose.yaml").write_text(json.dumps({"services": services, **rest}))


def words(project, *more):
    return "compose", "-f", HOME / project / "compose.yaml", *more


def compose(project, *more):
    return on_said("n1", AGENT, *words(project, *more), timeout=120)


def from_laptop(project, *more):
    """Runs the command on this machine's own network, where it is no node and has no Docker."""
    environment = (f"KUBECONFIG={RUN}/kubeconfig", f"SKEIN_DATA={HOME}/none", "SKEIN_CONFIG=/dev/null", f"DOCKER_HOST=unix://{HOME}/none")
    return said("env", *environment, AGENT, *words(project, *more), timeout=120)


def run_old(project, *options):
    labels = {"project": project, "service": "db", "oneoff": "False", "container-number": "1"}
    docker("run", "-d", "--name", f"{project}-db-1", "--network=none", "--restart=always",
           *(f"--label=com.docker.compose.{key}={value}" for key, value in labels.items()), *options, "old:1")


def old_state(project, suffix=""):
    return docker("inspect", "-f", "{{.State.Running}} {{.HostConfig.RestartPolicy.Name}}", f"{project}-db-1{suffix}").strip()


def inside(project, script, service="db"):
    return kubectl("exec", "-n", project, f"deploy/{service}", "--", "sh", "-c", script)


class Story(unittest.TestCase):
    def succeeds(self, outcome):
        self.assertEqual(outcome[0], 0, outcome[1])
        return outcome[1]

    def fails(self, outcome, reason):
        self.assertNotEqual(outcome[0], 0, outcome[1])
        self.assertIn(reason, outcome[1])

    def test_1_checks_leave_the_containers_running(self):
        write("shop", {"db": DB}, volumes=VOLUMES)
        # A pod's container, with the labels that its image could give it.
        run_old("shop", *POD_LABELS)
        docker("rename", "shop-db-1", "k8s_db_db_shop_1234_0")
        self.fails(compose("shop", "up", "-d", "--adopt"), "no container or volume")
        docker("rm", "-fv", "k8s_db_db_shop_1234_0")
        # Docker's archive API is the only way into a volume with options.
        (HOME / "outer").mkdir()
        docker("volume", "create", "-o", "type=none", "-o", "o=bind", "-o", f"device={HOME}/outer", "outer")
        # An image that was committed from a pod passes these labels on.
        run_old("shop", *POD_LABELS, "-v", "shop_data:/data", "-v", "outer:/outer", "-v", "/anonymous")
        docker("exec", "shop-db-1", "sh", "-ec", FILL + "; cp -a /data /outer/copy")
        self.fails(compose("shop", "up", "-d"), "up --adopt")
        docker("run", "-d", "--name", "stranger", "--network=none", "-v", "outer:/outer", "old:1")
        self.fails(compose("shop", "up", "-d", "--adopt"), '"stranger" writes to the volume "outer"')
        docker("rm", "-fv", "stranger")
        self.assertEqual(old_state("shop"), "true always")

    def test_2_a_project_that_does_not_come_up_goes_back(self):
        write("shop", {"db": {**DB, "healthcheck": {"test": ["CMD", "false"], "interval": "1s"}}}, volumes=VOLUMES)
        self.fails(compose("shop", "up", "-d", "--adopt", "--wait-timeout", "3"), "the old containers are as they were")
        self.assertEqual(old_state("shop"), "true always")
        eventually("the copies to go", lambda: not get("pods,pvc", "-n", "shop")["items"])

    def test_3_data_and_image_are_taken_over(self):
        write("shop", {"db": DB}, volumes=VOLUMES)
        listing = f"{LIST}; {LIST.replace('/data', '/outer/copy')}"
        before, volumes = docker("exec", "shop-db-1", "sh", "-c", listing), docker("volume", "ls", "-q").split()
        text = self.succeeds(compose("shop", "up", "-d", "--adopt"))
        self.assertEqual((inside("shop", listing), old_state("shop", "-moved-to-skein")), (before, "false no"))
        self.assertIn("old:1", on("n1", AGENT, "image", "ls"))
        self.assertLessEqual(set(volumes), set(docker("volume", "ls", "-q").split()))

        inside("shop", "echo second >/data/twin")
        pod = kubectl("get", "pods", "-n", "shop", "-o", "name")
        for flags in ((), ("--adopt",)):
            self.assertNotIn("copied", self.succeeds(compose("shop", "up", "--wait", *flags)))
        self.assertEqual(kubectl("get", "pods", "-n", "shop", "-o", "name"), pod)
        self.assertEqual(inside("shop", "cat /data/twin /declared/note"), "second\ndeclared\n")

        way_back = [line for line in text.splitlines() if line.startswith(("  agent ", "  docker "))]
        on("n1", "sh", "-ec", "\n".join([f"PATH={AGENT.parent}:$PATH", *way_back]))
        self.assertEqual((docker("exec", "shop-db-1", "sh", "-c", listing), old_state("shop")), (before, "true always"))
        self.fails(compose("shop", "up", "-d", "--adopt"), "already has data")

    def test_4_a_killed_adoption_is_finished_by_the_next(self):
        write("big", {"db": {"image": "old:1", "volumes": ["data:/data"]}}, volumes={"data": {}})
        run_old("big", "-v", "big_data:/data")
        docker("exec", "big-db-1", "sh", "-c", "head -c 60000000 /dev/urandom >/data/file")
        digest = docker("exec", "big-db-1", "md5sum", "/data/file")
        command = [ROOT / "testnet/on", "n1", AGENT, *words("big", "up", "-d", "--adopt")]
        with subprocess.Popen(command, start_new_session=True, stderr=subprocess.DEVNULL) as process:
            try:
                eventually("the copy", lambda: any((RUN / "n1/data/volumes").glob("*/new/data/file")), 60, 0.002, despite=(OSError,))
            finally:
                os.killpg(process.pid, signal.SIGKILL)
        self.fails(compose("big", "up", "-d"), "was interrupted")
        self.assertEqual(get("pvc", "-n", "big", "data")["status"]["phase"], "Pending")
        self.succeeds(compose("big", "up", "-d", "--adopt"))
        self.assertEqual(inside("big", "md5sum /data/file"), digest)

    def test_5_a_laptops_directory_is_copied_once_to_another_node(self):
        write("laptop", {"db": {"image": "old:1", "volumes": ["./data:/data"], "x-skein": {"node": "n2"}}})
        (HOME / "laptop/data").mkdir()
        (HOME / "laptop/data/big").write_bytes(os.urandom(3_000_000))
        sh("mknod", HOME / "laptop/data/disk", "b", "0", "1")
        self.fails(from_laptop("laptop", "up", "-d"), '"./disk" is a device')
        self.assertEqual(get("pods", "-n", "laptop")["items"], [])
        (HOME / "laptop/data/disk").unlink()
        for note in ("first", "second"):
            (HOME / "laptop/data/note").write_text(note)
            self.succeeds(from_laptop("laptop", "up", "--wait"))
            self.assertEqual(inside("laptop", "cat /data/note; echo app >>/data/big"), note)
        self.assertEqual(inside("laptop", "stat -c %s /data/big"), "3000008\n", "only the edited file is sent again")
        self.assertEqual(get("pods", "-n", "laptop")["items"][0]["spec"]["nodeName"], "n2")

    def test_6_an_import_needs_the_right_to_patch_its_claim(self):
        rule = {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": ["patch"], "resourceNames": ["mine"]}
        create(apiVersion="rbac.authorization.k8s.io/v1", kind="Role", metadata={"name": "jane"}, rules=[rule])
        kubectl("create", "rolebinding", "jane", "--role=jane", "--user=jane")
        claim("mine")
        self.succeeds(kubectl_said("--as=jane", "get", "--raw", "/skein.dev/import/default/mine"))
        for path in ("default/other", "shop/mine"):
            self.fails(kubectl_said("--as=jane", "get", "--raw", f"/skein.dev/import/{path}"), "cannot patch")
        self.fails(kubectl_said("--as=jane", "get", "--raw", "/skein.dev/files/default/mine"), "cannot create")

    def test_7_an_image_is_built_when_missing_or_asked_for(self):
        build = {"dockerfile_inline": "FROM old:1 AS run\nARG WORD\nCOPY note /\nRUN echo $$WORD >>/note\nFROM missing\n",
                 "target": "run", "args": {"WORD": "built"}}
        write("app", {"web": {"build": build, "x-skein": {"node": "n2"}}})
        for note, flags, expected in (("1", (), "1"), ("2", (), "1"), ("3", ("--build",), "3")):
            (HOME / "app/note").write_text(note)
            self.succeeds(compose("app", "up", "--wait", *flags))
            self.assertEqual(inside("app", "cat /note", "web"), f"{expected}built\n")
        docker("tag", "old:1", "app-web")
        self.assertIn("kept the cluster's app-web", self.succeeds(compose("app", "up", "--wait")))
        self.assertEqual(inside("app", "cat /note", "web"), "3built\n")
        (HOME / "app/note").unlink()
        self.fails(compose("app", "up", "-d", "--build"), 'service "web": `docker build` failed')

    def test_7_a_rollback_returns_to_the_image_that_a_build_has_replaced(self):
        def up(script):
            (HOME / "built/Dockerfile").write_text(f"FROM old:1\nCMD {json.dumps(['sh', '-c', script])}\n")
            return compose("built", "up", "-d", "--build", "--wait")

        def running():
            [pod] = get("pods", "-n", "built")["items"]
            [status] = pod["status"]["containerStatuses"]
            return status["ready"] and status["imageID"]

        def is_kept(image):
            return "kept.skein.invalid/" in docker("inspect", "-f", "{{.RepoTags}}", image)

        settings = {"rollback": True, "rollback-watch": "3s", "node": "n1"}
        write("built", {"web": {"build": ".", "restart": "always", "volumes": ["data:/data"], "x-skein": settings}}, volumes={"data": {}})
        self.succeeds(up("test -e /data/schema || echo 1 >/data/schema; trap exit TERM; sleep 9999 & wait"))
        good = eventually("the first version", running, despite=(ValueError,))
        eventually("its image to be kept", lambda: is_kept(good))
        inside("built", "echo written >/data/row", "web")
        self.fails(up("echo 2 >/data/schema; exit 1"), 'service "web" was rolled back')
        eventually("the first image to run again", lambda: running() == good, despite=(ValueError,))
        self.assertEqual(inside("built", "cat /data/schema /data/row", "web"), "1\nwritten\n")
        self.succeeds(compose("built", "down", "-v"))
        eventually("the image to be released, and not removed", lambda: not is_kept(good))

    def test_8_a_host_path_becomes_a_claim_with_its_last_write(self):
        db = {"image": "old:1", "volumes": ["./data:/data"], "command": ["sh", "-c", "trap 'echo last >/data/note; exit' TERM; sleep 999 & wait"]}
        for settings in ({}, {"x-skein": {"volumes": {"./data": {"copies": 1}}}}):
            write("path", {"db": db}, **settings)
            self.succeeds(compose("path", "up", "--wait"))
        self.assertEqual((inside("path", "cat /data/note"), len(get("pvc", "-n", "path", "-l", "!skein.dev/image-volume")["items"])), ("last\n", 1))

    def test_9_another_home_or_a_lost_variable_is_refused(self):
        write("home", {"db": {"image": "old:1", "volumes": ["~/data:/data"], "environment": {"WORD": "${WORD}"}}})
        run_old("home", "-v", f"{HOME}/ann/data:/data", "-e", "WORD=hush")
        docker("exec", "home-db-1", "touch", "/data/row")

        def adopt(*variables):
            return on_said("n1", "env", *variables, AGENT, *words("home", "up", "-d", "--adopt"), timeout=120)

        self.fails(adopt(f"HOME={HOME}/root", "WORD=hush"), f'mounts "{HOME}/ann/data" at /data, where the files have "{HOME}/root/data"')
        self.fails(adopt(f"HOME={HOME}/ann"), "another value of WORD")
        self.assertEqual(old_state("home"), "true always")
        self.succeeds(adopt(f"HOME={HOME}/ann", "WORD=hush"))
        self.assertEqual(inside("home", "ls /data"), "row\n")


if __name__ == "__main__":
    unittest.main(verbosity=2)
