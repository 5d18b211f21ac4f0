"""`agent protect`, and what `up` does for a protected project, on three nodes with real Docker."""

import json
import os
import re
import subprocess
import sys
import textwrap
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from backup_lab import Schedule, agent  # noqa: E402
from commands import eventually  # noqa: E402
from compose_lab import Project, web_image, web_root  # noqa: E402
from synchronous_lab import MISSING_DEVICES, pull_plug, repair  # noqa: E402
from testnet import AGENT, NODES, RUN, address, boot, get, kubectl, on, testnet  # noqa: E402
from traffic import ask, lan, served  # noqa: E402

BASE = """
x-idle: &idle {image: 'web:1', entrypoint: sleep 9000, stop_signal: SIGKILL}
x-web: &web {<<: *idle, entrypoint: httpd -f -p 80 -h /config}
services:
"""
BLOG = BASE + """
  web:
    <<: *web
    ports: ["8080:80"]
    volumes: ["./config:/config:ro", "./data:/data"]
    depends_on: [db]
  cron: {<<: *idle, volumes: ["./data/inner:/inner", "./cron.conf:/cron.conf:ro"]}
  db: {<<: *idle, image: "volume:1", volumes: ["db_data:/db"]}
volumes: {db_data: {}}
"""
RELEASE = """
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: &meta {name: wiki, labels: {app.kubernetes.io/managed-by: Helm},
   annotations: {meta.helm.sh/release-name: wiki}}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: other},
   spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}}
- {apiVersion: v1, kind: Service, metadata: *meta, spec: {type: NodePort, selector: {app: wiki}, ports: [{port: 80, nodePort: 30080}]}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: *meta
  spec:
    selector: {matchLabels: {app: wiki}}
    template:
      metadata: {labels: {app: wiki}}
      spec:
        terminationGracePeriodSeconds: 1
        containers: [{name: web, image: "web:1", command: [httpd, -f, -h, /etc], volumeMounts: [{name: data, mountPath: /data}]}]
        volumes: [{name: data, persistentVolumeClaim: {claimName: wiki}}]
"""
needs_devices = unittest.skipIf(MISSING_DEVICES, f"needs {MISSING_DEVICES}")


def setUpModule():
    boot("--nodes", "3", "--bare")
    web_image()
    root = web_root("volume")
    Path(f"{root}.changes").write_text("VOLUME /own\n")
    testnet("image", "volume:1", root)
    set_range()


def set_range():
    on("n1", AGENT, "settings", "set", "lan-addresses", f"{lan(240)}-{lan(250)}")


def protect(project, *args, code=0):
    command = [*project.command()[:-1], "protect", "--wait-timeout", "300", *args]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, input="", timeout=600)
    assert done.returncode == code, done.stdout
    return done.stdout


def shell(project, service, script):
    return eventually(f"a shell in {service}", lambda: [project("exec", "-T", service, "sh", "-ec", script).strip()], 90)[0]


def modes(namespace):
    """Each claim's replicas, mode and failover."""
    claims = {it["metadata"]["name"]: it["metadata"].get("annotations", {}) for it in get("pvc", "-n", namespace)["items"]}
    return {name: tuple(it.get(f"skein.dev/{key}") for key in ("copies", "copy-mode", "when-lost")) for name, it in claims.items()}


def floating(namespace, service):
    return get(f"service/{service}-floating", "-n", namespace)["status"]["loadBalancer"]["ingress"][0]["ip"]


class Case(unittest.TestCase):
    def project(self, name, text, **options):
        self.addCleanup(kubectl, "delete", "namespace", name, "--wait=false", "--ignore-not-found")
        return Project(name, text, **options)


