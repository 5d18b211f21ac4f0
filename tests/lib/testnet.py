"""Drives a testnet from tests: real agents, real Docker, real kubectl."""

import json
import os
import subprocess
import sys
import time
import unittest
from pathlib import Path

import endpoint
from commands import eventually, said, sh

ROOT = Path(__file__).resolve().parents[2]
NAME = os.environ.setdefault("SKEIN_TESTNET", "e2e")
RUN = ROOT / "testnet" / (".run" if NAME == "skein" else f".run-{NAME}")
# As testnet/lib.sh has it.
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "skein"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")
AGENT = Path(os.environ.get("SKEIN_AGENT") or TARGET / (os.environ.get("SKEIN_PROFILE") or "dev").replace("dev", "debug") / "agent")
KUBECTL = (str(RUN / "bin/kubectl"), f"--kubeconfig={RUN}/kubeconfig")
# kubectl caches discovery by address, which the next testnet uses again with other kinds.
os.environ["KUBECACHEDIR"] = str(RUN / "kube-cache")
# The hosts of a testnet of three.
NODES = ("n1", "n2", "n3")


def boot(*flags):
    """Boots a testnet for the stories of a module, and ends it after them."""
    testnet("down")
    # Not left to tearDownModule, which does not run if this fails.
    unittest.addModuleCleanup(testnet, "down")
    print(testnet("up", *flags, timeout=1500))


def testnet(command, *args, **options):
    return sh(ROOT / "testnet" / command, *args, **options)


def function(*call, **options):
    """Calls a function of testnet/lib.sh."""
    return sh("bash", "-c", '. "$0"; "$@"', ROOT / "testnet/lib.sh", *call, **options).strip()


def on(node, *command, **options):
    return testnet("on", node, *command, **options)


def on_said(node, *command, **options):
    """As `on`, for a command that may fail; returns its exit code and all that it said."""
    return said(ROOT / "testnet/on", node, *command, **options)


def fetch(node, url, timeout=3):
    """Asks from a host; returns (exit code of curl, body)."""
    return on_said(node, "curl", "-sS", "-m", timeout, url)


def started(node, *command, **options):
    """Starts a command on a host's network; it is its own process, without a shell before it."""
    return subprocess.Popen(["nsenter", f"--net=/run/netns/{NAME}-{node}", *command], text=True, **options)


def docker(*args, node="n1", **options):
    return on(node, "docker", *args, **options)


def at(node):
    """kubectl's arguments to ask the API of one node."""
    return "--context", node


def kubectl(*args, **options):
    return sh(*KUBECTL, *args, **options)


def kubectl_said(*args, **options):
    return said(*KUBECTL, *args, **options)


def create(**fields):
    """Makes an object of a manifest."""
    return kubectl("create", "-f", "-", stdin=json.dumps(fields))


def config_map(name, **data):
    return create(apiVersion="v1", kind="ConfigMap", metadata={"name": name}, data=data)


def get(*args):
    # Callers poll, some without a pause of their own.
    time.sleep(0.05)
    return endpoint.get(KUBECTL[0], RUN / "kubeconfig", args) or json.loads(kubectl("get", *args, "-o", "json"))


def wait_until_seen(*what, writer="n1", readers=NODES, seconds=30):
    """Waits until `readers` have seen what `writer` has written to an object, which `what` names as for `get`.

    Only the node that took a write is sure to return it at once. The status is not compared, since it arrives separately."""

    def written(node):
        found = get(*at(node), *what)
        # Each node assigns its own versions.
        del found["metadata"]["resourceVersion"]
        found.pop("status", None)
        return found

    def is_seen(reader):
        # The writer is asked each time, since a controller may change the object too.
        theirs, ours = written(reader), written(writer)
        assert theirs == ours, f"{theirs} instead of {ours}"
        return True

    for reader in readers:
        eventually(f"{reader} to see {' '.join(what)} as {writer} does", lambda reader=reader: is_seen(reader), seconds)


def address(name="n1", node="n1"):
    """A node's address, as one node shows it."""
    return get(*at(node), "node", name)["status"]["addresses"][0]["address"]


def pods(selector="app=web", namespace="default", node="n1"):
    """The pods that are not on their way out, by name, as one node shows them."""
    items = get(*at(node), "pods", "-n", namespace, "-l", selector)["items"]
    return {p["metadata"]["name"]: p for p in items if "deletionTimestamp" not in p["metadata"]}


def container_of(pod):
    return pod["status"]["containerStatuses"][0]["containerID"].removeprefix("docker://")


def is_ready(pod):
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))


def restarts(pod):
    return sum(c["restartCount"] for c in pod["status"].get("containerStatuses", []))


def settled(count=3, selector="app=web", node="n1"):
    """Waits until exactly `count` pods are there, all ready; returns them."""

    def look():
        found = pods(selector, node=node)
        return found if len(found) == count and all(is_ready(p) for p in found.values()) else None

    return eventually(f"{count} ready pods of {selector}", look, seconds=60)


def identity(found):
    """What must not change when an agent or engine restarts."""
    return {
        name: (
            p["metadata"]["uid"],
            p["spec"]["nodeName"],
            p["status"]["podIP"],
            p["status"]["startTime"],
            restarts(p),
            [c["state"]["running"]["startedAt"] for c in p["status"]["containerStatuses"]],
        )
        for name, p in found.items()
    }


def ready_nodes(node, own=False):
    """The names of the nodes that are Ready as one node sees it; `own`: asked on that host, which may be cut off."""
    found = json.loads(on(node, "kubectl", "get", "nodes", "-o", "json")) if own else get(*at(node), "nodes")
    return {n["metadata"]["name"] for n in found["items"] if is_ready(n)}


def all_ready(nodes=NODES, seconds=30):
    """Waits until each of these nodes shows all three as Ready."""
    for node in nodes:
        eventually(f"{len(NODES)} Ready nodes at {node}", lambda n=node: ready_nodes(n) == set(NODES), seconds)


def status(node):
    """What `agent status` of a node says. It fails if a node is not ready, and says the same all the same."""
    done = subprocess.run([str(ROOT / "testnet/on"), node, AGENT, "status", "-o", "json"], capture_output=True, text=True,
                          timeout=15)
    return json.loads(done.stdout) if done.stdout.strip() else {}


def leader(node):
    """Who leads as a node sees it; empty: nobody."""
    return status(node).get("leader") or ""


def next_leader(nodes, former, seconds=20):
    """Waits until one of the nodes sees another leader than the former; returns who."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for node in nodes:
            found = leader(node)
            if found and found != former:
                return found
        time.sleep(0.05)
    raise AssertionError(f"no leader after {former} within {seconds} s")


class Prober:
    """Opens new connections from a host every few milliseconds while it lives; see prober.py."""

    def __init__(self, node, targets, interval=10, timeout=1000):
        self.node = node
        program = [sys.executable, str(Path(__file__).with_name("prober.py")), str(interval), str(timeout), *targets]
        self.process = started(node, *program, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdout.readline() == "ready\n"

    def end(self):
        """Ends it; returns its report, with `failing`: the seconds for which new connections failed."""
        out, _ = self.process.communicate(timeout=30)
        report = json.loads(out)
        report["failing"] = len(report["failed"]) * report["interval"]
        return report

    def __str__(self):
        return f"prober on {self.node}"
