"""An app's page on one node: the month's chores, and the cases of Restart and Restore that the month does not have."""

import io
import itertools
import json
import sys
import tarfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from backup_lab import Schedule  # noqa: E402
from commands import eventually  # noqa: E402
from compose_lab import Project, web_root  # noqa: E402
from editor import Editor  # noqa: E402
from month_chores import SECONDS, Chores, Subject, do_all, open_browser  # noqa: E402
from testnet import RUN, boot, get, kubectl, testnet  # noqa: E402
from update_registry import ARCHITECTURE, Registry  # noqa: E402

PHOTOS = """
x-idle: &idle {command: [sh, -c, "echo started; exec sleep 9999"], restart: always, stop_grace_period: 0s}
services:
  photos:
    <<: *idle
    image: ${REGISTRY}/photos:release
    ports: ["2283:8080"]
    volumes: ["library:/library", "./import:/import"]
    depends_on: [db]
  db: {<<: *idle, image: "web:1", volumes: ["db:/data"]}
volumes: {library: {}, db: {}}
"""
MEDIA = """
x-idle: &idle {image: "web:1", restart: always, stop_grace_period: 0s, command: [sh, -c, "echo I am $$WHO; exec sleep 9999"]}
services:
  vpn: {<<: *idle, environment: {WHO: vpn}}
  torrent: {<<: *idle, environment: {WHO: torrent}, network_mode: "service:vpn"}
  db: {<<: *idle}
  migrate: {image: "web:1", command: [sh, -c, "echo ran >>/data/runs; echo migrated"], volumes: ["data:/data"]}
  web:
    <<: *idle
    volumes: ["data:/data"]
    depends_on: {db: {condition: service_started, restart: true}, migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
"""


def setUpModule():
    boot("--nodes", "1", "--bare")


