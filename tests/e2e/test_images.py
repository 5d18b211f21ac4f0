"""Images between three trusted nodes and a worker. A registry runs only on the loopback address of some of them."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh  # noqa: E402
from testnet import ROOT, RUN, at, boot, create, docker, function, get, kubectl, on, ready_nodes, settled, started, testnet  # noqa: E402

WORKER = "n4"
CONTEXT = RUN / "images/context"
REGISTRY = "127.0.0.1:5077"
PRIVATE = f"{REGISTRY}/private:1"
MB = 1 << 20


def create_certificates():
    """Creates a CA that the agents trust, and next to it the registry's certificate."""
    directory = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
    ca, key = directory / "ca.crt", directory / "ca.key"
    new = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
    sh(*new, "-subj", "/CN=ca", "-keyout", key, "-out", ca)
    sh(*new, "-subj", "/CN=registry", "-CA", ca, "-CAkey", key, "-addext", "basicConstraints=CA:FALSE",
       "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", directory / "tls.key", "-out", directory / "tls.crt")
    # The testnet may have to download something, for which it needs the host's own CAs.
    ca.write_bytes(ca.read_bytes() + Path(os.environ.get("SSL_CERT_FILE", "/etc/ssl/certs/ca-certificates.crt")).read_bytes())
    unittest.enterModuleContext(mock.patch.dict(os.environ, SSL_CERT_FILE=str(ca)))


def setUpModule():
    create_certificates()
    boot("--bare")
    function("make_host", WORKER)
    (RUN / WORKER / "token").write_text(on("n1", "agent", "token", "create", "--role", "worker", "--from", function("address", WORKER)))
    testnet("start", WORKER)
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    CONTEXT.mkdir()
    sh("cp", RUN / "images/web-1/bin/busybox", CONTEXT)
    (CONTEXT / "Dockerfile").write_text("FROM scratch\nCOPY busybox /bin/\nCOPY data /\n")
    on("n1", "agent", "settings", "set", "image-prefetch", "off")
    eventually("four Ready nodes", lambda: len(ready_nodes("n1")) == 4)


def build(name, size, node="n1"):
    """Builds an image on one node, with a top layer of random bytes, and returns their checksum."""
    (CONTEXT / "data").write_bytes(os.urandom(size))
    on(node, "env", "DOCKER_BUILDKIT=0", "docker", "build", "-t", name, CONTEXT)
    return sh("md5sum", CONTEXT / "data").split()[0]


