"""Helpers for tests of scheduled backups: a schedule with a repository of its own, and the loss of all machines."""

import json
import shutil
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from testnet import RUN, docker, function, on, on_said, ready_nodes, testnet

NEVER = "0 0 29 2 *"


def agent(*args, node="n1", code=0, timeout=300):
    """Runs a command that must exit with `code`, or with any if that is None. Returns all that it said."""
    found, text = on_said(node, "agent", *args, stdin="", timeout=timeout)
    assert code in (None, found), f"agent {' '.join(map(str, args))} exited {found}:\n{text}"
    return text


class Schedule:
    """A schedule on n1 that runs only on request. Its repository and password are in `directory`."""

    def __init__(self, name, directory, *flags):
        self.name, self.repository, self.password = name, directory / f"{name}.repo", directory / f"{name}.password"
        self.source = "--repo", self.repository, "--password-file", self.password
        self.password.write_text("correct horse battery staple\n")
        self.said = agent("backup", "schedule", name, "--to", self.repository, "--password-file", self.password, "--cron", NEVER, *flags)

    def remove(self):
        agent("backup", "unschedule", self.name, "--password-file", self.password)

    def run(self, **options):
        return agent("backup", "run", self.name, **options)

    def ls(self, *flags):
        return on("n1", "agent", "backup", "ls", "--schedule", self.name, *flags)

    def generations(self):
        """Lists them, the oldest first."""
        return json.loads(self.ls("-o", "json"))[0]["generations"]

    def restore(self, *args, **options):
        return agent("restore", "--schedule", self.name, "--yes", *args, **options)

    def restic(self, *args):
        return sh("restic", "--no-cache", "--no-lock", "-r", self.repository, "-p", self.password, *args, timeout=600)

    def snapshots(self):
        """Returns the newest generation's snapshots as restic lists them: the ids by path."""
        found = json.loads(self.restic("snapshots", "--json", "--tag", f"generation={self.generations()[-1]['id']}"))
        return {it["paths"][0]: it["id"] for it in found}

    def files(self, namespace):
        """Returns the contents of the files that restic restores from a namespace's data in the newest generation, by name."""
        with tempfile.TemporaryDirectory() as out:
            for path, snapshot in self.snapshots().items():
                if path.startswith(f"/volumes/{namespace}/"):
                    self.restic("restore", snapshot, "--target", out)
            return {it.name: it.read_bytes() for it in Path(out).rglob("*") if it.is_file() and not it.is_symlink()}

    def state(self, name):
        return json.loads(self.restic("dump", self.snapshots()["/state"], f"/state/{name}"))


def add_worker(node):
    function("make_host", node)
    (RUN / node / "token").write_text(on("n1", "agent", "token", "create", "--role", "worker"))
    testnet("start", node)
    eventually("the worker", lambda: node in ready_nodes("n1"), 90)


def lose_machines(*nodes):
    """Leaves the hosts without agents, containers, images and data directories."""
    for node in nodes:
        testnet("kill", node, check=False)
    for node in nodes:
        if containers := docker("ps", "-aq", node=node).split():
            docker("rm", "-f", "-v", *containers, node=node)
        docker("system", "prune", "--all", "--volumes", "--force", node=node)
        assert not docker("images", "-aq", node=node)
        for link in json.loads(on(node, "ip", "-j", "link")):
            if link["ifname"].startswith("skb"):
                on(node, "ip", "link", "del", link["ifname"])
        for mount in (line.split()[1] for line in reversed(Path("/proc/mounts").read_text().splitlines())):
            if mount.startswith(f"{RUN}/{node}/data/"):
                sh("umount", "-l", mount)
        shutil.rmtree(RUN / node / "data")


def start_restored():
    """Starts the new cluster that was restored on n1."""
    testnet("start", "n1")
    eventually("the agent's kubeconfig", (RUN / "n1/data/kubeconfig").exists, 90)
    testnet("kubeconfig")
    eventually("the node", lambda: ready_nodes("n1") == {"n1"}, 90)
