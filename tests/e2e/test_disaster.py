"""WordPress with MariaDB on n1 and Gitea on a bind mount of n2 are backed up, drilled, lost with their machines, and restored."""

import hashlib
import json
import os
import shutil
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import real_apps
from backup_lab import Schedule, agent, lose_machines, start_restored
from commands import eventually, sh
from real_apps import BLOG_PORT, FORGE_PORT
from testnet import RUN, address, boot, identity, kubectl, pods

WORK = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
NODES = {"blog": "n1", "forge": "n2"}
POSTS = {"Monday": "It rained.", "Tuesday": "The cellar flooded."}
# It is small enough to be one blob of the repository.
UPLOAD = os.urandom(20_000).hex()
LOGIN = "ann:correct-horse"
CHECKS = {
    "blog": ("wordpress", "wget -qO- 'http://127.0.0.1/?rest_route=/wp/v2/posts' | grep -q 'The cellar flooded'"),
    "forge": ("gitea", "wget -qO- http://127.0.0.1:3000/ann/diary/raw/branch/main/Tuesday | grep -q 'The cellar flooded'"),
}
# The exit code of a drill with that verdict.
FAILED = 5
schedule = None


def setUpModule():
    global schedule
    boot("--nodes", "2", "--bare")
    blog, forge = real_apps.blog(NODES["blog"]), real_apps.forge(NODES["forge"])
    blog.edit("volumes: {html", f"x-skein: {{node: {blog.node}}}\nvolumes: {{html")
    for project in (blog, forge):
        project("up", "-d", "--wait", "--wait-timeout", "600", timeout=1200)
    write_posts(blog)
    push_repository(forge)
    schedule = Schedule("nightly", WORK)
    print(schedule.run(timeout=1200))


def curl(port, path, *flags):
    return sh("curl", "-sSf", "--noproxy", "*", "-m", "120", *flags, f"http://{address()}:{port}{path}")


def git(*args):
    return sh("env", "no_proxy=*", "git", "-c", "user.name=Ann", "-c", "user.email=ann@example.com", *args)


def remote():
    return f"http://{LOGIN}@{address()}:{FORGE_PORT}/ann/diary.git"


def write_posts(blog):
    form = "weblog_title=Diary&user_name=ann&admin_password=horse&admin_password2=horse&pw_weak=1&admin_email=ann@example.com"
    assert "Success!" in curl(BLOG_PORT, "/wp-admin/install.php?step=2", "-d", form)
    for title, text in POSTS.items():
        real_apps.php(blog, f"wp_insert_post(['post_title' => '{title}', 'post_content' => '{text}', 'post_status' => 'publish']);")
    real_apps.php(blog, f"update_option('uploads_use_yearmonth_folders', 0); wp_upload_bits('upload.txt', null, '{UPLOAD}');")


def push_repository(forge):
    user, password = LOGIN.split(":")
    forge("exec", "-T", "gitea", "gitea", "-c", "/data/app.ini", "admin", "user", "create", "--username", user, "--password", password,
          "--email", "ann@example.com", "--must-change-password=false")
    curl(FORGE_PORT, "/api/v1/user/repos", "-u", LOGIN, "-H", "Content-Type: application/json", "-d", '{"name": "diary"}')
    git("init", "-b", "main", WORK / "diary")
    for title, text in POSTS.items():
        (WORK / "diary" / title).write_text(text)
        git("-C", WORK / "diary", "add", ".")
        git("-C", WORK / "diary", "commit", "-m", title)
    git("-C", WORK / "diary", "push", remote(), "main")


def drill(namespace, *flags, code=0):
    service, check = CHECKS[namespace]
    text = agent("backup", "drill", namespace, "--check", check, "--check-in", service, *flags, code=code, timeout=1200)
    print(text)
    return text


def damage(repository, content):
    """Changes a byte of the blob that holds a small file."""
    wanted = hashlib.sha256(content.encode()).hexdigest()
    packs = (pack for index in schedule.restic("list", "index").split() for pack in json.loads(schedule.restic("cat", "index", index))["packs"])
    found = [(pack["id"], blob["offset"]) for pack in packs for blob in pack["blobs"] if blob["id"] == wanted]
    for pack, offset in found:
        path = repository / "data" / pack[:2] / pack
        data = bytearray(path.read_bytes())
        data[offset + 100] ^= 1
        path.write_bytes(data)
    return found[0][0]


