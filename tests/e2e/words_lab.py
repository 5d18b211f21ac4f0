"""Types commands at a terminal, keeps what its screen shows, and counts the lines with Kubernetes' words."""

import collections
import contextlib
import fcntl
import os
import pty
import re
import struct
import subprocess
import sys
import termios
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually  # noqa: E402
from compose_lab import Project  # noqa: E402
from testnet import ROOT, RUN  # noqa: E402

TRANSCRIPTS = ROOT / "target/transcripts"
SECONDS = 180
# No message wraps at this width, so each counts as one line.
COLUMNS = 2000
KINDS = ("pod|node|namespace|claim|pvc|deployment|daemonset|statefulset|replicaset|job|configmap|ingress|networkpolicy|persistentvolume\\w*|"
         "loadbalancer|workload|object|annotation|taint|probe|kubelet|kubectl|kubeconfig")
# A flag such as --node is no word. The others are a UUID, a digest after a name, and the end of a pod's name.
FOREIGN = re.compile(rf"(?i:(?<![\w.-])(?:{KINDS})s?\b)|[0-9a-f]{{8}}-[0-9a-f]{{4}}-|[a-z]-[0-9a-f]{{6}}\b|-[b-z2-9]{{8,10}}-[b-z2-9]{{5}}\b")

WIKI = """
x-skein: {rollback: true, rollback-watch: 5s}
services:
  web_app:
    image: web:1
    command: [sh, -c, "exec sleep 9999"]
    restart: always
    stop_grace_period: 0s
    ports: ["8099:80"]
    volumes: ["page_data:/data", "shared:/shared"]
    depends_on: [cache]
  cache: {image: "web:1", command: [sleep, "9999"], restart: always, stop_grace_period: 0s}
volumes: {page_data: {}, shared: {external: true}}
"""


def screen(output):
    """Returns the lines that a terminal shows after `output`, which may move the cursor and erase lines."""
    lines, row, column = collections.defaultdict(str), 0, 0
    for count, action, control, text in re.findall(r"\x1b\[([\d;?]*)([A-Za-z])|([\r\n])|([^\x1b\r\n]+)", output):
        if action in ("A", "B") or control == "\n":
            row += int(count or 1) * (-1 if action == "A" else 1)
        elif action == "K":
            lines[row] = ""
        elif control == "\r":
            column = 0
        while text:
            if column == COLUMNS:
                row, column = row + 1, 0
            part, text = text[:COLUMNS - column], text[COLUMNS - column:]
            lines[row] = lines[row][:column].ljust(column) + part + lines[row][column + len(part):]
            column += len(part)
    return [line.rstrip() for _, line in sorted(lines.items()) if line.strip()]


class Terminal:
    """Its transcript is in target/transcripts. Input does not come from it, so no command asks."""

    def __init__(self, name):
        self.lines, self.file = [], TRANSCRIPTS / f"{name}.txt"
        TRANSCRIPTS.mkdir(parents=True, exist_ok=True)
        self.file.write_text("")

    def show(self, project, *args):
        """Runs `agent` in the project's folder. Returns the exit code and the lines on the screen."""
        near, far = pty.openpty()
        fcntl.ioctl(near, termios.TIOCSWINSZ, struct.pack("4H", 50, COLUMNS, 0, 0))
        command = ["timeout", "900", *project.command()[:-1], *map(str, args)]
        output = b""
        with open(near, "rb", buffering=0) as user:
            with open(far, "wb", buffering=0) as tty:
                process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=tty, stderr=tty, env={**os.environ, "TERM": "xterm"})
            # Once the terminal is closed and read to its end, a read fails.
            with contextlib.suppress(OSError):
                while part := user.read(65536):
                    output += part
        return process.wait(), screen(output.decode(errors="replace"))

    def type(self, project, *args, may_fail=False):
        """Like `show`, but adds the screen to the transcript, and returns its text."""
        code, lines = self.show(project, *args)
        text = self.record(project, args, lines)
        assert may_fail or code == 0, f"agent {' '.join(map(str, args))} exited {code}:\n{text}"
        return text

    def record(self, project, args, lines):
        text = "".join(f"{line}\n" for line in lines)
        self.lines += lines
        with self.file.open("a") as transcript:
            transcript.write(f"{project.dir.name}$ agent {' '.join(map(str, args))}\n{text}\n")
        return text

    def why(self, project, expected=None):
        """Waits until `why` says what is `expected`, or without that has no entry. Only its last answer is recorded."""
        lines = []

        def is_said():
            lines[:] = self.show(project, "why")[1]
            return re.search(expected, "\n".join(lines)) if expected else lines[0] == "Nothing is wrong."

        try:
            eventually(expected or "no entry", is_said, SECONDS // 2, every=2)
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), *lines])) from None
        finally:
            self.record(project, ["why"], lines)

    def check_words(self, case):
        foreign = [line for line in self.lines if FOREIGN.search(line)]
        print(f"{len(foreign)} of {len(self.lines)} lines have Kubernetes' words or a UUID; see {self.file}", *foreign, sep="\n  ")
        case.assertEqual([line for line in self.lines if "kubectl" in line], [])
        case.assertLess(len(foreign), 0.02 * len(self.lines), foreign)