@needs_devices
class Protect(Case):
    def test_two_commands_make_an_app_that_survives_a_plug(self):
        blog = self.project("blog", BLOG, node="n2", files={"config/index.html": "one", "data/inner/row": "old", "cron.conf": "daily"})
        self.assertRegex(blog("up", "-d"), r"(?s)new container after `stop`.*web is pinned to node n2 by ./config, ./data\n.*without a replica: .*db_data.*:8080/?\n$")
        shell(blog, "web", "printf before >/data/inner/row; ln -s inner /data/link; chown 7:8 /data/inner")
        before = modes("blog")
        plan = protect(blog, "--dry-run")
        self.assertIn("stops writing", plan)
        self.assertIn("--yes", protect(blog, code=1))
        self.assertEqual(modes("blog"), before)
        self.assertIn("survives the loss of a node: yes", protect(blog, "--yes"))
        self.assertEqual(list(modes("blog").values()), [("1", "sync", None)] * 5)
        self.assertIn("nothing to change", protect(blog))
        self.assertNotRegex(blog("up", "-d"), "created|restarted|removed|pinned|unprotected|new container")
        self.assertEqual(list(modes("blog").values()), [("1", "sync", None)] * 5)
        shared = floating("blog", "web")
        for host in (shared, *map(address, NODES)):
            self.assertEqual(served(host, 8080).text, "one")

        blog.write("compose.yaml", BLOG + textwrap.dedent("".join(re.findall(r"(?m)^  .*\n", plan))))
        self.assertNotRegex(blog("up", "--dry-run"), "created|restarted|removed", "the printed lines say the same")
        blog.write("compose.yaml", BLOG)
        blog.write("config/index.html", "two")
        blog.write("cron.conf", "hourly")
        blog("up", "-d")
        shell(blog, "web", "printf after >/data/inner/row; sync /data/inner/row")
        shell(blog, "db", "printf a >/db/row; printf b >/own/row; sync /db/row /own/row /db /own")

        self.addCleanup(repair)
        for service in ("web", "db"):
            node = get("pods", "-n", "blog", "-l", f"skein.dev/compose-service={service}")["items"][0]["spec"]["nodeName"]
            blog.node = next(other for other in NODES if other != node)
            began = time.monotonic()
            pull_plug(node)
            self.assertEqual(served(shared, 8080, seconds=180).text, "two")
            self.assertEqual(shell(blog, "db", "cat /db/row /own/row"), "ab")
            print(f"{service} is back {time.monotonic() - began:.0f} s after the plug of {node}")
            self.assertEqual(shell(blog, "cron", "cat /inner/row /cron.conf; stat -c %u:%g /inner"), "afterhourly7:8")
            repair()
            eventually("the replicas", lambda: "node: yes" in protect(blog), 240)
        self.assertEqual((blog.dir / "data/inner/row").read_text(), "before")
        blog("down")
        blog("up", "-d")
        self.assertEqual(served(shared, 8080, seconds=60).text, "two")
        self.assertEqual(shell(blog, "web", "cat /data/link/row"), "after")
        blog.write("compose.yaml", BLOG + "x-skein: {address: false}")
        self.assertIn("service/web-floating removed", blog("up", "-d"))
        self.assertIn("nothing to change", protect(blog, "--dry-run"))

    def test_paths_that_others_may_use_stay_and_no_edit_is_deployed(self):
        text = BASE + """
          app: {<<: *idle, volumes: [./media:/m, ./run:/r, ./shared:/s, ./link:/l, ./file:/f, ../out:/o]}
          free: {<<: *idle, environment: {C: c}, volumes: [./own:/own]}
          other: {<<: *idle, environment: {B: b}}
        """
        app = self.project("mixed", text, files={"own/a": "a", "run/a": "", "shared/in/a": "", "real/a": "", "file": ""})
        os.mkfifo(app.dir / "run/pipe")
        (app.dir / "link").symlink_to("real")
        app("up", "-d")
        self.project("neighbour", BASE + "  app: {<<: *idle, volumes: ['../mixed/shared/in:/s:ro']}")("up", "-d")
        app.edit("C: c", "C: edited")
        self.assertIn("do not run as the files say", protect(app, "--yes", code=1))
        self.assertEqual(modes("mixed"), {})
        app.edit("C: edited", "C: c")
        app.edit("B: b", "B: edited")
        said = protect(app, "--yes")
        self.assertCountEqual(re.findall(r"(\S+) stays a host path", said), ["./media", "./run", "./shared", "./link", "./file", "../out"])
        self.assertIn("survives the loss of a node: no", said)
        self.assertEqual(list(modes("mixed").values()), [("1", "sync", None)])
        self.assertEqual(shell(app, "other", "echo $B"), "b")
        self.assertNotIn(str(app.dir / "own"), json.dumps(get("replicasets", "-n", "mixed")), "no rollback returns to the stale original")

    def test_a_start_that_fails_leaves_no_way_back_to_the_original(self):
        text = BASE + "  app: {<<: *idle, volumes: [./own:/own], pre_start: [{command: [sh, -c, '! test -e /own/broken']}]}"
        app = self.project("late", text, files={"own/a": "a"})
        app("up", "-d")
        app.write("own/broken", "")
        self.assertIn("the pre_start hook app-pre-0 exited with code 1", protect(app, "--yes", code=1))
        self.assertNotIn(str(app.dir / "own"), json.dumps(get("replicasets", "-n", "late")))

    def test_a_copy_that_differs_is_given_up(self):
        app = self.project("busy", BASE + "  app: {<<: *idle, volumes: [./data:/data]}\nx-skein: {rollback: true}", files={"data/log": ""})
        app("up", "-d")
        with subprocess.Popen(["sh", "-c", "while sleep 0.002; do echo >>log; done"], cwd=app.dir / "data") as writer:
            try:
                self.assertRegex(protect(app, "--yes", code=1), "back on their host paths.*differs")
            finally:
                writer.kill()
        self.assertEqual(modes("busy"), {})
        shell(app, "app", "printf live >/data/row")
        self.assertEqual((app.dir / "data/row").read_text(), "live")
        self.assertRegex(protect(app, "--yes"), "(?s)verified claim.*node: not now.*watch period")
        self.assertEqual(shell(app, "app", "cat /data/row"), "live")
        kubectl("rollout", "undo", "deployment/app", "-n", "busy")
        self.assertIn("may be stale", app.refused("up", "-d"))

    def test_a_backup_is_complete_while_its_volume_is_converted_or_moved(self):
        kubectl("cordon", "n1", "n3")
        self.addCleanup(kubectl, "uncordon", "n1", "n3")
        app = self.project("diary", BASE + "  db: {<<: *idle, restart: always, volumes: ['data:/data']}\nvolumes: {data: {}}")
        app("up", "--wait")
        kubectl("uncordon", "n1", "n3")
        shell(app, "db", "echo kept >/data/note")
        schedule = Schedule("meanwhile", RUN)
        self.addCleanup(schedule.remove)
        for command in (["protect"], ["move", "--to", "n3"]):
            with ThreadPoolExecutor() as pool:
                change = pool.submit(agent, *command, "diary", "--yes")
                while not change.done():
                    self.assertNotIn("missing", schedule.run())
                change.result()
            self.assertEqual(schedule.files("diary"), {"note": b"kept\n"})
        self.assertEqual(modes("diary"), {"data": ("1", "sync", None)})

    def test_a_volume_that_cannot_be_converted_is_asynchronous(self):
        app = self.project("task", BASE + "  job: {<<: *idle, restart: 'no', volumes: ['data:/data']}\nvolumes: {data: {}}")
        app("up", "-d")
        self.assertIn("gets an asynchronous replica instead", protect(app, "--yes"))
        self.assertEqual(modes("task"), {"data": ("1", None, None)})

    def test_a_stale_checkout_and_a_restore_undo_nothing(self):
        text = BASE + "  web: {<<: *web, ports: ['8081:80'], volumes: [./config:/config]}\nname: shop"
        shop = self.project("shop", text, files={"config/index.html": "one"})
        shop("up", "-d")
        protect(shop, "shop", "--yes")
        laptop = Project("checkout", text, node=None, files={"config/index.html": "two"})
        laptop("up", "-d")
        self.assertIn("a newer version has been sent", shop("up", "-d"))
        on("n1", AGENT, "backup", "--volumes", RUN / "saved")
        kubectl("delete", "namespace", "shop")
        on("n1", AGENT, "restore", RUN / "saved", "namespace/shop", "--yes")
        self.assertEqual(shell(shop, "web", "cat /config/index.html"), "two")
        laptop.write("config/index.html", "three")
        laptop("up", "--wait")
        self.assertEqual(served(floating("shop", "web"), 8081).text, "three")
        on("n1", "env", "-C", RUN, AGENT, "restore", RUN / "saved", "namespace/shop", "--yes", timeout=300)
        self.assertIn("./config/index.html sent", laptop("up", "--wait"))
        kubectl("delete", "pvc", "-n", "shop", *(it["metadata"]["name"] for it in get("pvc", "-n", "shop")["items"] if "replaced" in it["metadata"]["name"]))
        self.assertEqual(list(modes("shop").values()), [("1", "sync", None)])

    def test_a_release_is_protected_only_as_far_as_the_cluster_allows(self):
        laptop = self.project("charts", "", node=None)
        kubectl("create", "namespace", "charts")
        kubectl("apply", "-n", "charts", "-f", "-", stdin=RELEASE)
        served(address(), 30080, path="/passwd", seconds=120)
        self.addCleanup(set_range)
        on("n1", AGENT, "settings", "unset", "lan-addresses")
        self.assertIn("lan-addresses FIRST-LAST", protect(laptop, "wiki", "--dry-run"))
        set_range()

        self.addCleanup(testnet, "heal")
        testnet("cut", "n2" if get("pods", "-n", "charts")["items"][0]["spec"]["nodeName"] == "n3" else "n3")
        eventually("a plan without a quorum", lambda: re.search("asynchronous.*quorum", protect(laptop, "wiki", "--dry-run")), 90)
        repair()
        unlabel = ("label", "nodes", "--all", "skein.dev/site-", "topology.kubernetes.io/zone-")
        self.addCleanup(kubectl, *unlabel)
        for node in NODES:
            kubectl("label", "node", node, "--overwrite", f"skein.dev/site={node}")
        eventually("a plan for three sites", lambda: re.search("asynchronous.*its LAN", protect(laptop, "wiki", "--dry-run")), 60)
        kubectl("label", "nodes", "--all", "--overwrite", "skein.dev/site=home")

        self.assertIn("node: yes", protect(laptop, "wiki", "--yes"))
        kubectl("apply", "-n", "charts", "-f", "-", stdin=RELEASE)
        self.assertEqual(modes("charts"), {"wiki": ("1", "sync", None), "other": (None, None, None)})
        for host in (floating("charts", "wiki"), address()):
            served(host, 30080, path="/passwd", seconds=60)
        self.assertIn("nothing to change", protect(laptop, "wiki"))
        protect(laptop, "charts", "--yes")
        self.assertEqual(modes("charts")["other"], ("1", None, None))


