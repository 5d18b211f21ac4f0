"""Helpers for tests of the web UI's editor: a logged-in Chromium beside a testnet, and the steps of an edit."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from browser import Browser  # noqa: E402
from commands import sh  # noqa: E402
from git_lab import GitLab  # noqa: E402
from testnet import AGENT, RUN, function, get  # noqa: E402

# A host without an agent, on which the browser runs.
LAPTOP = "n5"
PASSWORD = 'hunter2 $HOME "x" \\n #y'
SECONDS = 120


def names(kind, namespace):
    return [it["metadata"]["name"] for it in get("-n", namespace, kind)["items"]]


class EditorLab(GitLab):
    @classmethod
    def setUpClass(cls):
        function("install", "chromium chromedriver", "chromium", "chromium-driver", timeout=900)
        super().setUpClass()
        function("make_host", LAPTOP)
        cls.browser = cls.enterClassContext(Browser(function("ns", LAPTOP)))
        cls.origin = f"https://{function('address', 'n1')}:7843"

    def setUp(self):
        self.browser.open(sh(AGENT, "ui", f"--kubeconfig={RUN / 'kubeconfig'}").strip())
        self.wait("Apps", "h1")

    def tearDown(self):
        self.browser.open(self.origin)
        self.browser.click("[data-logout]")
        self.wait("Log in", "h1")
        self.assertEqual(self.browser.run("return Object.keys(localStorage)"), [])
        self.assertEqual(self.browser.errors(), [])

    def wait(self, text, selector="main"):
        """Waits for a text. No page may hold a stored value, or a user's text as markup."""
        self.browser.wait(text, selector, SECONDS)
        self.assertFalse(self.browser.run("return Boolean(window.injected)"))
        self.assertNotIn("hunter2", self.browser.run("return document.body.innerHTML"))

    def open(self, app, tab="files"):
        self.browser.open(f"{self.origin}/apps/{app}/{app}/{tab}")
        self.wait(app, "h1")

    def paste(self, **fields):
        script = """const it = document.querySelector(`.w-editor [name="${arguments[0]}"]`);
            it.value = arguments[1]; it.dispatchEvent(new Event("input", {bubbles: true}))"""
        for field in fields.items():
            self.browser.run(script, *field)

    def value(self, name):
        return self.browser.run('return document.querySelector(`.w-editor [name="${arguments[0]}"]`).value', name)

    def review(self, expected="Plan", **fields):
        self.paste(**fields)
        self.browser.click("main button", "Review")
        self.wait("Review", ".w-editor:not([aria-busy])")
        self.assertIn(expected, self.browser.text(".w-review"))

    def new(self, app, file, variables="", expected="Plan"):
        self.browser.open(self.origin)
        self.browser.click("main a", "New app")
        self.wait("New app", "h1")
        self.review(expected, app=app, file=file, variables=variables)

    def deploy(self, consents=0):
        for _ in range(consents):
            self.browser.click(".w-plan [type=checkbox]:not(:checked)")
        self.browser.click(".w-plan button", "Deploy")
        self.wait("Is it safe?")

    def delete(self, app, expected, volumes=False):
        self.open(app, "delete")
        if volumes:
            self.browser.click("[name=volumes]")
        self.browser.click("main button", "Delete")
        self.wait(expected, "#confirm[open]")
        self.browser.click("#confirm-yes")
        self.wait("Apps", "h1")

    def post(self, action, **fields):
        """Sends a form without the page's checks. Returns the status and the message."""
        return self.browser.run("""return fetch(`/-/act?url=/act/${arguments[0]}`, {method: "POST", body: new URLSearchParams(arguments[1]),
            headers: {Authorization: `Bearer ${localStorage.session}`}}).then(async it => `${it.status} ${(await it.json()).message}`)""",
                                action, fields)
