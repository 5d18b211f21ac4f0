"""What the benchmarks share beyond tests/lib: a testnet of their own, a client of Docker, and rows of figures. They import it
first, since it knows where tests/lib is."""

import argparse
import http.client
import json
import os
import socket
import statistics
import sys
from pathlib import Path

os.environ.setdefault("SKEIN_TESTNET", "bench")
os.environ.setdefault("SKEIN_PROFILE", "release")
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/lib"))
import testnet as net  # noqa: E402
from api import Api  # noqa: E402
from commands import eventually, sh  # noqa: E402

FOLDER = net.RUN / "n1"


def arguments(text, rounds=None, nodes=1, **more):
    """Reads the command line: --nodes, unless there is no choice, --rounds if there are any, and `more` options by their help."""
    parser = argparse.ArgumentParser(description=text, formatter_class=argparse.RawDescriptionHelpFormatter)
    if nodes:
        parser.add_argument("--nodes", type=int, default=nodes, help=f"how many hosts [default: {nodes}]")
    if rounds:
        parser.add_argument("--rounds", type=int, default=rounds, help=f"how often [default: {rounds}]")
    for name, explanation in more.items():
        parser.add_argument(f"--{name}", help=explanation)
    return parser.parse_args()


def names(count):
    return [f"n{i}" for i in range(1, count + 1)]


def up(nodes=1, docker=True):
    """Makes the testnet with the release build, without the sample app; if so asked, without Docker engines."""
    net.testnet("up", "--nodes", str(nodes), "--bare", *([] if docker else ["--no-docker"]), timeout=3000)


def down():
    net.testnet("down")


class Docker(http.client.HTTPConnection):
    """The Docker API over an engine's socket; the first node's if none is given."""

    def __init__(self, path=FOLDER / "docker.sock"):
        super().__init__("docker", timeout=60)
        self.path = path

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(str(self.path))

    def ask(self, method, path, body=None):
        self.request(method, path, json.dumps(body) if body is not None else None, {"Content-Type": "application/json"})
        answer = self.getresponse()
        text = answer.read()
        assert answer.status < 300, (method, path, answer.status, text)
        return json.loads(text) if text else None


def summary(name, values, unit="ms"):
    values = sorted(values)
    p50, worst = statistics.median(values), values[-1]
    print(f"{name}: p50 {p50:.0f} {unit}, best {values[0]:.0f}, worst {worst:.0f} of {len(values)}")
    return p50


def image(name="web:1"):
    """Makes the sample image on all nodes."""
    folder = net.RUN / "images" / "web-1"
    sh(net.ROOT / "testnet/sample/build", 1, folder)
    net.testnet("image", name, folder)


def row(what, target, measured, options=""):
    """Prints a line for the table of docs/benchmarks.md."""
    command = f"testnet/bench/{Path(sys.argv[0]).name}{' ' if options else ''}{options}"
    print(f"| {what} | {target} | {measured} | `{command}` |", flush=True)


def percentile(values, share):
    """The value that this share of the values does not exceed."""
    values = sorted(values)
    return values[min(len(values) - 1, max(0, -(-int(share * len(values) * 1000) // 1000) - 1))]


def ready_everywhere(nodes, count=None):
    """Whether all of `count` nodes are Ready, asked at each of `nodes`."""
    try:
        for node in nodes:
            seen = Api(node).ask("GET", "/api/v1/nodes")["items"]
            if sum(map(net.is_ready, seen)) != (count or len(nodes)):
                return False
        return True
    except (OSError, AssertionError, KeyError):
        return False


def term(api):
    """How often the leader has changed."""
    return api.ask("GET", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/skein-leader")["spec"]["leaseTransitions"]


def wait(what, probe, seconds=60, every=0.1):
    return eventually(what, probe, seconds, every)


def deployment(replicas):
    """Pods that do nothing, spread by the scheduler's own judgement."""
    labels = {"app": "idle"}
    container = {"name": "c", "image": "web:1", "command": ["/bin/sleep", "100000"],
                 "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}}}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "idle"},
            "spec": {"replicas": replicas, "selector": {"matchLabels": labels},
                     "template": {"metadata": {"labels": labels},
                                  "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}}}


def spread(nodes):
    """The pod of each of these nodes, by the node's name, once all are ready."""
    found = Api().ask("GET", "/api/v1/namespaces/default/pods?labelSelector=app%3Didle")["items"]
    ready = {pod["spec"]["nodeName"]: pod for pod in found if net.is_ready(pod)}
    return ready if set(ready) == set(nodes) else None
