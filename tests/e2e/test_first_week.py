"""A first week with real apps and without kubectl: deploy, protect, pull a plug, ship a bad update, delete, restore.

Gitea on a bind mount goes through it by command line, and WordPress with MariaDB in Chromium. The UI does not deploy or delete.
"""

import json
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import real_apps
from apps_lab import QUESTIONS, answer, laptop, read, summary
from backup_lab import Schedule
from browser import Browser
from commands import check_bound, eventually
from synchronous_lab import pull_plug, repair
from testnet import NODES, RUN, boot, function

WORK = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
BROWSER_HOST = "n5"
MAX_OUTAGE_SECONDS = 30


def setUpModule():
    boot("--bare")
    lan = function("address", "n1").rpartition(".")[0]
    laptop("settings", "set", "lan-addresses", f"{lan}.200-{lan}.210")
    Schedule("nightly", WORK)


class Week:
    """The days. Every note that the app has acknowledged must be there after each."""

    def url(self):
        return summary(self.name)["urls"][0]["url"]

    def other_node(self):
        return min(set(NODES) - set(summary(self.name)["nodes"]))

    def add(self, note):
        self.write(note)
        self.notes.add(note)

    def check(self, url=None):
        try:
            self.assertEqual(eventually("the app's notes", lambda: self.read(url or self.url()), 180, every=0.5), self.notes)
        except AssertionError:
            print(laptop("why", self.name, code=None))
            raise

    def up(self, *flags):
        return self.project("up", "-d", "--wait", "--wait-timeout", "600", *flags, timeout=1200)

    def test_1_deploy(self):
        self.assertIn("http://", self.up().splitlines()[-1])
        self.install()
        self.add("monday")
        self.assertEqual([summary(self.name)["safety"][it]["yes"] for it in QUESTIONS], [False] * 3)

    def test_2_protect(self):
        on_node = self.url()
        self.protect()
        self.assertEqual(answer(self.name, "survives", seconds=400)["lossSeconds"], 0)
        self.up()
        answer(self.name, "survives")
        self.assertFalse(summary(self.name)["urls"][0]["isOfNode"])
        self.check(on_node)
        self.check()

    def test_3_pull_a_plug(self):
        url, node = self.url(), summary(self.name)["volumes"][0]["node"]
        self.add("wednesday")
        self.addCleanup(repair)
        pulled = time.monotonic()
        pull_plug(node)
        self.check(url)
        took = time.monotonic() - pulled
        print(f"{self.name} served again {took:.1f} s after the plug of {node}")
        check_bound(self, "the outage", took, MAX_OUTAGE_SECONDS)

    def test_4_ship_a_bad_update(self):
        answer(self.name, "survives", seconds=300)
        self.project.edit("services:", "x-skein: {rollback: true, rollback-watch: 30s}\nservices:")
        self.up()
        answer(self.name, "undoable")
        self.add("thursday")
        self.project.edit('CMD ["sh", "/start"]', f"CMD {json.dumps(['sh', '-c', self.migration + '; echo migrated=$?; exit 1'])}", self.dockerfile)
        done = self.project.run("up", "-d", "--build", "--wait", timeout=1200)
        self.assertEqual((done.returncode, "migrated=0" in done.stderr), (1, True), done.stderr)
        self.check()
        self.assertNotIn("still names the failed image", done.stderr)

    def test_5_move(self):
        answer(self.name, "survives", seconds=300)
        self.add("friday")
        target = self.other_node()
        self.move(target)
        eventually("the move", lambda: summary(self.name)["nodes"] == [target], 400, every=1)
        self.check()

    def test_6_delete_and_restore(self):
        before = summary(self.name)["safety"]["backedUp"].get("lastBackup")
        self.back_up()
        eventually("the backup", lambda: answer(self.name, "backedUp")["lastBackup"] != before, 900)
        self.write("sunday")
        self.project("down", "-v", timeout=300)
        self.restore()
        self.check()
        answer(self.name, "survives", seconds=400)


class CommandLine(Week, unittest.TestCase):
    name, dockerfile, migration = "forge", "images/gitea/Dockerfile", "rm /data/data/gitea.db"

    @classmethod
    def setUpClass(cls):
        cls.project, cls.notes = real_apps.forge("n2"), set()
        cls.addClassCleanup(cls.project.run, "stop")

    def install(self):
        self.project("exec", "-T", "gitea", "gitea", "-c", "/data/app.ini", "admin", "user", "create", "--username", "ann", "--password",
                     "correct-horse", "--email", "ann@example.com", "--must-change-password=false")

    def write(self, note):
        self.assertTrue(read(self.url() + "/api/v1/user/repos", "-u", "ann:correct-horse", "--json", json.dumps({"name": note}), seconds=60))

    def read(self, url):
        return {it["name"] for it in json.loads(read(url + "/api/v1/repos/search", seconds=5) or "{}").get("data", [])}

    def protect(self):
        subprocess.run([*self.project.command()[:-1], "protect", "--yes"], check=True, timeout=900)

    def move(self, node):
        print(laptop("move", self.name, "--to", node, "--yes"))

    def back_up(self):
        print(laptop("backup", "run", timeout=1200))

    def restore(self):
        print(laptop("restore", self.name, "--yes", timeout=1200))


