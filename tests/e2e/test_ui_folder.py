"""Edits apps from `agent compose up` in headless Chromium: their variables, further files and folders, and the way back."""

import base64
import json
import sys
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "lib"), str(TESTS / "clients")]
from browser import ENTER  # noqa: E402
from commands import eventually, said, sh  # noqa: E402
from compose_lab import Project  # noqa: E402
from editor_lab import PASSWORD, SECONDS, EditorLab, names  # noqa: E402
from installed import conda, install, place  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from testnet import RUN, get, kubectl  # noqa: E402

FILES = "files.compose.skein.dev"
LOSS = "entered in the browser, which this folder lacks"
OVERRIDE = "file:compose.override.yaml"
APP = """
services:
  web:
    image: web:${TAG}
    entrypoint: sleep 9000
    stop_signal: SIGKILL
    restart: always
    env_file: [.env, web.env]
    environment: {WORD: one}
    volumes:
      - ${DATA}:/data
      - ./site.conf:/site.conf:ro
      - named:/named
      - /anonymous
volumes: {named: {}}
"""
FOLDER = {
    ".env": "# Settings\nTAG=1\nDATA=./data\nPASSWORD=hunter2-old # keep me\n",
    "web.env": "FROM_FILE=file\n",
    "compose.override.yaml": "services:\n  web:\n    environment: {MORE: base}\n",
    "site.conf": "conf\n",
    "data/log": "start\n",
}
SHOW = 'printf "%s\\n" "$WORD" "$MORE" "$FROM_FILE" "$PASSWORD"; cat /site.conf /data/log /named/log /anonymous/log'


def append(word):
    return f"for it in data named anonymous; do echo {word} >>/$it/log; done; sync"


def inside(project, script):
    return eventually("a shell", lambda: [project("exec", "-T", "web", "sh", "-ec", script).splitlines()], SECONDS)[0]


def plain(project, *args):
    """Runs Docker Compose on the project's node."""
    engine = f"DOCKER_HOST=unix://{RUN}/{project.node}/docker.sock"
    return sh("env", "-C", project.dir, engine, place(LISTED) / "env/bin/docker-compose", *args, stdin="")


def with_shell(project, variables, *args):
    return said("env", *variables, *project.command(*args), timeout=SECONDS, stdin="")


def remembered(app):
    return json.loads(base64.b64decode(get("secrets", FILES, "-n", app)["data"]["files.json"]))


def store(app, files):
    patch = {"data": {"files.json": base64.b64encode(json.dumps(files).encode()).decode()}}
    kubectl("patch", "secret", "-n", app, FILES, "-p", json.dumps(patch))


def volumes(app):
    return get("deployment", "web", "-n", app)["spec"]["template"]["spec"]["volumes"]


