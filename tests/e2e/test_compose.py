"""`agent compose` with real Docker: nginx, an app and PostgreSQL come up, are changed, lose a node and go down."""

import base64
import fcntl
import json
import os
import pty
import select
import shutil
import signal
import struct
import subprocess
import sys
import termios
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually  # noqa: E402
from compose_lab import Project, postgres_image, web_image  # noqa: E402
from testnet import RUN, boot, fetch, function, get, kubectl, started, testnet  # noqa: E402

SHOP = """
services:
  web:
    image: web:1
    command: nginx -c /etc/proxy.conf
    volumes: [./nginx.conf:/etc/proxy.conf:ro]
    ports: ["8080:80"]
    depends_on: {app: {condition: service_healthy}}
  app:
    image: postgres:1
    command: httpd -f -vv -p 3000 -h /app
    init: true
    restart: unless-stopped
    environment: {GREETING: "${GREETING:-hello}", PGHOST: db}
    configs: [{source: page, target: /app/cgi-bin/page, mode: 0555}]
    healthcheck: {test: "curl -fs localhost:3000/cgi-bin/page", interval: 2s, retries: 10}
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    image: postgres:1
    command: psql -h db -c "create table if not exists visits (at serial)"
    depends_on: {db: {condition: service_healthy}}
  db:
    image: postgres:1
    volumes: [data:/data]
    stop_signal: SIGINT
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, retries: 20}
    x-skein: {node: n1}
  debug:
    image: web:1
    profiles: [debug]
    x-skein: {node: n1}
volumes: {data: }
configs:
  page:
    content: |
      #!/bin/sh
      printf 'Content-Type: text/plain\\r\\n\\r\\n'
      echo "$$GREETING $$(psql -Atc 'select count(*) from visits')"
"""
NGINX = "user root; daemon off; events {} http { access_log /dev/stdout; server { location / { proxy_pass http://app:3000/cgi-bin/page; } } }"


def setUpModule():
    boot("--nodes", "3", "--bare")
    web_image()
    postgres_image()


def pods(namespace="shop"):
    """Each service's pod."""
    found = [pod for pod in get("pods", "-n", namespace)["items"] if pod["status"].get("reason") != "NodeLost"]
    return {pod["metadata"]["labels"]["skein.dev/compose-service"]: pod for pod in found if "deletionTimestamp" not in pod["metadata"]}


def uids(namespace="shop"):
    return {service: pod["metadata"]["uid"] for service, pod in pods(namespace).items()}


def replaced(before, namespace="shop"):
    return {service for service, uid in uids(namespace).items() if before.get(service) != uid}


def namespaces():
    return {item["metadata"]["name"] for item in get("namespaces")["items"]}


def shows(page, node="n2", seconds=10):
    eventually(f"the page {page!r}", lambda: fetch("n1", f"http://{function('address', node)}:8080/")[1].strip() == page, seconds)


def read_until(descriptor, text, seconds=20):
    seen, end = b"", time.monotonic() + seconds
    while text.encode() not in seen:
        assert select.select([descriptor], [], [], max(0, end - time.monotonic()))[0], f"no {text!r} in {seen!r}"
        chunk = os.read(descriptor, 4096)
        assert chunk, f"no {text!r} in {seen!r}"
        seen += chunk


