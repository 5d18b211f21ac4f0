"""`up` and `restart` keep what works, from the command, the browser and git: the running containers, and the floating address."""

import html
import json
import re
import subprocess
import sys
import unittest
from pathlib import Path
from urllib.parse import urlencode

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from apps_lab import laptop, read  # noqa: E402
from commands import eventually, sh  # noqa: E402
from compose_lab import Project, web_root  # noqa: E402
from editor import Editor, connection  # noqa: E402
from git_lab import GitLab, web  # noqa: E402
from testnet import RUN, function, get, identity, is_ready, kubectl, pods, testnet  # noqa: E402
from traffic import lan  # noqa: E402

UI_PORT = 7843
NO_DISK = "node n1 is short of disk space"
ON_N1 = {"x-skein": {"node": "n1"}}


def running(namespace):
    """What changes if a service's container is replaced."""
    def look():
        found = pods("!skein.dev/compose-pull", namespace)
        return found and all(is_ready(it) for it in found.values()) and identity(found)

    return eventually(f"the containers of {namespace}", look, 90)


def set_disk_pressure(is_on):
    """Has n1 want more free space than any disk has, or the usual."""
    (RUN / "n1/config.yaml").write_text(json.dumps({"least-disk": "1000Ti"} if is_on else {}))
    testnet("kill", "n1")
    testnet("start", "n1")

    def look():
        conditions = {it["type"]: it["status"] for it in get("node", "n1")["status"]["conditions"]}
        return (conditions["Ready"], conditions["DiskPressure"]) == ("True", str(is_on))

    eventually("the node's conditions", look, 90)


class Case(GitLab):
    """Drives the browser's actions without a browser."""

    nodes = 2

    def project(self, name, text, **options):
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false", "--ignore-not-found")
        project = Project(name, text, **options)
        project("up", "-d")
        return project

    def post(self, path, fields, session=""):
        with connection(function("address", "n1"), UI_PORT, timeout=120) as ui:
            ui.request("POST", path, urlencode(fields), {"Authorization": f"Bearer {session}"})
            answer = ui.getresponse()
            return answer.status, json.loads(answer.read())

    def act(self, action, **fields):
        """Returns the status and the message."""
        code = re.split("[#=]", laptop("ui").split()[0])[-1]
        session = self.post("/-/login", {"code": code})[1]["session"]
        status, answer = self.post(f"/-/act?url=/act/{action}", fields, session)
        return f"{status} {html.unescape(answer['message'])}"

    def deploy_in_browser(self, app, file):
        fields = {"app": app, "file": file, "base": "earlier", "consent:0": "on"}
        review = self.act("deploy", **fields)
        token = re.search(r'name="accepted" value="([^"]+)"', review)
        return self.act("deploy", accepted=token[1], **fields) if token else review

    def floating(self, namespace, service):
        return eventually("the address", lambda: get("-n", namespace, f"service/{service}-floating")["status"]["loadBalancer"]["ingress"][0]["ip"])

    def serves(self, address, port, text):
        eventually(f"{text!r} on {address}:{port}", lambda: read(f"http://{address}:{port}/") == text, 90)