class Folder(EditorLab):
    nodes = 2

    def project(self, name, text=APP, files=FOLDER, **options):
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false", "--ignore-not-found")
        return Project(name, text, files=files, **options)

    def shows(self, project, expected, script=SHOW):
        eventually(f"the container shows {expected}", lambda: self.assertEqual(inside(project, script), expected) or True, SECONDS)

    def change(self, old, new, expected="Plan", **fields):
        """Opens the present file afresh, and reviews a change of it."""
        self.browser.run("document.querySelector('.w-draft button').click()")
        self.assertIn(old, self.value("file"))
        self.review(expected, file=self.value("file").replace(old, new), **fields)

    def test_an_adopted_and_protected_app_keeps_its_data_and_is_ejected_with_the_edit(self):
        install(conda, LISTED)
        app = self.project("photos")
        plain(app, "up", "-d")
        plain(app, "exec", "-T", "web", "sh", "-ec", append("docker"))
        app("up", "-d", "--adopt", timeout=400)
        host_name, before = inside(app, "hostname"), volumes("photos")
        self.open("photos")
        self.review("Nothing that runs changes")
        self.change("WORD: one", "WORD: two")
        self.deploy()
        self.shows(app, ["two", "base", "file", "hunter2-old", "conf", "start", *["docker"] * 3])
        self.assertEqual([inside(app, "hostname"), volumes("photos")], [host_name, before])

        app("save")
        code, text = said(*app.command()[:-1], "protect", "--yes", "--wait-timeout", "300", timeout=600, stdin="")
        self.assertEqual(code, 0, text)
        self.assertNotIn("hostPath", str(volumes("photos")))
        inside(app, append("protected"))
        before = volumes("photos")
        self.open("photos")
        self.review("Nothing that runs changes")
        self.review(variables=f"PASSWORD='{PASSWORD}'", **{OVERRIDE: self.value(OVERRIDE).replace("base", "edited")})
        self.deploy()
        expected = ["two", "edited", "file", PASSWORD, "conf", "start", *["docker", "protected"] * 3]
        self.shows(app, expected)
        self.assertEqual(volumes("photos"), before)

        code, text = with_shell(app, ["PASSWORD=other"], "eject", "--yes")
        self.assertEqual(code, 1, text)
        self.assertIn("the variable PASSWORD", text)
        app("eject", "--yes", timeout=400)
        plain(app, "up", "-d")
        self.addCleanup(plain, app, "down", "-v")
        self.assertEqual(plain(app, "exec", "-T", "web", "sh", "-ec", SHOW).splitlines(), expected)

    def test_up_names_an_edit_that_it_lacks_and_save_writes_it(self):
        app = self.project("notes", APP.replace("{WORD: one}", "{WORD: one, SHELLED: '${SHELLED}'}"), node="n2")
        (app.dir / "compose.yaml").write_bytes((app.dir / "compose.yaml").read_bytes().replace(b"\n", b"\r\n"))
        original = (app.dir / "compose.yaml").read_bytes()
        self.assertEqual(with_shell(app, ["SHELLED=kept", "CLOUD_TOKEN=unrelated"], "up", "-d")[0], 0)
        self.assertNotIn("unrelated", str(remembered("notes")))
        self.assertIn("no edit", app("save"))
        self.open("notes")
        self.assertEqual(self.browser.text(".w-stored code").split(), ["DATA", "PASSWORD", "SHELLED", "TAG"])
        self.review("compose.override.yaml, line 3", **{OVERRIDE: self.value(OVERRIDE).replace("{MORE: base}", "7")})
        self.change("WORD: one", "WORD: two", "Variables, line 2", variables="A=1\nB='open")
        self.change("WORD: one", "WORD: two", variables="PASSWORD=hunter2-new")
        self.deploy()
        self.shows(app, ["two kept hunter2-new", "start"], "echo $WORD $SHELLED $PASSWORD; cat /data/log")
        self.open("notes")
        self.wait("agent compose save")
        for width, height in ((390, 844), (1280, 900)):
            self.browser.resize(width, height)
            self.assertLessEqual(self.browser.run("return document.documentElement.scrollWidth - innerWidth"), 0)

        text = app("--dry-run", "up", "-d")
        self.assertIn(f"{LOSS}: compose.yaml, the variable PASSWORD", text)
        self.assertIn("agent compose save", text)
        app.edit("restart: always", "restart: unless-stopped")
        self.assertIn("has changes that the browser has not seen", app.refused("save"))
        self.assertEqual((app.dir / ".env").read_text(), FOLDER[".env"])
        (app.dir / "compose.yaml").write_bytes(original)
        app("save")
        self.assertEqual((app.dir / "compose.yaml").read_bytes(), original.replace(b"WORD: one", b"WORD: two"))
        self.assertEqual((app.dir / ".env").read_text(), FOLDER[".env"].replace("-old", "-new"))
        self.assertEqual([it.read_bytes() for it in app.dir.glob("compose.yaml.replaced-*")], [original])
        self.assertIn("nothing to change", with_shell(app, ["SHELLED=kept"], "--dry-run", "up", "-d")[1])
        app.edit("WORD: two", "WORD: three")
        self.assertNotIn(LOSS, app("--dry-run", "up", "-d"))
        (app.dir / "compose.yaml").write_bytes(original)
        self.assertIn(LOSS, app("up", "-d"))
        self.assertNotIn(LOSS, app("up", "-d"))

    def test_an_editor_gains_no_host_path_and_empties_none(self):
        app = self.project("guarded", files=FOLDER | {"private/key": "hunter2", "other.env": "A=hunter2"})
        app("up", "-d")
        kubectl("-n", "guarded", "create", "serviceaccount", "ann")
        kubectl("-n", "guarded", "create", "rolebinding", "ann", "--clusterrole=edit", "--serviceaccount=guarded:ann")
        self.browser.click("[data-logout]")
        self.browser.fill("#token", kubectl("-n", "guarded", "create", "token", "ann").strip() + ENTER)
        self.wait("Apps", "h1")
        self.open("guarded")
        self.review("Nothing that runs changes")
        for path in (".", "..", "../notes"):
            self.change("- /anonymous", f"- {path}:/x", "would show more of the machine")
        self.change("web.env", "other.env", "only the files that the last")
        self.change("restart: always", "x-skein: {node: n2}", "would lose its files")
        self.change("restart: always", "x-skein: {volumes: {/data: {}}}", "would lose its files")
        self.change("one", "one", "I accept", variables="DATA=./elsewhere")
        self.change("- /anonymous", "- /anonymous\n      - ./private:/x", "starts as an empty volume")
        self.deploy()
        self.shows(app, ["start"], "ls -A /x; cat /data/log")
        self.assertNotIn("private", str([it.get("hostPath") for it in volumes("guarded")]))

        # The record is the editor's to write, so `save` takes no path from it.
        files, outside = remembered("guarded"), app.dir.parent / "outside.yaml"
        files["files"].append([str(outside), "services: {}"])
        files["edit"]["files"].append(str(outside))
        store("guarded", files)
        self.assertIn("is not among this project's files", app.refused("save", "--force"))
        self.assertFalse(outside.exists())

    def test_files_from_a_laptop_stay_as_they_were_sent(self):
        text = APP.replace("[.env, web.env]", "web.env\n    secrets: [key]") + "secrets: {key: {file: key.txt}}\n"
        app = self.project("remote", text, FOLDER | {"key.txt": "hunter2-key\n"}, node=None)
        app("up", "-d")
        inside(app, append("live"))
        for unused in ("hunter2-old", "hunter2-key", base64.b64encode(b"hunter2-key\n").decode()):
            self.assertNotIn(unused, str(remembered("remote")))
        self.open("remote")
        self.review("Nothing that runs changes")
        self.change("./site.conf:/site.conf:ro", "./site.conf:/site.conf\n      - ./data:/again:ro")
        self.deploy()
        app.write("site.conf", "restarted\n")
        app("restart")
        claims = names("pvc", "remote")
        self.open("remote")
        self.change("WORD: one", "WORD: two")
        self.deploy()
        self.shows(app, ["two", "restarted", "hunter2-key", "start", "live"], "echo $WORD; cat /site.conf /run/secrets/key /again/log")
        self.assertEqual(names("pvc", "remote"), claims)
        app("down")
        self.open("remote")
        self.review("the cluster does not have it")

    def test_an_app_without_the_record_is_read_only_until_one_more_up(self):
        app = self.project("older")
        app("up", "-d")
        files = remembered("older")
        del files["folder"]
        store("older", files | {"variables": dict.fromkeys(files["variables"], "")})
        self.open("older")
        self.wait("in its folder once more")
        self.assertEqual(self.browser.text(".w-editor"), "")
        self.assertRegex(self.post("deploy", app="older", base="old", folder="true", file=APP), "^409 .*cannot be edited")
        self.assertIn("nothing to change", app("up", "-d"))
        self.open("older")
        self.review("Nothing that runs changes")

    def test_save_writes_an_app_from_the_browser_into_an_empty_folder(self):
        self.new("born", "services: {web: {image: 'web:1', environment: [A]}}\n", f"A='{PASSWORD}'")
        self.deploy()
        app = self.project("born", files={})
        (app.dir / "compose.yaml").unlink()
        app("-p", "born", "save")
        text = app("up", "-d")
        self.assertIn("nothing to change", text)
        self.assertNotIn(LOSS, text)


if __name__ == "__main__":
    unittest.main(verbosity=2)