class Shop(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.shop = Project("shop", SHOP, files={"nginx.conf": NGINX})

    def test_1_up_starts_the_services_in_order(self):
        self.shop("up", "--wait", "--wait-timeout", "90")
        shows("hello 0")
        rows = {row["Service"]: row for row in map(json.loads, self.shop("ps", "-a", "--format", "json").splitlines())}
        self.assertEqual({service: (row["State"], row["Health"]) for service, row in rows.items()},
                         {"web": ("running", ""), "app": ("running", "healthy"), "db": ("running", "healthy"), "migrate": ("exited", "")})
        self.assertEqual(rows["web"]["Ports"], "0.0.0.0:8080->80/tcp")
        self.assertEqual(self.shop("ps", "--services").split(), ["app", "db", "web"])
        self.assertIn("hostPath", pods()["web"]["spec"]["volumes"][0], "n1 is recognized as a node")
        self.assertRegex(self.shop("logs", "migrate"), r"^migrate-1 +\| CREATE TABLE\n$")

    def test_2_a_second_up_changes_nothing_and_convert_prints_the_same(self):
        before = uids()
        self.assertIn("nothing to change", self.shop("up", "-d"))
        self.assertIn("nothing to change", self.shop("up", "-d", "--no-deps", "app"))
        kubectl("diff", "--server-side", "--field-manager=skein-compose", "-f", "-", stdin=self.shop.run("convert").stdout)
        self.assertEqual(uids(), before)

    def test_3_exec_passes_input_flags_and_the_exit_code(self):
        self.assertEqual(self.shop("exec", "db", "psql", stdin="insert into visits default values"), "INSERT 0 1\n")
        done = self.shop.run("exec", "-e", "A=b c", "-w", "/www", "web", "sh", "-c", 'echo "$A" $PWD; echo bad >&2; exit 7')
        self.assertEqual((done.returncode, done.stdout, done.stderr), (7, "b c /www\n", "bad\n"))
        self.assertEqual(self.shop("exec", "-u", "postgres", "db", "id", "-u"), "70\n")
        self.assertIn('"migrate" is not running', self.shop.refused("exec", "migrate", "true"))
        self.assertIn("no such service", self.shop.refused("exec", "nobody", "true"))

    def test_3_exec_has_a_terminal_that_follows_the_window(self):
        main, terminal = pty.openpty()
        self.addCleanup(os.close, main)
        self.addCleanup(os.close, terminal)
        settings = termios.tcgetattr(terminal)
        fcntl.ioctl(main, termios.TIOCSWINSZ, struct.pack("4H", 31, 91, 0, 0))
        script = 'for size in "31 91" "32 92"; do until [ "$(stty size)" = "$size" ]; do sleep 0.1; done; echo got $size; done; sleep 60'
        process = subprocess.Popen(self.shop.command("exec", "web", "sh", "-c", script), stdin=terminal, stdout=terminal)
        self.addCleanup(process.kill)
        read_until(main, "got 31 91")
        fcntl.ioctl(main, termios.TIOCSWINSZ, struct.pack("4H", 32, 92, 0, 0))
        process.send_signal(signal.SIGWINCH)
        read_until(main, "got 32 92")
        os.write(main, b"\x03")
        self.assertEqual(process.wait(10), 130)
        self.assertEqual(termios.tcgetattr(terminal), settings)

    def test_4_a_change_replaces_only_its_service(self):
        before = uids()
        self.shop.write(".env", "GREETING=welcome")
        self.assertIn("deployment/app recreated (dry run)", self.shop("up", "--dry-run"))
        self.assertEqual(uids(), before)
        # Leaves n3, which the next test loses.
        kubectl("cordon", "n1", "n2")
        self.shop("up", "--wait")
        kubectl("uncordon", "n1", "n2")
        self.assertEqual(replaced(before), {"app"})
        shows("welcome 1")

    def test_5_a_service_survives_the_loss_of_its_node(self):
        before = uids()
        self.assertEqual(pods()["app"]["spec"]["nodeName"], "n3")
        testnet("cut", "n3")
        self.addCleanup(testnet, "heal")
        eventually("the app on another node", lambda: pods()["app"]["spec"]["nodeName"] != "n3", 60)
        shows("welcome 1", seconds=30)
        self.assertEqual(uids()["web"], before["web"], "nginx still has the address that it resolved at its start")
        self.assertEqual(self.shop("exec", "app", "sh", "-c", "echo $GREETING"), "welcome\n")
        self.assertIn("Node lost", self.shop("ps", "app"))
        self.assertIn("nothing to change", self.shop("up", "--wait"))

    def test_6_profiles_and_orphans_are_pruned_only_on_request(self):
        self.shop("--profile", "debug", "up", "-d")
        self.assertIn("nothing to change", self.shop("up", "-d", "--remove-orphans"))
        self.shop.edit("  debug:", "  other:")
        self.assertIn("not in the files: debug", self.shop("up", "-d"))
        self.assertIn("debug", pods())
        self.shop("up", "-d", "--remove-orphans")
        self.assertNotIn("debug", kubectl("get", "pods,deployments,services", "-n", "shop", "-o", "name"))

    def test_7_a_refused_project_leaves_nothing(self):
        rival = Project("rival", "services: {web: {image: web:1, ports: ['8080:80']}}", node=None)
        self.assertRegex(rival.refused("up", "-d"), r'compose.yaml:1: .*8080.*"shop"')
        self.assertNotIn("rival", namespaces())
        rival.edit("8080", "8081")
        self.assertIn("not a Compose project's", rival.refused("-p", "kube-system", "up", "-d"))
        self.assertIn("not a Compose project's", rival.refused("-p", "kube-system", "down", "-v"))
        self.assertIn('belongs to project "shop"', rival.refused("-p", "shop_", "down"))

    def test_8_down_keeps_the_data_and_what_is_not_the_projects(self):
        self.shop("down", "-t", "2")
        self.assertEqual(kubectl("get", "pods,deployments,jobs,services,networkpolicies", "-n", "shop", "-o", "name"), "")
        self.shop("up", "--wait", "db")
        self.assertEqual(set(pods()), {"db"})
        self.assertEqual(self.shop("exec", "db", "psql", "-Atc", "select count(*) from visits"), "1\n")
        kubectl("create", "role", "mine", "-n", "shop", "--verb=get", "--resource=pods")
        kubectl("delete", "configmap", "compose.skein.dev", "-n", "shop")
        elsewhere = Project("elsewhere", "", node=None)
        self.assertIn("roles/mine", elsewhere("-p", "shop", "down", "-v"))
        self.assertEqual(kubectl("get", "pvc,roles", "-n", "shop", "-o", "name"), "role.rbac.authorization.k8s.io/mine\n")
        kubectl("delete", "role", "mine", "-n", "shop")
        elsewhere("-p", "shop", "down")
        self.assertNotIn("shop", namespaces())


class Laptop(unittest.TestCase):
    """These run before the shop loses a node."""

    def test_an_attached_up_follows_the_logs_and_stops_on_an_interrupt(self):
        text = "services: {talk: {image: web:1, init: true, command: [sh, -c, 'cat /word; exec sleep 1000'], volumes: ['./word:/word:ro']}}"
        project = Project("attached", text, node=None, files={"word": "spoken\n"})
        process = subprocess.Popen(project.command("up"), stdout=subprocess.PIPE)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        read_until(process.stdout.fileno(), "talk-1  | spoken\n")
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.wait(20), 130)
        self.assertEqual(pods("attached"), {})
        self.assertIn("deployment/talk started", project("up", "-d"))
        before = uids("attached")
        project("restart")
        self.assertEqual(replaced(before, "attached"), {"talk"})
        self.assertIn("nothing to change", project("up", "-d"))

    def test_host_paths_are_found_again_after_down(self):
        text = "services: {db: {image: web:1, stop_signal: SIGKILL, volumes: ['./data:/data']}}"
        on_node, laptop = Project("paths", text, node="n2", files={"data/row": "kept"}), Project("copy/paths", text, node=None)
        on_node("up", "-d")
        self.assertIn("db on n2", on_node("down", "-v"))
        eventually("the removal to reach n1", lambda: not get("pods,deployments,services,networkpolicies", "-n", "paths")["items"])
        self.assertIn("on node n2", laptop("up", "-d"))
        self.assertEqual(laptop("exec", "db", "cat", "/data/row"), "kept")

    def test_edit_rights_in_one_namespace_are_enough(self):
        project = Project("tenant", """
            services:
              web: {image: web:1, stop_signal: SIGKILL, container_name: site, ports: ["8082:80"], volumes: ["cache:/cache"]}
              client: {image: web:1, stop_signal: SIGKILL, volumes: ["./data:/data"], env_file: .env}
            volumes: {cache: }
            """, node=None, files={"data/row": "sent", ".env": "WORD=hush"})
        kubectl("create", "namespace", "tenant")
        kubectl("create", "serviceaccount", "ann", "-n", "tenant")
        kubectl("create", "rolebinding", "ann", "-n", "tenant", "--clusterrole=edit", "--serviceaccount=tenant:ann")
        config = json.loads(kubectl("config", "view", "--raw", "-o", "json"))
        config["users"][0]["user"] = {"token": kubectl("create", "token", "ann", "-n", "tenant").strip()}
        project.kubeconfig = project.dir / "kubeconfig"
        project.kubeconfig.write_text(json.dumps(config))
        self.assertIn("no rights: name yours with -p", project.refused("-p", "other", "up", "-d"))
        for more, reason in [("services: {web: {build: .}}", "needs cluster-wide rights"),
                             ("services: {web: {volumes: ['/srv:/srv']}}", "name one with x-skein.node"),
                             ("networks: {default: {name: proxy, external: true}}", "kubectl label namespace tenant")]:
            self.assertIn(reason, project.refused("-f", "compose.yaml", "-f", "-", "up", "-d", stdin=more))
        for command in ("up --wait", "ps", "logs", "pull --policy missing", "stop web", "start", "restart web"):
            project(*command.split())
        self.assertIn("nothing to change", project("up", "-d"))
        self.assertEqual(project("exec", "client", "cat", "/data/row"), "sent")
        self.assertIn("client", Project("administrator", "")("-p", "tenant", "ps"))
        eventually("the other service", lambda: project.run("exec", "client", "curl", "-fsm2", "site").returncode == 0, 10)
        self.assertIn("persistentvolumeclaim/cache removed", project("down", "-v"))

    def test_values_of_env_files_are_only_in_secrets(self):
        password = 'hunter2 $$ $(MODE)\n"x'
        project = Project("values", """
            services:
              app:
                image: web:1
                stop_signal: SIGKILL
                env_file: app.env
                environment: {MODE: good, URL: "db://u:${PASSWORD}@db"}
                command: [sh, -c, 'printf %s "$$0" | cmp - /word && exec sleep 1000', $PASSWORD]
                healthcheck: {test: [CMD, sh, -c, 'printf %s "$$0" | cmp - /word', $PASSWORD], interval: 300ms}
                post_start: [{command: [ln, -s, $PASSWORD, /link]}]
                configs: [word]
            configs: {word: {content: $PASSWORD}}
            """, node=None, files={".env": f"PASSWORD='{password}'", "app.env": "odd[0].name=hunter3\nEMPTY="})
        project("up", "--wait")
        seen = project("exec", "app", "env")
        for line in (f"URL=db://u:{password}@db", "odd[0].name=hunter3", "EMPTY="):
            self.assertIn(f"\n{line}\n", seen)
        self.assertNotIn("skein", seen)
        self.assertEqual(project("exec", "app", "readlink", "/link"), password + "\n")
        self.assertIn("nothing to change", project("up", "-d"))

        self.assertNotIn("hunter", kubectl("get", "all,configmaps,events", "-n", "values", "-o", "json"))
        log = b"".join(path.read_bytes() for path in (RUN / "n2/data/log").glob("*.log"))
        self.assertEqual([text in log for text in (b"odd[0].name", b"hunter", base64.b64encode(b"hunter"))], [True, False, False])
        self.assertEqual(project("down").count("secret/app.env-"), 1)

    def test_a_failed_start_does_not_quote_a_value(self):
        project = Project("quoted", """
            services:
              app: {image: web:1, entrypoint: ["server --password ${PASSWORD}"]}
            """, node=None, files={".env": "PASSWORD=hunter2"})
        project.run("up", "-d")

        def visible():
            return kubectl("get", "pods,events", "-n", "quoted", "-o", "json")

        eventually("the failed start", lambda: "StartError" in visible() and "***" in visible(), 30)
        self.assertNotIn("hunter", visible())
        project("down")

    def test_a_failure_is_reported_with_its_reason_and_runs_again(self):
        project = Project("failing", """
            services:
              typo: {image: "web:typo", pull_policy: never}
              crash: {image: web:1, command: [sh, -c, exit 3]}
              setup: {image: web:1, command: [sh, -c, exit 4]}
              after: {image: web:1, depends_on: {setup: {condition: service_completed_successfully}}}
            """, node=None)
        self.assertRegex(project.refused("up", "-d", "typo"), '"typo" cannot get its image "web:typo"')
        self.assertIn('"crash" exited with code 3', project.refused("up", "--wait", "crash"))
        before = uids("failing")
        self.assertEqual(project.run("up", "--exit-code-from", "crash", "crash").returncode, 3)
        self.assertNotEqual(uids("failing").get("crash"), before["crash"])
        self.assertIn('"setup" exited with code 4', project.refused("up", "-d", "after"))
        project.edit("exit 4", "exit 0")
        self.assertIn("job/setup recreated", project("up", "-d", "after"))

    def test_a_pull_restarts_a_service_only_if_its_image_has_changed(self):
        root = RUN / "images/pulled"
        (root / "bin").mkdir(parents=True)
        shutil.copy(RUN / "images/web-1/bin/busybox", root / "bin")
        project = Project("pulled", "services: {app: {image: '127.0.0.1:5055/app:1', command: busybox sleep 1000, init: true, x-skein: {node: n1}}}")
        for version, outcome in [("1", "app created"), ("2", "app recreated"), ("2", "nothing to change")]:
            # Touching the file again would change the image.
            if not (root / "bin" / version).exists():
                (root / "bin" / version).touch()
            with started("n1", sys.executable, Path(__file__).with_name("registry.py"), root, "", "5055", stdout=subprocess.PIPE) as registry:
                try:
                    registry.stdout.readline()
                    project("pull")
                    self.assertIn(outcome, project("up", "-d"))
                finally:
                    registry.kill()
            project("exec", "app", "busybox", "ls", f"/bin/{version}")


if __name__ == "__main__":
    unittest.main(verbosity=2)
