"""The app's owner, who knows only what the commands say."""

import json
import os
import re
import subprocess
import threading
import time
from typing import NamedTuple

import hosts
import workload
from testnet import AGENT, RUN, started
from waiting import log, require, wait_for
from workload import APP

PROJECT = RUN / APP
REPOSITORY, PASSWORD = RUN / "repository", RUN / "password"
FROM_REPOSITORY = ("--repo", REPOSITORY, "--password-file", PASSWORD)
# Seconds without a write after which the app counts as needing a person.
PATIENCE = int(os.environ.get("SKEIN_PATIENCE") or 120)


class Result(NamedTuple):
    is_ok: bool
    text: str


class Answer(NamedTuple):
    """What `agent apps` says about the loss of a node."""

    is_yes: bool = False
    words: str = "no answer"
    loss_seconds: int = 0
    state: str = ""
    has_question: bool = False


class Place(NamedTuple):
    volume: str
    primary: str
    # The state of the replica on each node.
    replicas: dict[str, str]

    def replica(self):
        return min(self.replicas, key=lambda node: self.replicas[node] != "InSync")


class Backup(NamedTuple):
    generation: str
    began: float
    version: int


class User:
    def __init__(self, machines):
        self.hosts = machines
        self.volume_settings = {}
        # The good version that should run, and the highest that was ever deployed.
        self.version = self.newest_version = 0
        self.last_backup = None
        # The node at which the user types while it is there.
        self.preferred_node = None
        # The lines that commands have printed in this step.
        self.heard = []

    def node(self):
        present = require("a node to be on", self.hosts.present, 300)
        return self.preferred_node if self.preferred_node in present else present[0]

    def agent(self, *arguments, node=None, timeout=3 * PATIENCE):
        """Runs a command, and logs it with its outcome."""
        node = node or self.node()
        began = time.time()
        result = run(node, AGENT, *arguments, timeout=timeout, on_line=self.heard.append)
        log(f"  {node}# agent", *arguments, f"-> {'done' if result.is_ok else 'failed'} in {time.time() - began:.0f} s:", shorten(result.text))
        return result

    def quietly(self, *arguments):
        return run(self.node(), AGENT, *arguments, timeout=60)

    def kubectl(self, *arguments):
        return run(self.node(), RUN / "bin/kubectl", "--namespace", APP, *arguments, timeout=PATIENCE)

    def ask(self, *arguments):
        text = self.quietly(*arguments, "-o", "json").text
        # Warnings may surround it.
        return json.JSONDecoder().raw_decode(text[text.index("{"):])[0]

    def get(self, what):
        return json.loads(self.kubectl("get", what, "-o", "json", "--request-timeout=10s").text)

    def answer(self):
        try:
            [app] = self.ask("apps", APP)["apps"]
            survives = app["safety"]["survives"]
        except (KeyError, ValueError):
            return Answer()
        causes = " ".join(f"{it['cause']}: {it['summary']}" for it in survives.get("causes", []))
        # After a few kills in a row, a ready container counts as being in a crash loop for some minutes.
        is_ready = app["state"] == "Degraded" and all(it["ready"] >= it["wanted"] for it in app["services"])
        return Answer(is_yes=bool(survives["yes"]), words=survives.get("terms") or causes, loss_seconds=survives.get("lossSeconds") or 0,
                      state="Running" if is_ready else app["state"], has_question=any(it.get("question") for it in app["services"]))

    def places(self):
        """Returns where each claim's data is."""
        objects = {it["metadata"]["name"]: it for it in self.get("pv,pvc")["items"]}

        def place(claim):
            volume = claim["spec"]["volumeName"]
            conditions = [it for it in claim["status"].get("conditions", []) if it["type"].startswith("CopyOn-")]
            replicas = {it["type"].removeprefix("CopyOn-"): it["reason"] for it in conditions}
            return Place(volume, objects[volume]["metadata"]["labels"]["skein.dev/home"], replicas)

        return {name: place(objects[name]) for name in (workload.DATABASE_CLAIM, workload.WEB_CLAIM)}

    def database(self):
        return require("the places of the volumes", self.places)[workload.DATABASE_CLAIM]

    def node_in_role(self, role):
        """The roles are those of the database's volume, but for `web`, the primary of the other volume, and `leader`."""
        match role:
            case "leader":
                return require("a leader", lambda: self.ask("status")["leader"])
            case "web":
                return require("the places of the volumes", self.places)[workload.WEB_CLAIM].primary
            case "primary":
                return self.database().primary
            case "replica":
                return self.database().replica()
            case "third":
                place = self.database()
                return next(it for it in self.hosts.members if it not in (place.primary, place.replica()))

    def address(self):
        return require("the floating address", lambda: self.get("service/web-floating")["status"]["loadBalancer"]["ingress"][0]["ip"])

    def wait_for_nodes(self, seconds):
        return wait_for(lambda: all(it["ready"] for it in self.ask("status")["nodes"]), seconds, every=2)

    def next_version(self, kind):
        later = range(self.newest_version + 1, workload.VERSIONS)
        self.newest_version = next(it for it in later if it % len(workload.Kind) == kind)
        return self.newest_version

    def up(self, *flags, image=None):
        PROJECT.mkdir(exist_ok=True)
        (PROJECT / "compose.yaml").write_text(workload.compose_file(image or workload.web_image(self.version), self.volume_settings))
        return self.agent("compose", "up", "-d", *flags)

    def schedule_backups(self, node):
        # On a date at which no run is due, so that only the steps make generations.
        return self.agent("backup", "schedule", "nightly", "--to", REPOSITORY, "--password-file", PASSWORD, "--node", node,
                          "--keep", "all", "--cron", "0 3 29 2 *")

    def back_up(self):
        """Returns whether there is a new, complete generation."""
        self.schedule_backups(self.node())
        began = time.time()
        result = self.agent("backup", "run")
        if result.is_ok:
            self.last_backup = Backup(re.search(r"\d{8}[-T]\d{6}\w*", result.text)[0], began, self.version)
        return result.is_ok

    def purge(self):
        """Erases kept data and the trash, which would fill the small disks."""
        if kept := set(re.findall(r"pvc-[\w-]+/kept-[\w-]+", self.quietly("volume", "ls").text)):
            self.quietly("volume", "purge", "--yes", *kept)
        self.quietly("volume", "purge", "--yes", "--all")

    def investigate(self):
        """Logs what a person would look at."""
        for command in (("apps", APP), ("why", APP), ("volume", "ls")):
            log("agent", *command, f"\n{self.quietly(*command).text}")
        log(self.kubectl("get", "pods,nodes", "-owide").text)
        log(*self.kubectl("get", "events", "--sort-by=.lastTimestamp").text.splitlines(keepends=True)[-25:])


def run(node, *command, timeout, on_line=None):
    """As `testnet.on`, but without a shell that a timeout would leave the command behind, and passing on each line as it comes."""
    env = os.environ | {"DOCKER_HOST": f"unix://{RUN / node}/docker.sock", "KUBECONFIG": str(hosts.data(node) / "kubeconfig"),
                        "SKEIN_DATA": str(hosts.data(node)), "SKEIN_CONFIG": "/dev/null"}
    lines = []
    with started(node, *map(str, command), cwd=PROJECT if PROJECT.exists() else RUN, env=env, errors="replace",
                 stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        timer = threading.Timer(timeout, process.kill)
        timer.daemon = True
        timer.start()
        for line in process.stdout:
            lines.append(line)
            if on_line:
                on_line(line)
        timer.cancel()
    return Result(process.returncode == 0, "".join(lines).strip())


def shorten(text, limit=500):
    line = re.sub(r"\s*\n\s*", " | ", text)
    return line if len(line) <= limit else f"{line[:limit // 2]} […] {line[-limit // 2:]}"
