"""A stale folder never passes for the data: `protect`, `restart`, and `up` from the command, the browser and git."""

import json
import os
import re
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import editor_lab as editor
from browser import Browser
from commands import eventually, sh
from compose_lab import Project, postgres_image
from git_lab import GitLab
from testnet import AGENT, RUN, function, get, kubectl

LEFT = "This gives up the use of existing data"
STALE = "This gives up the use of the app's newer data"
IDLE = {"image": "web:1", "entrypoint": "sleep 9000", "stop_signal": "SIGKILL"}


def file(top=None, **services):
    """Returns a Compose file. A service is its list of mounts, or its keys."""
    specs = {name: IDLE | (spec if isinstance(spec, dict) else {"volumes": spec}) for name, spec in services.items()}
    return json.dumps({"services": specs} | (top or {}), indent=1)


def shell(project, script, service="app"):
    return eventually(f"a shell in {service}", lambda: [project("exec", "-T", service, "sh", "-ec", script).strip()], 90)[0]


def protect(project, *args):
    command = [*project.command()[:-1], "protect", "--wait-timeout", "200", *(args or ["--yes"])]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, input="", timeout=400, check=False)
    assert done.returncode == 0, done.stdout
    return done.stdout


def claims(namespace):
    return [it["metadata"]["name"] for it in get("pvc", "-n", namespace)["items"]]


def tree(folder):
    return {str(it.relative_to(folder)): it.is_file() and it.read_bytes() for it in folder.rglob("*")}


