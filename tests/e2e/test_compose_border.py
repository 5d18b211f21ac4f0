"""The border between adopted projects and Docker, with real Docker Compose on the nodes' own engines. n2 is a worker."""

import contextlib
import json
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("lib", "clients")]
import agents  # noqa: E402
from commands import eventually, said  # noqa: E402
from compose_lab import Project, web_root  # noqa: E402
from installed import conda, install, place  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from releases import released  # noqa: E402
from testnet import AGENT, RUN, boot, docker, function, get, kubectl, on, on_said, ready_nodes, started, testnet  # noqa: E402

WAIT = 120
IDLE = {"image": "box:1", "command": ["sleep", "9999"], "stop_signal": "SIGKILL", "restart": "always"}
# Each start adds a line.
WRITER = {**IDLE, "command": ["sh", "-c", "echo $$RANDOM >>/data/starts; exec sleep 9999"], "volumes": ["./data:/data"]}
REGISTRY = "127.0.0.1:5055"


def setUpModule():
    install(conda, LISTED)
    boot("--bare", "--nodes", "1")
    function("make_host", "n2")
    (RUN / "n2/token").write_text(on("n1", "agent", "token", "create", "--role", "worker", "--from", function("address", "n2")))
    testnet("start", "n2")
    root = web_root("box")
    Path(f"{root}.changes").unlink(missing_ok=True)
    testnet("image", "box:1", root)
    eventually("both nodes", lambda: ready_nodes("n1") == {"n1", "n2"}, WAIT)


class Both(Project):
    """A project that Docker Compose and the agent take turns with. Its pods stay on its node."""

    def __init__(self, name, services, node="n1", **rest):
        super().__init__(name, json.dumps({"services": services, "x-skein": {"node": node}, **rest}, indent=1), node)
        self.agent = AGENT

    def command(self, *args):
        # A worker has no kubeconfig of its own.
        swaps = {str(AGENT): str(self.agent), f"KUBECONFIG={RUN}/n2/data/kubeconfig": f"KUBECONFIG={RUN}/kubeconfig"}
        return [swaps.get(word, word) for word in super().command(*args)]

    def tries(self, *args):
        """Runs Docker Compose, and returns its exit code and output."""
        host = f"DOCKER_HOST=unix://{RUN}/{self.node}/docker.sock"
        return said("env", "-C", self.dir, host, place(LISTED) / "env/bin/docker-compose", *args, timeout=WAIT)

    def docker(self, *args):
        code, text = self.tries(*args)
        assert code == 0, text
        return text

    def starts(self):
        return len((self.dir / "data/starts").read_text().split())

    def containers(self, *flags):
        return docker("ps", *flags, "--format={{.Names}}", f"--filter=label=com.docker.compose.project={self.name}", node=self.node).split()

    def holders(self):
        return set(docker("ps", "-a", "--format={{.Names}}", f"--filter=label=skein.dev/guard={self.name}", node=self.node).split())

    def adopt(self, *flags):
        return self("up", "-d", "--adopt", *flags, timeout=300)

    def why(self):
        return on_said("n1", AGENT, "why", "-n", self.name)[1]


@contextlib.contextmanager
def registry(version):
    """Serves an image that has the file /bin/VERSION, under every name."""
    root = RUN / "images" / version
    if not root.exists():
        (web_root(version) / "bin" / version).touch()
    with started("n1", sys.executable, Path(__file__).with_name("registry.py"), root, "", "5055", stdout=subprocess.PIPE) as server:
        try:
            server.stdout.readline()
            yield
        finally:
            server.kill()


def pushed():
    return on("n1", AGENT, "image", "ls")