class Mishaps:
    """The rarer days of a project of its own, on n1. Each takes the project as the one before has left it."""

    def __init__(self, case, terminal):
        self.case, self.terminal, self.project = case, terminal, Project("my_wiki", WIKI)

    def type(self, *args, **options):
        return self.terminal.type(self.project, *args, **options)

    def expect(self, pattern, *args, **options):
        text = self.type(*args, **options)
        self.case.assertRegex(text, pattern)
        return text

    def write(self, text):
        self.project("exec", "-T", "web_app", "sh", "-c", f"echo {text} | dd of=/data/page conv=fsync")

    def check_page(self, text):
        eventually("the page", lambda: self.project("exec", "-T", "web_app", "cat", "/data/page") == f"{text}\n", SECONDS)

    def all(self):
        for day in (self.start, self.crash, self.roll_back, self.restore, self.delete):
            with self.case.subTest(day.__name__):
                day()

    def start(self):
        self.expect(r"Service web_app +created \(dry run\)", "compose", "--dry-run", "up", "-d")
        text = self.expect(r"Volume page_data +created", "compose", "up", "-d", "--wait")
        self.case.assertEqual(sorted(re.findall(r"(?m)^ Service (\S+) +created, running$", text)), ["cache", "web_app"], text)
        self.case.assertEqual(len(re.findall(r"(?m)^ ?(Service )?(cache|web_app) ", text)), 2, text)
        self.write("first")
        self.expect(r"(?s)nothing to change\n.*Service web_app +running", "compose", "up", "-d")
        self.expect(r"(?m)^web_app +web:1 +n\d +Up", "compose", "ps")
        self.expect(r"(?m)^my_wiki +page_data +n\d ", "volume", "ls", "my_wiki")
        self.expect("Survives the loss of a machine", "apps", "my_wiki")
        self.expect(r"Service cache +stopped", "compose", "stop", "cache")
        self.type("why", "my_wiki/cache")
        self.type("compose", "start")

    def crash(self):
        self.project.edit("exec sleep 9999", "echo no pod on this node; exit 42")
        try:
            text = self.expect("web_app.*Rolled back", "compose", "up", "-d", "--wait", may_fail=True)
            # The app's own words stay, and do not count.
            self.case.assertIn("no pod on this node", text)
            self.type("why", "my_wiki")
            self.type("apps", "my_wiki")
        finally:
            self.terminal.lines = [line for line in self.terminal.lines if "no pod on this node" not in line]
            self.project.edit("echo no pod on this node; exit 42", "exec sleep 9999")
        self.type("compose", "up", "-d", "--wait")

    def roll_back(self):
        self.project.edit("exec sleep 9999", "exec sleep 8888")
        self.expect(r"Service web_app +recreated", "compose", "up", "-d", "--wait")
        self.expect("[Ss]ervice web_app", "rollback", "my_wiki/web_app", "--yes")
        self.project.edit("exec sleep 8888", "exec sleep 9999")

    def restore(self):
        password = RUN / "wiki-password"
        password.write_text("not a secret")
        self.type("backup", "schedule", "wiki", "--to", RUN / "wiki-backups", "--password-file", password)
        try:
            self.type("backup", "run", "wiki")
            self.type("backup", "ls")
            self.write("second")
            self.expect("volume page_data of my_wiki", "restore", "my_wiki", "--schedule", "wiki", "--yes")
            self.check_page("first")
            self.type("volume", "ls", "my_wiki")
        finally:
            self.type("backup", "unschedule", "wiki", "--password-file", password, "--yes")

    def delete(self):
        self.write("last")
        self.type("compose", "stop")
        self.expect("is in use by service web_app", "volume", "rm", "my_wiki/shared", may_fail=True)
        self.expect("`agent volume rm my_wiki/VOLUME` deletes: shared", "compose", "down", "-v")
        self.expect("agent volume undelete my_wiki", "compose", "up", "-d")
        self.type("why", "my_wiki")
        self.expect("page_data", "volume", "undelete", "my_wiki")
        self.check_page("last")
        self.type("compose", "down", "-v")
        self.expect("removed volume shared", "volume", "rm", "my_wiki/shared")
        self.expect(r"(?m)^my_wiki +shared +deleted", "volume", "ls", "my_wiki")
