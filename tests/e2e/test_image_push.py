"""`agent image` on three nodes that reach no registry. Images are built on n1, which stands in for a laptop."""

import json
import os
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh  # noqa: E402
from testnet import AGENT, NODES, ROOT, RUN, all_ready, at, boot, create, docker, is_ready, kubectl  # noqa: E402
from testnet import on, on_said, pods, settled, testnet  # noqa: E402

CONTEXT = RUN / "push"


def setUpModule():
    boot("--bare")
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    CONTEXT.mkdir()
    sh("cp", RUN / "images/web-1/bin/busybox", CONTEXT)
    (CONTEXT / "padding").write_bytes(os.urandom(3_000_000))
    (CONTEXT / "Dockerfile").write_text('FROM scratch\nCOPY busybox /\nCOPY padding /\nCOPY version /\nCMD ["/busybox", "sleep", "9999"]\n')
    all_ready()


def build(name, version):
    (CONTEXT / "version").write_text(version)
    on("n1", "env", "DOCKER_BUILDKIT=0", "docker", "build", "-t", name, CONTEXT)


def image(*words, through="n1"):
    """Runs `agent image` on n1, against the API of a node."""
    return on("n1", AGENT, "image", f"--kubeconfig={RUN}/kubeconfig", *at(through), *words)


def push(name, version, **options):
    """Builds and pushes an image, and leaves no trace of it in the Docker of n1."""
    build(name, version)
    said = image("push", name, **options)
    docker("rmi", "--no-prune", name)
    return said


def listed(name, through="n1"):
    return [entry for entry in json.loads(image("ls", "-o", "json", through=through)) if entry["name"] == name]


def blobs(node):
    return {f"sha256:{file.name}" for file in (RUN / node / "data/pushed-images").glob("*")}


def pod_spec(name, policy="IfNotPresent", **spec):
    return {"terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": name, "imagePullPolicy": policy}], **spec}


def version_in(pod, node="n1"):
    return kubectl(*at(node), "exec", pod, "--", "/busybox", "cat", "/version")


def version_started(pod, node, name, policy):
    create(apiVersion="v1", kind="Pod", metadata={"name": pod, "labels": {"app": pod}}, spec=pod_spec(name, policy, nodeName=node))
    settled(1, f"app={pod}")
    return version_in(pod)


class Push(unittest.TestCase):
    def test_1_only_the_changed_layer_is_sent_and_every_pull_policy_gets_it(self):
        build("app", "one")
        self.assertIn("sent 3 of 3 layers", image("push", "app"))
        self.assertNotIn("sent", image("push", "app"))
        [first] = listed("app:latest")
        self.assertEqual(len(first["holders"]), 2)
        self.assertEqual(version_started("first", "n3", "app", "Always"), "one")

        # The node that has no copy gets the unchanged layers from the others.
        [other] = set(NODES) - set(first["holders"])
        said = push("app", "two", through=other)
        [second] = listed("app:latest", other)
        self.assertIn("sent 1 of 3 layers", said)
        self.assertIn("sent layer " + second["image"]["layers"][2]["digest"][7:19], said)
        eventually("the push to reach n3", lambda: listed("app:latest", "n3")[0]["image"] == second["image"])
        for policy, node in (("Never", "n3"), ("IfNotPresent", "n2")):
            self.assertEqual(version_started(policy.lower(), node, "docker.io/library/app:latest", policy), "two")
        self.assertEqual(version_in("first"), "one")

        self.assertRegex(image("ls"), r"app:latest +linux/\w+ +" + second["image"]["config"]["digest"][7:19])
        image("rm", "app")
        self.assertEqual(listed("app:latest"), [])
        eventually("the layers to be removed", lambda: not any(map(blobs, NODES)))

    def test_2_the_editor_of_a_namespace_cannot_push(self):
        build("mine:1", "mine")
        kubectl("create", "serviceaccount", "dev")
        kubectl("create", "rolebinding", "dev", "--clusterrole=edit", "--serviceaccount=default:dev")
        config = json.loads(kubectl("config", "view", "--raw", "--minify", "--flatten", "-o", "json"))
        config["users"][0]["user"] = {"token": kubectl("create", "token", "dev").strip()}
        (RUN / "dev.kubeconfig").write_text(json.dumps(config))
        code, said = on_said("n1", AGENT, "image", "push", "mine:1", f"--kubeconfig={RUN}/dev.kubeconfig")
        self.assertEqual(code, 1)
        self.assertIn("forbidden", said)
        self.assertEqual(listed("mine:1"), [])
        self.assertIn('Docker has no image "absent:1"', on_said("n1", AGENT, "image", "push", "absent:1")[1])

    def test_3_a_pod_fails_over_with_no_registry(self):
        push("shop:1", "shop")
        preferred = [{"weight": 100, "preference": {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}}]
        impatient = [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}]
        spec = pod_spec("shop:1", tolerations=impatient,
                        affinity={"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}})
        create(apiVersion="apps/v1", kind="Deployment", metadata={"name": "shop"},
               spec={"selector": {"matchLabels": {"app": "shop"}}, "template": {"metadata": {"labels": {"app": "shop"}}, "spec": spec}})
        [(first, pod)] = settled(1, "app=shop").items()
        self.assertEqual(pod["spec"]["nodeName"], "n1")
        for node in ("n2", "n3"):
            eventually(f"{node} to fetch the image ahead", lambda n=node: docker("images", "-q", "shop:1", node=n).strip())

        testnet("cut", "n1")
        moved = eventually("another pod", lambda: [name for name, pod in pods("app=shop", node="n2").items()
                                                   if name != first and is_ready(pod)], seconds=60)
        self.assertEqual(version_in(moved.pop(), node="n2"), "shop")

        def holders():
            entries = json.loads(on("n2", AGENT, "image", "ls", "-o", "json"))
            return next(entry["holders"] for entry in entries if entry["name"] == "shop:1")

        eventually("two copies on the nodes that are left", lambda: {"n2", "n3"} <= set(holders()))


if __name__ == "__main__":
    unittest.main(verbosity=2)