class InChromium(Week, unittest.TestCase):
    name, dockerfile = "blog", "images/wordpress/Dockerfile"
    migration = """php -r 'require "/var/www/html/wp-load.php"; exit((int) ($wpdb->query("rename table wp_posts to gone") === false));'"""

    @classmethod
    def setUpClass(cls):
        cls.project, cls.notes = real_apps.blog("n3"), {"hello-world"}
        function("install", "chromium chromedriver", "chromium", "chromium-driver", timeout=900)
        function("make_host", BROWSER_HOST)
        cls.browser = cls.enterClassContext(Browser(function("ns", BROWSER_HOST)))

    def install(self):
        form = "weblog_title=Diary&user_name=ann&admin_password=horse&admin_password2=horse&pw_weak=1&admin_email=ann@example.com"
        self.assertIn("Success!", read(self.url() + "/wp-admin/install.php?step=2", "-d", form, seconds=120))

    def write(self, note):
        real_apps.php(self.project, f"wp_insert_post(['post_title' => '{note}', 'post_content' => 'a', 'post_status' => 'publish']);")

    def read(self, url):
        return {it["slug"] for it in json.loads(read(url + "/?rest_route=/wp/v2/posts", seconds=10) or "[]")}

    def open(self, page):
        """Logs in again, since a session ends with its node."""
        self.browser.open(next(it for it in laptop("ui").split() if it.startswith("https://")))
        self.browser.wait("Apps", "h1")
        if page == self.name:
            self.browser.click("main th a", page)
        else:
            self.browser.menu(page)
        self.browser.wait(page, "h1")

    def press(self, button, plan, result):
        self.browser.click("main button", button)
        self.browser.wait(plan, "#confirm[open]", 120)
        print(self.browser.text("#confirm-text"))
        self.browser.click("#confirm-yes")
        self.browser.wait(result, "#toasts", 360)

    def protect(self):
        self.open(self.name)
        self.browser.wait("has no replica", ".answers")
        self.press("Protect", "synchronous", "under way")
        self.browser.wait("loses no synced write", ".answers", 400)
        self.browser.wait(" Mi", "[aria-label=Volumes]", 60)

    def move(self, node):
        self.open(self.name)
        self.browser.run("document.querySelector('main select').value = arguments[0]", node)
        self.press("Move", node, "under way")

    def back_up(self):
        self.open(self.name)
        self.press("Back up", "Backs up all apps", "is starting")

    def restore(self):
        self.open("Trash")
        self.browser.wait("blog/db", "main", 90)
        self.open("Backups")
        self.browser.fill("input[name=ns]", self.name)
        self.press("Restore", "Goes back to", "is restored")

    def test_7_undelete(self):
        self.add("deleted")
        volume = next(it["name"] for it in json.loads(laptop("volume", "ls", "-n", self.name, "-o", "json"))
                      if (it["claim"], it["state"]) == ("db", "live"))
        self.project("down", "-v", timeout=300)
        self.open("Trash")
        self.browser.wait(f"{volume}.", "main", 90)
        for button, result in (("Undelete", "is back"), ("Erase", "is erased")):
            # What is left to erase is the replica.
            row = f"tr[data-key*='{volume}.']" + (":has([data-label=Status] small)" if button == "Erase" else "")
            self.browser.click(f"{row} button", button)
            self.browser.click("#confirm-yes")
            self.browser.wait(result, "#toasts", 120)
        # `up` deploys the last build, which is still the bad one.
        self.project.edit("CMD [", 'CMD ["sh", "/start"]\n# [', self.dockerfile)
        self.up("--build")
        self.check()

    def test_8_add_a_node(self):
        self.open("Machines")
        self.browser.click("main a", "Add a machine")
        self.browser.click("main button", "Create the command")
        self.browser.wait("agent install SK", "output")
        function("make_host", "n4")
        (RUN / "n4/token").write_text(self.browser.text("output").split()[-1])
        function("start_agent", "n4")
        self.open("Machines")
        self.browser.wait("n4", "main", 60)


if __name__ == "__main__":
    unittest.main(verbosity=2)