class Border(unittest.TestCase):
    def running(self, name, services, **rest):
        project = Both(name, services, **rest)
        self.addCleanup(project.tries, "down", "-v")
        self.addCleanup(project.run, "down", "-v")
        project.docker("up", "-d")
        return project

    def assert_guarded(self, project, *commands):
        before = project.starts()
        for command in commands:
            code, text = project.tries(*command.split())
            self.assertNotEqual(code, 0, f"{command}: {text}")
        self.assertEqual((project.containers(), project.starts()), ([], before))

    def test_1_docker_starts_no_second_writer_until_down(self):
        services = {
            "db": {**WRITER, "volumes": ["./data:/data", "named:/named", "/anonymous"], "pids_limit": 77},
            "host": {**WRITER, "network_mode": "host", "container_name": "on-host"},
        }
        project = self.running("twice", services, volumes={"named": {}})
        docker("exec", "twice-db-1", "touch", "/layer")
        project.adopt()
        eventually("the pods' lines", lambda: project.starts() == 4)
        self.assert_guarded(project, "up -d", "start", "restart", "up -d --force-recreate", "up -d", "up -d db", "up -d host")
        for service in ("db", "host"):
            self.assertRegex(project.tries("up", "-d", service)[1], "Error.*Skein-runs-this-project")
        self.assertIn("Skein runs", docker("ps", "-a", "--filter=name=^twice-db-1$"))
        for name in (*project.containers("-a"), "twice-db-1", "on-host"):
            self.assertNotEqual(on_said("n1", "docker", "start", name)[0], 0, name)
        project("stop")
        project.edit("sleep 9999", "sleep 9998")
        self.assert_guarded(project, "up -d", "up -d")
        project.edit("sleep 9998", "sleep 9999")

        project("down")
        self.assertEqual((project.holders(), sorted(project.containers("-a"))), (set(), ["on-host", "twice-db-1"]))
        project.docker("up", "-d")
        self.assertEqual(docker("exec", "twice-db-1", "ls", "/layer"), "/layer\n")
        self.assertEqual(docker("inspect", "-f", "{{.HostConfig.PidsLimit}}", "twice-db-1"), "77\n")

        project.docker("stop")
        project("up", "--wait")
        eventually("the guard to return", lambda: len(project.holders()) == 4)
        volumes = docker("inspect", "-f", "{{range .Mounts}}{{.Name}} {{end}}", "twice-db-1-moved-to-skein").split()
        self.assertEqual(len(volumes), 2)
        project.docker("down", "-v")
        self.assertEqual(set(volumes) & set(docker("volume", "ls", "-q").split()), set())
        self.assert_guarded(project, "up -d", "up -d host")

    def test_1_the_guard_follows_a_rename_and_the_rest_is_reported(self):
        project = self.running("renamed", {"db": WRITER})
        project.adopt()
        project.edit('"db"', '"store"')
        project("up", "--wait", "--remove-orphans")
        eventually("the new name to be held", lambda: "renamed-store-1" in project.holders())
        eventually("the pods' lines", lambda: project.starts() == 3)
        self.assert_guarded(project, "up -d")

        self.addCleanup(project.tries, "-p", "other", "down")
        project.docker("-p", "other", "up", "-d")
        eventually("the other project's report", lambda: "other-store-1 on node n1 can write" in project.why())
        project.edit('"store"', '"undeployed"')
        project.docker("up", "-d")
        eventually("the new service's report", lambda: "renamed-undeployed-1 on node n1 can write" in project.why())
        project.edit('"undeployed"', '"store"')
        project.docker("down", "--remove-orphans")

    def test_1_the_namespace_of_one_project_cannot_guard_another(self):
        bystander = self.running("bystander", {"db": IDLE})
        bystander.docker("stop")
        tenant = self.running("tenant", {"db": WRITER})
        tenant.adopt()
        self.addCleanup(kubectl, "annotate", "--overwrite", "namespace", "tenant", "skein.dev/compose-project=tenant")
        guard = json.dumps({"node": "n1", "names": ["bystander-db-1"]})
        kubectl("annotate", "--overwrite", "namespace", "tenant", "skein.dev/compose-project=bystander", f"skein.dev/compose-guard={guard}")
        # The agent raises guards before it lifts any.
        eventually("the agent to see the change", lambda: not tenant.holders())
        self.assertEqual((bystander.containers("-a"), bystander.holders()), (["bystander-db-1"], set()))
        bystander.docker("start")

    def test_2_the_agent_repairs_a_prune_and_follows_a_down_from_elsewhere(self):
        project = self.running("pruned", {"db": WRITER})
        project.adopt()
        docker("system", "prune", "-f")
        eventually("the guard to return", lambda: project.holders() == {"pruned-db-1"})
        self.assert_guarded(project, "up -d")
        agents.gone(agents.kill("n1"))
        docker("container", "prune", "-f")
        docker("rmi", "guard.skein.invalid/empty:1")
        testnet("start", "n1")
        eventually("the guard to return", lambda: project.holders() == {"pruned-db-1"}, WAIT)
        project.node = None
        eventually("the API", lambda: project("down"), WAIT)
        project.node = "n1"
        eventually("the guard to go", lambda: not project.holders())
        project.docker("up", "-d")

    def test_3_a_pod_takes_its_container_name_from_the_guard(self):
        project = self.running("named", {"db": {**WRITER, "container_name": "shelf", "x-skein": {"container-name": True}}})
        project.adopt()
        project("restart")
        self.assertIn("/data/starts", docker("exec", "shelf", "ls", "/data/starts"))
        self.assert_guarded(project, "up -d")
        project.docker("down")
        project("stop")
        eventually("the name to be held", lambda: "shelf" in project.holders())
        self.assert_guarded(project, "up -d")

    def test_4_another_writer_is_reported_until_it_is_acknowledged(self):
        project = self.running("shared", {"db": WRITER})
        project.adopt()

        def run(name, mount):
            self.addCleanup(docker, "rm", "-f", name, check=False)
            docker("run", "-d", "--name", name, "--network=none", "-v", mount, "box:1", "sleep", "9999")

        run("reader", f"{project.dir}/data:/data:ro")
        run("beside", f"{project.dir}/data2:/data")
        # No name is held for a one-off container.
        project.docker("run", "-d", "--name", "one-off", "db")
        eventually("the report", lambda: f"one-off on node n1 can write to {project.dir}/data" in project.why())
        self.assertNotRegex(project.why(), "reader|beside")
        docker("rm", "-f", "one-off")
        eventually("the report to stay", lambda: "one-off on node n1 has ended" in project.why())
        (project.dir / "link").symlink_to(project.dir)
        run("samba", f"{project.dir}/link:/share")
        eventually("the report", lambda: "samba" in project.why())
        self.assertIn("acknowledged that samba", project("acknowledge"))
        self.assertIn("Nothing is wrong", project.why())
        docker("rm", "-f", "samba")
        run("samba-2", f"{project.dir}/link:/share")
        project.docker("run", "-d", "--name", "one-off", "db")
        self.addCleanup(docker, "rm", "-f", "one-off")
        eventually("a second instance to be news again", lambda: "one-off" in project.why())
        self.assertNotIn("samba", project.why())

    def test_5_projects_on_one_network_are_named_and_adopted_together(self):
        docker("network", "create", "front")
        self.addCleanup(docker, "network", "rm", "front")
        shared = {"networks": {"front": {"external": True}}}
        serve = ["sh", "-c", "mkdir /www; echo reached >/www/index.html; exec httpd -f -h /www"]
        # Only an adoption waits for it.
        check = {"test": ["CMD-SHELL", "test -e /data/well"], "interval": "1s"}
        app = self.running("app", {"app": {**IDLE, "container_name": "store", "command": serve, "networks": ["front"],
                                           "volumes": ["./data:/data"], "healthcheck": check}}, **shared)
        reach = {"test": ["CMD", "curl", "-fsm2", "http://store/"], "interval": "1s", "retries": 100}
        proxy = self.running("proxy", {"proxy": {**IDLE, "networks": ["front"], "healthcheck": reach}}, **shared)
        self.running("apart", {"idle": IDLE})
        told = proxy("--dry-run", "up", "-d", "--adopt")
        self.assertIn("on network front, store will be cut off from proxy-proxy-1", told)
        self.assertRegex(told, "add --with app\n")
        self.assertNotIn("cut off", proxy("--dry-run", "up", "-d", "--adopt", "--with", "app"))
        self.assertIn('no project "nope"', proxy.refused("up", "-d", "--adopt", "--with", "nope"))

        since = docker("inspect", "-f", "{{.State.StartedAt}}", "proxy-proxy-1")
        app.edit("httpd -f", "httpd  -f")
        self.assertIn("another command", proxy.refused("up", "-d", "--adopt", "--with", "app"))
        self.assertEqual(docker("inspect", "-f", "{{.State.StartedAt}}", "proxy-proxy-1"), since)
        app.edit("httpd  -f", "httpd -f")

        proxy.refused("up", "-d", "--adopt", "--with", "app", "--wait-timeout", "20", timeout=300)
        self.assertEqual((proxy.containers(), app.containers(), proxy.holders() | app.holders()), (["proxy-proxy-1"], ["store"], set()))
        self.assertEqual(get("pods", "-n", "proxy")["items"] + get("pods", "-n", "app")["items"], [])

        (app.dir / "data/well").touch()
        proxy.adopt("--with", "app")
        self.assertIn("reached", proxy("exec", "-T", "proxy", "curl", "-fs", "http://store/"))
        self.assertEqual(proxy.containers() + app.containers(), [])

    def test_6_a_new_adoption_keeps_the_host_name_and_an_earlier_one_its_own(self):
        broker = {**IDLE, "volumes": ["data:/data"], "command": ["sh", "-c", "touch /data/$$(hostname); exec sleep 9999"]}
        project = self.running("broker", {"mq": broker, "fixed": {**IDLE, "hostname": "mine"}}, volumes={"data": {}})
        before = docker("exec", "broker-mq-1", "ls", "/data")
        project.adopt()
        self.assertIn("nothing to change", project("up", "-d"))
        project.docker("down", "-v")
        project("down")
        project("up", "--wait")
        self.assertEqual(project("exec", "-T", "mq", "sh", "-c", "hostname; ls /data"), before * 2)
        self.assertEqual(project("exec", "-T", "fixed", "hostname"), "mine\n")

        earlier = self.running("earlier", {"mq": broker}, volumes={"data": {}})
        earlier.agent = released()
        time.sleep(1)
        earlier.adopt()
        earlier.agent = AGENT
        earlier.adopt()
        self.assertEqual(earlier("exec", "-T", "mq", "hostname"), "earlier-mq-1\n")
        self.assertIn("earlier-mq-1", earlier.holders())

    def test_7_a_pull_updates_what_came_from_a_registry(self):
        for name, agent, update in (("fresh", AGENT, ["up -d --pull always"]), ("aged", released(), ["pull", "up -d"])):
            with self.subTest(name):
                images = {service: f"{REGISTRY}/{name}-{service}:1" for service in ("pulled", "hand", "made")}
                with registry("one"):
                    docker("tag", "box:1", images["made"])
                    project = self.running(name, {service: {**IDLE, "image": image} for service, image in images.items()})
                on("n1", AGENT, "image", "push", images["hand"])
                time.sleep(1)
                project.agent = agent
                project.adopt()
                project.agent = AGENT

                def versions(project=project, images=images):
                    return [project("exec", "-T", service, "sh", "-c", "cd /bin; ls one two 2>/dev/null; true").strip() for service in images]

                with registry("two"):
                    project("up", "-d", "--force-recreate")
                    self.assertEqual(versions(), ["one", "one", ""])
                    for command in update:
                        project(*command.split(), timeout=300)
                self.assertEqual(versions(), ["two", "one", ""])
                self.assertEqual([image in pushed() for image in images.values()], [False, True, True])

    def test_8_an_image_that_its_registry_has_lost_stays(self):
        image = f"{REGISTRY}/lost:1"
        with registry("three"):
            project = self.running("lost", {"app": {**IDLE, "image": image}})
        project.adopt()
        empty = RUN / "empty"
        empty.mkdir()
        with started("n1", sys.executable, "-um", "http.server", "-b", "127.0.0.1", "-d", empty, "5055", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as server:
            try:
                server.stdout.readline()
                project.refused("pull")
            finally:
                server.kill()
        self.assertIn(image, pushed())
        with registry("two"):
            self.assertIn("follows its registry again", project("pull"))

    def test_9_a_worker_guards_and_reports_until_it_is_uninstalled(self):
        project = Both("far", {"db": WRITER}, node="n2")
        self.addCleanup(project.tries, "down", "-v")
        project.docker("up", "-d")
        project.adopt()
        docker("container", "prune", "-f", "--filter=label=skein.dev/guard", node="n2")
        eventually("the guard to return", lambda: len(project.holders()) == 2)
        self.assert_guarded(project, "up -d")
        project.docker("run", "-d", "--name", "one-off", "db")
        eventually("the report", lambda: "one-off on node n2" in project.why())
        docker("rm", "-f", "one-off", node="n2")

        kubectl("cordon", "n2")
        agents.gone(agents.kill("n2"))
        # It would also remove an agent that is installed on this machine, so it sees none.
        script = """for it in /etc/systemd /etc/NetworkManager /etc/default /etc/skein /run/systemd /run/dbus; do
                      [ ! -d $it ] || mount -t tmpfs none $it
                    done
                    "$@" """
        on("n2", "unshare", "--mount", "sh", "-ec", script, "sh", AGENT, "uninstall", "--force",
           "--docker", RUN / "n2/docker.sock", "--kubelet-dir", RUN / "n2/kubelet")
        self.assertEqual(project.holders(), set())
        self.assertNotIn("guard.skein.invalid", docker("images", node="n2"))
        project.docker("up", "-d")
        self.assertEqual(project.containers(), ["far-db-1"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
