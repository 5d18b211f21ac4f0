"""Web servers at sites, and the observations that the tests and the benchmark of sites share."""

import re
import time
import unittest

from commands import eventually, sh
from sites import links
from testnet import ROOT, RUN, create, fetch, function, identity, kubectl, on, settled, testnet
from traffic import host, served, within

IMAGE = RUN / "images/web-1"
BOTH_WAYS = (("n2", "n3"), ("n3", "n2"))
# The paths of a link that one end could dial.
DIALED = "direct|reversed"
# Answers / with the pod's label, and /big with more zeros than any test reads.
SERVE = "echo {name} | tee /www/index.html; busybox truncate -s 100G /www/big; exec busybox httpd -f -h /www"


def pod_spec(node: str, script: str, image: str = "web:1", **container: object) -> dict:
    return {"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": image, "command": ["sh", "-c", script], **container}]}


def serve(*nodes: str, hold: bool = False) -> None:
    """Runs a web server on each node, behind the Service `at-NODE`. With `hold`, each needs a run-lease."""
    annotations = {"skein.dev/partition": "hold"} if hold else {}
    sh(ROOT / "testnet/sample/build", "1", IMAGE)
    testnet("image", "web:1", IMAGE)
    for node in nodes:
        name = f"at-{node}"
        # A Deployment, since a partition may evict the pod.
        template = {"metadata": {"labels": {"app": name}}, "spec": pod_spec(node, SERVE.format(name=name))}
        create(apiVersion="apps/v1", kind="Deployment", metadata={"name": name, "annotations": annotations},
               spec={"selector": {"matchLabels": {"app": name}}, "template": template})
        kubectl("expose", "deployment", name, "--port=80")
    servers(len(nodes))


def server(node: str) -> tuple[str, str]:
    """Returns the name and address of a node's web server."""
    [(name, pod)] = settled(1, f"app=at-{node}", function("founder")).items()
    return name, pod["status"]["podIP"]


def servers(count: int) -> dict:
    """Waits for the web servers, and returns what changes if one is restarted or replaced."""
    return identity(settled(count, "app", function("founder")))


def service_address(node: str, target: str) -> str:
    command = "kubectl", "get", "service", f"at-{target}", "-o", "jsonpath={.spec.clusterIP}"
    return eventually(f"the Service at-{target} at {node}", lambda: on(node, *command))


def wait_for_service(node: str, target: str, seconds: float = 20) -> None:
    address = service_address(node, target)

    def look() -> bool:
        answer = fetch(node, f"http://{address}/", timeout=2)
        assert answer == (0, f"at-{target}\n"), answer
        return True

    eventually(f"the Service at {target} to answer {node}", look, seconds)


def outage(node: str, target: str, fault) -> float:
    """Calls `fault`, and returns the seconds until a new request from `node` to `target` succeeds, up to 0.3 s too many."""
    address = service_address(node, target)
    began = time.monotonic()
    fault()
    with within(host(node)):
        served(address, timeout=0.25, seconds=60)
    return time.monotonic() - began


class Incidents:
    """Reads the agents' logs for changes of leader, and of members' liveness, since its creation."""

    def __init__(self) -> None:
        self.offsets = {log: log.stat().st_size for log in sorted(RUN.glob("n*/agent.log"))}

    def matching(self, pattern: str) -> list[str]:
        return [f"{log.parent.name}: {line}" for log, offset in self.offsets.items()
                for line in log.read_bytes()[offset:].decode().splitlines() if re.search(pattern, line)]

    def failures(self) -> list[str]:
        return self.matching(r"member state changed.* state=(?!Alive)")

    def leader_changes(self) -> list[str]:
        return self.matching(r"stepped down as leader| follows term=")


class Layout(unittest.TestCase):
    """Tests that share a testnet of `up --sites FLAGS`, with web servers on `SERVERS`."""

    FLAGS = ""
    SERVERS = ("n2", "n3")
    HOLD = False
    maxDiff = None

    @classmethod
    def setUpClass(cls) -> None:
        testnet("down")
        cls.addClassCleanup(testnet, "down")
        testnet("up", "--sites", "--bare", "--docker", ",".join(cls.SERVERS), *cls.FLAGS.split(), timeout=1500)
        cls.prepare()
        serve(*cls.SERVERS, hold=cls.HOLD)

    @classmethod
    def prepare(cls) -> None:
        """Runs before the web servers are created."""

    def run(self, result):
        """Prints the links and logs after a failure, since they go with the testnet."""
        logs, before = Incidents(), len(result.failures + result.errors)
        super().run(result)
        if len(result.failures + result.errors) > before:
            print(*sorted(logs.matching(""), key=lambda line: line[4:])[-80:], sep="\n")
            for node in function("nodes").split():
                print(node, *links(node).values(), sep="\n  ")
        return result

    def wait_for_services(self, seconds: float = 20) -> None:
        for node in self.SERVERS:
            for target in self.SERVERS:
                wait_for_service(node, target, seconds)

    def assert_pods_reach_each_other(self, pairs=BOTH_WAYS) -> None:
        """Checks logs, exec, and requests from pod to pod by address and by Service name."""
        for here, there in pairs:
            (client, _), (pod, address) = server(here), server(there)
            wait_for_service(here, there)
            self.assertEqual(on(here, "kubectl", "logs", pod, timeout=15), f"at-{there}\n")
            for target in (address, f"at-{there}"):
                page = on(there, "kubectl", "exec", client, "--", "busybox", "wget", "-qO-", f"http://{target}/", timeout=15)
                self.assertEqual(page, f"at-{there}\n")
