"""`agent compose eject` on three nodes, with real Docker Compose on the nodes' engines."""

import base64
import json
import os
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "lib"), str(TESTS / "clients")]
from apps_lab import laptop  # noqa: E402
from commands import eventually, said, sh  # noqa: E402
from compose_lab import Project, web_image, web_root  # noqa: E402
from git_lab import Repository, Server, web  # noqa: E402
from installed import conda, install, place  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from synchronous_lab import MISSING_DEVICES, pull_plug, repair  # noqa: E402
from testnet import AGENT, RUN, boot, docker, get, kubectl, on, on_said, ready_nodes, testnet  # noqa: E402

BASE = """
x-idle: &idle {image: 'web:1', entrypoint: sleep 9000, stop_signal: SIGKILL, restart: always}
services:
"""
SHOP = BASE + """
  app:
    <<: *idle
    image: volume:1
    volumes: [./folder:/folder, ./file.db:/file.db, "data:/data", /anonymous]
    x-skein: {volumes: {/file.db: {}}}
volumes: {data: {}}
"""
LOGS = "/folder/log /file.db /data/log /anonymous/log /own/log"
ODD_FILES = """cd /data; mkdir -p sub/empty; echo first >sub/note; ln sub/note twin; ln -s /nowhere link; mkfifo pipe
dd if=/dev/urandom of=sparse bs=1k count=700 seek=4000 2>/dev/null; touch "$(printf 'line\\nbreak')" "$(printf %0200d 1)"
chown -Rh 70:71 .; chmod 2750 . sub; chmod 640 twin; touch -d '2020-02-02 02:02' twin sub; rm /folder/doomed"""
LISTING = "find /data /folder -print0 | sort -z | xargs -0 stat -c '%N %F %u:%g %a %h %Y'; md5sum /data/sparse /data/twin"


def setUpModule():
    install(conda, LISTED)
    boot("--nodes", "3", "--bare")
    web_image()
    root = web_root("volume")
    Path(f"{root}.changes").write_text("VOLUME /own\n")
    testnet("image", "volume:1", root)


def plain(project, *args):
    """Runs Docker Compose on the project's node."""
    engine = f"DOCKER_HOST=unix://{RUN}/{project.node}/docker.sock"
    return sh("env", "-C", project.dir, engine, place(LISTED) / "env/bin/docker-compose", *args, stdin="")


def in_docker(project, script, service="app", index=1):
    return plain(project, "exec", "-T", f"--index={index}", service, "sh", "-ec", script).strip()


def in_cluster(project, script, service="app"):
    return eventually(f"a shell in {service}", lambda: [project("exec", "-T", service, "sh", "-ec", script).strip()], 180)[0]


def append(word):
    return f"for log in {LOGS}; do echo {word} >>$log; done; sync"


def running(project):
    """The UIDs and nodes of the pods that run."""
    pods = get("pods", "-n", project.name)["items"]
    return {it["metadata"]["uid"]: it["spec"]["nodeName"] for it in pods
            if it["status"]["phase"] == "Running" and "deletionTimestamp" not in it["metadata"]}


def agent(project, *args):
    code, text = said(*project.command()[:-1], *args, timeout=600, stdin="")
    assert code == 0, text
    return text


def staged(*directories):
    return [found for directory in directories for found in directory.glob(".skein-restore-*")]


def volume_dir(name, node="n1"):
    return Path(docker("volume", "inspect", "-f", "{{.Mountpoint}}", name, node=node).strip())


