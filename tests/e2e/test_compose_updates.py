"""Checks and updates of Compose apps that have not opted in, by command and in Chromium, against Debian's docker-registry."""

import json
import os
import sys
import unittest
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("lib", "clients")]
from apps_lab import laptop  # noqa: E402
from browser import Browser  # noqa: E402
from commands import at_terminal, eventually, sh  # noqa: E402
from compose_lab import Project  # noqa: E402
from git_lab import GitLab  # noqa: E402
from installed import conda, install, place  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from testnet import AGENT, RUN, docker, function, get, is_ready, kubectl, on, pods  # noqa: E402
from update_registry import ARCHITECTURE, Front, Registry  # noqa: E402

WAIT = 120
# An app's first process prints this, so its log shows the data that it has found.
DATA = "$(/busybox ls /data)"


def states(app):
    text = laptop("updates", "--all-apps", "-n", app, "-o", "json")
    return {row["service"]: row["state"] for row in json.JSONDecoder().raw_decode(text[text.index("["):])[0]}


def pods_of(app, service):
    return pods(f"skein.dev/compose-service={service}", app)


def runs(app, service, says):
    """Waits until the service's only container has printed `says`, and returns its pod."""
    def probe():
        [(name, pod)] = pods_of(app, service).items()
        assert is_ready(pod) or pod["status"]["phase"] == "Succeeded", pod["status"]
        said = kubectl("logs", "-n", app, name).strip()
        assert said == says, said
        return pod

    return eventually(f"{service} of {app} runs {says}", probe, WAIT, every=1, despite=(ValueError,))


def look(browser, name):
    if directory := os.environ.get("SKEIN_SCREENSHOTS"):
        browser.screenshot(Path(directory) / f"{name}.png")


def uid(pod):
    return pod["metadata"]["uid"]


