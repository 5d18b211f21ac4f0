"""Data in the formats of feature levels 8 to 10, for test_upgrade.py.

Each class creates its data with the release's agent, and its `check` uses that data with this build."""

import json
import re
import shutil
import subprocess
import time

from commands import eventually, sh
from compose_lab import Project
from editor import Editor, connection, grants
from releases import LEVEL, using
from shop import Shop
from sites import restart
from synchronous_lab import MISSING_DEVICES, OUTSIDE, Writer
from testnet import AGENT, RUN, address, all_ready, create, docker, function, get, identity, kubectl, on, pods, ready_nodes, started
from traffic import apply, ingress, thing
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
        self.shop.deploy(3, self.shop.new_image())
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
            environment: {PASSWORD: "${PASSWORD}"}
            env_file: app.env
        volumes:
          named:
        """

    def __init__(self, release):
        self.project = Project("notes", self.FILE, files={"host/note": "host\n", ".env": "PASSWORD=canary-one\n", "app.env": "KEY=canary-key\n"})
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
        # Release 0.2.0 has left the values in the Deployment, and the first change moves them into a Secret.
        test.assertEqual("canary-one" in str(get("deployments", "-n", "notes")), LEVEL < 10)
        self.project.edit("canary-one", "canary-two", ".env")
        self.project("up", "-d", "--wait")
        test.assertNotIn("canary", str(get("deployments", "-n", "notes")))
        test.assertEqual(self.project("exec", "-T", "app", "sh", "-c", "echo $PASSWORD $KEY"), "canary-two canary-key\n")
        self.project("down")
        # From another node, only the record says where the host path is.
        self.project.node = "n3"
        self.project("up", "-d", "--wait")
        test.assertEqual([found["spec"]["nodeName"] for found in pods("", "notes").values()], ["n1"])
        test.assertEqual(self.project("exec", "-T", "app", "cat", "/host/note", "/named/note"), "host\nnamed\n")


class Grants:
    """A path on another namespace's host, a Service on the gateway's port 80, and a backup hook of a user who may not exec."""

    HOST = "shared.example"

    def __init__(self, release):
        rules = [rule | {"resources": [it for it in rule["resources"] if it != "pods/exec"]} for rule in get("clusterrole", "edit")["rules"]]
        create(apiVersion="rbac.authorization.k8s.io/v1", kind="ClusterRole", metadata={"name": "edit-without-exec"}, rules=rules)
        apply(ingress("shared", "web", secret="shared", annotations={"skein.dev/certificate": "cluster"}))
        # Objects are dated in whole seconds.
        time.sleep(1)
        self.guest, self.stranger = (Editor(name, role="edit-without-exec") for name in ("guest", "stranger"))
        self.manifests = (ingress("shared", "guest", path="/index.html"), self.deployment("guest", "echo saved"),
                          thing("Service", "guest", type="LoadBalancer", selector={"app": "guest"}, ports=[{"port": 80}]))
        if LEVEL >= 10:
            self.give_grants()
        self.guest.run("apply", *self.manifests)
        self.served_by("guest")
        on("n1", release, "backup", RUN / "before-grants.backup")

    def give_grants(self):
        """Gives the guest what the release asks for. The upgrade from an earlier one records the same grants."""
        hook = re.search(r"backup-hook:[0-9a-f]+", self.guest.refusal(self.manifests[1]))[0]
        kubectl("annotate", "namespace", "guest", f"skein.dev/grants={hook},host:{self.HOST},port:80/TCP")

    @staticmethod
    def deployment(name, hook):
        return thing("Deployment", name, selector={"matchLabels": {"app": name}}, template={
            "metadata": {"labels": {"app": name}, "annotations": {"skein.dev/backup-hook": hook}},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": "web:1"}]}})

    def served_by(self, app):
        def page(port, path):
            with connection(address(), port, self.HOST, tls=port == 443, timeout=3) as opened:
                opened.request("GET", path)
                return opened.getresponse().read().decode()

        eventually(f"{app} to have the path", lambda: f" on {app}-" in page(443, "/index.html"), 90, despite=(OSError,))
        eventually(f"{app} to have port 80", lambda: (" on guest-" in page(80, "/")) == (app == "guest"), 60, despite=(OSError,))

    def apply_again(self, test):
        expected = f"^backup-hook:\\S+ host:{self.HOST} port:80/TCP$"
        eventually("the grants", lambda: test.assertRegex(" ".join(sorted(grants("guest"))), expected) is None, 60)
        self.served_by("guest")
        self.guest.run("delete", *self.manifests)
        self.served_by("web")
        eventually("the pod with the hook to go", lambda: not get("pods", "-n", "guest")["items"])
        for manifest in self.manifests:
            self.stranger.refusal(manifest)
        self.guest.refusal(self.deployment("other", "echo other"))
        self.guest.run("apply", *self.manifests)
        self.served_by("guest")

    def restore(self, file):
        kubectl("delete", "namespace", "guest")
        self.served_by("web")
        on("n1", AGENT, "restore", file, "namespace/guest", "--yes")
        self.guest.log_in()

    def check(self, test):
        self.apply_again(test)
        # Without the objects, the grants can only come from the backup.
        self.guest.run("delete", *self.manifests)
        on("n1", AGENT, "backup", RUN / "grants.backup")
        self.restore(RUN / "grants.backup")
        self.guest.run("apply", *self.manifests)
        self.served_by("guest")
        # The release's backup has the objects, and below level 10 no grants.
        self.restore(RUN / "before-grants.backup")
        self.apply_again(test)


class SynchronousVolume:
    """A pod that syncs one write after another to a synchronous volume, also during the upgrade."""

    def __init__(self, _release):
        OUTSIDE.mkdir()
        self.writer = Writer("ledger")
        # A backup would freeze the writer.
        kubectl("annotate", "pvc", "ledger", "skein.dev/backup=false")
        self.writer.writes()
        self.nodes = self.writer.protected()

    def check(self, test):
        primary, replica = self.nodes
        self.writer.writes(on=primary)
        test.assertEqual(self.writer.protected(), (primary, replica))
        test.assertEqual((len({it.run for it in self.writer.acks()}), self.writer.acks("failed")), (1, []))
        # The replica's file, which the release has created, becomes the volume.
        self.writer.nodes, both = (replica,), self.writer.nodes
        self.writer.deploy()
        self.writer.writes(on=replica)
        self.writer.nodes = both
        test.assertEqual(self.writer.protected(), (replica, primary))
        test.assertEqual((self.writer.lost(), self.writer.kept()), ([], []))


KINDS = (Tokens, Grants, Backup, Checkpoint, Trash, PushedImage, Compose)
KINDS_OF_LEVEL_10 = () if MISSING_DEVICES else (SynchronousVolume,)
