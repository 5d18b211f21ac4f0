"""`agent upgrade` from a release (SKEIN_UPGRADE_FROM) to this build: three voters, a worker, Secrets and a replicated volume."""

import base64
import json
import re
import shutil
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents
from commands import eventually, sh
from editor import Editor, grants
from releases import LEVEL, RELEASE, released, using
from testnet import (AGENT, NODES, ROOT, RUN, Prober, address, at, boot, create, function, get, identity, is_ready, kubectl, on, ready_nodes,
                     settled, started, testnet)
from traffic import apply, ingress, lan, served
from volumes import claim, copied, inside, of, ready

WORKER = "n4"
ALL = (*NODES, WORKER)
STORED = "deployments,statefulsets,daemonsets,services,ingresses,configmaps,secrets,persistentvolumeclaims,persistentvolumes"
WORKLOADS = ("Deployment", "StatefulSet", "DaemonSet")
TOKEN = "/var/run/secrets/kubernetes.io/serviceaccount/token"


def program(node):
    """The node's own copy of the agent, which an upgrade replaces."""
    return RUN / node / "bin/agent"


def agent(node, *args, **options):
    return on(node, program(node), *args, **options)


def start(node):
    with using(program(node)):
        testnet("start", node)


def wait_until_ready():
    for node in NODES:
        eventually(f"four Ready nodes at {node}", lambda node=node: ready_nodes(node) == set(ALL), 60)


def setUpModule():
    assert LEVEL >= 7, f"{RELEASE} has no `agent upgrade`"
    with using(released()):
        boot()
    function("make_host", WORKER)
    function("make_host", "x1", 201)
    (RUN / WORKER / "token").write_text(on("n1", released(), "token", "create", "--role", "worker"))
    (RUN / "n1/config.yaml").write_text(json.dumps({"lan-addresses": [f"{lan(240)}-{lan(243)}"]}))
    for node in ALL:
        function("end_process", RUN / node / "agent.pid", "10")
        program(node).parent.mkdir()
        shutil.copy(released(), program(node))
        start(node)
    wait_until_ready()
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    sh("strip", "-o", RUN / "new", AGENT)


def run_on_worker(name, secret, volume=None):
    """Starts a pod that has the Secret's value in $WORD and in /secret/word."""
    volumes = {"secret": {"secret": {"secretName": secret}}, "data": volume or {"emptyDir": {}}}
    container = {"name": "c", "image": "web:1", "volumeMounts": [{"name": key, "mountPath": f"/{key}"} for key in volumes],
                 "env": [{"name": "WORD", "valueFrom": {"secretKeyRef": {"name": secret, "key": "word"}}}]}
    create(apiVersion="v1", kind="Pod", metadata={"name": name}, spec={
        "nodeSelector": {"kubernetes.io/hostname": WORKER}, "terminationGracePeriodSeconds": 1, "containers": [container],
        "volumes": [{"name": key, **source} for key, source in volumes.items()]})
    assert ready(name) == WORKER


