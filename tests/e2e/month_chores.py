"""The weekly chores of one Compose app, in Chromium at desktop and phone width.

The month's test does them after adoption and `protect`. test_ui_chores.py does them on one node, which is quicker to debug.
Screenshots go to the directory in SKEIN_SCREENSHOTS, if that is set.
"""

import os
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from apps_lab import laptop  # noqa: E402
from backup_lab import Schedule  # noqa: E402
from browser import ENTER, Browser  # noqa: E402
from commands import eventually  # noqa: E402
from compose_lab import Project  # noqa: E402
from testnet import RUN, function, is_ready, pods  # noqa: E402

SIZES = {"desktop": (1360, 900), "phone": (390, 844)}
# A host without an agent or Docker, whose interfaces never change.
LAPTOP = "n4"
SECONDS = 240
FOREIGN = re.compile(r"\b(pods?|deployments?|namespaces?|claims?|pvc|kubectl|replicasets?)\b|[0-9a-f]{8}-[0-9a-f]{4}-", re.I)


@dataclass
class Subject:
    """An app on n1 whose `service` has a shell, a volume at `volume`, and the release of its image in $VERSION."""

    name: str
    project: Project
    service: str
    volume: str
    # Moves the tag of the service's image to a new release, and returns its $VERSION.
    publish: Callable[[], str]


def open_browser():
    """Returns a browser that is logged in as an administrator."""
    function("install", "chromium chromedriver", "chromium", "chromium-driver", timeout=900)
    function("make_host", LAPTOP)
    browser = Browser(function("ns", LAPTOP))
    browser.open(next(it for it in laptop("ui").split() if it.startswith("https://")))
    browser.wait("Apps", "h1", SECONDS)
    return browser


