"""The web UI in headless Chromium, by clicks, on three nodes: with hostile text, a partition, and a user of one namespace."""

import json
import subprocess
import sys
import unittest
from pathlib import Path
from urllib.parse import urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from browser import CONTROL, ENTER, Browser  # noqa: E402
from commands import eventually, said, sh  # noqa: E402
from testnet import (  # noqa: E402
    AGENT, ROOT, RUN, boot, create, function, get, kubectl, kubectl_said, on, on_said, settled, started, testnet, wait_until_seen,
)

PORT = 7843
# A host without an agent, on which the browser runs.
LAPTOP = "n5"
HOSTILE = "<img src=x id=injected><script>window.injected=1</script>"
EVERYDAY = ("Apps", "Problems", "Updates", "Backups", "Machines")
MORE = ("Trash", "Overview", "Workloads", "Pods", "Routes", "Volumes", "Events", "Objects")
CURL = ("curl", "-sk", "--noproxy", "*", "-m", "10")


def setUpModule():
    function("install", "chromium chromedriver", "chromium", "chromium-driver", timeout=900)
    boot("--bare")
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    script = 'echo "hello from $(hostname)"; echo "$HOSTILE"; i=0; while sleep 1; do i=$((i+1)); echo "tick $i"; done'
    container = {"name": "c", "image": "web:1", "command": ["sh", "-c", script], "env": [{"name": "HOSTILE", "value": HOSTILE}]}
    for namespace in ("shop", "bank"):
        kubectl("create", "namespace", namespace)
    create(apiVersion="apps/v1", kind="Deployment", metadata={"name": "talk", "annotations": {"note": HOSTILE}}, spec={
        "replicas": 2, "selector": {"matchLabels": {"app": "talk"}},
        "template": {"metadata": {"labels": {"app": "talk"}}, "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}})
    for namespace, name in (("shop", "till"), ("bank", "vault")):
        kubectl("-n", namespace, "run", name, "--image=web:1")
    settled(2, "app=talk")


def link(*flags):
    return sh(AGENT, "ui", f"--kubeconfig={RUN / 'kubeconfig'}", *flags).strip()


def origin(node="n1"):
    return f"https://{function('address', node)}:{PORT}"


def status(path, *flags):
    # Over HTTP/2, curl 7.88 can fail with a stream error if the answer overtakes the request's body.
    return int(sh(*CURL, "--http1.1", "-o", "/dev/null", "-w", "%{http_code}", *flags, origin() + path))


def audited(**wanted):
    """Waits for the UI's audit events on n1 with these fields of `objectRef`."""
    def look():
        events = map(json.loads, (RUN / "n1/data/audit.log").read_text().splitlines())
        return [it for it in events if it["userAgent"] == "skein-ui" and wanted.items() <= it.get("objectRef", {}).items()]

    return eventually(f"an audit event for {wanted}", look, despite=(json.JSONDecodeError,))


class Ui(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        function("make_host", LAPTOP)
        cls.browser = cls.enterClassContext(Browser(function("ns", LAPTOP)))

    def tearDown(self):
        self.assertFalse(self.browser.run("return Boolean(window.injected)"))
        self.assertEqual(self.browser.errors(), [])

    def log_in(self, url=None):
        self.browser.open(url or link())
        self.browser.wait("Apps", "h1")
        return self.browser

    def open_workload(self):
        browser = self.log_in()
        browser.menu("Workloads")
        browser.wait("Workloads", "h1")
        browser.click("main a", "talk")
        browser.wait("talk", "h1")
        return browser

    def test_01_nothing_is_readable_without_a_login(self):
        self.assertNotIn("talk", sh(*CURL, origin() + "/workloads"))
        headers = sh(*CURL, "-I", origin()).lower()
        self.assertIn("default-src 'none'", headers)
        self.assertNotIn("set-cookie", headers)
        for path in ("/-/page?url=/", "/-/logs?object=deployment/talk&namespace=default"):
            self.assertEqual([status(path), status(path, "-H", "Authorization: Bearer wrong")], [401, 401])
        self.assertEqual([status("/-/login", "-d", form) for form in ("", "token=x", "code=x.n1", "code=x.n2")], [401] * 4)
        self.assertEqual(status("/-/login", "--http2", "-d", "token=" + "x" * 70_000), 413)
        self.assertIn("https://", sh(*CURL, origin().replace("https", "http")))
        self.assertIn("forbidden", sh(*CURL, "-X", "POST", origin().replace(str(PORT), "6443") + "/skein.dev/ui-login"))
        self.assertIn("without impersonation", kubectl_said("--as=jane", "create", "--raw", "/skein.dev/ui-login", "-f", "/dev/null")[1])

    def test_02_a_link_works_once_at_any_node_and_only_from_its_own_origin(self):
        url = link()
        form = f"code={urlsplit(url).fragment}"
        self.assertEqual(status("/-/login", "-d", form, "-H", f"Origin: {origin().replace(str(PORT), '6443')}"), 403)
        browser = self.log_in(url.replace(origin(), origin("n2")))
        self.assertEqual(browser.run("return [location.href, document.cookie]"), [origin("n2") + "/", ""])
        self.assertEqual(status("/-/login", "-d", form), 401)
        secret = browser.run("return localStorage.session")
        browser.click("[data-logout]")
        browser.wait("Log in", "h1")
        self.assertIn("has ended", sh(*CURL, "-H", f"Authorization: Bearer {secret}", origin("n2") + "/-/page?url=/"))

    def test_02a_a_links_lifetime_holds_at_another_node(self):
        browser = self.log_in(link("--for", "8s").replace(origin(), origin("n3")))
        browser.wait("Your session has ended", seconds=40)

    def test_03_every_page_opens_and_takes_the_focus_on_a_phone_too(self):
        browser = self.log_in()
        self.addCleanup(browser.resize, 1360, 900)
        for width in (1360, 390):
            browser.resize(width, 800)
            self.assertEqual(browser.text(".sidebar nav").split(), [*EVERYDAY, "More"])
            for name in (*MORE, *reversed(EVERYDAY)):
                browser.menu(name)
                browser.wait(name, "h1:focus")
                self.assertLessEqual(browser.run("return document.documentElement.scrollWidth"), width, name)
                self.assertEqual(browser.text(".sidebar [aria-current]").strip(), name)
                self.assertEqual("Kubernetes" in browser.text(".sidebar nav"), name in MORE, name)
        browser.resize(1200, 800)
        self.assertLessEqual(*browser.run("const it = document.querySelector('.apps .table'); return [it.scrollWidth, it.clientWidth]"))

    def test_03a_a_phone_opens_on_several_apps(self):
        browser = self.log_in()
        self.addCleanup(browser.resize, 1360, 900)
        browser.wait("shop", ".apps")
        boxes = "return [...document.querySelectorAll(arguments[0])].map(it => it.getBoundingClientRect().toJSON())"
        for width in (390, 320):
            browser.resize(width, 700)
            items = browser.run(boxes, ".everyday a, .sidebar summary")
            self.assertEqual(len({round(it["top"]) for it in items}), 1, "the menu is one row")
            self.assertGreaterEqual(min(min(it["width"], it["height"]) for it in items), 24)
            self.assertEqual([it["bottom"] <= 700 for it in browser.run(boxes, ".apps tbody tr")][:3], [True] * 3)
            self.assertLessEqual(browser.run("return document.documentElement.scrollWidth"), width)

    def test_03b_a_bookmark_opens_its_page_and_shows_it_in_the_menu(self):
        browser = self.log_in()
        bookmarks = {f"/{name.lower()}": name for name in MORE} | {
            "/nodes": "Machines", "/nodes/n1": "Machines", "/add-node": "Machines", "/o/deployments.apps/default/talk": "Workloads"}
        for path, name in bookmarks.items():
            browser.open(origin() + path)
            browser.wait(name, ".sidebar [aria-current]")
            self.assertIn(name, browser.text(".sidebar nav").split())
            self.assertNotIn("Not found", browser.text("h1"))

    def test_04_a_page_is_live_and_keeps_what_is_typed(self):
        browser = self.log_in()
        browser.menu("Pods")
        browser.wait("Pods", "h1:focus")
        browser.wait("vault", "main")
        browser.press("/late")
        eventually("the filter", lambda: "vault" not in browser.text("main"))
        kubectl("run", "latecomer", "--image=web:1")
        browser.wait("latecomer", "main")
        self.assertEqual(browser.run("return [document.activeElement.value, location.search]"), ["late", "?q=late"])

    def test_05_hostile_text_stays_text(self):
        name = "<img src=x id=injected>?#'\""
        create(apiVersion="rbac.authorization.k8s.io/v1", kind="ClusterRole", metadata={"name": name})
        browser = self.open_workload()
        browser.click("main a", "YAML")
        browser.wait(HOSTILE, "main")
        browser.open(origin() + "/objects/clusterroles?q=injected")
        browser.click("main a", name)
        browser.wait(name, "h1")

    def test_06_logs_are_merged_followed_and_searched(self):
        browser = self.open_workload()
        browser.click("main a", "Logs")
        browser.wait(HOSTILE, ".w-lines")
        kubectl("scale", "deployment/talk", "--replicas=3")
        for pod in settled(3, "app=talk"):
            browser.wait(f"{pod} hello from {pod}", ".w-lines")
        times = browser.run("return [...document.querySelectorAll('.w-line')].map(it => it.micros)")
        self.assertEqual(times, sorted(times))
        browser.fill(".w-logs [name=q]", "HELLO")
        eventually("three matches", lambda: browser.text(".w-line mark").split() == ["hello"] * 3 and "tick" not in browser.text(".w-lines"))

    def test_07_scale_undo_and_restart(self):
        def spec():
            return get("deployment", "talk")["spec"]

        browser, before = self.open_workload(), spec()["replicas"]
        browser.fill("#replicas", "1" + ENTER)
        browser.click("#confirm-yes")
        browser.wait("scaled to 1", "#toasts")
        browser.click("main a", "History")
        browser.click("form[data-key=undo] button")
        browser.click("#confirm-yes")
        browser.wait("is undone", "#toasts")
        self.assertEqual(spec()["replicas"], before)
        browser = self.open_workload()
        for answer, is_restarted in (("Cancel", False), ("Confirm", True)):
            browser.click("form[data-key=restart] button")
            browser.click("#confirm button", answer)
            if is_restarted:
                browser.wait("is restarting", "#toasts")
            self.assertEqual("annotations" in spec()["template"]["metadata"], is_restarted)
        self.assertEqual(audited(name="talk", subresource="scale")[0]["verb"], "patch")

    def test_07a_an_app_has_its_answers_and_logs_and_stops_and_starts_after_a_plan(self):
        browser, before = self.log_in(), get("deployment", "talk")["spec"]["replicas"]
        browser.wait("no controller would replace this pod", "tr[data-key='/apps/bank/bank']")
        browser.click("main a", "default")
        browser.wait("no backup schedule", ".answers")
        for button, replicas in (("Stop", 0), ("Start", before)):
            browser.click("main button", button)
            browser.wait(f"{button}s talk", "#confirm[open]")
            browser.click("#confirm-yes")
            eventually(button, lambda replicas=replicas: get("deployment", "talk")["spec"]["replicas"] == replicas)
        browser.click("main a", "Logs")
        browser.wait("hello from talk", ".w-lines", 60)

    def test_08_a_terminal_takes_keys_and_its_size(self):
        browser = self.log_in()
        browser.open(origin() + "/o/pods/shop/till/terminal")
        browser.click(".w-terminal button", "Connect")
        browser.wait("Connected.", ".w-state")
        browser.press("echo $((6*7))'<b>'; stty size" + ENTER)
        browser.wait("42<b>", ".w-rows")
        browser.wait(f"\n{browser.run('return document.querySelector(`.w-rows`).childElementCount')} ", ".w-rows")
        browser.press("yes" + ENTER)
        browser.wait("y\ny", ".w-scrolled")
        browser.act("textarea", "", "value", {"text": CONTROL + "c"})
        browser.wait("^C", ".w-rows")
        browser.press("seq 1000 1200; exit 3" + ENTER)
        browser.wait("exited with code 3", ".w-state")
        self.assertIn("1001\n1002", browser.text(".w-scrolled"))
        self.assertEqual(audited(name="till", subresource="exec")[0]["verb"], "create")

    def test_09_a_user_of_one_namespace_sees_no_other_and_ends_with_the_account(self):
        kubectl("-n", "shop", "create", "serviceaccount", "viewer")
        kubectl("-n", "shop", "create", "rolebinding", "viewer", "--clusterrole=view", "--serviceaccount=shop:viewer")
        browser = self.log_in()
        browser.click("[data-logout]")
        browser.fill("#token", kubectl("-n", "shop", "create", "token", "viewer").strip() + ENTER)
        browser.wait("shop:viewer")
        for name in ("Workloads", "Events", "Overview", "Apps", "Pods"):
            browser.menu(name)
            browser.wait(name, "h1")
            self.assertNotRegex(browser.run("return document.body.innerHTML"), "bank|vault|talk")
        browser.wait("till", "main")
        browser.open(link())
        browser.click("#confirm button", "Cancel")
        browser.wait("shop:viewer", "header")
        bearer = "-H", f"Authorization: Bearer {browser.run('return localStorage.session')}"
        self.assertEqual(status("/-/logs?object=pod/vault&namespace=bank", *bearer), 403)
        self.assertEqual(status("/-/terminal?pod=till&namespace=shop", "-X", "POST", *bearer), 403)
        self.assertEqual(status("/-/act?url=/act/cordon", "-d", "object=node/n1", *bearer), 403)
        browser.open(origin() + "/o/pods/bank/vault")
        browser.wait("Not allowed", "h1")
        eventually("the refusal's event", lambda: "system:serviceaccount:shop:viewer" in str(audited(name="vault")))
        kubectl("-n", "shop", "delete", "serviceaccount", "viewer")
        browser.wait("Your session has ended", seconds=10)

    def test_10_a_partition_is_shown_as_it_happens_and_after_it_heals(self):
        browser = self.log_in()
        testnet("cut", "n3")
        try:
            browser.wait("Machine n3 does not work", "main")
            browser.menu("Overview")
            browser.wait("No contact", "main")
            on("n3", "kubectl", "create", "configmap", "made-apart")
        finally:
            testnet("heal")
        browser.menu("Machines")
        browser.wait("made-apart", "main", seconds=60)

    def test_11_a_taken_port_stops_only_the_ui(self):
        browser = self.log_in(link("--context=n2"))
        # Once the UI has had its port, a Service does not get it.
        kubectl("expose", "deployment/talk", "--name=usurper", "--type=LoadBalancer", f"--port={PORT}")
        wait_until_seen("service", "usurper", readers=["n2"])
        testnet("kill", "n2")
        browser.wait("Offline", "#offline")
        squat = f"import socket, time; s = socket.create_server(('', {PORT})); print(flush=True); time.sleep(600)"
        with started("n2", sys.executable, "-c", squat, stdout=subprocess.PIPE) as squatter:
            try:
                squatter.stdout.readline()
                testnet("start", "n2")
                eventually("the reason", lambda: f"cannot listen on port {PORT}" in on_said("n2", "agent", "ui")[1])
            finally:
                squatter.kill()
        # The open page carries on with its session.
        eventually("the page to reconnect", lambda: not browser.text("#offline"))
        browser.menu("Problems")
        browser.wait("Problems", "h1")
        kubectl("delete", "service", "usurper")

    def test_12_a_worker_relays_and_a_revoked_certificate_ends_its_session(self):
        function("make_host", "n4")
        (RUN / "n4/token").write_text(on("n1", "agent", "token", "create", "--role", "worker", "--from", function("address", "n4")))
        function("start_agent", "n4")
        eventually("the relay", lambda: "Skein" in said(*CURL, origin("n4"))[1])
        browser = self.log_in(link("--host", function("address", "n4")))
        user = json.loads(kubectl("auth", "whoami", "-o", "json"))["status"]["userInfo"]["username"]
        on("n1", "agent", "access", "revoke", "--user", user)
        browser.wait("Your session has ended", seconds=10)


if __name__ == "__main__":
    unittest.main(verbosity=2)