class Updates(GitLab):
    @classmethod
    def setUpClass(cls):
        install(conda, LISTED)
        super().setUpClass()
        cls.registry = Registry()
        cls.publish = cls.registry.publish

    def setUp(self):
        self.front = Front(self.registry)

    def service(self, image, **keys):
        return {"image": f"{self.front.address}/{image}", "restart": "always", "stop_signal": "SIGKILL", **keys}

    def project(self, name, services, **rest):
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false", "--ignore-not-found")
        return Project(name, json.dumps({"services": services, **rest}, indent=1))

    def asked(self):
        return {path.split("/")[2] for _, _, path in self.front.asked}

    def test_a_check_only_reports(self):
        names = ("old", "same", "gone", "held")
        digests = {name: self.publish(f"{name}:1", "one") for name in names}
        docker("tag", "web:1", f"{self.front.address}/local:1")
        services = {name: self.service(f"{name}:1") for name in (*names, "local")}
        services["held"]["x-skein"] = {"update": False}
        self.project("report", services)("up", "-d", timeout=300)
        before = runs("report", "old", "one")
        self.front.asked.clear()
        for name in ("old", "held", "local"):
            self.publish(f"{name}:1", "two")
        self.assertNotEqual(self.publish("same:1", "one", architectures=("riscv64", ARCHITECTURE)), digests["same"])
        self.registry.send("DELETE", f"/v2/gone/manifests/{digests['gone']}")
        self.assertIn("No workload has the annotation", laptop("updates", "-n", "report"))
        self.assertEqual(self.asked(), set())

        self.assertIn("agent updates apply report", laptop("updates", "check", "--all-apps"))
        self.assertIn("No workload has the annotation", laptop("updates", "-n", "report"))
        self.assertEqual(states("report"), {"old": "Available", "same": "UpToDate", "gone": "Failed", "local": "Unchecked", "held": "Unchecked"})
        self.assertEqual(self.asked(), {"old", "same", "gone"})
        laptop("updates", "apply", "--all")
        self.assertEqual(uid(runs("report", "old", "one")), uid(before))
        kubectl("delete", "pod", "-n", "report", before["metadata"]["name"])
        self.assertEqual(runs("report", "old", "one")["spec"]["containers"][0]["image"], services["old"]["image"])

        self.assertIn("nothing undoes a failure", laptop("updates", "apply", "report"))
        runs("report", "old", "two")
        runs("report", "held", "one")
        self.assertIn('no app "nothing"', laptop("updates", "apply", "nothing", code=1))
        self.assertIn("name its app", laptop("updates", "apply", "deploy/old", "-n", "report", code=1))

    def test_a_setting_checks_daily_and_a_pull_spares_a_service_that_has_opted_out(self):
        self.publish("daily:1", "one")
        self.project("daily", {"web": self.service("daily:1"), "held": self.service("daily:1", **{"x-skein": {"update": False}})})("up", "-d")
        runs("daily", "web", "one")
        self.publish("daily:1", "two")
        self.addCleanup(on, "n1", "agent", "settings", "unset", "check-updates")
        on("n1", "agent", "settings", "set", "check-updates", "daily")
        eventually("the daily check", lambda: states("daily") == {"web": "Available", "held": "Unchecked"}, WAIT, despite=(ValueError,))
        self.assertIn("held of daily has `update: false`", laptop("updates", "apply", "daily", code=1))

    def test_an_update_is_a_pull_and_an_up(self):
        self.publish("wiki:latest", "one")
        migrate = self.service("wiki", restart="no", command=["/busybox", "echo", "migrated"])
        web = self.service("wiki", depends_on={"migrate": {"condition": "service_completed_successfully"}})
        project = self.project("wiki", {"web": web, "migrate": migrate})
        # The record of this pull must not bring the old image back.
        project("pull")
        project("up", "-d")
        first = runs("wiki", "migrate", "migrated")
        self.assertIn("wiki is up to date", laptop("updates", "apply", "wiki"))

        self.publish("wiki:latest", "foreign", architectures=("s390x",))
        self.assertIn("Nothing was updated", laptop("updates", "apply", "wiki", code=1))
        self.publish("wiki:latest", "two")
        elsewhere = ["env", "SKEIN_CONFIG=/dev/null", f"SKEIN_DATA={RUN}/none", f"KUBECONFIG={RUN}/kubeconfig"]
        code, said = at_terminal("n", [*elsewhere, AGENT, "updates", "apply", "wiki"])
        self.assertEqual((code, "Turn them on? [Y/n]" in said, "Up to date" in said), (0, True, True), said)
        self.assertNotIn("skein.dev/rollback", get("deploy/web", "-n", "wiki")["metadata"]["annotations"])
        updated = runs("wiki", "web", "two")
        again = runs("wiki", "migrate", "migrated")
        self.assertNotEqual(uid(again), uid(first))
        image_ids = {pod["status"]["containerStatuses"][0]["imageID"] for pod in (updated, again)}
        self.assertEqual(len(image_ids), 1)

        self.assertIn("nothing to change", project("up", "-d"))
        project("down")
        project("up", "-d")
        runs("wiki", "web", "two")

    def test_a_failed_update_is_rolled_back_with_its_data(self):
        self.publish("shop:1", f"one {DATA}")
        settings = {"volumes": {"data": {}}, "x-skein": {"rollback-watch": "8s"}}
        project = self.project("shop", {"web": self.service("shop:1", volumes=["data:/data"])}, **settings)
        project("up", "-d")
        runs("shop", "web", "one")
        self.publish("shop:1", "two >/data/migrated", crashes=True)
        self.assertIn("the update of web was rolled back", laptop("updates", "apply", "shop", "--rollback", code=1))
        old = runs("shop", "web", "one")
        laptop("updates", "check", "shop")
        self.assertEqual(states("shop"), {"web": "RolledBack"})
        project("up", "-d")
        self.assertEqual(uid(runs("shop", "web", "one")), uid(old))

        self.publish("shop:1", f"three {DATA}")
        self.assertIn("it is rolled back with its volumes", laptop("updates", "apply", "shop"))
        runs("shop", "web", "three")

    def test_an_adopted_app_is_updated_in_three_clicks(self):
        for name in ("photos", "db"):
            self.publish(f"{name}:1", "one")
        project = self.project("photos", {"web": self.service("photos:1", volumes=["./data:/data"]), "db": self.service("db:1")})
        sh("env", "-C", project.dir, f"DOCKER_HOST=unix://{RUN}/n1/docker.sock", place(LISTED) / "env/bin/docker-compose", "up", "-d")
        project("up", "-d", "--adopt", timeout=300)
        database = runs("photos", "db", "one")
        self.publish("photos:1", "two")
        with Browser(function("ns", "n1")) as browser:
            browser.open(on("n1", "agent", "ui", f"--kubeconfig={RUN}/kubeconfig").strip())
            browser.click("nav a", "Updates")
            browser.wait("Not checked")
            browser.click("button", "Check now")
            browser.wait("Found newer images for", "#toasts", WAIT)
            browser.wait("Available", "tr[data-key*='photos/web']")
            browser.wait("Up to date", "tr[data-key*='photos/db']")
            self.assertNotIn("kubectl", browser.text())
            look(browser, "updates")
            browser.resize(390, 844)
            look(browser, "updates-phone")

            browser.click("nav a", "Apps")
            browser.click(".apps a", "photos")
            browser.click("form[data-key=update-app] button")
            browser.wait("Turn on rollbacks", "#confirm[open]", WAIT)
            self.assertIn("./data", browser.text("#confirm-text"))
            look(browser, "update-dialog")
            browser.click("#confirm-yes")
            browser.wait("photos is being updated", "#toasts", WAIT)
            self.assertEqual(browser.errors(), [])
        runs("photos", "web", "two")
        self.assertEqual(uid(runs("photos", "db", "one")), uid(database))
        self.assertEqual(get("deploy/db", "-n", "photos")["metadata"]["annotations"]["skein.dev/rollback"], "true")
        pushed = laptop("image", "ls")
        self.assertEqual([f"/{name}:1" in pushed for name in ("photos", "db")], [False, True], pushed)
        self.assertIn("nothing to change", project("up", "-d"))

    def test_git_is_told_what_to_commit(self):
        def file(image):
            settings = {"rollback": "spec", "rollback-watch": "2s"}
            return {"blog/compose.yaml": json.dumps({"services": {"web": self.service(image)}, "x-skein": settings})}

        self.publish("blog:1", "one")
        self.addCleanup(kubectl, "delete", "namespace", "blog", "--wait=false", "--ignore-not-found")
        repository = self.repository("blog")
        commit = repository.commit(file("blog:1"))
        self.add(repository)
        self.wait_for("blog", commit=commit)
        image = f"blog:1@{self.publish('blog:1', 'two')}"
        self.assertIn(f"commit `image: {self.front.address}/{image}`", laptop("updates", "apply", "blog", code=1))
        runs("blog", "web", "one")
        self.assertFalse(self.app("blog").get("drift"))
        with Browser(function("ns", "n1")) as browser:
            browser.open(on("n1", "agent", "ui", f"--kubeconfig={RUN}/kubeconfig").strip())
            browser.click("nav a", "Updates")
            browser.wait(f"image: {self.front.address}/{image}", "tr[data-key*='blog/web'] .command")
            look(browser, "updates-git")
        self.wait_for("blog", commit=repository.commit(file(image)))
        runs("blog", "web", "two")
        self.assertIn("blog is up to date", laptop("updates", "apply", "blog"))
        self.assertIn(self.publish("blog:1", "three"), laptop("updates", "apply", "blog", code=1))


if __name__ == "__main__":
    unittest.main()