class Up(Case):
    def test_edits_arrive_and_nothing_of_the_apps_is_lost(self):
        files = {f"config/{name}": "0" for name in ("mine", "theirs", "both", "gone", "dropped")} | {"data/db": "\0old", "data/meta": "0"}
        text = BASE + "  app: {<<: *idle, volumes: [./config:/c, ./data:/d, ./later:/l], x-skein: {node: n3}}"
        app = self.project("edits", text, node=None, files=files)
        app("up", "-d")
        shell(app, "app", "cd /c; printf app | tee theirs both /d/db; rm dropped; chown 7:8 . mine; chmod 600 mine")
        self.assertIn("nothing to change", app("up", "-d"))
        for name in ("config/mine", "config/both", "config/sub dir/né w", "data/meta", "later/new"):
            app.write(name, "1")
        app.write("data/db-wal", "\0stale")
        (app.dir / "config/gone").unlink()
        self.assertIn("./config/mine sent (dry run)", app("up", "--dry-run"))
        self.assertEqual(shell(app, "app", "cat /c/mine"), "0")
        said = app("up", "-d")
        self.assertCountEqual(re.findall(r"(\S+) is not sent", said), ["./config/both"])
        self.assertIn("may belong to a database: ./data/db-wal, ./data/meta", said)
        self.assertIn("deployment/app restarted", said)
        self.assertCountEqual(shell(app, "app", "grep -r . /c /d /l").splitlines(), [
            "/c/mine:1", "/c/theirs:app", "/c/both:app", "/c/gone:0", "/c/sub dir/né w:1", "/d/db:app", "/d/meta:0", "/l/new:1"])
        self.assertEqual(shell(app, "app", "stat -c %u:%g:%a /c/mine /c/sub*/*"), "7:8:600\n7:8:644")
        self.assertRegex(app("up", "-d"), "(?s)both is not sent.*nothing to change")
        self.assertIn("--overwrite takes", app.refused("up", "-d", "--overwrite", "compose.yaml"))
        app("up", "-d", "--overwrite", "./config/both")
        self.assertEqual(shell(app, "app", "cat /c/both /c/.both.kept-*"), "1app")
        kubectl("delete", "secrets", "--all", "-n", "edits")
        self.assertRegex(app("up", "-d"), "(?s)differ from the claim.*nothing to change")

    def test_a_host_name_has_https_on_a_new_cluster_and_a_lan_address_answers(self):
        labels = {"traefik.http.routers.a.rule": "Host(`old.example.com`)", "traefik.http.routers.a.tls.certresolver": "le"}
        site = self.project("site", BASE + f"""
          web:
            <<: *web
            volumes: ["./config:/config:ro"]
            ports: ["{lan(249)}:1884:80"]
            labels: {json.dumps(labels)}
            x-skein: {{host: Blog.lan}}
        """, node=None, files={"config/index.html": "hello"})
        self.assertRegex(site("up", "--wait"), "(?s)agent compose ca.*https://blog.lan")
        self.assertEqual(served(lan(249), 1884).text, "hello")
        (RUN / "ca.crt").write_text(eventually("the CA", lambda: site("ca")))
        for name in ("blog.lan", "old.example.com"):
            self.assertEqual(served(address(), 443, name, trust=RUN / "ca.crt").text, "hello")
        self.assertEqual(ask(address(), 80, "blog.lan").head["location"], "https://blog.lan/")
        site.edit("Blog.lan", "'https://blog.lan'")
        self.assertIn("x-skein.host must be", site.refused("up", "-d"))

    def test_replication_restarts_nothing_and_an_undeleted_volume_is_used(self):
        text = BASE + "  app: {<<: *idle}\n  db: {<<: *idle, image: 'volume:1', volumes: ['data:/data']}\nvolumes: {data: {}}\n"
        app = self.project("plain", text)
        app("up", "-d")
        shell(app, "db", "printf kept >/data/row")
        app.write("compose.yaml", text + "x-skein: {copies: 1}")
        self.assertNotIn("deployment/", app("up", "-d"))
        self.assertEqual(list(modes("plain").values()), [("1", None, None)] * 2)
        self.assertIn("namespace/plain removed", app("down", "-v"))
        eventually("the volume", lambda: on("n1", AGENT, "volume", "undelete", "data", "-n", "plain"), 90)
        app("up", "-d")
        self.assertEqual(shell(app, "db", "cat /data/row"), "kept")


if __name__ == "__main__":
    unittest.main(verbosity=2)