class Stale(GitLab):
    nodes = 2

    def project(self, name, text, **options):
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false", "--ignore-not-found")
        return Project(name, text, **options)

    def protected(self, name, text, **files):
        """Returns a project whose ./data is stale: it lacks the file `new`."""
        app = self.project(name, text, files={"data/old": "old"} | files)
        app("up", "-d")
        protect(app)
        shell(app, "printf new >/data/new")
        return app

    def test_protect_converts_only_what_buys_a_failover(self):
        text = file(
            {"volumes": {"common": {}, "scratch": {"x-skein": {"copies": 0}}}},
            app=["./consume:/consume", "./export:/export", "common:/common"],
            worker=["./work:/work", "common:/common"],
            chosen={"volumes": ["./chosen:/d"], "x-skein": {"node": "n1"}},
            picky={"volumes": ["./picky:/d"], "deploy": {"placement": {"constraints": ["node.hostname != n2"]}}},
            cache=["./cache:/d", "scratch:/s"],
            db=["./db:/d"],
        )
        app = self.project("vain", text, files={"db/row": "one"})
        app("up", "-d")
        before = tree(app.dir)
        protect(app, "--dry-run")
        self.assertEqual(tree(app.dir), before)
        reasons = dict(re.findall(r"(\S+) stays a host path .*would buy no failover, since (.*)\.", protect(app)))
        self.assertCountEqual(reasons, ["./export", "./work", "./chosen", "./picky", "./cache"])
        self.assertEqual([reasons["./export"], reasons["./work"]], ["./consume keeps app on this node"] * 2)
        shell(app, "touch /export/dump")
        after = tree(app.dir)
        self.assertIn(b"agent compose up", after.pop("db.STALE.txt"))
        self.assertEqual(after, before | {"export/dump": b""})

    def test_every_up_that_leaves_the_live_data_says_so(self):
        text = file(app=["${DATA:-./data}:/data"], other=[])
        app = self.protected("photos", text)
        self.assertNotIn("gives up", app("up", "-d"))
        second = RUN / "second"
        shutil.rmtree(second, ignore_errors=True)
        shutil.copytree(app.dir / "data", second)
        for is_down in (False, True):
            app.write(".env", f"DATA={second}")
            for args in ((), ("app",), ("--no-deps", "app")):
                self.assertRegex(app("--dry-run", "up", *args), rf'{LEFT}.*stays in claim data-.*not been writing to "./data"', is_down)
            self.assertNotIn("gives up", app("--dry-run", "up", "other"))
            app.write(".env", "")
            for mounts in ([f"{second}:/data:ro"], []):
                app.write("compose.yaml", file(app=mounts, other=[]))
                self.assertIn(LEFT, app("--dry-run", "up"), (mounts, is_down))
            app.write("compose.yaml", text)
            self.assertNotIn("gives up", app("--dry-run", "up"))
            app("down")
        app.write(".env", f"DATA={second}")
        self.assertIn(LEFT, app("up", "-d", "app"))
        app.write(".env", "")
        self.assertRegex(app("up", "-d"), f"{LEFT}.*stays in \"{second}\"")
        self.assertEqual(shell(app, "cat /data/new"), "new", "the way back works")

    def test_a_mount_inside_the_live_data_or_a_renamed_service_says_so(self):
        app = self.protected("nested", file(app=["./data:/data"]))
        disk = RUN / "disk"
        disk.mkdir(exist_ok=True)
        app.write("compose.yaml", file(app=["./data:/data", f"{disk}:/data/library"]))
        self.assertRegex(app("--dry-run", "up"), f'{LEFT}.*at "/data/library".*stays in claim data-')
        app.write("compose.yaml", file(app=["./data:/data", f"{disk}:/database"]))
        self.assertNotIn("gives up", app("--dry-run", "up"))
        app.write("compose.yaml", file(photos=[f"{disk}:/data"]))
        self.assertRegex(app("--dry-run", "up"), f'{LEFT}.*service "photos".*stays in claim data-')

    def test_a_folder_becomes_stale_once_the_app_may_write(self):
        top = {"x-skein": {"volumes": {"./data": {}}}}
        app = self.project("later", file(top, app=["./data:/data:ro"]), files={"data/old": "old"})
        app("up", "-d")
        self.assertIn("Go on editing", (app.dir / "data.STALE.txt").read_text())
        app.write("compose.yaml", file(top, app=["./data:/data"]))
        app("up", "-d")
        self.assertIn(STALE, app("-p", "renamed", "--dry-run", "up"))

    def test_every_up_that_mounts_the_stale_copy_says_so(self):
        text = file(app=["./data:/data"])
        app = self.protected("album", text)
        note = app.dir / "data.STALE.txt"
        self.assertRegex(app("-p", "renamed", "--dry-run", "up"), f'{STALE}.*claim data-.* of project "album"')
        app.write("compose.yaml", file({"x-skein": {"volumes": {"./data": {}}}}, app=["./data:/data"]))
        self.assertRegex(app("-p", "renamed", "--dry-run", "up"), f"{STALE}.*starts with a copy of")
        (app.dir / "link").symlink_to("data")
        for mount in ("./link:/in", ".:/in:ro"):
            app.write("compose.yaml", file(app=["./data:/data"], backup=[mount]))
            self.assertIn(STALE, app("--dry-run", "up"), mount)
        app.write("compose.yaml", file(app=["./data:/data"], backup=["./data2:/in"]))
        self.assertNotIn("gives up", app("--dry-run", "up"))
        app.write("compose.yaml", text)
        app("down")
        kubectl("delete", "namespace", "album")
        self.assertTrue(note.exists())
        self.assertIn(STALE, app("up", "-d"))
        self.assertFalse(note.exists(), "the folder is the data again")
        self.assertNotIn("gives up", app("up", "-d"))

    def test_a_copy_by_up_is_no_loss_and_spares_a_file_of_the_notes_name(self):
        mounts = ["./data:/data", "./more:/more"]
        app = self.project("byhand", file(app=mounts), files={"data/a": "a", "more/b": "b", "more.STALE.txt": "mine"})
        app("up", "-d")
        app.write("compose.yaml", file({"x-skein": {"volumes": {"./data": {}, "./more": {}}}}, app=mounts))
        said = app("up", "-d")
        self.assertNotIn("gives up", said)
        self.assertIn("no longer uses ./more, and no note", said)
        self.assertEqual((app.dir / "more.STALE.txt").read_text(), "mine")
        (app.dir / "data.STALE.txt").unlink()
        app("up", "-d")
        self.assertFalse((app.dir / "data.STALE.txt").exists())

    def test_a_renamed_volume_never_starts_empty_in_silence(self):
        def text(name):
            return file({"volumes": {name: {}, "own": {}}}, app=[f"{name}:/data"], other=["own:/data"])

        app = self.project("volumes", text("first"), node=None)
        app("up", "-d", "app")
        self.assertNotIn("gives up", app("up", "-d", "other"))
        shell(app, "printf kept >/data/row")
        app.write("compose.yaml", text("second"))
        self.assertIn(LEFT, app("--dry-run", "up", "app"))
        # This creates the new volume, which then no longer looks new.
        self.assertNotIn("gives up", app("up", "-d", "--no-recreate"))
        self.assertRegex(app("--dry-run", "up"), f"{LEFT}.*stays in claim first")
        app("down")
        self.assertRegex(app("--dry-run", "up"), f"{LEFT}.*stays in claim first")
        app.write("compose.yaml", text("first"))
        self.assertNotIn("gives up", app("up", "-d"))
        self.assertEqual(shell(app, "cat /data/row"), "kept")
        self.assertIn("namespace/volumes removed", app("-p", "volumes", "down", "-v"))

    def test_restart_sends_edited_files_and_applies_nothing_else(self):
        mounts = ["./data:/data", "./Caddyfile:/etc/caddy/Caddyfile"]
        text = file(app={"volumes": mounts, "environment": {"WORD": "${WORD}", "FIXED": "one"}}, other=["./own:/own"])
        app = self.protected("proxy", text, **{"Caddyfile": "one", ".env": "WORD=one", "own/a": "one"})
        self.assertIn("reload", (app.dir / "Caddyfile.STALE.txt").read_text())
        app.write("Caddyfile", "two")
        app.write("own/a", "two")
        app.write(".env", "WORD=two")
        app.write("compose.yaml", text.replace('"one"', '"two"').replace('"./data:/data"', '"./data:/data", "./extra:/extra"'))
        before = claims("proxy")
        self.assertIn("./Caddyfile sent", app("restart", "app"))
        self.assertEqual(shell(app, "echo $(cat /etc/caddy/Caddyfile) $WORD $FIXED $(cat /data/new); ! test -e /extra"), "two one one new")
        self.assertEqual([claims("proxy"), shell(app, "cat /own/a", "other")], [before, "one"])
        app.write("compose.yaml", text)
        app.write(".env", "WORD=one")
        said = app("up", "-d")
        self.assertEqual(re.findall(r"\S+ (?:sent|restarted|recreated)", said), ["./own/a sent", "deployment/other restarted"])

        stranger = Project("stranger", file(app=mounts), files={"Caddyfile": "foreign", "data/foreign": ""})
        self.assertIn("no file of this folder is sent", stranger("-p", "proxy", "restart", "app"))
        self.assertEqual(shell(app, "cat /etc/caddy/Caddyfile; ! test -e /data/foreign"), "two")
        for word, commands in (("three", ["-p proxy restart app"]), ("four", ["stop app", "start app"]), ("five", ["up -d"])):
            app.write("Caddyfile", word)
            for command in commands:
                app(*command.split())
            self.assertEqual(shell(app, "cat /etc/caddy/Caddyfile"), word)

    def test_restart_sends_small_files_secrets_and_configs(self):
        top = {"secrets": {"key": {"file": "./key"}},
               "configs": {"moved": {"file": "./dev/moved"}, "inline": {"content": "inline1"}}}
        text = file(top, app={"volumes": ["./site.conf:/site.conf:ro", "./dir:/dir:ro"], "secrets": ["key"], "configs": ["moved", "inline"]})
        files = {"site.conf": "1", "dir/a": "1", "key": "1", "dev/moved": "dev", "prod/moved": "prod"}
        app = self.project("small", text, node=None, files=files)
        read = "cat /site.conf /dir/* /run/secrets/key /moved /inline"
        app("up", "-d")
        self.assertNotRegex(app("restart"), "sent|warning")
        for name in ("site.conf", "dir/a", "dir/b", "key"):
            app.write(name, "2")
        app.write("compose.yaml", text.replace("./dev/", "./prod/").replace("inline1", "inline2"))
        said = app("restart")
        self.assertIn("files were added to ./dir", said)
        self.assertIn("only `up` sends ./prod/moved", said)
        self.assertEqual(shell(app, read), "222devinline1")
        # The templates are then those that run, although the files are not.
        (app.dir / "dir/b").unlink()
        for name, content in (files | {"compose.yaml": text}).items():
            app.write(name, content)
        self.assertIn("deployment/app restarted", app("up", "-d"))
        self.assertEqual(shell(app, read), "111devinline1")
        self.assertIn("nothing to change", app("up", "-d"))
        app.write("key", "from an older checkout")
        os.utime(app.dir / "key", (0, 0))
        self.assertIn("only `up` sends ./key, since it is older", app("restart"))
        self.assertEqual(shell(app, read), "111devinline1")

    def test_nothing_advises_sending_a_file_of_a_database(self):
        postgres_image()
        text = file(db={"image": "postgres:1", "entrypoint": "/bin/start", "stop_signal": "SIGINT", "volumes": ["./postgres:/data"]},
                    app=["./data:/data"])
        app = self.project("base", text, files={"postgres/README": "", "data/appendonly.aof": "*1\r\n"})
        (app.dir / "postgres").chmod(0o777)
        app("up", "-d")
        shell(app, "psql -h 127.0.0.1 -c 'create table if not exists t (a int)'", "db")
        protect(app)
        shell(app, "psql -c 'insert into t values (1)'", "db")
        with open(app.dir / "postgres/pg/postgresql.conf", "a") as settings:
            settings.write("work_mem = 5MB\n")
        self.assertIn("postgresql.conf sent", app("restart", "db"))
        self.assertEqual(shell(app, "psql -Atc 'show work_mem'", "db"), "5MB")

        docker = ("docker", "-H", f"unix://{RUN}/n1/docker.sock")
        script = "pg() { postgres --single postgres; }; echo 'insert into t values (2), (3)' | pg; echo 7 >/data/pg/postmaster.opts"
        sh(*docker, "run", "--rm", "--network=none", "-v", f"{app.dir}/postgres:/data", "postgres:1", "sh", "-ec", script)
        app.write("data/appendonly.aof", "*2\r\n")
        for command in (("up", "-d"), ("restart",)):
            said = app(*command)
            self.assertNotRegex(said, r"(?m)--overwrite| sent$")
            self.assertRegex(said, r"(?s)\./data is not the app's data.*appendonly.aof")
            self.assertIn("./postgres is not the app's data", said)
        self.assertIn("would damage the running database", app.refused("up", "-d", "--overwrite", "./postgres/pg/global/pg_control"))
        kubectl("delete", "secrets", "-n", "base", *(f"{name}.sent" for name in claims("base")))
        self.assertNotIn("--overwrite", app("up", "-d"))
        self.assertEqual(shell(app, "psql -Atc 'select a from t'", "db"), "1")

    def test_a_commit_waits_before_it_leaves_the_data_or_mounts_the_stale_copy(self):
        def push(state, **services):
            text = file(**services)
            commit = repo.commit({"taken/compose.yaml": text})
            if not self.source:
                self.add(repo)
            return str(self.wait_for("taken", state, commit)["question"])

        app = self.protected("taken", file(app=["./data:/data"]))
        repo = self.repository("taken")
        push("Synced", app=["./data:/data"])
        original = {"volumes": [f"{app.dir}/data:/data"], "x-skein": {"node": "n1"}}
        self.assertRegex(push("Waiting", app=["/srv/skein-second:/data"]), f"{LEFT}.*not been writing to")
        self.assertIn("is only an old copy", push("Waiting", app=["./data:/data"], backup=original))
        app.write("data/old", "edited")
        self.assertIn("comes from git", app("restart"))
        self.assertEqual(shell(app, "cat /data/old /data/new"), "oldnew")

    def test_the_browser_asks_in_the_same_cases(self):
        function("install", "chromium chromedriver", "chromium", "chromium-driver", timeout=900)
        function("make_host", editor.LAPTOP)
        app = self.protected("gallery", file(app=["./data:/data"]))
        page = editor.EditorLab()
        page.browser = self.enterContext(Browser(function("ns", editor.LAPTOP)))
        page.origin = f"https://{function('address', 'n1')}:7843"
        page.browser.open(sh(AGENT, "ui", f"--kubeconfig={RUN / 'kubeconfig'}").strip())
        page.wait("Apps", "h1")
        page.new("viewer", file(app={"volumes": [f"{app.dir}/data:/data"], "x-skein": {"node": "n1"}}), expected=STALE)

        def text(name):
            return file({"volumes": {name: {}}}, app=[f"{name}:/data"])

        notes = self.project("notes", text("second"), node=None)
        notes("up", "-d")
        notes.write("compose.yaml", text("first"))
        notes("up", "-d")
        page.open("notes")
        page.review("stays in volume first", file=text("third"))
        page.open("notes")
        page.review("stays in volume first", file=text("second"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
