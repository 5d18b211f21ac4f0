"""`agent why` and `agent apps` at a terminal, on one node with real Docker: the troubles of a Compose user's month."""

import json
import shutil
import sys
import time
import unittest
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("lib", "clients")]
from commands import at_terminal, eventually, sh  # noqa: E402
from compose_lab import Project, web_root  # noqa: E402
from installed import conda, install, place  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from testnet import AGENT, RUN, boot, docker, get, kubectl, testnet  # noqa: E402
from traffic import lan  # noqa: E402

WAIT = 90
IDLE = {"image": "box:1", "command": ["sleep", "9999"], "stop_signal": "SIGKILL", "restart": "always"}
ALL_IS_WELL = "Nothing is wrong."


def setUpModule():
    install(conda, LISTED)
    boot("--bare", "--nodes", "1")
    root = web_root("box")
    Path(f"{root}.changes").unlink(missing_ok=True)
    testnet("image", "box:1", root)


def set_least_disk(size):
    (RUN / "n1/config.yaml").write_text(json.dumps({"least-disk": size} if size else {}))
    testnet("kill", "n1")
    testnet("start", "n1")
    wanted = {("Ready", "True"), ("DiskPressure", str(bool(size)))}
    eventually("the node", lambda: wanted <= {(it["type"], it["status"]) for it in get("node", "n1")["status"]["conditions"]}, WAIT)


class App(Project):
    def __init__(self, name, services, files=None, **rest):
        super().__init__(name, json.dumps({"services": services, **rest}, indent=1), files=files)

    def agent(self, *args):
        """The command line of `agent` in the project's folder."""
        return [*self.command()[:-1], *args]

    def shown(self, *args):
        text = at_terminal("", ["env", "SKEIN_WORDS=auto", *self.agent(*args)])[1].replace("\r\n", "\n").strip()
        print(f"$ agent {' '.join(args)}\n{text}\n")
        return text

    def why(self):
        return self.shown("why", self.name)

    def until(self, words):
        """Waits for the app's only entry to have `words`, and returns it."""
        text = eventually(repr(words), lambda: words in (said := self.why()) and said, WAIT, every=2)
        assert len(entries(text)) == 1, text
        return text

    def docker(self, *args):
        host = f"DOCKER_HOST=unix://{RUN}/n1/docker.sock"
        return sh("env", "-C", self.dir, host, place(LISTED) / "env/bin/docker-compose", *args, timeout=WAIT)


def entries(text):
    return [line for line in text.splitlines() if line and not line.startswith((" ", "`--all`"))]


