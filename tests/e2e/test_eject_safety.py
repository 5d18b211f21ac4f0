"""Moves between Docker and one node that would put older data, or an older image, in the place of newer."""

import json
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
from test_eject import BASE, in_cluster, in_docker, plain, volume_dir  # noqa: E402
from testnet import boot, docker, kubectl, started  # noqa: E402

FOLDER = BASE + "  app: {<<: *idle, volumes: ['./files:/files'], x-skein: {volumes: {/files: {}}}}"


def setUpModule():
    install(conda, LISTED)
    boot("--nodes", "1", "--bare")
    web_image()


def build(name, version):
    docker("build", "-q", "-t", name, "-", stdin=f"FROM web:1\nENV VERSION={version}\n")


def pending_claim(namespace, name, **metadata):
    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": "none", "resources": {"requests": {"storage": "1Mi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, **metadata}, "spec": spec}
    kubectl("create", "-n", namespace, "-f", "-", stdin=json.dumps(claim))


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

    def test_what_docker_has_deleted_or_renamed_since_does_not_return(self):
        project = Project("deleted", BASE + "  app: {<<: *idle, volumes: ['data:/data']}\nvolumes: {data: {}}")
        plain(project, "up", "-d")
        in_docker(project, "cd /data; mkdir sub; touch kept sub/doomed")
        project("up", "-d", "--adopt", timeout=400)
        in_cluster(project, "touch /data/added")
        project("down")
        self.assertNotIn("does not have", project("--dry-run", "eject"))
        time.sleep(1)
        data = volume_dir("deleted_data")
        (data / "sub/doomed").rename(data.parent / "doomed")
        self.assertIn('_data/sub" is newer than', project.refused("eject", "--yes"))
        # The refusal's advice has to work, although it changes the directory again.
        for entry in list(data.iterdir()):
            entry.rename(data.parent / entry.name)
        project("eject", "--yes", timeout=300)
        self.assertEqual(sorted(it.name for it in data.rglob("*")), ["added", "doomed", "kept", "sub"])

    def test_a_volume_whose_data_is_on_its_way_is_not_left_out(self):
        project = Project("waits", BASE + "  app: {<<: *idle, volumes: ['data:/data']}\nvolumes: {data: {}}")
        project("up", "-d", "--wait", timeout=300)
        pending_claim("waits", "spare")
        self.assertIn('"spare" has never had data', project("--dry-run", "eject"))
        kubectl("annotate", "-n", "waits", "pvc", "spare", "skein.dev/import=directory")
        self.assertIn('"spare" is still waiting for its data', project.refused("eject", "--yes"))
        kubectl("delete", "-n", "waits", "pvc", "spare")

        pending_claim("kube-system", "staged", labels={"skein.dev/restoring": "waits"})
        self.assertIn("a restore of the project is running", project.refused("eject", "--yes"))
        kubectl("delete", "pvc", "-n", "kube-system", "-l", "skein.dev/restoring=waits")
        project("stop")
        self.assertIn("gives up the services' logs", project("--dry-run", "eject"))
        kubectl("delete", "-n", "waits", "pvc", "data")
        self.assertIn('"data", which has been deleted', project.refused("eject", "--yes"))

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
        self.assertRegex(project("--dry-run", "eject"), "cluster does not have.*inner/note.*The way back: copy it by hand")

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

    def test_adopting_after_down_keeps_an_update_unless_docker_has_run_since(self):
        build("migrated:1", "one")
        build("migrated:2", "two")
        project = Project("migrated", BASE + "  app: {<<: *idle, image: 'migrated:1', volumes: ['./files:/files']}")
        plain(project, "up", "-d")
        project("up", "-d", "--adopt", timeout=400)
        project.edit("migrated:1", "migrated:2")
        project("up", "-d", "--wait", timeout=300)
        project("down")
        project("up", "-d", "--adopt", timeout=400)
        self.assertEqual(in_cluster(project, "echo $VERSION"), "two")
        project("down")
        plain(project, "start")
        plain(project, "stop")
        project("up", "-d", "--adopt", timeout=400)
        self.assertEqual(in_cluster(project, "echo $VERSION"), "one")

    def test_the_dry_run_of_an_adoption_shows_dockers_side(self):
        files = {"conf/old.conf": "# resolver 127.0.0.11;\nallow 127.0.0.111;", "conf/sites/app.conf": "resolver 127.0.0.11 valid=5s;"}
        text = BASE + "  app: {<<: *idle, volumes: ['data:/data', './conf:/conf']}\nvolumes: {data: {}}"
        project = Project("shown", text, files=files)
        plain(project, "up", "-d")
        told = project("--dry-run", "up", "-d", "--adopt")
        for line in ("image web:1 pushed", "container shown-app-1 stopped", "volume shown_data copied into claim data",
                     "Docker kept from starting project shown", "sites/app.conf\" names Docker's DNS server"):
            self.assertIn(line, told)
        self.assertEqual(in_docker(project, "echo runs"), "runs")
        self.assertNotIn("shown", kubectl("get", "namespaces"))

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
