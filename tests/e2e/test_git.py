"""Commits as updates, on three nodes with a real git server.

Invariants:
* A commit touches only the apps that it changes, and one app's failure delays no other.
* No commit gives up a healthy service's writes, deletes a volume, or starts an app empty, without consent.
* No node applies an older commit than another has.
"""

import json
import os
import shutil
import signal
import time
import unittest
from pathlib import Path

from apps_lab import laptop
from commands import eventually
from compose_lab import web_image
from git_lab import GitLab, web
from testnet import NODES, RUN, all_ready, kubectl, on, testnet

QUICK = {"x-skein": {"rollback-watch": "12s"}}


def pods(app):
    return sorted(kubectl("get", "pods", "-n", app, "-o", "jsonpath={.items[*].metadata.uid}").split())


def inside(app, script):
    return eventually(f"exec in {app}", lambda: [laptop("compose", "-p", app, "exec", "web", "sh", "-c", script)], 90, every=1)[0].strip()


def agent_pid(node):
    return int((RUN / node / "agent.pid").read_text())


class Commits(GitLab):
    nodes = 3

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (RUN / "images/web-1.changes").write_text("ENV RELEASE=2\n")
        web_image("web:2")

    def deploy(self, name, files, *flags):
        repository = self.repository(name)
        first = repository.commit(files)
        self.add(repository, *flags)
        for app in self.wait_for_head(first)["apps"]:
            self.wait_for(app["name"], commit=first, poll=False)
        return repository, first

    def test_a_bad_commit_undoes_itself_for_its_app_alone(self):
        def shop(text, **keys):
            return web(text, 8101, volume=True, **{"x-skein": {"rollback": True, "rollback-watch": "12s"}}, **keys)

        repository, first = self.deploy("home", {
            "shop/compose.yaml": shop("1"), "blog/compose.yaml": web("1", 8102), "wiki/compose.yaml": web("1"),
            "notes/.env": "MODE=\n", "notes/compose.yaml": web("1$MODE", 8103, volume=True), "typo/compose.yaml": web("1", 8104),
        })
        for app in ("shop", "notes"):
            inside(app, "echo old >/data/rows")
        wiki, migrates = pods("wiki"), {"image": "web:2", "command": ["sh", "-c", "echo migrated >/data/rows; exit 1"]}
        # Without a check, a pod is sometimes seen ready before it exits. Other tests cover the slower verdict that follows.
        migrates["healthcheck"] = {"test": ["CMD", "pidof", "httpd"]}
        bad = repository.commit({
            "shop/compose.yaml": shop("2", **migrates), "blog/compose.yaml": web("2", 8102),
            "notes/.env": "MODE=fast\n", "notes/compose.yaml": web("2$MODE", 8105, volume=True, **migrates),
            "typo/compose.yaml": web("2", 8104, image="web:none", pull_policy="never"),
        })
        self.wait_for("blog", commit=bad)
        for app, port in (("shop", 8101), ("notes", 8103), ("typo", 8104)):
            self.assertEqual(self.wait_for(app, "RolledBack", bad)["running"]["id"], first)
            self.wait_for_page(port, "1")
        self.assertEqual((inside("shop", "cat /data/rows"), inside("notes", "cat /data/rows")), ("old", "migrated"))
        self.assertIn("is not restored", self.app("notes")["message"])
        self.assertEqual((self.page(8102), self.page(8105), pods("wiki")), ("2", "", wiki))
        print(self.sync("status", code=None))

        before = {app: pods(app) for app in self.apps()}
        status = self.wait_for_head(repository.commit({"README.md": "Our apps", "shop/README.md": "The shop"}))
        self.assertEqual({app: pods(app) for app in before}, before)
        self.assertEqual([it["name"] for it in status["apps"] if it["state"] == "RolledBack"], ["notes", "shop", "typo"])
        self.assertEqual([it["drift"] for it in status["apps"]], [[]] * 5)

        fixed = repository.commit({"shop/compose.yaml": shop("3", image="web:2"), "wiki/compose.yaml": "services:\n  web:\n    imgae: x\n"})
        self.assertIn("wiki/compose.yaml:3", self.wait_for("wiki", "Invalid", fixed)["message"])
        self.wait_for("shop", commit=fixed)
        self.assertEqual((self.page(8101), inside("shop", "cat /data/rows"), pods("wiki")), ("3", "old", wiki))

    def test_the_old_version_never_starts_with_the_files_of_a_failed_commit(self):
        def apps(image, mode):
            script = "cat /conf/mode >>/data/starts; grep -q good /conf/mode && exec sleep 9999; sleep 4; exit 1"
            keys = {"image": image, "volume": True, "command": ["sh", "-c", script], "x-skein": {"rollback": True},
                    "healthcheck": {"test": ["CMD", "grep", "good", "/conf/mode"], "interval": "5s"}}
            files = {f"{app}/compose.yaml": web("1", volumes=["data:/data", f"./conf:/conf:{access}"], **keys) for app, access in kinds.items()}
            return files | {f"{app}/conf/mode": f"{mode}\n" for app in kinds}

        kinds = {"map": "ro", "claim": "rw"}
        repository, _ = self.deploy("files", apps("web:1", "good"))
        bad, holder = repository.commit(apps("web:2", "bad")), self.status()["node"]
        self.wait_for_head(bad)
        # The return is late while the last good commit cannot be read.
        self.addCleanup(self.server.start)
        self.server.stop()
        shutil.rmtree(RUN / holder / "data/git")
        for app in kinds:
            self.wait_for(app, "Refused", bad, poll=False)
        time.sleep(10)
        self.server.start()
        for app in kinds:
            self.wait_for(app, "RolledBack", bad)
            self.assertEqual(set(inside(app, "cat /data/starts /conf/mode").split()), {"good"}, app)

    def test_two_apps_that_fail_together_do_not_excuse_each_other(self):
        repository, _ = self.deploy("twins", {f"{app}/compose.yaml": web(app) for app in ("left", "right")})
        script = f"until [ $$(date +%s) -ge {int(time.time()) + 20} ]; do sleep 0.1; done; exit 1"
        bad = repository.commit({f"{app}/compose.yaml": web(app, command=["sh", "-c", script]) for app in ("left", "right")})
        for app in ("left", "right"):
            self.wait_for(app, "RolledBack", bad)

    def test_two_apps_with_data_that_never_stay_up_are_rolled_back_unasked(self):
        def apps(**keys):
            return {f"{app}/compose.yaml": web(app, volume=True, **{"x-skein": {"rollback": True}}, **keys) for app in ("east", "west")}

        repository, _ = self.deploy("brief", apps())
        script = "touch /data/migrated; sleep 2; until [ $$(($$(date +%s) % 4)) = 0 ]; do sleep 0.1; done; exit 1"
        once = f"[ -e /data/migrated ] && exit 1; {script}"
        bad = repository.commit(apps(image="web:2", command=["sh", "-c", once]))
        for app in ("east", "west"):
            self.wait_for(app, "RolledBack", bad, seconds=400)
            self.assertEqual(inside(app, "ls /data"), "")

    def test_a_repair_waits_for_no_verdict_and_a_failed_version_can_be_retried(self):
        repository, _ = self.deploy("repair", {"slow/compose.yaml": web("1", 8111, volume=True, **QUICK)})
        never = {"test": ["CMD", "false"], "start_period": "1h"}
        self.wait_for("slow", "Watching", repository.commit({"slow/compose.yaml": web("2", 8111, volume=True, healthcheck=never)}))
        needs_flag = ["sh", "-c", "cp /data/flag /www/index.html && exec httpd -f -h /www"]
        third = repository.commit({"slow/compose.yaml": web("3", 8111, volume=True, command=needs_flag, **QUICK)})
        self.wait_for("slow", "RolledBack", third)
        self.wait_for_page(8111, "1")
        inside("slow", "echo -n 3 >/data/flag")
        self.sync("retry", "repair", "slow")
        self.wait_for("slow", commit=third)
        self.assertEqual(self.page(8111), "3")

    def test_a_healthy_service_keeps_its_writes_when_another_fails_or_its_commit_is_reverted(self):
        def app(image, worker):
            text = web(image, 8121, volume=True, image=image, **{"x-skein": {"rollback": True}})
            other = {"image": "web:1", "restart": "always", "stop_signal": "SIGKILL", "command": ["sh", "-c", worker], "x-skein": {"rollback-watch": "5m"}}
            return {"pair/compose.yaml": text.replace("services:\n", f"services:\n  worker: {json.dumps(other)}\n")}

        repository, _ = self.deploy("writes", app("web:1", "sleep 9999"))
        second = repository.commit(app("web:2", "until wget -qO- web/fail; do sleep 1; done; exit 1"))
        self.poll()
        self.wait_for_page(8121, "web:2")
        inside("pair", "echo order >/data/rows; touch /www/fail")
        self.assertIn("deployment/web", " ".join(self.wait_for("pair", "Waiting", second)["question"]["reasons"]))
        revert = repository.commit(app("web:1", "sleep 9999"))
        self.wait_for("pair", "Waiting", revert)
        self.assertEqual((self.page(8121), inside("pair", "cat /data/rows")), ("web:2", "order"))
        self.assertIn("writ", self.sync("approve", "writes", "--yes"))
        self.wait_for("pair", commit=revert)
        self.wait_for_page(8121, "web:1")
        self.assertEqual(inside("pair", "ls /data"), "")

    def test_no_rename_or_removal_costs_data(self):
        photos = web("1", 8131, volume=True, **QUICK)
        repository, _ = self.deploy("moves", {"photos/compose.yaml": photos, "a/compose.yaml": web("a"), "b/compose.yaml": web("b")})
        inside("photos", "echo cat >/data/album")
        before = pods("photos")
        self.wait_for_head(repository.commit({"photos": None, "media/pictures/compose.yaml": photos}))
        self.assertEqual((self.app("photos")["dir"], pods("photos")), ("media/pictures", before))

        edited = web("2", 8132, volume=True, **QUICK)
        self.wait_for_head(repository.commit({"media": None, "gallery/compose.yaml": edited}))
        self.assertIn("name: photos", self.wait_for("gallery", "Waiting")["message"])
        self.assertEqual((pods("photos"), pods("gallery")), (before, []))
        self.wait_for("gallery", commit=repository.commit({"gallery/compose.yaml": f"name: photos\n{edited}"}))
        self.assertEqual((self.page(8132), inside("photos", "cat /data/album"), sorted(self.apps())), ("2", "cat", ["a", "b", "gallery"]))

        before = pods("photos")
        repository.commit({"gallery": None, "a": None, "b": None})
        self.assertIn("removes 3 of 3", " ".join(self.wait_until("a question", lambda it: it["question"])["reasons"]))
        self.assertEqual(pods("photos"), before)
        self.sync("approve", "moves", "--yes")
        self.assertIn("data", json.dumps(self.wait_for("gallery", "Removed")["kept"]))
        eventually("all are down", lambda: pods("photos") + pods("a") + pods("b") == [], 90, every=1)
        self.wait_for("other", "Waiting", repository.commit({"other/compose.yaml": web("3", volume=True)}))
        self.wait_for("gallery", commit=repository.commit({"other": None, "gallery/compose.yaml": f"name: photos\n{edited}"}))
        self.assertEqual(inside("photos", "cat /data/album"), "cat")

    def test_a_service_that_gets_its_own_directory_does_not_start_empty(self):
        repository, _ = self.deploy("split", {"stack/compose.yaml": web("1", volume=True)})
        split = repository.commit({"stack/compose.yaml": web("1").replace("  web:", "  rest:"), "store/compose.yaml": web("2", volume=True)})
        self.wait_for("stack", commit=split)
        self.assertIn("empty", self.wait_for("store", "Waiting", split)["message"])
        self.assertEqual(pods("store"), [])

    def test_a_first_version_that_fails_stays_and_its_advice_names_the_source(self):
        repository = self.repository("first")
        commit = repository.commit({"fresh/compose.yaml": web("1", image="web:late", pull_policy="never")})
        self.add(repository)
        self.wait_for("fresh", "Failed", commit)
        self.assertIn("agent sync now first", laptop("why", "fresh", code=None))
        web_image("web:late")
        self.wait_for("fresh", commit=commit)

    def test_only_a_version_that_has_passed_becomes_the_good_one(self):
        def app(text, **keys):
            return {"trial/compose.yaml": web(text, **keys) + f"  spare: {json.dumps({'image': 'web:1', 'scale': 0, 'command': ['echo', text]})}\n"}

        repository, _ = self.deploy("trial", app("1"))
        good = repository.commit(app("2", **QUICK))
        self.wait_for("trial", commit=good)
        never = {"test": ["CMD", "false"], "start_period": "1h"}
        for text, state, interfere in (("3", "RolledBack", lambda: kubectl("rollout", "undo", "deployment/web", "-n", "trial")),
                                       ("4", "Waiting", lambda: laptop("compose", "-p", "trial", "stop"))):
            before, commit = pods("trial"), repository.commit(app(text, healthcheck=never))
            self.wait_for("trial", "Watching", commit)
            eventually("the new pod", lambda before=before: set(pods("trial")) - set(before), 90)
            interfere()
            self.wait_for("trial", state, commit)
        self.assertEqual(self.wait_for("trial", "RolledBack", repository.commit(app("5", broken=True)))["running"]["id"], good)

    def test_the_node_that_takes_over_finishes_the_verdict_and_applies_no_older_commit(self):
        repository, _ = self.deploy("relay", {"seed/compose.yaml": web("0")}, "--interval", "10s")
        former = self.status()["node"]
        other = next(it for it in NODES if it != former)

        def app(text, **keys):
            return {"baton/compose.yaml": web(text, 8141, **{"x-skein": {"node": other, "rollback-watch": "40s"}}, **keys)}

        def until(what, probe):
            def look():
                status = json.loads(on(other, "agent", "sync", "status", "relay", "-o", "json", check=False))["sources"][0]
                assert probe(status, next(it for it in status["apps"] if it["name"] == "baton")), status
                return True

            eventually(what, look, 240, every=1)

        first = repository.commit(app("1"))
        self.wait_for("baton", commit=first)
        second = repository.commit(app("2"))
        self.wait_for("baton", "Watching", second)
        # Unlike a dead one, a frozen node comes back in the belief that it still holds the source.
        self.addCleanup(os.kill, agent_pid(former), signal.SIGCONT)
        os.kill(agent_pid(former), signal.SIGSTOP)
        frozen = time.monotonic()
        repository.push(revision=first)
        until("a takeover that asks", lambda status, _: status["node"] != former and status["question"])
        print(f"takeover after {time.monotonic() - frozen:.0f} s")
        until("the verdict", lambda _, baton: (baton["state"], baton["commit"]["id"]) == ("Synced", second))
        self.assertEqual(self.page(8141, other), "2")
        bad = repository.commit(app("3", broken=True))
        until("the return", lambda _, baton: (baton["state"], baton["commit"]["id"]) == ("RolledBack", bad))
        os.kill(agent_pid(former), signal.SIGCONT)
        all_ready(seconds=120)
        self.assertEqual(self.wait_for("baton", "RolledBack", bad)["running"]["id"], second)

        holder, last = self.status()["node"], repository.commit(app("4"))
        self.wait_for("baton", ("Applying", "Watching"), last)
        testnet("kill", holder)
        testnet("start", holder)
        all_ready(seconds=120)
        self.wait_for("baton", commit=last)
        self.assertEqual(self.page(8141, other), "4")


class Idle(GitLab):
    def test_an_idle_source_writes_nothing_and_keeps_no_files_in_memory(self):
        def memory():
            status = Path(f"/proc/{agent_pid('n1')}/status").read_text()
            return int(status.split("RssAnon:")[1].split()[0])

        def files():
            return {str(it): it.stat().st_mtime_ns for it in (RUN / "n1/data").rglob("*") if it.exists()}

        def is_quiet():
            before, polls = files(), len(self.server.requests)
            time.sleep(35)
            self.assertGreaterEqual(len(self.server.requests), polls + 3)
            self.assertEqual(files().items() ^ before.items(), set())
            return before

        repository = self.repository("idle")
        commit = repository.commit({"still/compose.yaml": web("1"), "manual.pdf": os.urandom(20 << 20)})
        laptop("compose", "-f", str(repository.dir / "still/compose.yaml"), "up", "--wait")
        time.sleep(35)
        without = memory()
        self.add(repository, "--interval", "10s")
        self.wait_for("still", commit=commit)
        eventually("no write", is_quiet, 120)
        print(f"anonymous memory: {without} kB without the source, {memory()} kB with it")
        eventually("the files are freed", lambda: memory() < without + 2000, 90, every=5)


if __name__ == "__main__":
    unittest.main()
