"""Moves between Docker and one node that would put older data, or an older image, in the place of newer."""

import subprocess
import sys
import time
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "lib"), str(TESTS / "clients")]
from commands import sh  # noqa: E402
from compose_lab import Project, web_image, web_root  # noqa: E402
from installed import conda, install  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from test_eject import BASE, in_cluster, in_docker, plain  # noqa: E402
from testnet import boot, docker, started  # noqa: E402

FOLDER = BASE + "  app: {<<: *idle, volumes: ['./files:/files'], x-skein: {volumes: {/files: {}}}}"


def setUpModule():
    install(conda, LISTED)
    boot("--nodes", "1", "--bare")
    web_image()


def build(name, version):
    docker("build", "-q", "-t", name, "-", stdin=f"FROM web:1\nENV VERSION={version}\n")


class Safety(unittest.TestCase):
    def test_what_docker_has_written_since_is_not_replaced(self):
        project = Project("since", BASE + "  app: {<<: *idle, volumes: ['data:/data']}\nvolumes: {data: {}}")
        plain(project, "up", "-d")
        in_docker(project, "echo docker >/data/log; mkdir /data/gone; touch /data/gone/file")
        project("up", "-d", "--adopt", timeout=400)
        in_cluster(project, "echo cluster >>/data/log; rm -r /data/gone")
        project("down")
        self.assertNotIn("does not have", project("--dry-run", "eject"))
        time.sleep(1)
        plain(project, "up", "-d")
        in_docker(project, "echo again >>/data/log")
        plain(project, "down")
        self.assertIn("is newer than the cluster's copy", project.refused("eject", "--yes"))
        plain(project, "up", "-d")
        self.assertEqual(in_docker(project, "cat /data/log").split(), ["docker", "again"])

    def test_down_and_up_say_which_side_has_the_newer_data(self):
        project = Project("sides", BASE + "  app: {<<: *idle, volumes: ['data:/data']}\nvolumes: {data: {}}")
        plain(project, "up", "-d")
        project("up", "-d", "--adopt", timeout=400)
        self.assertIn("For the present data, run `agent compose eject`", project("down"))
        self.assertNotIn("without what was written", project("--dry-run", "up", "-d"))
        plain(project, "up", "-d")
        in_docker(project, "echo docker >/data/log")
        plain(project, "stop")
        self.assertIn('Docker has run project "sides"', project("--dry-run", "up", "-d"))
        plain(project, "down")
        self.assertIn('Docker may have run project "sides"', project("up", "-d"))
        project("down", "-v", "--yes")
        project("up", "-d", "--adopt", timeout=400)
        self.assertEqual(in_cluster(project, "cat /data/log"), "docker")

    def test_a_volume_that_started_empty_does_not_replace_dockers_unannounced(self):
        project = Project("empty", BASE + "  app: {<<: *idle, volumes: ['data:/data']}\nvolumes: {data: {}}")
        plain(project, "up", "-d")
        in_docker(project, "echo docker >/data/log")
        plain(project, "down")
        project("up", "-d", "--wait", timeout=300)
        self.assertIn("the data in the Docker volume empty_data", project("--dry-run", "eject"))

    def test_a_renamed_service_is_no_second_writer(self):
        def named(service, ports):
            return BASE + f"  {service}: {{<<: *idle, ports: {ports}, volumes: ['data:/data']}}\nvolumes: {{data: {{}}}}"

        project = Project("renamed", named("app", "['8120:80']"))
        project("up", "-d", "--wait", timeout=300)
        project.write("compose.yaml", named("site", "['8120:80']"))
        self.assertIn('"site" would write to claim data beside "app"', project.refused("up", "-d"))
        project.write("compose.yaml", named("site", "[]"))
        self.assertIn('warning: service "site" would write', project("--dry-run", "up", "-d"))
        self.assertNotIn("would write", project("up", "-d", "--remove-orphans", timeout=300))

    def test_a_folder_that_is_more_than_an_old_copy(self):
        project = Project("folder", FOLDER, files={"files/inner/note": "old"})
        project("up", "-d", "--wait", timeout=300)
        files = project.dir / "files"
        self.assertNotIn("does not have", project("--dry-run", "eject"))
        time.sleep(1)
        project.write("files/inner/note", "unsent")
        self.assertRegex(project("--dry-run", "eject"), "cluster does not have.*inner/note")

        with self.subTest("a disk inside"):
            sh("mount", "-t", "tmpfs", "inner", files / "inner")
            try:
                self.assertIn("is mounted inside", project.run("--dry-run", "eject").stderr)
            finally:
                sh("umount", files / "inner")
        with self.subTest("a link to a missing disk"):
            files.rename(project.dir / "away")
            files.symlink_to(project.dir / "missing")
            try:
                self.assertIn("leads nowhere", project.run("--dry-run", "eject").stderr)
            finally:
                files.unlink()
                (project.dir / "away").rename(files)

        other = Project("sharer", BASE + f"  app: {{<<: *idle, volumes: ['{files}/inner:/inner']}}")
        other("up", "-d", "--wait", timeout=300)
        self.assertIn("of sharer uses", project.refused("eject", "--yes"))
        other("stop")
        project("eject", "--yes", timeout=300)
        self.assertEqual((files / "inner/note").read_text(), "old")

    def test_adopting_again_keeps_an_update(self):
        build("updated:1", "one")
        build("updated:2", "two")
        project = Project("updated", BASE + "  app: {<<: *idle, image: 'updated:1'}")
        plain(project, "up", "-d")
        project("up", "-d", "--adopt", timeout=400)
        project.edit("updated:1", "updated:2")
        project("up", "-d", "--wait", timeout=300)
        project("stop")
        project("up", "-d", "--adopt", timeout=400)
        self.assertEqual(in_cluster(project, "echo $VERSION"), "two")

        # The name comes to mean another image on Docker, which a project there uses.
        build("updated:2", "three")
        plain(Project("bystander", BASE + "  app: {<<: *idle, image: 'updated:2'}"), "up", "-d")
        self.assertIn('project "bystander" also uses updated:2', project("--dry-run", "eject"))

    def test_a_pull_updates_after_an_eject_and_another_adoption(self):
        root = web_root("served")
        registry = Path(__file__).with_name("registry.py")
        server = self.enterContext(started("n1", sys.executable, registry, root, "", "5055", stdout=subprocess.PIPE))
        self.addCleanup(server.kill)
        server.stdout.readline()
        project = Project("twice", BASE + "  app: {<<: *idle, image: '127.0.0.1:5055/twice:1'}")
        plain(project, "up", "-d")
        project("up", "-d", "--adopt", timeout=400)
        project("eject", "--yes", timeout=300)
        plain(project, "up", "-d")
        project("up", "-d", "--adopt", timeout=400)
        self.assertIn("follows its registry again", project("pull", timeout=300))

    def test_a_container_that_the_guard_could_not_rename_starts_again(self):
        project = Project("named", BASE + "  app: *idle")
        plain(project, "up", "-d")
        docker("create", "--name", "named-app-1-moved-to-skein", "web:1")
        project("up", "-d", "--adopt", timeout=400)
        project("eject", "--yes", timeout=300)
        plain(project, "up", "-d")
        self.assertEqual(in_docker(project, "echo runs"), "runs")


if __name__ == "__main__":
    unittest.main()