class Brief(unittest.TestCase):
    def start(self, *args, **options):
        app = App(*args, **options)
        self.addCleanup(app.run, "down", "-v", "--yes")
        app("up", "-d", "--wait")
        return app

    def test_all_is_well_beside_a_grant_and_a_one_shot_service(self):
        app = self.start("quiet", {"web": {**IDLE, "ports": ["8080:80"]}, "chown": {"image": "box:1", "command": ["true"]}})
        kubectl("annotate", "namespace", "quiet", "skein.dev/grants=port:8080/TCP")
        eventually("the grant", lambda: "Note: " in sh(*app.agent("why", "quiet")), WAIT)
        self.assertEqual(entries(app.why()), [ALL_IS_WELL])
        self.assertIn("8080", app.shown("why", "quiet", "--all"))
        eventually("its end", lambda: "Idle" in sh(*app.agent("apps", "quiet")), WAIT)
        listing = app.shown("apps", "quiet")
        self.assertIn(": Running", listing.splitlines()[0])
        self.assertNotRegex(listing, "no working|explains")
        self.assertEqual(entries(app.why()), [ALL_IS_WELL])

    def test_a_route_with_its_own_address_does_not_mind_a_proxy_on_the_nodes(self):
        proxy = self.start("caddy", {"caddy": {**IDLE, "ports": ["80:80", "443:443"]}})
        app = self.start("hello", {"web": {**IDLE, "expose": ["80"], "x-skein": {"host": "hello.home.arpa"}}})
        eventually("the conflict", lambda: "IngressPortTaken" in sh(*app.agent("why", "hello", "-o", "json")), WAIT)
        self.assertIn("Try: agent settings set lan-addresses", app.why())
        self.addCleanup(sh, *proxy.agent("settings", "unset", "lan-addresses"), check=False)
        sh(*proxy.agent("settings", "set", "lan-addresses", f"{lan(240)}-{lan(250)}"))
        app.until(ALL_IS_WELL)

    def test_a_renamed_volume(self):
        app = self.start("renamed", {"web": {**IDLE, "volumes": ["old_data:/data"]}}, volumes={"old_data": {}, "new_data": {}})
        app.edit("old_data:/data", "new_data:/data")
        app("up", "-d", "--wait")
        app.until("no longer uses its data in the volume old_data")
        app.edit("new_data:/data", "old_data:/data")
        app("up", "-d", "--wait")
        self.assertNotIn("data in the volume old_data", app.until("data in the volume new_data"))
        app("acknowledge")
        app.until(ALL_IS_WELL)

    def test_a_folder_that_is_a_volume_is_edited_and_then_moved(self):
        web = {**IDLE, "volumes": ["./library:/library"], "x-skein": {"volumes": {"./library": {"copies": 0}}}}
        app = self.start("photos", {"web": web}, files={"library/app.conf": "one\n"})
        self.addCleanup(app.run, "acknowledge")
        app.until(ALL_IS_WELL)
        # Times are compared in whole seconds.
        time.sleep(1.1)
        app.write("library/app.conf", "two\n")
        app.until("does not see your edit of ./library/app.conf")
        app("up", "-d", "--wait")
        app.until(ALL_IS_WELL)
        shutil.copytree(app.dir / "library", app.dir / "disk")
        app.write("compose.yaml", json.dumps({"services": {"web": {**IDLE, "volumes": ["./disk:/library"]}}}))
        app("up", "-d", "--wait")
        app.until("no longer uses its data in the volume ./library")

    def test_up_after_down_with_volumes(self):
        app = self.start("undone", {"web": {**IDLE, "volumes": ["data:/data"]}}, volumes={"data": {}})
        app("down", "-v", "--yes")
        app("up", "-d", "--wait")
        self.assertIn("Try: agent volume undelete undone", app.until("without the deleted data of its volume data"))
        sh(*app.agent("volume", "undelete", "undone", "--yes"), timeout=180)
        app.until(ALL_IS_WELL)

    def test_docker_projects_are_offered_and_one_that_is_left_behind_is_named(self):
        docker("network", "create", "front")
        shared = {"networks": {"front": {"external": True}}}
        proxy, app = (App(name, {"web": {**IDLE, "networks": ["front"]}}, **shared) for name in ("proxy", "wiki"))
        for project in (proxy, app):
            self.addCleanup(project.run, "down", "-v", "--yes")
            project.docker("up", "-d")
        self.assertNotIn("adopt", sh(*app.agent("apps")))

        def adopt(project):
            [line] = [it for it in project.shown("apps").splitlines() if it.startswith(f"  {project.name} ")]
            command = line.split(maxsplit=1)[1].replace("sudo -E ", "").replace("&& agent ", f"&& {AGENT} ")
            sh(*project.command()[:-2], "sh", "-c", f"cd / && {command}", timeout=300)

        adopt(app)
        # The guide advises this, and it takes Docker's knowledge of the networks away.
        app.docker("down")
        app.until("is cut off from proxy-web-1")
        self.assertIn("`agent why` explains 1 warning", app.shown("apps", "wiki"))
        adopt(proxy)
        app.until(ALL_IS_WELL)
        self.assertNotIn("Docker itself", app.shown("apps"))

    def test_z_a_full_disk(self):
        self.addCleanup(set_least_disk, None)
        set_least_disk("1000Ti")
        app = App("full", {"one": IDLE, "two": IDLE})
        self.addCleanup(app.run, "down", "-v", "--yes")
        refusal = app.shown("compose", "up", "-d")
        self.assertIn("n1 is short of disk space", refusal)
        self.assertNotIn("are available", refusal)
        self.assertIn("the same holds for two", app.until("n1 is short of disk space"))
        everything = app.shown("why")
        self.assertEqual(len(entries(everything)), 1)
        self.assertIn("In full, this affects one and two.", everything)
        self.assertIn(": Down", app.shown("apps", "full"))
        self.assertEqual(sh(*app.agent("why")).count("The scheduler says"), 2)


if __name__ == "__main__":
    unittest.main(verbosity=2)