class Eject(unittest.TestCase):
    def project(self, name, text, **options):
        project = Project(name, text, **options)
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false", "--ignore-not-found")
        return project

    def refuses(self, project, *reasons):
        """Checks that `eject` fails for a reason, and that the very same pods still run."""
        before = running(project)
        done = project.run("eject", "--yes")
        self.assertEqual(done.returncode, 1, done.stderr)
        for reason in reasons:
            self.assertIn(reason, done.stderr)
        self.assertTrue(before)
        self.assertEqual(running(project), before)

    def interrupt(self, project, number, when):
        """Sends a signal to `eject` once `when` holds. Returns its exit code and what it said."""
        with subprocess.Popen(project.command("eject", "--yes"), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                eventually("the moment to interrupt", lambda: when() or process.poll() is not None, 180, 0.002, despite=(OSError,))
            finally:
                process.send_signal(number)
            text = process.communicate(timeout=120)[0]
        return process.returncode, text

    @unittest.skipIf(MISSING_DEVICES, f"needs {MISSING_DEVICES}")
    def test_adopt_protect_fail_over_write_eject_and_adopt_again(self):
        shop = self.project("shop", SHOP, files={"file.db": "", "folder/doomed": "deleted in the cluster"})
        plain(shop, "up", "-d")
        in_docker(shop, append("docker"))
        host_name = in_docker(shop, "hostname")
        shop("up", "-d", "--adopt", timeout=400)
        in_cluster(shop, append("adopted"))
        text = agent(shop, "protect", "--yes", "--wait-timeout", "300")
        self.assertEqual(len(list(shop.dir.glob("*.STALE.txt"))), 2, text)
        in_cluster(shop, append("protected"))

        [first] = running(shop).values()
        self.addCleanup(repair)
        shop.node = "n2" if first == "n1" else "n1"
        pull_plug(first)
        in_cluster(shop, append("failed-over") + "\n" + ODD_FILES)
        eventually("the node to be down", lambda: first not in ready_nodes(shop.node), 90)
        self.assertRegex(shop.refused("eject", "--yes"), f"node {first} is down, and .* copy of the volume")
        repair()
        shop.node = "n1"
        self.assertNotIn(first, eventually("one pod", lambda: len(found := running(shop)) == 1 and found, 120).values())
        listing = in_cluster(shop, LISTING)

        self.assertIn("--yes", shop.refused("eject"))
        self.assertRegex(shop("--dry-run", "eject"), "(?s)set its old data aside.*go to the trash.*after 7 days")
        text = shop("eject", "--yes", timeout=400)
        print(text)
        self.assertRegex(text.splitlines()[-2], r"go to the trash.*after 7 days \(\d{4}-")
        self.assertEqual(get("pods,pvc,deployments", "-n", "shop")["items"], [])
        plain(shop, "up", "-d")
        words = ["docker", "adopted", "protected", "failed-over"]
        self.assertEqual(in_docker(shop, f"cat {LOGS}").split(), words * 5)
        self.assertEqual(in_docker(shop, LISTING), listing)
        self.assertEqual(in_docker(shop, "hostname"), host_name)
        self.assertEqual(docker("inspect", "-f", "{{.HostConfig.RestartPolicy.Name}}", "shop-app-1").strip(), "always")
        self.assertEqual(list(shop.dir.glob("*.STALE.txt")), [])
        [folder] = shop.dir.glob("folder.replaced-*")
        self.assertEqual((folder / "log").read_text().split(), words[:2])
        [volume] = volume_dir("shop_data").parent.glob("_data.replaced-*")
        self.assertEqual((volume / "log").read_text().split(), words[:1])
        eventually("the kept copies", lambda: "./folder" in agent(shop, "volume", "ls", "--kept"), 60)
        self.assertIn("no data on this machine was changed", shop("eject", "--yes"))

        in_docker(shop, append("ejected"))
        text = shop("up", "-d", "--adopt", timeout=400)
        self.assertNotIn("deleted data", text)
        self.assertEqual(in_cluster(shop, f"cat {LOGS}").split(), [*words, "ejected"] * 5)

    def test_an_interrupted_eject_is_repeated(self):
        big = self.project("big", BASE + """
  app: {<<: *idle, volumes: ["early:/a", "idle:/c", "late:/b"], x-skein: {node: n2}}
volumes: {early: {}, idle: {}, late: {}}
""")
        plain(big, "up", "-d")
        in_docker(big, "echo old >/a/log")
        big("up", "-d", "--adopt", timeout=400)
        digest = in_cluster(big, "echo first >>/a/log; head -c 30000000 /dev/urandom >/b/file; md5sum /b/file")
        homes = [volume_dir(name).parent for name in ("big_early", "big_late")]

        def is_copying():
            return any(homes[1].glob(".skein-restore-*/draft/file"))

        code, text = self.interrupt(big, signal.SIGINT, is_copying)
        self.assertEqual((code, staged(*homes)), (1, []), text)
        self.assertIn("goes on in the cluster", text)
        in_cluster(big, "echo second >>/a/log")

        self.assertEqual(self.interrupt(big, signal.SIGKILL, is_copying)[0], -signal.SIGKILL)
        self.assertEqual((homes[0] / "_data/log").read_text(), "old\n")
        left = staged(*homes)
        self.assertIn("the services' logs", big("--dry-run", "eject"))
        self.assertEqual((staged(*homes), bool(left)), (left, True))
        with self.assertRaises(AssertionError, msg="the guard holds"):
            plain(big, "up", "-d")
        big("start")
        in_cluster(big, "echo third >>/a/log")

        # Docker has the data by now, and the cluster then gets newer.
        self.assertEqual(self.interrupt(big, signal.SIGKILL, (homes[1] / "_data/file").exists)[0], -signal.SIGKILL)
        big("start")
        in_cluster(big, "echo fourth >>/a/log")

        copy = homes[1] / "_data/file"
        times = copy.stat()
        with copy.open("r+b") as file:
            file.seek(20_000_000)
            file.write(b"only the contents differ")
        os.utime(copy, ns=(times.st_atime_ns, times.st_mtime_ns))
        # As after a prune. The old container cannot start without it.
        docker("network", "rm", "big_default")
        with subprocess.Popen(big.command("eject", "--yes"), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            seen = "".join(iter(lambda: "" if "removed" in (line := process.stderr.readline()) else line, ""))
            process.kill()
        self.assertIn("verified idle, which is here already", seen)
        big("eject", "--yes")
        self.assertEqual(staged(*homes), [])
        plain(big, "up", "-d")
        self.assertEqual(in_docker(big, "cat /a/log").split(), ["old", "first", "second", "third", "fourth"])
        self.assertEqual(in_docker(big, "md5sum /b/file"), digest)

    def test_a_project_that_docker_never_ran_gets_its_images_and_unnamed_volumes(self):
        docker("build", "-q", "-t", "own:1", "-", stdin="FROM volume:1\nENV VERSION=stale\n")
        docker("build", "-q", "-t", "own:1", "-", node="n2", stdin="FROM volume:1\nENV VERSION=ran\nVOLUME /slash/\n")
        born = self.project("born", BASE + """
  app: {<<: *idle, image: "own:1", volumes: [/anonymous, "outer:/outer", "former:/former"], x-skein: {node: n2}}
  pair: {<<: *idle, image: "volume:1", scale: 2, volumes: [/fleeting]}
volumes: {outer: {external: true}, former: {x-skein: {trash: "0"}}}
""")
        born("up", "-d", "--wait", timeout=300)
        in_cluster(born, "echo left >/former/log")
        born.edit(', "former:/former"', "")
        born("up", "-d", "--wait", "--yes", timeout=300)
        in_cluster(born, "echo a >/anonymous/log; echo b >/own/log; echo c >/outer/log; echo d >/slash/log")
        for index in ("1", "2"):
            born("exec", "-T", f"--index={index}", "pair", "sh", "-c", f"echo {index} >/own/log")
        born.edit("own:1", "own:2")
        self.refuses(born, "Docker would start own:2")
        born.edit("own:2", "own:1")
        born.edit('"outer:/outer"', "./outer:/outer")
        self.refuses(born, "which the files do not have")
        born.edit("./outer:/outer", '"outer:/outer"')
        self.refuses(born, 'add "/slash" to the service')
        born.edit("[/anonymous,", "[/slash, /anonymous,")
        self.assertIn("gives up the anonymous volumes pair:/fleeting", born("eject", "--yes", timeout=400))
        plain(born, "up", "-d")
        self.assertEqual(in_docker(born, "echo $VERSION; cat /anonymous/log /own/log /outer/log /slash/log").split(), ["ran", *"abcd"])
        self.assertEqual({in_docker(born, "cat /own/log", "pair", index) for index in (1, 2)}, {"1", "2"})
        self.assertEqual((volume_dir("born_former") / "log").read_text(), "left\n")
        self.assertNotIn("ejected", docker("images") + docker("ps", "-a"))
        eventually("the kept copy without a trash", lambda: "former" in agent(born, "volume", "ls", "--kept"), 60)

    def test_what_was_entered_in_the_browser_is_written_out(self):
        text = BASE + "  app: {<<: *idle, environment: {WORD: '${WORD}'}, volumes: ['data:/data']}\nvolumes: {data: {}}\n"
        edited = self.project("edited", text, files={".env": "WORD=old"})
        edited("up", "-d", "--wait")
        in_cluster(edited, "echo row >/data/log")
        # What the editor stores; test_ui_editor.py has the browser itself.
        word = 'hunter2 $HOME "x" \\n #y'
        files = {"files": [["compose.yaml", text.replace("{WORD:", "{NEW: entered, WORD:")]], "variables": {"WORD": word},
                 "obstacle": None, "origin": "Browser"}
        patch = {"data": {"files.json": base64.b64encode(json.dumps(files).encode()).decode()}}
        kubectl("patch", "secret", "-n", "edited", "files.compose.skein.dev", "-p", json.dumps(patch))
        self.assertIn("entered in the browser", edited("eject", "--yes", timeout=300))
        plain(edited, "up", "-d")
        self.assertEqual(in_docker(edited, 'printf "%s\\n" "$NEW" "$WORD"; cat /data/log').splitlines(), ["entered", word, "row"])
        self.assertEqual([it.read_text() for it in edited.dir.glob(".env.replaced-*")], ["WORD=old"])

    def test_bad_input_leaves_the_app_running(self):
        text = BASE + '  app: {<<: *idle, volumes: ["data:/data", "./disk/files:/files"], x-skein: {node: n3, volumes: {/files: {}}}}\n'
        bad = self.project("bad", text + "volumes: {data: {}}", files={"disk/keep": ""})
        disk = bad.dir / "disk"
        sh("mount", "-t", "tmpfs", "-o", "size=8m", "small", disk)
        self.addCleanup(sh, "umount", "--lazy", disk)
        bad.write("disk/files/note", "old")
        bad("up", "-d", "--wait", timeout=300)
        in_cluster(bad, "head -c 9000000 /dev/urandom >/files/big; echo new >/files/note")
        self.refuses(bad, "has no room", "disk/files")
        in_cluster(bad, "rm /files/big")

        docker("create", "--name", "stranger", "-v", "bad_data:/data", "web:1")
        self.refuses(bad, '"stranger" also uses the Docker volume "bad_data"')
        docker("rm", "stranger")
        docker("volume", "rm", "bad_data")
        docker("volume", "create", "--label", "com.docker.compose.project=another", "bad_data")
        self.refuses(bad, 'belongs to project "another"')
        docker("volume", "rm", "bad_data")
        docker("run", "-d", "--name", "stranger", "--network=none", "-v", f"{disk}/files:/files", "--entrypoint=sleep", "web:1", "9000")
        self.refuses(bad, '"stranger" also uses')
        docker("rm", "-f", "stranger")

        def check_untouched():
            self.assertEqual(sorted(it.name for it in disk.iterdir()), ["files", "files.STALE.txt"])
            self.assertEqual((disk / "files/note").read_text(), "old")
            self.assertNotIn("bad_data", docker("volume", "ls", "-q").split())

        bad.node = None
        self.refuses(bad, "on the machine of the cluster")
        bad.node = "n1"
        self.addCleanup(repair)
        before = running(bad)
        testnet("cut", "n3")
        eventually("n3 to be down", lambda: "n3" not in ready_nodes("n1"), 90)
        eventually("a refusal that names the node", lambda: "node n3 is down" in bad.refused("eject", "--yes"), 60)
        repair()
        self.assertEqual(running(bad), before)
        check_untouched()

        # A failure after the stop starts the services again.
        in_cluster(bad, "mknod /files/device b 0 1")
        self.assertRegex(bad.run("eject", "--yes", timeout=300).stderr, "(?s)goes on in the cluster.*is a device")
        self.assertEqual(in_cluster(bad, "rm /files/device; cat /files/note"), "new")
        check_untouched()

        # A folder that is a disk of its own cannot be renamed.
        sh("mount", "-t", "tmpfs", "-o", "size=64m", "larger", disk / "files")
        bad.write("disk/files/note", "old")
        bad("eject", "--yes", timeout=300)
        self.assertEqual([it.read_text() for it in sorted(disk.glob("files/**/note"))], ["old", "new\n"])

    def test_a_folder_on_another_machine_is_ejected_there(self):
        pinned = self.project("pinned", BASE + "  app: {<<: *idle, volumes: ['./here:/here']}", node="n2", files={"here/log": "row"})
        pinned("up", "-d", "--wait")
        pinned.node = "n1"
        self.refuses(pinned, "on node n2: run `eject` there")
        pinned.node = "n2"
        pinned("eject", "--yes")
        plain(pinned, "up", "-d")
        self.assertEqual(in_docker(pinned, "cat /here/log"), "row")
        self.assertEqual(sorted(it.name for it in pinned.dir.iterdir()), ["compose.yaml", "here"])

    def test_an_app_from_git_is_refused_until_its_source_is_removed(self):
        server = Server(Path(self.enterContext(tempfile.TemporaryDirectory())))
        self.addCleanup(server.stop)
        repository = Repository(server, "apps")
        repository.commit({"pulled/compose.yaml": web("one", volume=True)})
        self.addCleanup(laptop, "sync", "remove", "apps", code=None)
        laptop("sync", "add", "apps", repository.url, *server.flags)
        pulled = self.project("pulled", web("one", volume=True))
        in_cluster(pulled, "echo row >/data/log", "web")
        self.refuses(pulled, "agent sync remove apps")
        laptop("sync", "remove", "apps")
        pulled("eject", "--yes", timeout=300)
        plain(pulled, "up", "-d")
        self.assertEqual(in_docker(pulled, "cat /data/log", "web"), "row")

    def test_zz_the_ways_out_name_it(self):
        """The last test, since a node leaves."""
        self.assertIn("agent compose eject", on("n1", AGENT, "uninstall", "--help"))
        self.assertIn("agent compose eject", on_said("n3", AGENT, "leave", "--yes", timeout=180)[1])


if __name__ == "__main__":
    unittest.main()
