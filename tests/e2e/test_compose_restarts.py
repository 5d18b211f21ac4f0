"""A Compose service keeps its container, and so its files outside volumes, through crashes and reboots."""

import json
import os
import signal
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents
import synchronous_lab as lab
from apps_lab import read
from commands import eventually
from compose_lab import Project, web_image
from testnet import RUN, all_ready, boot, docker, get, is_ready, kubectl, pods, ready_nodes, testnet
from traffic import lan

# It counts its runs in a file of the container, and deletes one of the image's.
SERVE = """echo x >>/runs; rm -f /bin/zcat; mkdir -p /www; wc -l </runs >/www/index.html; echo "run $$(wc -l </runs)"
trap exit TERM; httpd -f -p 80 -h /www & wait"""
PLAIN = {"image": "web:1", "entrypoint": ["sh", "-c", SERVE], "restart": "always"}


def setUpModule():
    boot("--bare")
    web_image()


class Restarts(unittest.TestCase):
    def up(self, name, port, **keys):
        """Starts a service on n2, with the other nodes cordoned."""
        kubectl("cordon", "n1", "n3")
        self.addCleanup(kubectl, "uncordon", "n1", "n3")
        self.name, self.port = name, port
        text = json.dumps({"services": {"web": PLAIN | {"ports": [f"{port}:80"]} | keys}, "volumes": {"data": {}}})
        self.project = Project(name, text, node="n2", files={"site/page": "one", "web.conf": "two"})
        self.addCleanup(self.project.run, "down", "-t", "1")
        self.project("up", "--wait")
        self.id = self.status()["containerID"].split("://")[1]

    def status(self):
        [pod] = pods("skein.dev/compose-service=web", self.name).values()
        return pod["status"]["containerStatuses"][0]

    def assert_run(self, number):
        def is_up():
            found = list(pods("skein.dev/compose-service=web", self.name).values())
            return len(found) == 1 and is_ready(found[0]) and self.status()["restartCount"] >= number - 1

        eventually(f"run {number}", is_up, 120)
        self.assertEqual((self.status()["containerID"].split("://")[1], self.status()["restartCount"]), (self.id, number - 1))
        eventually("its port", lambda: read(f"http://{lan(2)}:{self.port}/").strip() == str(number))
        self.assertEqual(self.project.run("exec", "-T", "web", "test", "-e", "/bin/zcat").returncode, 1)

    def crash(self):
        docker("kill", self.id, node="n2")

    def test_a_crash_keeps_files_mounts_name_and_log(self):
        self.up("crash", 8081, container_name="shop", volumes=["data:/data", "./site:/site", "./web.conf:/web.conf:ro"], mem_limit="64m",
                **{"x-skein": {"container-name": True}})
        self.project("exec", "-T", "web", "sh", "-c", "echo kept >/data/row")
        output = RUN / "followed.log"
        with output.open("w") as file:
            follower = subprocess.Popen(self.project.command("logs", "-f", "--no-log-prefix"), stdout=file)
        self.addCleanup(follower.wait)
        self.addCleanup(follower.kill)
        eventually("the follower", lambda: output.read_text() == "run 1\n")
        for number in (2, 3):
            self.crash()
            self.assert_run(number)
        self.assertEqual(self.project("exec", "-T", "web", "cat", "/data/row", "/site/page", "/web.conf"), "kept\nonetwo")
        self.assertEqual(docker("inspect", "-f", "{{.Id}}", "shop", node="n2").strip(), self.id)
        self.assertEqual(self.project("logs", "--no-log-prefix"), "run 1\nrun 2\nrun 3\n")
        eventually("the follower", lambda: output.read_text() == "run 1\nrun 2\nrun 3\n")
        self.assertEqual(kubectl("logs", "deploy/web", "-n", "crash", "--previous", "--tail=1"), "run 2\n")

        testnet("kill", "n2")
        self.crash()
        testnet("start", "n2")
        self.assert_run(4)

    def test_up_and_start_keep_a_container_that_has_exited(self):
        self.up("exited", 8087, restart="on-failure:1", pre_start=[{"command": ["true"]}])
        self.crash()
        self.assert_run(2)
        for number, command in ((3, ("up", "--wait")), (4, ("start",))):
            self.crash()
            eventually("the exit", lambda: "terminated" in self.status()["state"])
            self.assertIn("web started (dry run)", self.project("--dry-run", "up", "-d"))
            self.assertNotRegex(self.project(*command), "restarted|nothing to change")
            self.assertIn("running", self.status()["state"])
            self.assert_run(number)

    def test_a_failing_hook_fails_the_command_and_the_next_one_tries_again(self):
        hook = {"command": ["sh", "-c", "test -e /site/ready || exit 3"]}
        web = {"image": "web:1", "command": ["sleep", "1000"], "restart": "always", "volumes": ["./site:/site"], "pre_start": [hook]}
        project = Project("hook", json.dumps({"services": {"web": web}}), node="n2", files={"site/page": "one"})
        self.addCleanup(project.run, "down", "-t", "1")

        def backing_off():
            [(name, pod)] = pods("skein.dev/compose-service=web", "hook").items()
            [status] = pod["status"]["initContainerStatuses"]
            return status["state"].get("waiting", {}).get("reason") == "CrashLoopBackOff" and (name, status["restartCount"])

        failure = "cannot start: the pre_start hook web-pre-0 exited with code 3"
        self.assertIn(failure, project.refused("up", "-d"))
        name, runs = eventually("its backoff", backing_off)
        self.assertIn(failure, project.refused("start"))
        self.assertGreater(eventually("its backoff", backing_off)[1], runs)
        project.write("site/ready", "")
        project("up", "--wait")
        self.assertEqual(list(pods("skein.dev/compose-service=web", "hook")), [name])

    def test_running_a_completed_job_again_says_that_its_files_go(self):
        project = Project("job", json.dumps({"services": {"seed": {"image": "web:1", "entrypoint": ["true"], "restart": "no"}}}))
        self.addCleanup(project.run, "down", "-t", "1")
        project("up", "-d")
        for command, is_lost in (("start", True), ("restart", True), ("stop", False)):
            eventually("its end", lambda: get("job", "seed", "-n", "job")["status"].get("succeeded"))
            self.assertEqual("files outside volumes and folders are lost" in project(command), is_lost, command)

    def test_a_dead_sandbox_is_started_again(self):
        self.up("sandbox", 8086, devices=["/dev/null:/dev/stick"])
        docker("kill", *docker("ps", "-q", "-f", "label=io.kubernetes.pod.namespace=sandbox", "-f", "label=skein.dev/type=sandbox", node="n2").split(), node="n2")
        self.assert_run(2)

    def test_a_start_that_fails_removes_nothing(self):
        self.up("failing", 8082)
        self.project("exec", "-T", "web", "mv", "/bin/sh", "/bin/sh.away")
        self.crash()
        eventually("the failure", lambda: "waiting" in self.status()["state"] and "sh" in self.status()["state"]["waiting"].get("message", ""))
        docker("cp", "-L", RUN / "images/web-1/bin/busybox", f"{self.id}:/bin/sh", node="n2")
        self.assert_run(2)

    def test_a_device_that_is_unplugged_is_awaited(self):
        stick = Path(f"/dev/shm/skein-stick-{os.getpid()}")
        stick.symlink_to("/dev/null")
        self.addCleanup(stick.unlink)
        self.up("device", 8085, devices=[f"{stick}:/dev/stick"])
        stick.unlink()
        self.crash()
        eventually("the failure", lambda: "does not exist" in self.status()["state"].get("waiting", {}).get("message", ""))
        stick.symlink_to("/dev/null")
        self.assert_run(2)

    def test_a_container_that_was_removed_is_replaced(self):
        self.up("removed", 8083)
        docker("rm", "-f", self.id, node="n2")
        eventually("a new container", lambda: self.status()["ready"] and self.id not in self.status()["containerID"], 60)

    @unittest.skipIf(os.environ.get("SKEIN_ENGINE") == "podman", "the plug finds a host's processes in Docker's directory")
    def test_a_shutdown_and_a_power_cut_keep_them_too(self):
        self.up("reboot", 8084)
        self.addCleanup(lab.repair)
        for number, is_orderly in ((2, True), (3, False)):
            if is_orderly:
                pid = agents.pid_of("n2")
                os.kill(pid, signal.SIGPWR)
                agents.gone(pid, 90)
            lab.pull_plug("n2")
            eventually("a replacement that waits", lambda: len(get("pods", "-n", "reboot")["items"]) == 2, 60)
            self.assertNotIn("n2", ready_nodes("n1"))
            lab.plug_in("n2")
            all_ready(seconds=90)
            self.assert_run(number)


if __name__ == "__main__":
    unittest.main()
