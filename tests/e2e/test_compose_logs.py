"""Logs outlive their container: through restarts, updates, moves and reboots, within a bound, and until `down`."""

import json
import os
import signal
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents  # noqa: E402
from commands import eventually, said  # noqa: E402
from compose_lab import Project, web_image  # noqa: E402
from testnet import (  # noqa: E402
    AGENT, NODES, RUN, all_ready, boot, container_of, docker, function, get, is_ready, kubectl, kubectl_said, on, pods, ready_nodes, testnet,
)

# Its main process says goodbye when it is stopped.
APP = """
services:
  web:
    image: web:1
    environment: {VERSION: one}
    entrypoint: [sh, -c, 'trap "echo bye $$VERSION; exit" TERM; echo hello $$VERSION; while :; do sleep 1000 & wait; done']
"""


def setUpModule():
    boot("--bare")
    web_image()


def archive(node=None):
    """The files of the logs that a node keeps, or all nodes."""
    return sorted(RUN.glob(f"{node or 'n?'}/data/ended-logs/*"))


def only_on(node):
    kubectl("uncordon", node)
    kubectl("cordon", *(other for other in NODES if other != node))


def restart_agent(node, config=""):
    (RUN / node / "config.yaml").write_text(config or "{}\n")
    testnet("kill", node)
    testnet("start", node)
    all_ready(seconds=90)