class Preflight(Case):
    def test_a_commit_waits_until_its_service_fits(self):
        repository = self.repository("cordon")
        repository.commit({"synced/compose.yaml": web("1", 8104, **ON_N1)})
        self.add(repository)
        self.wait_for("synced")
        before = running("synced")
        self.addCleanup(kubectl, "uncordon", "n1")
        kubectl("cordon", "n1")
        commit = repository.commit({"synced/compose.yaml": web("2", 8104, **ON_N1)})
        self.assertIn("node n1 is cordoned", self.wait_for("synced", "Refused", commit)["message"])
        self.assertEqual(running("synced"), before)
        kubectl("uncordon", "n1")
        self.wait_for("synced", ("Watching", "Synced"), commit)
        self.wait_for_page(8104, "2")

    def test_a_service_that_would_fit_no_node_stays(self):
        memory = int(get("node", "n1")["status"]["allocatable"]["memory"].removesuffix("Ki"))

        def reserving(share):
            return web("1", 8105, **ON_N1, deploy={"resources": {"reservations": {"memory": f"{int(memory * share)}k"}}})

        project = self.project("placed", reserving(0.6))
        # The old container's share is free for the new one.
        project("restart")
        before = running("placed")
        project.write("compose.yaml", reserving(1.2))
        self.assertIn("node n1 has too little memory", project.refused("up", "-d"))
        project.write("compose.yaml", web("1", 8105, deploy={"placement": {"constraints": ["node.labels.room == attic"]}}))
        self.assertIn("placement constraints", project.refused("up", "-d"))
        self.addCleanup(kubectl, "uncordon", "n1")
        kubectl("cordon", "n1")
        project.write("compose.yaml", reserving(0.6))
        self.assertIn("node n1 is cordoned", project.refused("restart"))
        self.assertEqual(running("placed"), before)

        project("stop")
        self.assertIn("fits on no node", project.refused("restart"))

    def test_a_service_stays_if_the_stopped_one_that_it_waits_for_cannot_start(self):
        project = self.project("waiting", web("1", depends_on=["db"], **ON_N1)
                               + "  db: {image: 'web:1', command: sleep 9000, stop_signal: SIGKILL, x-skein: {node: n2}}\n")
        project("stop", "db")
        before = running("waiting")
        self.addCleanup(kubectl, "uncordon", "n2")
        kubectl("cordon", "n2")
        self.assertRegex(project.refused("restart", "web"), 'service "db" .*node n2 is cordoned')
        self.assertEqual(running("waiting"), before)

    def test_the_user_of_one_namespace_is_protected_and_learns_no_names(self):
        editor = Editor("tenant")
        self.addCleanup(kubectl, "delete", "namespace", "tenant", "--wait=false")
        project = Project("tenant", web("1", volume=True), node=None)
        project.kubeconfig = editor.kubeconfig
        project("up", "-d")
        project("restart")
        before = running("tenant")
        (node,) = (it[1] for it in before.values())
        project.edit("web:1", "127.0.0.1:1/web:2")
        self.assertIn("cannot get its image", project.refused("up", "-d"))
        self.addCleanup(kubectl, "uncordon", node)
        kubectl("cordon", node)
        self.assertIn(": a node is cordoned.", project.refused("restart"))
        self.assertEqual(running("tenant"), before)

    def test_an_image_is_fetched_before_the_old_container_goes(self):
        project = self.project("image", web("1", 8106))
        repository = self.repository("image")
        repository.commit({"pulled/compose.yaml": web("1", 8107)})
        self.add(repository)
        self.wait_for("pulled")
        before = {it: running(it) for it in ("image", "pulled")}
        missing = "127.0.0.1:1/web:2"
        refusal = f'cannot get its image "{missing}"'
        commit = repository.commit({"pulled/compose.yaml": web("2", 8107, image=missing)})
        self.poll()
        project.write("compose.yaml", web("2", 8106, image=missing))
        self.assertIn(refusal, project.refused("up", "-d"))
        self.assertIn(refusal, self.deploy_in_browser("image", web("2", 8106, image=missing)))
        project.write("compose.yaml", web("2", 8106, depends_on={"migrate": {"condition": "service_completed_successfully"}})
                      + f"  migrate: {{image: '{missing}'}}\n")
        self.assertRegex(project.refused("up", "-d"), f'service "migrate" .*{refusal}')
        self.assertIn(refusal, self.wait_for("pulled", "RolledBack", commit)["message"])
        self.assertEqual({it: running(it) for it in before}, before)
        eventually("the pods that pulled to go", lambda: len(pods("", "image")) == 1)

        # Only the other node has this one.
        ((_, node, *_),) = before["image"].values()
        other = "n1" if node == "n2" else "n2"
        sh("sh", "-c", 'tar -C "$0" -c . | docker -H "$1" import - web:new', web_root(), f"unix://{RUN / other}/docker.sock")
        project.write("compose.yaml", web("2", 8106, image="web:new"))
        project("up", "-d")
        self.wait_for_page(8106, "2")

    def test_a_restart_needs_the_image_that_is_always_pulled(self):
        def registry(login):
            program = sys.executable, Path(__file__).with_name("registry.py"), root, login, "5056"
            process = self.enterContext(subprocess.Popen(["nsenter", f"--net=/run/netns/{function('ns', 'n1')}", *program], stdout=subprocess.PIPE))
            self.addCleanup(process.terminate)
            process.stdout.readline()
            return process

        root = web_root()
        first = registry("")
        project = self.project("always", json.dumps({"services": {"web": {
            "image": "127.0.0.1:5056/app:1", "pull_policy": "always", "command": "busybox sleep 1000", "stop_signal": "SIGKILL", **ON_N1}}}))
        self.assertRegex(self.act("restart", object="deployment/web", ns="always"), "^200 ")
        project("restart")
        before = running("always")
        first.terminate()
        first.wait()
        registry("ada:secret")
        self.assertIn("cannot get its image", project.refused("restart"))
        self.assertRegex(self.act("restart", object="deployment/web", ns="always"), "^409 .*cannot get its image")
        self.assertEqual(running("always"), before)

    def test_a_renamed_service_keeps_the_floating_address(self):
        def named(service):
            return web(service, 8108).replace("  web:", f"  {service}:") + "x-skein: {address: auto}\n"

        laptop("settings", "set", "lan-addresses", f"{lan(240)}-{lan(250)}")
        project = self.project("renamed", named("web"))
        address = self.floating("renamed", "web")
        self.assertIn("nothing to change", project("up", "-d"))

        project.write("compose.yaml", named("site"))
        self.assertIn("--remove-orphans", project("up", "-d"))
        self.serves(address, 8108, "web")
        project("up", "-d", "--remove-orphans")
        self.assertEqual(self.floating("renamed", "site"), address)
        self.serves(address, 8108, "site")
        self.assertIn("nothing to change", project("up", "-d"))

        project.write("compose.yaml", named("blog"))
        project("up", "-d", "--remove-orphans")
        self.serves(address, 8108, "blog")
        self.deploy_in_browser("renamed", named("wiki"))
        self.serves(address, 8108, "wiki")

        repository = self.repository("names")
        repository.commit({"shop/compose.yaml": named("web").replace("8108", "8109")})
        self.add(repository)
        self.wait_for("shop")
        address = self.floating("shop", "web")
        self.wait_for("shop", commit=repository.commit({"shop/compose.yaml": named("site").replace("8108", "8109")}))
        self.serves(address, 8109, "site")

    def test_with_a_full_disk_no_service_goes_down(self):
        # It sorts last, since it restarts an agent.
        pinned = self.project("pinned", web("1", 8101, **ON_N1))
        kubectl("cordon", "n2")
        stored = self.project("stored", web("1", 8102, volume=True))
        free = self.project("free", web("1", 8103))
        kubectl("uncordon", "n2")
        before = {it: running(it) for it in ("pinned", "stored")}
        # The larger user would be evicted first, if it were no Compose service.
        pinned("exec", "-T", "web", "sh", "-c", "head -c 60000000 /dev/zero >/tmp/forgotten")
        kubectl("run", "scratch", "-n", "stored", "--image=web:1", '--overrides={"spec": {"nodeName": "n1", "terminationGracePeriodSeconds": 1}}', "--command", "--", "sleep", "1000")
        eventually("the pod's files", lambda: kubectl("exec", "-n", "stored", "scratch", "--", "sh", "-c", "head -c 40000000 /dev/zero >/tmp/much; echo done"), 60)
        self.addCleanup(set_disk_pressure, False)
        set_disk_pressure(True)
        eventually("the eviction", lambda: get("pod", "scratch", "-n", "stored")["status"].get("reason") == "Evicted", 90)
        kubectl("delete", "pod", "scratch", "-n", "stored")
        self.assertEqual(pinned("exec", "-T", "web", "ls", "/tmp/forgotten"), "/tmp/forgotten\n")

        self.assertRegex(pinned.refused("restart"), f'service "web" could not start.*: {NO_DISK}\\.')
        self.assertIn(NO_DISK, stored.refused("up", "-d", "--force-recreate"))
        self.assertIn("nothing to change", pinned("up", "-d"))
        pinned.write("compose.yaml", web("1", 8101, **ON_N1).replace("  web:", "  site:"))
        self.assertIn(NO_DISK, pinned.refused("up", "-d", "--remove-orphans"))
        self.assertRegex(self.act("restart", object="deployment/web", ns="pinned"), f"^409 .*{NO_DISK}")
        self.assertIn(NO_DISK.replace("node", "machine"), self.deploy_in_browser("stored", web("2", 8102, volume=True)))
        self.assertEqual({it: running(it) for it in before}, before)

        # A service that can go elsewhere does.
        free("restart")
        self.assertEqual([it[1] for it in running("free").values()], ["n2"])
        set_disk_pressure(False)
        stored("restart")
        self.assertNotEqual(running("stored"), before["stored"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