class Apps(unittest.TestCase):
    def assert_posts(self):
        posts = json.loads(eventually("WordPress", lambda: curl(BLOG_PORT, "/?rest_route=/wp/v2/posts"), 300))
        posts = {it["title"]["rendered"]: it for it in posts}
        for title, text in POSTS.items():
            self.assertIn(text, curl(BLOG_PORT, f"/?p={posts[title]['id']}", "-L"))
        self.assertTrue(curl(BLOG_PORT, "/wp-content/uploads/upload.txt") == UPLOAD)

    def assert_repository(self):
        eventually("Gitea", lambda: curl(FORGE_PORT, "/api/healthz"), 300)
        clone = self.enterContext(tempfile.TemporaryDirectory())
        git("clone", remote(), clone)
        self.assertEqual(git("-C", clone, "rev-parse", "HEAD"), git("-C", WORK / "diary", "rev-parse", "HEAD"))
        self.assertEqual({title: Path(clone, title).read_text() for title in POSTS}, POSTS)
        return clone


class Before(Apps):
    def setUp(self):
        def cluster():
            names = kubectl("get", "namespaces,pv", "-o", "name")
            return names, [identity(pods("", namespace)) for namespace in NODES], sorted(RUN.glob("n*/data/volumes/pvc-*"))

        # A drill leaves nothing behind, not in the trash either, and restarts no app.
        before = cluster()
        self.addCleanup(eventually, "the cluster to be as it was", lambda: self.assertEqual(cluster(), before) is None, 60)

    def test_1_the_generation_is_complete_and_restic_checks_it(self):
        self.assertEqual({name: {it["spec"]["nodeName"] for it in pods("", name).values()} for name in NODES}, {k: {v} for k, v in NODES.items()})
        self.assertRegex(schedule.ls(), r"(?m) complete$")
        schedule.restic("check", "--read-data")
        self.assert_posts()
        self.assert_repository()

    def test_2_the_drill_of_wordpress_passes(self):
        self.assertIn("checked", drill("blog"))
        self.assertRegex(schedule.ls(), "blog.*a restore last worked")

    def test_3_the_drill_of_gitea_passes(self):
        self.assertIn("checked", drill("forge"))
        self.assertRegex(schedule.ls(), "forge.*a restore last worked")

    def test_4_a_drill_fails_for_a_damaged_pack(self):
        copy = shutil.copytree(schedule.repository, WORK / "damaged")
        self.addCleanup(shutil.rmtree, copy)
        pack = damage(copy, UPLOAD)
        self.assertIn(pack[:8], drill("blog", "--repo", copy, "--password-file", schedule.password, code=FAILED))

    def test_5_a_drill_fails_for_data_that_was_left_out(self):
        annotate = "annotate", "-n", "forge", "deployment/gitea"
        self.addCleanup(schedule.run, timeout=1200)
        self.addCleanup(kubectl, *annotate, "skein.dev/backup-exclude-")
        kubectl(*annotate, f"skein.dev/backup-exclude={RUN}/projects/forge/data")
        schedule.run(timeout=1200)
        self.assertIn("projects/forge/data", drill("forge", code=FAILED))


class Loss(Apps):
    """This class comes last, since it ends the old cluster."""

    @classmethod
    def setUpClass(cls):
        lose_machines(*NODES.values())
        for directory in ("projects", "images"):
            shutil.rmtree(RUN / directory)
        print(agent("restore", *schedule.source, "--node-name", "n1", "--docker", RUN / "n1/docker.sock", timeout=1200))
        start_restored()

    def test_the_posts_are_back(self):
        self.assert_posts()

    def test_the_repository_is_back_and_takes_a_push(self):
        clone = self.assert_repository()
        git("-C", clone, "commit", "--allow-empty", "-m", "Wednesday")
        git("-C", clone, "push")


if __name__ == "__main__":
    unittest.main(verbosity=2)