class Logs(unittest.TestCase):
    maxDiff = None

    def up(self, name, text=APP, node="n2"):
        only_on(node)
        project = Project(name, text)
        self.addCleanup(project.run, "down", "-t", "1")
        project("up", "-d")
        return project

    def lines(self, project, *flags):
        done = project.run("logs", "--no-log-prefix", *flags)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.splitlines()

    def await_lines(self, project, expected, *flags):
        eventually(f"the lines {expected}", lambda: self.assertEqual(self.lines(project, *flags), expected) or True, 60)

    def pod(self, project, node=None):
        def look():
            found = pods("skein.dev/compose-service=web", project.name).values()
            return next((it for it in found if is_ready(it) and node in (None, it["spec"]["nodeName"])), None)

        return eventually(f"a ready pod of {project.name}", look, 120)

    def say(self, project, command):
        project("exec", "web", "sh", "-c", f"({command}) >/proc/1/fd/1")

    def ui_lines(self, project, token, query=""):
        """What the UI's log view of the app gets within some seconds, in the order that its script shows."""
        url = f"https://{function('address', 'n1')}:7843"
        curl = "curl", "-sk", "--noproxy", "*", "--http1.1"
        session = json.loads(said(*curl, "-d", f"token={token}", f"{url}/-/login")[1])["session"]
        command = [*curl, "-N", "-m", "6", "-H", f"Authorization: Bearer {session}",
                   f"{url}/-/logs?object=app:{project.name}&namespace={project.name}{query}"]
        events = [json.loads(line) for line in subprocess.run(command, capture_output=True, text=True).stdout.splitlines() if line]
        return [line[2] for line in sorted(line for event in events for line in event.get("lines", []))]

    def token(self, namespace, name, *rights):
        kubectl("-n", namespace, "create", "serviceaccount", name)
        role = "--clusterrole=view"
        if rights:
            kubectl("-n", namespace, "create", "role", name, *rights)
            role = f"--role={name}"
        kubectl("-n", namespace, "create", "rolebinding", name, role, f"--serviceaccount={namespace}:{name}")
        return kubectl("-n", namespace, "create", "token", name).strip()

    def test_1_they_last_through_restart_stop_update_rollback_and_a_move_until_down(self):
        project = self.up("diary")
        self.pod(project)
        self.say(project, "echo first; head -c 40000 /dev/zero | tr '\\0' x; echo")
        self.assertEqual(archive(), [], "nothing has ended")
        project("restart")
        expected = ["hello one", "first", "x" * 40000, "bye one", "hello one"]
        self.await_lines(project, expected)
        self.assertEqual(kubectl("-n", "diary", "logs", "deployment/web"), "hello one\n")
        self.assertIn("not found", kubectl_said("-n", "diary", "logs", "--previous", "deployment/web")[1])

        project("stop")
        expected += ["bye one"]
        self.assertEqual(self.lines(project), expected)
        self.assertEqual(self.lines(project, "-f", "--tail", "2"), expected[-2:])
        time.sleep(1)
        since = str(int(time.time()))
        only_on("n3")
        project("start")
        self.pod(project, "n3")
        project.edit("VERSION: one", "VERSION: two")
        project("up", "-d")
        later = ["hello one", "bye one", "hello two"]
        self.await_lines(project, expected + later)
        on("n1", AGENT, "rollback", "diary/web", "--yes")
        later += ["bye two", "hello one"]
        expected += later
        self.await_lines(project, expected)
        self.assertTrue(archive("n2") and archive("n3"))

        self.assertEqual(self.lines(project, "--since", since), later)
        self.assertEqual(self.lines(project, "--until", since), expected[:-len(later)])
        for count in (0, 1, 4, 7, 100):
            self.assertEqual(self.lines(project, "--tail", count), expected[len(expected) - min(count, len(expected)):])
        self.assertEqual({line.split()[0] for line in project("logs").splitlines()}, {"web-1"})
        times = [line.split()[0] for line in self.lines(project, "-t")]
        self.assertEqual(times, sorted(times))
        viewer = self.token("diary", "viewer")
        self.assertEqual([line[:9] for line in self.ui_lines(project, viewer)], [line[:9] for line in expected])
        self.assertEqual(self.ui_lines(project, viewer, "&q=TWO"), ["hello two", "bye two"])

        output = project.dir / "followed"
        with open(output, "w") as file:
            follower = subprocess.Popen(project.command("logs", "-f", "--no-log-prefix", "--tail", "3"), stdout=file)
        self.addCleanup(follower.wait)
        self.addCleanup(follower.kill)
        eventually("the tail", lambda: output.read_text().splitlines() == expected[-3:])
        project("restart")
        eventually("the restart", lambda: output.read_text().splitlines() == [*expected[-3:], "bye one", "hello one"])

        project("stop")
        self.assertEqual(self.ui_lines(project, viewer)[-3:], ["bye one", "hello one", "bye one"])
        project("down")
        eventually("the files to go", lambda: archive() == [])
        project("up", "-d")
        self.await_lines(project, ["hello two"])

    def test_2_crashes_and_jobs_keep_every_run(self):
        project = self.up("runs", APP + """\
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate: {image: 'web:1', entrypoint: [echo, migrated]}
""")
        expected = ["hello one"]
        for _ in range(2):
            self.await_lines(project, expected, "web")
            docker("stop", container_of(self.pod(project)), node="n2")
            expected += ["bye one", "hello one"]
        self.await_lines(project, expected, "web")
        project("restart", "migrate")
        self.await_lines(project, ["migrated"] * 2, "migrate")
        self.assertIn("nothing to change", project("up", "-d"))
        project.edit("[echo, migrated]", "[echo, again]")
        project("up", "-d")
        self.await_lines(project, ["migrated", "migrated", "again"], "migrate")
        project("down")
        eventually("the files to go with the namespace", lambda: archive() == [])

    def test_2_a_log_that_goes_while_others_are_printed_is_no_failure(self):
        project = self.up("gone", APP + "  zoo: {image: 'web:1', entrypoint: [sh, -c, 'echo zoo; exec sleep 9000'], stop_signal: SIGKILL}\n")
        self.pod(project)
        self.say(project, "for n in $(seq 30); do printf %010000d $n; echo; done")
        before = archive()
        project("restart", "zoo")
        [kept] = eventually("the ended log", lambda: [it for it in archive() if it not in before and it.name != "partial"])
        # The first service's lines fill the pipe, so the command waits between its list and the second one's logs.
        with subprocess.Popen(project.command("logs"), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as reader:
            self.assertIn("hello", reader.stdout.readline())
            project("down", "zoo")
            eventually("the log to go", lambda: not kept.exists())
            warnings = reader.communicate(timeout=60)[1]
        self.assertIn("failed to read a log", warnings)
        self.assertEqual(reader.returncode, 0, warnings)

    def test_3_a_reboot_hides_them_only_while_the_node_is_away(self):
        project = self.up("reboot")
        before = self.pod(project)
        only_on("n3")
        # A pulled plug: the container dies unseen, and its pod is deleted before the node is back.
        testnet("kill", "n2")
        docker("kill", container_of(before), node="n2")
        eventually("n2 to be lost", lambda: "n2" not in ready_nodes("n1"), 90)
        kubectl("-n", "reboot", "delete", "pod", before["metadata"]["name"], "--force", "--grace-period=0", "--ignore-not-found")
        self.pod(project, "n3")
        self.say(project, "echo moved")
        done = project.run("logs", "--no-log-prefix")
        self.assertEqual((done.returncode, done.stdout), (0, "hello one\nmoved\n"))
        self.assertIn("node n2 does not answer", done.stderr)
        self.assertIn("does not answer", self.ui_lines(project, self.token("reboot", "viewer"))[-1])
        testnet("start", "n2")
        all_ready(seconds=90)
        eventually("the log to be saved", lambda: archive("n2"), 60)
        self.assertEqual(project("logs", "--no-log-prefix"), "hello one\nhello one\nmoved\n")

        # An orderly shutdown.
        only_on("n2")
        pid = agents.pid_of("n3")
        os.kill(pid, signal.SIGPWR)
        agents.gone(pid, 90)
        self.pod(project, "n2")
        testnet("start", "n3")
        all_ready(seconds=90)
        self.await_lines(project, ["hello one", "hello one", "moved", "bye one", "hello one"])
        self.assertEqual({line.split()[0] for line in project("logs").splitlines()}, {"web-1"})

    def test_4_they_have_the_rights_of_logs_and_go_from_a_node_that_missed_the_down(self):
        project = self.up("private")
        self.say(project, "echo secret")
        only_on("n3")
        project("restart")
        self.await_lines(project, ["hello one", "secret", "bye one", "hello one"])
        listing = "/skein.dev/logs/private"
        [log] = json.loads(kubectl("get", "--raw", listing))["logs"]
        query = f"?node=n2&id={log['id']}"

        def read(token, path):
            server = f"https://{function('address', 'n1')}:6443"
            return said("curl", "-sk", "--noproxy", "*", "-H", f"Authorization: Bearer {token}", server + path)[1]

        reader = self.token("private", "reader", "--verb=get", "--resource=pods/log")
        eventually("the right to count", lambda: "secret" in read(reader, listing + query))
        lister = self.token("private", "lister", "--verb=get,list", "--resource=pods")
        named = self.token("private", "named", "--verb=get", "--resource=pods/log", "--resource-name=other")
        neighbour = self.token("default", "neighbour")
        for token in (lister, named, neighbour):
            for path in (listing, listing + query):
                self.assertEqual(json.loads(read(token, path))["code"], 403)
        self.assertIn("has not kept", read(neighbour, f"/skein.dev/logs/default{query}"))
        self.assertIn("needs the parameter node", read(reader, f"{listing}?id=x"))

        testnet("kill", "n2")
        project("down")
        kubectl("delete", "namespace", "private", "--ignore-not-found")
        project("up", "-d")
        self.assertTrue(archive("n2"))
        testnet("start", "n2")

        def is_gone():
            self.assertNotIn("secret", project("logs") + kubectl_said("get", "--raw", listing + query)[1])
            return archive("n2") == []

        eventually("n2 to delete the log", is_gone, 90)
        all_ready(seconds=90)
        self.assertEqual(project("logs", "--no-log-prefix"), "hello one\n")

    def test_5_they_are_bounded_and_spare_a_full_disk(self):
        self.addCleanup(restart_agent, "n2")
        restart_agent("n2", "ended-logs: 1M\n")
        quiet, loud = self.up("quiet"), self.up("loud")
        quiet("restart")
        for run in range(5):
            self.say(loud, f"seq -w 20000; echo end {run}")
            loud("restart")
            self.assertLessEqual(sum(file.stat().st_size for file in archive("n2")), 1_000_000)
        self.await_lines(loud, ["20000", "end 4", "bye one", "hello one"], "--tail", "4")
        self.assertEqual([line for line in self.lines(loud) if line.startswith("end")], ["end 2", "end 3", "end 4"])
        self.assertEqual(self.lines(quiet), ["hello one", "bye one", "hello one"])

        # The disk is above the eviction threshold, but not by enough.
        disk = os.statvfs(RUN / "n2/data")
        restart_agent("n2", f"least-disk: '{disk.f_bavail * disk.f_frsize * 55 // 100}'\n")
        before = archive("n2")
        quiet("restart")
        eventually("the warning", lambda: "the disk is nearly full" in (RUN / "n2/agent.log").read_text())
        self.assertEqual(archive("n2"), before)

        restart_agent("n2", "ended-logs: '0'\n")
        eventually("the files to go", lambda: archive("n2") == [])
        quiet("restart")
        self.await_lines(quiet, ["hello one"])
        self.assertEqual(get("node", "n2")["spec"].get("taints", []), [])
        code, message = said(AGENT, "up", "--ended-logs", "much", "--data", RUN / "unused")
        self.assertTrue(code and "much" in message, message)


if __name__ == "__main__":
    unittest.main()