def workload(kind, zeros):
    """A workload with one pod. `zeros` spells out values that Go's JSON encoder omits."""
    container = {"name": "c", "image": "web:1", "env": [{"name": "EMPTY"}], "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
    pod = {"nodeSelector": {"kubernetes.io/hostname": "n2"}, "containers": [container], "volumes": [{"name": "v", "emptyDir": {}}]}
    if zeros:
        pod |= {"hostNetwork": False, "hostPID": False, "priorityClassName": "", "tolerations": []}
        container |= {"tty": False, "args": [], "env": [{"name": "EMPTY", "value": ""}]}
        container["volumeMounts"][0] |= {"readOnly": False, "subPath": ""}
    labels = {"app": "zeros", "kind": kind}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": f"zeros-{kind.lower()}"}, "spec": spec}


def revisions():
    return {item["metadata"]["name"] for item in get("replicasets,controllerrevisions")["items"]}


def sell(line):
    """Appends to a file in the volume, and returns the replica's node once that has it."""
    inside("till", f"echo {line} >>/data/sales")
    # Syncs are dated in whole seconds, and an unchanged volume is not synced again.
    since = time.time()
    inside("till", "sleep 1; date >/data/touched")
    return copied("till", since)[0]


def stored(node):
    return {(item["kind"], item["metadata"]["name"]): (item["metadata"]["uid"], item.get("spec"), item.get("data"))
            for item in get(*at(node), STORED)["items"]}


def all_pods():
    return identity({pod["metadata"]["name"]: pod for pod in get("pods")["items"] if is_ready(pod)})


def version(binary):
    return sh(binary, "--version").split()[1]


def word(name, node):
    return base64.b64decode(get(*at(node), "secret", name)["data"]["word"]).decode()


class Upgrade(unittest.TestCase):
    def test_1_no_pod_restarts_and_nothing_is_lost(self):
        for name in ("till", "other"):
            kubectl("create", "secret", "generic", name, f"--from-literal=word=canary-{name}")
        claim("till", annotations={"skein.dev/copies": "1", "skein.dev/copy-every": "2s"})
        run_on_worker("till", "till", of("till"))
        sell("before")
        apply(ingress("web", "web"))
        served(lan(240), name="web.example")
        # Objects are dated in whole seconds.
        time.sleep(1)
        guest, overlap = Editor("guest"), ingress("web", "web", path="/guest")
        if LEVEL >= 10:
            # The upgrade from an earlier release records this grant.
            kubectl("annotate", "namespace", "guest", "skein.dev/grants=host:web.example")
        guest.run("apply", overlap)
        settled()
        for kind in WORKLOADS:
            create(**workload(kind, zeros=True))
        settled(len(WORKLOADS), "app=zeros")
        if LEVEL == 7:
            # Later releases drop the zeros when they store an object.
            self.assertIs(get("deployment", "zeros-deployment")["spec"]["template"]["spec"]["hostNetwork"], False)
        (RUN / "x1/token").write_text(agent("n1", "token", "create", "--role", "witness"))
        self.assertRegex(agent("n1", "status"), rf"(?m)^Level +{LEVEL}$")
        objects, pods = stored("n1"), all_pods()

        prober = Prober("x1", [f"{address(node)}:30080" for node in NODES], interval=20, timeout=3000)
        output = agent("n3", "upgrade", RUN / "new", timeout=600)
        level = sh(RUN / "new", "feature-level").strip()
        self.assertGreaterEqual(int(level), max(LEVEL, 10))
        for node in NODES:
            eventually(f"level {level} at {node}", lambda node=node: re.search(rf"(?m)^Level +{level}$", agent(node, "status")), 60)
        wait_until_ready()
        # Migrations start when the level rises.
        time.sleep(15)
        self.assertEqual(prober.end()["failed"], [])

        self.assertEqual(output.count(": upgraded"), len(ALL), output)
        self.assertEqual(set(re.findall(r": upgraded from (\S+) to (\S+)", output)), {(version(released()), version(RUN / "new"))})
        self.assertEqual(all_pods(), pods)
        self.assertEqual([agent(node, "token", "create")[:3] for node in NODES], ["SK3"] * 3)
        for node in NODES:
            self.assertEqual(stored(node), objects)
        self.assertEqual(inside("till", "cat /secret/word /data/sales"), "canary-tillbefore")
        served(lan(240), name="web.example")
        answer = sh("curl", "-sSk", "--noproxy", "*", "-H", f"Authorization: Bearer {inside('till', f'cat {TOKEN}')}",
                    f"https://{address('n2')}:6443/api/v1/secrets")
        self.assertIn("system:serviceaccount:default:default", json.loads(answer)["message"])
        self.assertNotRegex(kubectl("get", "events", "-A"), "MemberRefused|RecordRefused")
        self.assertEqual(grants("guest"), {"host:web.example"})
        guest.run("delete", overlap)
        guest.run("apply", overlap)

    def test_2_a_workload_that_is_written_back_without_its_zeros_does_not_roll(self):
        before = all_pods(), revisions()
        for kind in WORKLOADS:
            manifest = workload(kind, zeros=False)
            manifest["metadata"]["labels"] = {"written": "back"}
            kubectl("replace", "-f", "-", stdin=json.dumps(manifest))
        # Time for a controller to start a rollout.
        time.sleep(5)
        self.assertEqual((all_pods(), revisions()), before)
        written = get(",".join(WORKLOADS), "-l", "written=back")["items"]
        self.assertEqual([item["status"]["observedGeneration"] - item["metadata"]["generation"] for item in written], [0] * len(WORKLOADS))

    def test_3_secrets_survive_a_rotation_and_a_restart_of_all_agents(self):
        pods = all_pods()
        agent("n2", "access", "turn")
        for node in ALL:
            agents.gone(agents.kill(node))
        for node in ALL:
            start(node)
        wait_until_ready()
        for node in NODES:
            self.assertEqual([word(name, node) for name in ("till", "other")], ["canary-till", "canary-other"])
        kubectl("create", "secret", "generic", "later", "--from-literal=word=canary-later")
        for name in ("till", "later"):
            run_on_worker(f"reads-{name}", name)
            self.assertEqual(inside(f"reads-{name}", "echo $WORD"), f"canary-{name}")
        self.assertLessEqual(pods.items(), all_pods().items())

    def test_4_a_token_of_the_release_still_admits(self):
        token = (RUN / "x1/token").read_text().strip()
        witness = started("x1", AGENT, "join", token, "--data", RUN / "x1/data", "--node-name", "x1", stderr=subprocess.DEVNULL)
        self.addCleanup(witness.kill)
        eventually("the witness to be Ready", lambda: "x1" in ready_nodes("n1"), 60)
        eventually("it to leave", lambda: "has left its cluster" in on("x1", AGENT, "leave"))
        witness.wait(30)

    def test_5_the_replica_takes_over_from_the_stolen_worker(self):
        replica = sell("after")
        agents.lose_power(WORKER)
        output = agent("n1", "remove", WORKER, "--lost")
        self.assertEqual(output.partition("Secrets that it held:\n")[2].split(), ["default/later", "default/till"])
        self.assertIn(f"is on node {replica} now", eventually("the promotion", lambda: agent("n1", "volume", "promote", "till")))
        container = {"name": "c", "image": "web:1", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
        create(apiVersion="v1", kind="Pod", metadata={"name": "rescued"}, spec={"containers": [container], "volumes": [{"name": "data", **of("till")}]})
        self.assertEqual(inside("rescued", "cat /data/sales"), "before\nafter")


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
