"""Data in the formats of feature levels 8 and 9, for test_upgrade.py.

Each class creates its data with the release's agent, and its `check` uses that data with this build."""

import json
import shutil
import subprocess

from commands import eventually, sh
from compose_lab import Project
from releases import using
from shop import Shop
from sites import restart
from testnet import AGENT, RUN, all_ready, create, docker, function, get, identity, kubectl, on, pods, ready_nodes, started
from volumes import claim, inside, pod, shelf

# Its tokens are SK4, since it advertises an IPv6 address.
IPV6_NODE = "n2"


def fill(name, node):
    """Creates a claim whose file `note` holds its name, and a pod that mounts it."""
    claim(name)
    create(**pod(name, nodeSelector={"kubernetes.io/hostname": node}))
    inside(name, f"echo {name} >/data/note")


def note_in(name):
    create(**pod(name))
    return inside(name, "cat /data/note")


class Tokens:
    def __init__(self, release):
        def token():
            return on(IPV6_NODE, release, "token", "create", "--role", "witness", "--ttl", "2h").strip()

        self.tokens = [token()]
        on(IPV6_NODE, "ip", "address", "add", "2001:db8::2/64", "dev", "eth0", "nodad")
        with using(release):
            restart(IPV6_NODE, advertise=["[2001:db8::2]"])
        self.tokens.append(eventually("an SK4 token", lambda: (found := token()).startswith("SK4") and found, 60, every=1))
        assert self.tokens[0].startswith("SK3"), self.tokens[0][:3]
        all_ready()

    def check(self, test):
        for number, token in enumerate(self.tokens, 1):
            host = f"x{number}"
            function("make_host", host, 200 + number)
            witness = started(host, "env", "SKEIN_CONFIG=/dev/null", AGENT, "join", token, "--data", RUN / host / "data", "--node-name", host,
                              "--docker", RUN / host / "none.sock", stderr=subprocess.DEVNULL)
            test.addCleanup(witness.kill)
            eventually(f"the {token[:3]} token to admit {host}", lambda host=host: host in ready_nodes("n1"), 60, every=1)


class Backup:
    def __init__(self, release):
        fill("saved", "n3")
        on("n2", release, "backup", "schedule", "disk", "--to", RUN / "repository", "--cron", "@every 24h", "--keep", "last=5")
        on("n2", release, "backup", "run")
        self.generations = self.listed(release)
        inside("saved", "echo changed >/data/note")

    @staticmethod
    def listed(agent):
        return {generation["id"] for generation in json.loads(on("n2", agent, "backup", "ls", "-o", "json"))[0]["generations"]}

    def check(self, test):
        on("n2", AGENT, "backup", "run")
        test.assertLess(self.generations, self.listed(AGENT))
        on("n2", AGENT, "backup", "verify")
        on("n2", AGENT, "restore", "pvc/saved", "--as", "restored", "--generation", max(self.generations), "--yes")
        test.assertEqual(note_in("restored"), "saved")


class Checkpoint:
    """An update that has migrated a database, and whose watch period lasts through the upgrade."""

    def __init__(self, _release):
        self.shop = Shop("shop", watch="1h")
        # An unoptimised agent would take minutes to back up PostgreSQL's files.
        kubectl("annotate", "pvc", "shop-data", "skein.dev/backup=false")
        self.first = self.shop.serving(1)
        self.shop.sql("insert into orders values ('tea')")
        self.shop.deploy(3)
        self.shop.serving(3)
        self.shop.sql("insert into orders values ('coffee')")

    def check(self, test):
        self.shop.serving(3)
        test.assertEqual(self.shop.sql("select article from orders"), "tea\ncoffee")
        self.shop.deploy(1)
        self.shop.serving(1, but=self.first)
        test.assertEqual(self.shop.sql("select item from orders"), "tea")


class Trash:
    def __init__(self, _release):
        fill("deleted", "n3")
        data = shelf("deleted", "n3") / "data-0"
        kubectl("delete", "pod/deleted", "pvc/deleted")
        eventually("the volume to go to the trash", lambda: not data.exists())

    def check(self, test):
        on("n1", AGENT, "volume", "undelete", "deleted")
        test.assertEqual(note_in("deleted"), "deleted")


class PushedImage:
    def __init__(self, release):
        context = RUN / "pushed"
        context.mkdir()
        shutil.copy(RUN / "images/web-1/bin/busybox", context / "sh")
        shutil.copy(context / "sh", context / "sleep")
        (context / "note").write_text("pushed\n")
        sh("tar", "-C", context, "-cf", RUN / "pushed.tar", ".")
        docker("import", "-c", "ENV PATH=/", RUN / "pushed.tar", "pushed:1")
        on("n1", release, "image", "push", "pushed:1")
        # No Docker has the image now, so it can only come from the layers that the release stored.
        docker("rmi", "pushed:1")

    def check(self, test):
        kubectl("run", "pushed", "--image=pushed:1", "--", "sleep", "10000")
        test.assertEqual(inside("pushed", "read note </note; echo $note"), "pushed")


class Compose:
    FILE = """
        services:
          app:
            image: databases:1
            command: [sleep, "10000"]
            stop_grace_period: 1s
            volumes: ["./host:/host", "named:/named"]
        volumes:
          named:
        """

    def __init__(self, release):
        self.project = Project("notes", self.FILE, files={"host/note": "host\n"})
        compose = "n1", "env", "-C", self.project.dir, release, "compose"
        on(*compose, "up", "-d", "--wait")
        on(*compose, "exec", "-T", "app", "sh", "-c", "echo named >/named/note", stdin="")
        self.before = self.state()

    @staticmethod
    def state():
        return identity(pods("", "notes")), get("configmap", "compose.skein.dev", "-n", "notes")["data"]

    def check(self, test):
        self.project("up", "-d", "--wait")
        test.assertEqual(self.state(), self.before)
        self.project("down")
        # From another node, only the record says where the host path is.
        self.project.node = "n3"
        self.project("up", "-d", "--wait")
        test.assertEqual([found["spec"]["nodeName"] for found in pods("", "notes").values()], ["n1"])
        test.assertEqual(self.project("exec", "-T", "app", "cat", "/host/note", "/named/note"), "host\nnamed\n")


KINDS = (Tokens, Backup, Checkpoint, Trash, PushedImage, Compose)