class Chores:
    """Each chore starts on the Apps page, and checks its effect in the container."""

    def __init__(self, browser, subject, size="desktop"):
        self.browser, self.app, self.size = browser, subject, size
        self.origin = browser.run("return location.origin")
        browser.resize(*SIZES[size])

    def shell(self, script):
        done = self.app.project.run("exec", "-T", self.app.service, "sh", "-c", script)
        return done.stdout.strip() if done.returncode == 0 else None

    def expect(self, script, output):
        eventually(f"{output!r} from {script!r}", lambda: self.shell(script) == output, SECONDS, every=1)

    def containers(self, service=None):
        """Waits until all are ready. Returns an identity for each service, or for one."""
        def look():
            found = [it for it in pods("skein.dev/compose-service", self.app.name).values() if it["status"]["phase"] != "Succeeded"]
            is_settled = all(is_ready(it) and "deletionTimestamp" not in it["metadata"] for it in found)
            named = {it["metadata"]["labels"]["skein.dev/compose-service"]: it["metadata"]["uid"] for it in found}
            return is_settled and named.get(service or self.app.service) and named

        found = eventually("the containers", look, SECONDS, every=1)
        return found[service] if service else found

    def look(self, name, *plain):
        """Takes a screenshot. The page must fit the width, and the `plain` parts must speak Compose's words."""
        width, height = SIZES[self.size]
        if directory := os.environ.get("SKEIN_SCREENSHOTS"):
            Path(directory).mkdir(parents=True, exist_ok=True)
            if not self.browser.text("#confirm[open]"):
                self.browser.resize(width, max(height, self.browser.run("return document.documentElement.scrollHeight")))
            self.browser.screenshot(Path(directory) / f"{self.size}-{name}.png")
            self.browser.resize(width, height)
        assert self.browser.run("return document.documentElement.scrollWidth") <= width, f"{name} is wider than a {self.size}"
        for selector in plain:
            text = self.browser.text(selector)
            assert text and not FOREIGN.search(text), f"{name} is not in Compose's words:\n{text}"
        assert not (errors := self.browser.errors()), errors

    def open(self):
        """Takes one click."""
        self.browser.open(self.origin)
        self.browser.click("main th a", self.app.name)
        self.browser.wait("Is it safe?", "main", SECONDS)

    def ask(self, selector, label, text):
        """Presses a button, and returns the lines of its question."""
        self.browser.click(selector, label)
        self.wait_unless_refused(text, "#confirm[open]")
        return self.browser.text("#confirm-text").splitlines()

    def confirm(self, result):
        self.browser.click("#confirm-yes")
        self.wait_unless_refused(result, "#toasts")

    def wait_unless_refused(self, text, selector):
        eventually(text, lambda: text in self.browser.text(selector) or self.browser.text("#toasts .bad"), 360, every=0.3)
        self.browser.wait(text, selector, 0)

    def in_row(self, label):
        self.browser.click(f".services tr[data-key$=' {self.app.service}'] a", label)

    def usage(self):
        self.open()
        row = f"[aria-label=Usage] tr[data-key$=' {self.app.service}']"
        for column in ("CPU", "Memory", "Disk"):
            cell = f"{row} [data-label={column}]"
            eventually(f"the service's {column}", lambda cell=cell: re.match(r"(at least )?\d", self.browser.text(cell)), SECONDS, every=1)
        self.look("app", ".heading", ".services", "[data-key=Usage]")

    def terminal(self):
        """Also leaves a line in the log."""
        self.open()
        self.in_row("Terminal")
        self.browser.click(".w-terminal button", "Connect")
        self.browser.wait("Connected", ".w-state", SECONDS)
        self.browser.press(f"echo {self.size}-$((6*7)) | tee /proc/1/fd/1 {self.app.volume}/.typed{ENTER}")
        self.browser.wait(f"{self.size}-42", ".w-rows", SECONDS)
        self.look("terminal", "main")
        self.browser.press(f"exit{ENTER}")
        self.browser.wait("exited with code 0", ".w-state", SECONDS)
        self.expect(f"cat {self.app.volume}/.typed", f"{self.size}-42")

    def restart_service(self):
        before = self.containers()
        self.open()
        lines = self.ask(f"[aria-label='Restart {self.app.service}']:is(.services *)", "", "Restart")
        assert lines[0] == f"Restart {self.app.service}?", lines
        self.look("restart", "#confirm-text")
        self.confirm("Restarting")
        eventually("a new container", lambda: self.containers(self.app.service) != before[self.app.service], SECONDS)
        after = self.containers()
        assert [it for it in before if after.get(it) != before[it]] == [self.app.service], (before, after)

    def restart_app(self):
        """Takes three clicks."""
        before = self.containers()
        self.open()
        self.ask(".heading button", "Restart", "Restart")
        self.confirm("Restarting")

        def is_new():
            after = self.containers()
            return all(after.get(it, old) != old for it, old in before.items())

        eventually("new containers", is_new, 2 * SECONDS, every=1)

    def logs(self):
        """Finds the line that a container wrote before the restarts."""
        self.open()
        self.in_row("Logs")
        self.browser.wait(f"{self.app.service} {self.size}-42", ".w-lines", SECONDS)
        assert set(self.browser.text(".w-source").split()) == {self.app.service}, self.browser.text(".w-lines")
        self.look("logs", ".w-state", ".choices")
        self.browser.click(".choices a", "All services")
        eventually("the other services' lines", lambda: len(set(self.browser.text(".w-source").split())) > 1, SECONDS)

    def update(self):
        """Takes three clicks, and one more to decline rollbacks, which would change the rest of the month."""
        version = self.app.publish()
        self.open()
        self.ask("form[data-key=update-app] button", "Update", self.app.service)
        self.look("update", "#confirm-text")
        self.browser.click("#confirm-option")
        self.confirm("updated")
        self.expect("echo $VERSION", version)

    def edit(self):
        """Adds or changes a variable, and then writes the edit into the folder."""
        self.open()
        self.browser.click(".tabs a", "Edit")
        self.browser.wait("Review", ".w-editor", SECONDS)
        text = self.browser.run("return document.querySelector('.w-editor [name=file]').value")
        text = re.sub(r" +environment: \{CHORE: \w+\}\n", "", text)
        text, count = re.subn(rf"(?m)^  {self.app.service}:\n", rf"\g<0>    environment: {{CHORE: {self.size}}}\n", text)
        assert count == 1, text
        self.browser.run("""const it = document.querySelector(".w-editor [name=file]");
            it.value = arguments[0]; it.dispatchEvent(new Event("input", {bubbles: true}))""", text)
        self.browser.click("main button", "Review")
        self.browser.wait("Plan", ".w-review", SECONDS)
        self.look("edit")
        self.browser.click(".w-plan button", "Deploy")
        self.browser.wait("Is it safe?", "main", 360)
        self.expect("echo $CHORE", self.size)
        self.expect(f"cat {self.app.volume}/.typed", f"{self.size}-42")
        self.app.project("save")
        assert (self.app.project.dir / "compose.yaml").read_text() == text

    def note(self, text):
        self.expect(f"echo {text} | dd of={self.app.volume}/.note conv=fsync 2>/dev/null && echo ok", "ok")

    def restore(self, generation, note):
        """Chooses a backup by its date, and finds the `note` that it was made with."""
        self.note("present")
        self.open()
        self.browser.click(".tabs a", "Restore")
        clock = generation["time"][11:19]
        self.browser.wait(clock, "select[name=backup]", SECONDS)
        self.browser.run("""const it = document.querySelector("select[name=backup]");
            it.value = [...it.options].find(option => option.text.includes(arguments[0])).value""", clock)
        self.look("dates", "main")
        lines = self.ask("main button", "Restore", "Goes back")
        self.look("restore", "#confirm-text")
        lines = [it for it in lines if not it.startswith("Note:")]
        assert [it.split()[0] for it in lines] == ["Goes", "Stays", "Set"] and clock in lines[0], lines
        self.expect(f"cat {self.app.volume}/.note", "present")
        self.confirm("is restored")
        self.expect(f"cat {self.app.volume}/.note", note)
        return lines


def back_up_twice(chores):
    """Returns a schedule, and for each size a generation whose note is that size's name."""
    schedule = Schedule("chores", RUN)
    for size in SIZES:
        chores.containers()
        chores.note(size)
        schedule.run()
    return schedule, dict(zip(SIZES, schedule.generations(), strict=True))


def do_all(case, browser, subject):
    """Does every chore at both widths, each as a subtest of `case`."""
    for size in SIZES:
        chores = Chores(browser, subject, size)
        for chore in (chores.usage, chores.terminal, chores.restart_service, chores.restart_app, chores.logs, chores.update, chores.edit):
            with case.subTest(size=size, chore=chore.__name__):
                chore()
    schedule, generations = back_up_twice(chores)
    for size, generation in generations.items():
        with case.subTest(size=size, chore="restore"):
            print(*Chores(browser, subject, size).restore(generation, size), sep="\n")
    schedule.remove()