def run(name, node, image, policy="IfNotPresent", namespace="default", **spec):
    container = {"name": "c", "image": image, "imagePullPolicy": policy, "command": ["/bin/busybox", "sleep", "9999"]}
    create(apiVersion="v1", kind="Pod", metadata={"name": name, "namespace": namespace, "labels": {"app": name}},
           spec={"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container], **spec})


def event(pod, reason):
    """Waits for an Event of a pod, and returns its message."""
    selector = f"--field-selector=involvedObject.name={pod},reason={reason}"
    return eventually(f"{reason} of {pod}", lambda: get(*at("n2"), "events", "-A", selector)["items"], seconds=60)[0]["message"]


def received(pod):
    """Waits until a pod runs an image from other nodes, and returns their names and the number of bytes."""
    message = event(pod, "PulledFromNode")
    settled(1, f"app={pod}", node="n2")
    return message.split('"')[3::2], int(message.split()[-2])


def checksum(pod):
    return kubectl(*at("n2"), "exec", pod, "--", "/bin/busybox", "md5sum", "/data").split()[0]


def throttle(node, rate):
    """Limits what the switch sends to a node; no rate lifts the limit."""
    rule = ["add", "dev", function("port", node), "root", "tbf", "rate", rate, "burst", "128k", "latency", "50ms"]
    sh("bash", "-c", '. "$0"; tc -n "$lab" qdisc "$@"', ROOT / "testnet/lib.sh", *(rule if rate else ["del", *rule[1:4]]))


def arrived(node):
    return sum(file.stat().st_size for file in (RUN / node / "data/image-cache").glob("*.part"))


class Images(unittest.TestCase):
    def serve(self, node, https=False, login="goose:secret", registry=REGISTRY, root=RUN / "images/web-1"):
        script = Path(__file__).with_name("registry.py")
        tls = [Path(os.environ["SSL_CERT_FILE"]).with_name(name) for name in ("tls.crt", "tls.key") if https]
        server = started(node, sys.executable, script, root, login, registry.split(":")[1], *tls, stdout=subprocess.PIPE)
        self.addCleanup(server.communicate)
        self.addCleanup(server.kill)
        server.stdout.readline()

    def test_1_only_missing_layers_travel_and_a_worker_vouches_for_nothing(self):
        first = build("app:1", 1_000)
        build("forged:1", 1_000, node=WORKER)
        run("first", "n2", "app:1")
        run("forged", "n3", "forged:1")
        senders, size = received("first")
        self.assertEqual((senders, checksum("first")), (["n1"], first))
        self.assertGreater(size, MB / 2)

        run("by-id", "n1", json.loads(docker("inspect", "app:1"))[0]["Id"][:len("sha256:") + 8], "Never")
        settled(1, "app=by-id")

        second = build("app:2", 1_000)
        sh("rm", "-r", RUN / "n2/data/image-cache")
        run("second", "n2", "docker.io/library/app:2")
        self.assertLess(received("second")[1], 10_000)
        self.assertEqual(checksum("second"), second)

        # A node passes on what it has received, also without its cache.
        docker("rmi", "--no-prune", "app:2")
        sh("rm", "-r", RUN / "n2/data/image-cache")
        run("third", WORKER, "app:2")
        self.assertEqual((received("third")[0], checksum("third")), (["n2"], second))
        self.assertEqual(docker("images", "-q", "forged:1", node="n3"), "")
        kubectl("delete", "pod", "forged", "--wait=false")

    def test_2_a_private_image_stays_in_its_namespace(self):
        self.serve("n1")
        kubectl("create", "namespace", "other")
        kubectl("create", "secret", "docker-registry", "login", f"--docker-server={REGISTRY}", "--docker-username=goose", "--docker-password=secret")
        login = {"imagePullSecrets": [{"name": "login"}]}
        run("origin", "n1", PRIVATE, **login)
        settled(1, "app=origin")
        [pinned] = json.loads(docker("inspect", PRIVATE))[0]["RepoDigests"]

        run("stranger", "n2", PRIVATE, namespace="other")
        run("pinned", WORKER, pinned, **login)
        run("unchecked", "n2", PRIVATE, "Always", namespace="other")
        self.assertEqual(received("pinned")[0], ["n1"])
        for pod in ("stranger", "unchecked"):
            event(pod, "Failed")
        self.assertEqual(docker("images", "-q", PRIVATE, node="n2"), "")

        # With no registry in reach, `Always` takes a member's image and then the node's own.
        run("offline", "n2", PRIVATE, "Always", **login)
        received("offline")
        run("again", "n2", PRIVATE, "Always", **login)
        self.assertIn("connection refused", event("again", "RegistryUnreachable"))
        settled(1, "app=again")
        run("outsider", "n2", PRIVATE, "Always", namespace="other")
        event("outsider", "Failed")

        self.serve("n3")
        run("always", "n3", PRIVATE, "Always", **login)
        received("always")
        run("neighbour", "n3", PRIVATE, "Never", namespace="other")
        event("neighbour", "ErrImageNeverPull")
        run("refused", "n3", PRIVATE, "Always")
        event("refused", "Failed")
        kubectl("delete", "pod", "-A", "-l", "app in (stranger, unchecked, outsider, neighbour, refused)", "--wait=false")

    def test_2a_another_registry_opens_a_private_image_only_by_sending_it(self):
        other = "127.0.0.1:5079"
        self.serve("n1", login="", registry=other)
        # In the containerd store the ID is that of the manifest, which this registry sends by its tag only.
        run("forger", "n1", f"{other}/forged:1", namespace="other")
        eventually("the refusal", lambda: "another namespace" in kubectl("describe", "pod", "-n", "other", "forger"))
        run("follower", "n1", PRIVATE, "Never", namespace="other")
        event("follower", "ErrImageNeverPull")
        kubectl("delete", "pod", "-n", "other", "forger", "follower")
        run("honest", "n1", f"{other}/copy:1", namespace="other")
        event("honest", "Started")
        self.assertEqual(docker("images", "-q", f"{other}/copy:1"), docker("images", "-q", PRIVATE))

    def test_2b_the_registry_vouches_for_a_workers_image_which_stays_private_through_a_crash(self):
        image, login = f"{REGISTRY}/of-worker:1", {"imagePullSecrets": [{"name": "login"}]}
        # Docker takes a while to unpack many files.
        for number in range(3_000):
            (RUN / f"images/web-1/bin/{number}").write_text("x")
        for node in (WORKER, "n1", "n3"):
            self.serve(node, https=node == "n1")
        run("holder", WORKER, image, **login)
        settled(1, "app=holder")
        run("taker", "n1", image, **login)
        self.assertEqual(received("taker")[0], [WORKER])

        # The agent stands still from the end of the archive on, and never learns the image's ID.
        agent, store = int((RUN / "n3/agent.pid").read_text()), RUN / "n3/docker"
        unpacked = ("overlay2/*/diff/bin", "containerd/daemon/*/snapshots/*/fs/bin")
        before = {path for pattern in unpacked for path in store.glob(pattern)}
        run("crash", "n3", image, **login)
        eventually("Docker to unpack", lambda: {path for pattern in unpacked for path in store.glob(pattern)} - before, every=0.005)
        os.kill(agent, signal.SIGSTOP)
        eventually("the image", lambda: docker("images", "-q", image, node="n3"))
        kubectl("delete", "pod", "crash", "--force")
        testnet("kill", "n3")
        testnet("start", "n3")
        run("finder", "n3", image, "Never", namespace="other")
        event("finder", "ErrImageNeverPull")
        run("owner", "n3", image, "Never")
        settled(1, "app=owner")

    def test_2c_pods_wait_only_once_for_a_registry_that_drops_packets(self):
        registry = f"{function('address', 'n1')}:5078"
        on("n1", "iptables", "-I", "INPUT", "-p", "tcp", "--dport", "5078", "-j", "DROP")
        # More than the pulls that run at once.
        names = [f"silent-{number}" for number in range(3)]
        for name in names:
            build(f"{registry}/{name}:1", 1_000)
            run(name, "n2", f"{registry}/{name}:1", "Always")
        for name in names:
            self.assertIn("has just failed to answer", event(name, "RegistryUnreachable"))
            self.assertEqual(received(name)[0], ["n1"])

    def test_2d_a_shared_image_starts_without_a_counted_pull_and_despite_the_rate_limit(self):
        registry, root = "127.0.0.1:5080", RUN / "images/limited"
        image, refused = f"{registry}/limited:1", root / "limited"
        (root / "bin").mkdir(parents=True)
        sh("cp", CONTEXT / "busybox", root / "bin")
        (root / "bin/unique").write_bytes(os.urandom(16))
        refused.write_text("")
        for node in ("n1", "n2"):
            self.serve(node, login="", registry=registry, root=root)
        run("puller", "n1", image, "Always")
        settled(1, "app=puller")
        run("sharer", "n2", image, "Always")
        self.assertEqual(received("sharer")[0], ["n1"])

        # Docker Hub counts only the GETs of manifests.
        refused.write_text("GET")
        for node in ("n1", "n2"):
            run(f"uncounted-{node}", node, image, "Always")
            event(f"uncounted-{node}", "Started")
        self.assertNotIn("429 Too Many", kubectl(*at("n2"), "describe", "pod", "uncounted-n2"))

        refused.write_text("GET HEAD")
        run("limited", "n2", image, "Always")
        self.assertIn("429 Too Many Requests", event("limited", "RegistryUnreachable"))
        settled(1, "app=limited")
        kubectl("delete", "pod", "puller", "sharer", "uncounted-n1", "uncounted-n2", "limited", "--wait=false")

    def test_3_a_full_disk_and_wrong_bytes_are_named_and_leave_no_image(self):
        build("bad:1", 3 * MB)
        cache = RUN / "n2/data/image-cache"
        cache.mkdir(exist_ok=True)
        sh("mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", cache)
        self.addCleanup(sh, "umount", "--lazy", cache)
        run("full", "n2", "bad:1")
        self.assertIn(f"the disk of {cache} is too full for the image", event("full", "NodePullFailed"))

        [image] = json.loads(docker("inspect", "bad:1"))
        layer, exported = image["RootFS"]["Layers"][-1], RUN / "n1/data/image-cache"
        # An image in overlay2 is read in place.
        files = (image.get("GraphDriver", {}).get("Data") or {}).get("UpperDir")
        with open(Path(files, "data") if files else exported / layer.removeprefix("sha256:"), "r+b") as file:
            file.seek(MB)
            file.write(b"damaged")
        run("wrong", "n3", "bad:1")
        self.assertIn(f'node "n1" sent wrong bytes for {layer}', event("wrong", "NodePullFailed"))
        self.assertEqual([docker("images", "-q", "bad:1", node=node) for node in ("n2", "n3")], ["", ""])
        kubectl("delete", "pod", "full", "wrong", "--wait=false")

    def test_4_three_nodes_pull_while_the_first_holder_is_cut_off(self):
        pullers, size = ("n2", "n3", WORKER), 24 * MB
        expected = build("big:1", size)
        for node in pullers:
            throttle(node, "12mbit")
        for node in pullers:
            run(f"big-{node}", node, "big:1")
        eventually("all three to be under way", lambda: min(map(arrived, pullers)) > 3 * MB, seconds=60, despite=(FileNotFoundError,))
        throttle("n2", None)
        eventually("n2 to have the layer", lambda: not arrived("n2"), despite=(FileNotFoundError,))
        testnet("cut", "n1")
        for node in pullers[1:]:
            self.assertLess(arrived(node), size)
            throttle(node, None)
        self.assertEqual(received("big-n2")[0], ["n1"])
        for node in pullers[1:]:
            senders, count = received(f"big-{node}")
            self.assertEqual((senders[0], checksum(f"big-{node}")), ("n1", expected))
            self.assertGreater(len(senders), 1)
            self.assertLess(count, size + 3 * MB, "the transfer started again from the first byte")
            self.assertIn('node "n1" failed to send the image', event(f"big-{node}", "NodePullFailed"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