class Page(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.root = web_root()
        testnet("image", "web:1", cls.root)
        cls.browser = cls.enterClassContext(open_browser())

    def deploy(self, name, text, **options):
        project = Project(name, text, **options)
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false")
        project("up", "-d", timeout=SECONDS)
        return project

    def post(self, session, **fields):
        """Sends the form of Restart, and accepts its question. Returns the status and the message."""
        script = """return fetch("/-/act?url=/act/app/restart", {method: "POST", body: new URLSearchParams(arguments[1]),
            headers: {Authorization: `Bearer ${arguments[0] || localStorage.session}`}}).then(async it => [it.status, (await it.json()).message])"""
        status, message = self.browser.run(script, session, fields)
        if status == 428:
            status, message = self.browser.run(script, session, {**fields, "accepted": message.split("\0")[1]})
        return f"{status} {message}"

    def log_in(self, user):
        script = "return fetch('/-/login', {method: 'POST', body: new URLSearchParams({token: arguments[0]})}).then(it => it.json())"
        return self.browser.run(script, user.token)["session"]

    def test_the_chores_of_a_month(self):
        registry, versions, content = Registry(), itertools.count(1), io.BytesIO()
        with tarfile.open(fileobj=content, mode="w") as archive:
            archive.add(self.root, ".")
        layer = registry.put("photos", "layer", content.getvalue())

        def publish():
            version = next(versions)
            config = {"os": "linux", "architecture": ARCHITECTURE, "created": f"202{version}-01-01T00:00:00Z",
                      "config": {"Env": ["PATH=/bin", f"VERSION={version}"]}, "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
            registry.put("photos", "manifest", {"config": registry.put("photos", "config", json.dumps(config).encode()), "layers": [layer]}, "release")
            return str(version)

        publish()
        project = self.deploy("photos", PHOTOS, files={".env": f"REGISTRY={registry.address}\n", "import/a.jpg": "a"})
        do_all(self, self.browser, Subject("photos", project, "photos", "/library", publish))

    def test_restart_follows_compose_and_the_rights_of_its_user(self):
        project = self.deploy("media", MEDIA)
        chores = Chores(self.browser, Subject("media", project, "web", "/data", str))

        def restart(service):
            chores.open()
            question = chores.ask(f"[aria-label='Restart {service}']", "", "Restart")[0]
            chores.confirm("Restarting")
            return set(question.removeprefix("Restart ").removesuffix("?").split(", "))

        with self.subTest("a one-shot service runs again, and keeps its log"):
            self.assertIn("migrate", restart("migrate"))
            chores.expect("xargs </data/runs", "ran ran")
            self.browser.open(f"{chores.origin}/apps/media/media/logs?service=migrate")
            eventually("both runs", lambda: self.browser.text(".w-lines").count("migrate migrated") == 2, 60)
        with self.subTest("a dependent follows"):
            before = chores.containers("web")
            self.assertEqual(restart("db"), {"db", "web"})
            eventually("a new container", lambda: chores.containers("web") != before, SECONDS)
        with self.subTest("services on one network restart together, and have their own logs and terminals"):
            self.assertEqual(restart("torrent"), {"vpn", "torrent"})
            self.browser.open(f"{chores.origin}/apps/media/media/logs?service=torrent")
            eventually("both starts", lambda: self.browser.text(".w-lines").count("torrent I am torrent") == 2, SECONDS)
            self.assertNotIn("vpn", self.browser.text(".w-lines"))
            chores.containers("vpn")
            self.browser.open(f"{chores.origin}/apps/media/media/terminal?service=torrent")
            self.browser.fill(".w-terminal [name=command]", "env")
            self.browser.click(".w-terminal button", "Connect")
            self.browser.wait("WHO=torrent", ".w-screen", 60)
            chores.open()
            chores.look("many", ".services")

        def generations():
            return {it["metadata"]["uid"]: it["metadata"]["generation"] for it in get("-n", "media", "deployments,jobs")["items"]}

        before = generations()
        with self.subTest("bad input and a lack of rights change nothing"):
            self.assertEqual(self.post("", app="media", ns="media", service="wbe"), '404 media has no service "wbe".')
            self.assertRegex(self.post(self.log_in(Editor("media", "privileged", "view")), app="media", ns="media"), "^403 ")
        with self.subTest("no container goes if one could not come back"):
            kubectl("cordon", "n1")
            self.addCleanup(kubectl, "uncordon", "n1")
            self.assertRegex(self.post("", app="media", ns="media"), "^409 .*could not start, so the running ones stay")
        self.assertEqual(generations(), before)

    def test_restore_names_what_is_newer_than_the_backup(self):
        text = 'services:\n  web: {image: "web:1", command: [sleep, "9999"], stop_grace_period: 0s, volumes: ["pages:/data"]}\n'
        project = self.deploy("wiki", text + "volumes: {pages: {}}")
        chores = Chores(self.browser, Subject("wiki", project, "web", "/data", str))
        schedule = Schedule("nightly", RUN)
        self.addCleanup(schedule.remove)
        chores.note("saved")
        schedule.run()
        search = '  search: {image: "web:1", command: [sleep, "9999"], stop_grace_period: 0s, volumes: ["index:/data"]}\n'
        project.write("compose.yaml", text + search + "volumes: {pages: {}, index: {}}")
        project("up", "-d")
        project("exec", "-T", "search", "touch", "/data/new")
        back, stays, _ = chores.restore(schedule.generations()[0], "saved")
        self.assertIn(": the data in pages; the service web", back)
        self.assertEqual(stays, "Stays as it is: the data in index; the service search; all other apps.")
        project("exec", "-T", "search", "test", "-e", "/data/new")

        schedule.repository.rename(RUN / "unplugged")
        self.addCleanup((RUN / "unplugged").rename, schedule.repository)
        schedule.run(code=1)
        self.browser.wait("The backups of nightly cannot be read", "main", 60)
        self.assertNotIn("{", self.browser.text("main .notice"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
