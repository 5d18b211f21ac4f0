"""Three nodes of a release (SKEIN_UPGRADE_FROM) become today's by hand, one after the other."""

import base64
import json
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import upgrade_data  # noqa: E402
from commands import eventually, sh  # noqa: E402
from releases import LEVEL, released, using  # noqa: E402
from testnet import (AGENT, NODES, ROOT, RUN, address, all_ready, at, boot, create, docker, fetch, function, get, identity, is_ready,  # noqa: E402
                     kubectl, settled, testnet)
from volumes import claim, inside, pod, ready  # noqa: E402

KEPT = "deployments,services,configmaps,secrets,serviceaccounts,roles,rolebindings"
# What the release has written besides objects.
data = []


def setUpModule():
    with using(released()):
        boot()
    sh(ROOT / "testnet/manifests/databases", timeout=600)
    if LEVEL >= 9:
        data.extend(kind(released()) for kind in upgrade_data.KINDS)
    if LEVEL >= 10:
        data.extend(kind(released()) for kind in upgrade_data.KINDS_OF_LEVEL_10)


def stored(node):
    return {(item["kind"], item["metadata"]["name"]): (item["metadata"]["uid"], item.get("spec"), item.get("data"), item.get("rules"))
            for item in get(*at(node), KEPT)["items"]}


def running():
    return identity({found["metadata"]["name"]: found for found in get("pods", "-A")["items"] if is_ready(found)})


def start_with_pause_container(name):
    """Starts a pod on n1 that has a pause container, since it has two others. That one's image is named after the agent's version."""
    containers = [{"name": it, "image": "databases:1", "command": ["sleep", "10000"]} for it in "ab"]
    create(apiVersion="v1", kind="Pod", metadata={"name": name},
           spec={"nodeSelector": {"kubernetes.io/hostname": "n1"}, "terminationGracePeriodSeconds": 1, "containers": containers})
    ready(name)


def pause_containers():
    """Returns the ID and the image of each that runs on n1."""
    return {line for line in docker("ps", "--format", "{{.ID}} {{.Image}}").splitlines() if "skein/pause:" in line}


def replace_agent(node, build):
    function("end_process", RUN / node / "agent.pid", "10")
    with using(build):
        testnet("start", node)
    all_ready()


class Story(unittest.TestCase):
    def test_1_all_that_was_stored_stays_and_no_pod_restarts(self):
        kubectl("create", "configmap", "notes", "--from-literal=first=one")
        kubectl("create", "secret", "generic", "word", "--from-literal=word=canary-of-the-release")
        kubectl("create", "serviceaccount", "reader")
        kubectl("create", "role", "reader", "--verb=get", "--resource=secrets")
        kubectl("create", "rolebinding", "reader", "--role=reader", "--serviceaccount=default:reader")
        (RUN / "token").write_text(kubectl("create", "token", "reader"))
        claim("waiting", annotations={"skein.dev/copies": "1"})
        create(**pod("waiting"))
        (RUN / "former.kubeconfig").write_text((RUN / "kubeconfig").read_text())
        settled()
        start_with_pause_container("before")
        objects, pods, pauses = stored("n1"), running(), pause_containers()
        self.assertTrue(pauses)
        for node in NODES:
            replace_agent(node, AGENT)
            kubectl(*at(node), "create", "configmap", f"by-{node}")
            for other in NODES:
                eventually(f"{other} to show what {node} wrote", lambda: get(*at(other), "configmap", f"by-{node}"))
                self.assertLessEqual(objects.items(), stored(other).items())
                eventually(f"the app at {other}", lambda: all(fetch(other, f"http://{address(other)}:30080/")[0] == 0 for _ in range(10)))
        time.sleep(5)
        settled()
        self.assertEqual({name: state for name, state in running().items() if name in pods}, pods)
        self.assertLessEqual(pauses, pause_containers())

    def test_2_a_claim_that_waited_gets_its_volume(self):
        self.assertEqual(inside("waiting", "echo here >/data/note; cat /data/note"), "here")

    def test_3_former_credentials_hold(self):
        former = str(RUN / "bin/kubectl"), f"--kubeconfig={RUN}/former.kubeconfig"
        for node in NODES:
            sh(*former, *at(node), "get", "secret", "word")
            told = sh("curl", "-fsSk", "--noproxy", "*", "-H", f"Authorization: Bearer {(RUN / 'token').read_text().strip()}",
                      f"https://{address(node)}:6443/api/v1/namespaces/default/secrets/word")
            self.assertEqual(base64.b64decode(json.loads(told)["data"]["word"]), b"canary-of-the-release")

    def test_4_what_stood_in_clear_is_sealed_on_all_disks(self):
        def clear():
            files = [file for node in NODES for file in [*(RUN / node / "data/log").iterdir(), RUN / node / "data/identity"]]
            words = base64.b64encode(b"canary-of-the-release"), b"PRIVATE KEY"
            return [file for file in files if any(word in file.read_bytes() for word in words)]

        eventually("no file to have it", lambda: not clear(), 60, despite=[FileNotFoundError])

    def test_5_no_pod_restarts_when_a_node_goes_back_to_the_release(self):
        if int(sh(AGENT, "feature-level")) > LEVEL:
            self.skipTest("the cluster has left the release's level")
        start_with_pause_container("after")
        pods, pauses = running(), pause_containers()
        self.assertEqual(len({line.split()[1] for line in pauses}), 2, pauses)
        for build in (released(), AGENT):
            replace_agent("n1", build)
            # Time for the agent to replace what it does not accept.
            time.sleep(5)
            self.assertLessEqual(pods.items(), running().items())
            self.assertEqual(pause_containers(), pauses)

    @unittest.skipIf(LEVEL < 9, "the release has none of these")
    def test_6_the_data_of_levels_8_to_10_is_still_usable(self):
        # The tokens come last, since they add members.
        for written in reversed(data):
            with self.subTest(type(written).__name__):
                written.check(self)


if __name__ == "__main__":
    unittest.main(verbosity=2)
