"""Three trusted nodes and a worker: what each holds, certificates that end, machines that leave, and one that is stolen."""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents  # noqa: E402
from commands import eventually, listening, said, sh  # noqa: E402
from testnet import (AGENT, NODES, ROOT, RUN, address, at, boot, create, docker, function, get, kubectl, kubectl_said, leader, on,  # noqa: E402
                     on_said, ready_nodes, started, testnet)
from volumes import claim, copied, inside, of, ready  # noqa: E402

WORKER = "n4"


def setUpModule():
    boot("--bare")
    function("make_host", WORKER)
    join(WORKER, "--role", "worker", "--from", host(WORKER))
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")


def host(node):
    return function("address", node)


def agent(node, *args):
    return on(node, "agent", *args)


def refused(node, *args):
    code, text = on_said(node, "agent", *args)
    assert code == (3 if "was removed from its cluster" in text else 1), f"exit code {code}: {text}"
    return text


def join(node, *flags, by="n1"):
    (RUN / node / "token").write_text(agent(by, "token", "create", *flags))
    testnet("start", node)
    eventually(f"{node} to be Ready", lambda: node in ready_nodes(by))


def secret(name, word):
    manifest = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"word": word}}
    kubectl("apply", "-f", "-", stdin=json.dumps(manifest))


def word(name, node="n1"):
    return base64.b64decode(get(*at(node), "secret", name)["data"]["word"]).decode()


def holding(text, *places):
    """The files with a text in them, as it is or in base64, but for those that pods have mounted."""
    forms = text.encode(), base64.b64encode(text.encode()).rstrip(b"=")

    def search():
        files = [Path(folder, name) for place in places for folder, _, names in os.walk(place) if "/pods/" not in folder for name in names]
        files += [place for place in places if place.is_file()]
        return [str(file) for file in files if file.is_file() and any(form in file.read_bytes() for form in forms)]

    # An agent that compacts its log or replaces a file may remove one between the listing and the read.
    return eventually("a complete search", lambda: [search()], despite=(FileNotFoundError,))[0]


def with_private_keys(directory):
    """Names the files that a copy of a directory would have with a PEM key in them, as it is or as a kubeconfig has it."""
    files = [file for file in directory.rglob("*") if file.is_file() and not file.is_symlink()]
    return {file.name for file in files if re.search(b"PRIVATE KEY|client-key-data", file.read_bytes())}


def kept(node, name):
    """Puts a node's kubeconfig aside, as a user's laptop would have it; returns the command that uses it."""
    (RUN / name).write_text(agent(node, "kubeconfig"))
    return str(RUN / "bin/kubectl"), f"--kubeconfig={RUN / name}", "--request-timeout=5s"


def is_refused(command, *args):
    code, text = said(*command, *args, "get", "--raw", "/api/v1/nodes")
    return code != 0 and "Unauthorized" in text


def last_words(node):
    """Waits for a node's agent to end."""
    agents.gone(agents.pid_of(node), 60)
    return (RUN / node / "agent.log").read_text().splitlines()[-1]


def key(node="n1"):
    """The name of the key of Secrets, once there is only one."""
    return eventually("one key", lambda: agent(node, "access", "ls").partition("encrypted with key ")[2][:16])


class Story(unittest.TestCase):
    def test_01_secrets_stand_in_no_file_and_no_backup(self):
        key()
        secret("mine", "canary-of-the-worker")
        secret("other", "canary-of-nobody")
        for node in NODES:
            eventually(f"the Secret at {node}", lambda: word("other", node) == "canary-of-nobody")
        agent("n2", "backup", RUN / "backup", "--key", RUN / "backup.key")
        folders = [RUN / node / "data" for node in (*NODES, WORKER)]
        self.assertTrue(holding("other", RUN / "n1/data/log"), "the search finds what is there")
        self.assertEqual(holding("canary-of-nobody", RUN / "backup", *folders), [])
        eventually("the authority's key to be sealed", lambda: not holding("PRIVATE KEY", *(folder / "identity" for folder in folders)))
        restore = "restore", RUN / "backup", "--data", RUN / "restored", "--node-name", "m1"
        self.assertIn("pass that file with --key", refused("n2", *restore))
        agent("n2", *restore, "--key", RUN / "backup.key")

    def test_02_a_worker_runs_a_pod_with_a_secret_a_token_and_a_volume(self):
        self.assertIn("node-role.kubernetes.io/worker", get("node", WORKER)["metadata"]["labels"])
        claim("shop", annotations={"skein.dev/copies": "1", "skein.dev/copy-every": "5s"})
        container = {"name": "c", "image": "web:1", "volumeMounts": [{"name": "v", "mountPath": "/data"}],
                     "env": [{"name": "WORD", "valueFrom": {"secretKeyRef": {"name": "mine", "key": "word"}}}]}
        create(apiVersion="v1", kind="Pod", metadata={"name": "shop"}, spec={
            "nodeSelector": {"kubernetes.io/hostname": WORKER}, "terminationGracePeriodSeconds": 1, "containers": [container],
            "volumes": [{"name": "v", **of("shop")}]})
        self.assertEqual(ready("shop"), WORKER)
        since = time.time()
        self.assertEqual(inside("shop", "echo $WORD; echo sold >/data/note"), "canary-of-the-worker")
        token = inside("shop", "cat /var/run/secrets/kubernetes.io/serviceaccount/token")
        told = sh("curl", "-sSk", "--noproxy", "*", "-H", f"Authorization: Bearer {token}", f"https://{host('n2')}:6443/api/v1/secrets")
        self.assertIn("system:serviceaccount:default:default", json.loads(told)["message"])
        copied("shop", since)
        self.assertNotIn("MemberRefused", kubectl("get", "events", "-A"))

    def test_02b_a_worker_that_is_cut_off_starts_its_pod_with_its_stored_keys(self):
        def running():
            return docker("ps", "-q", "--filter", "ancestor=web:1", node=WORKER).split()

        eventually("a stored grant", (RUN / WORKER / "data/grants").exists)
        testnet("cut", WORKER)
        try:
            agents.gone(agents.kill(WORKER))
            docker("kill", *running(), node=WORKER)
            testnet("start", WORKER)
            (container,) = eventually("the pod to start again", running, 60)
            self.assertIn("WORD=canary-of-the-worker", docker("inspect", container, node=WORKER))
        finally:
            testnet("heal")
        eventually("it to be back", lambda: WORKER in ready_nodes("n1"), 60)
        eventually("its pod to answer", lambda: inside("shop", "echo $WORD") == "canary-of-the-worker", 60)

    def test_03_a_worker_passes_clients_on_and_has_no_rights_itself(self):
        through = kubectl(f"--server=https://{host(WORKER)}:6443", "--tls-server-name=kubernetes", "get", "pods", "-o", "name")
        self.assertEqual(through, "pod/shop\n")

        def relayed():
            lines = [line for node in NODES for log in (RUN / node).glob("data/audit.log") for line in log.read_text().splitlines()]
            return [json.loads(line) for line in lines if "skein.dev/relayed-by" in line and "/default/pods" in line]

        event = eventually("the audit log to name the worker", relayed, 15)[-1]
        self.assertEqual((event["annotations"]["skein.dev/relayed-by"], event["sourceIPs"]), (WORKER, [host(WORKER)]))
        for command in (["kubeconfig"], ["token", "create"], ["remove", "n1"], ["backup", RUN / "none"], ["access", "turn"]):
            self.assertIn("is a worker", refused(WORKER, *command))

    def test_03b_spdy_clients_exec_and_forward_through_a_worker(self):
        spdy = ("env", "KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false", "KUBECTL_PORT_FORWARD_WEBSOCKETS=false", str(RUN / "bin/kubectl"),
                f"--kubeconfig={RUN}/kubeconfig", f"--server=https://{host(WORKER)}:6443", "--tls-server-name=kubernetes")
        code, text = said(*spdy, "exec", "shop", "--", "sh", "-c", "echo out; echo err >&2; exit 3")
        self.assertEqual((code, text.splitlines()[:2]), (3, ["out", "err"]))
        large = "0123456789" * 300_000
        self.assertTrue(sh(*spdy, "exec", "-i", "shop", "--", "cat", stdin=large) == large)
        with listening(*spdy, "port-forward", "pod/shop", ":80") as port:
            self.assertIn("web version 1", sh("curl", "-sS", "-m", "5", f"http://127.0.0.1:{port}/"))

    def test_03c_tokens_are_es256_and_only_trusted_members_keys_are_published(self):
        def header(token):
            return json.loads(base64.urlsafe_b64decode(token.split(".")[0] + "=="))

        published = {key["kid"] for key in json.loads(kubectl("get", "--raw", "/openid/v1/jwks"))["keys"] if key["alg"] == "ES256"}
        self.assertEqual(published, {header(kubectl(*at(node), "create", "token", "default"))["kid"] for node in NODES})
        mounted = header(inside("shop", "cat /var/run/secrets/kubernetes.io/serviceaccount/token"))
        self.assertEqual(mounted["alg"], "ES256")
        self.assertNotIn(mounted["kid"], published)

    def test_04_pods_reach_the_api_and_not_the_mesh(self):
        for node in (WORKER, "n1"):
            reached = inside("shop", f"for port in 6443 7443; do nc -w 1 {host(node)} $port -e /bin/sleep 0 && echo $port; done; true")
            self.assertEqual(reached, "6443")

    def test_05_a_revoked_certificate_ends_with_its_watches_and_its_node_gets_another(self):
        laptop = kept("n2", "laptop")
        sh(*laptop, "get", "nodes")
        serial = eventually("it to be listed", lambda: next(iter(
            [line.split()[0] for line in agent("n1", "access", "ls").splitlines() if " n2 " in line]), None))
        watch = subprocess.Popen([*laptop[:2], *at("n3"), "get", "nodes", "-w"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self.addCleanup(watch.kill)
        watch.stdout.readline()
        self.assertIn("is revoked", agent("n3", "access", "revoke", serial))
        watch.wait(10)
        for node in NODES:
            eventually(f"{node} to refuse it", lambda: is_refused(laptop, *at(node)), 5)
        eventually("another", lambda: on("n2", "kubectl", "get", "nodes"), 10)
        testnet("kubeconfig")
        self.assertIn("is not a serial number", refused("n1", "access", "revoke", "xyz"))

    def test_06_the_authority_is_replaced_and_kubeconfigs_go_on(self):
        laptop, before = kept("n1", "laptop"), {node: agent(node, "kubeconfig") for node in NODES}
        self.assertIn("has a new CA", agent("n2", "access", "rotate"))
        for node in NODES:
            eventually(f"a new kubeconfig on {node}", lambda: agent(node, "kubeconfig") != before[node])
            sh(*laptop, *at(node), "get", "nodes")
            on(node, "kubectl", "get", "nodes")
        roots = get("configmap", "kube-root-ca.crt")["data"]["ca.crt"]
        self.assertEqual(roots.count("BEGIN CERTIFICATE"), 2)

    def test_07_when_the_key_has_turned_a_deleted_secret_is_on_no_disk(self):
        secret("gone", "canary-that-went")
        former = key()
        for node in NODES:
            eventually(f"the Secret at {node}", lambda: word("gone", node))
        log = b"".join(file.read_bytes() for file in sorted((RUN / "n1/data/log").iterdir()))
        sealed = re.findall(rb"sealed:\w{16}:[\w+/]{20}", log)[-1].decode()
        kubectl("delete", "secret", "gone")
        agent("n3", "access", "turn")
        eventually("another key", lambda: key() != former)
        eventually("the former key to be in no file", lambda: not holding(former, *(f for n in NODES for f in (RUN / n).glob("data/reg*"))))
        eventually("the sealed value to be in no log", lambda: not holding(sealed, *(RUN / n / "data/log" for n in (*NODES, WORKER))))
        testnet("kill", "n2")
        testnet("start", "n2")
        self.assertEqual(eventually("n2 to answer", lambda: word("other", "n2")), "canary-of-nobody")

    def test_08_a_token_is_for_its_address(self):
        function("make_host", "x1", 201)
        token = agent("n1", "token", "create", "--from", "192.0.2.0/24").strip()
        self.assertIn(f"is for a machine in 192.0.2.0/24, and this one comes from {host('x1')}",
                      refused("x1", "join", token, "--witness", "--node-name", "x1"))

    def test_09_a_key_in_a_credential_opens_with_its_installation_only_be_that_in_another_machine(self):
        def start(machine, installation, *command):
            environment = {**os.environ, "SYSTEMD_CREDENTIAL_SECRET": str(RUN / installation)}
            process = started(machine, "unshare", "--uts", "sh", "-c", f'echo box-{machine} >/proc/sys/kernel/hostname; exec "$@"', "-",
                              AGENT, *command, "--data", RUN / "x1/data", "--listen", host(machine), env=environment,
                              stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
            self.addCleanup(process.kill)
            return process

        if not shutil.which("systemd-creds") or not sh("cat", "/etc/machine-id", check=False).strip():
            self.skipTest("this machine has no systemd")
        token = agent("n1", "token", "create", "--role", "witness").strip()
        witness = start("x1", "one", "join", token, "--node-name", "x1", "--key-in", "host")
        eventually("a witness", lambda: "x1" in ready_nodes("n1"))
        self.assertNotEqual(on_said("x1", "curl", "-sk", "https://127.0.0.1:6443/")[0], 0)
        data = RUN / "x1/data"
        ask = RUN / "bin/kubectl", "--kubeconfig", data / "kubeconfig", "get", "--raw", "/api"
        # Each move of the key takes the other keys along, and the certificates stay the same.
        for place, in_clear in (("host", set()), ("file", {"certificates", "kubeconfig"}), ("host", set())):
            eventually("its kubeconfig to work", lambda: sh(*ask))
            before = re.findall("client-key-data.*", (data / "kubeconfig").read_text())
            witness.terminate()
            witness.communicate(timeout=30)
            witness = start("x1", "one", "up", "--key-in", place)
            eventually("its kubeconfig to work", lambda: sh(*ask))
            # An agent that has just started may delete a log between the listing and the read.
            self.assertEqual(*eventually("a listing", lambda: [with_private_keys(data)], despite=(FileNotFoundError,)), in_clear)
            self.assertEqual(re.findall("client-key-data.*", (data / "kubeconfig").read_text()), before)
        kubeconfig = (data / "kubeconfig").resolve()
        self.assertEqual((kubeconfig.parts[1], kubeconfig.stat().st_mode & 0o777), ("run", 0o600))
        witness.terminate()
        witness.communicate(timeout=30)
        self.assertIn("key cannot be unlocked here", start("x1", "another", "up").communicate(timeout=30)[1])
        function("make_host", "x2", 202)
        witness = start("x2", "one", "up")
        eventually("it to be there under its name", lambda: address("x1") == host("x2") and "x1" in ready_nodes("n1"))
        eventually("it to leave", lambda: "has left its cluster" in agent("x1", "leave"))
        witness.communicate(timeout=30)
        self.assertFalse(kubeconfig.exists() or (data / "kubeconfig").is_symlink())

    def test_10_a_stolen_worker_has_the_secrets_of_its_pods_and_is_shut_out(self):
        self.assertIn("still has", refused("n1", "remove", WORKER))
        token = inside("shop", "cat /var/run/secrets/kubernetes.io/serviceaccount/token")
        told = agent("n2", "remove", WORKER, "--lost")
        self.assertEqual(told.partition("Secrets that it held:\n")[2].split(), ["default/mine"])
        code = "curl", "-sk", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"Authorization: Bearer {token}"
        eventually("its tokens to end", lambda: sh(*code, f"https://{host('n3')}:6443/api") == "401", 5)
        self.assertIn(f"node {WORKER} was removed from its cluster", last_words(WORKER))
        self.assertEqual(docker("ps", "-q", node=WORKER), "")
        eventually("its Node to go", lambda: kubectl_said("get", "node", WORKER)[0] != 0)

    def test_10b_a_worker_inherits_a_name_only_by_a_token_that_says_so(self):
        token = agent("n1", "token", "create", "--role", "worker").strip()
        code, text = on_said(WORKER, "timeout", "20", "agent", "join", token, "--node-name", WORKER, "--data", RUN / "heir",
                             "--docker", "/nowhere/docker.sock")
        self.assertTrue(code == 1 and f"agent token create --role worker --name {WORKER}" in text, text)
        token = agent("n1", "token", "create", "--role", "worker", "--name", WORKER).strip()
        self.assertIn(f"is for node {WORKER}, not other", refused(WORKER, "join", token, "--node-name", "other", "--data", RUN / "heir"))
        heir = started(WORKER, AGENT, "join", token, "--data", RUN / "heir", "--docker", "/nowhere/docker.sock",
                       stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(heir.kill)
        eventually("its Node", lambda: get("node", WORKER))
        agent("n1", "remove", WORKER, "--lost")
        heir.wait(60)

    def test_11_a_stolen_voter_takes_the_authority_with_it(self):
        testnet("kubeconfig")
        thief, Story.range_of_n3 = kept("n3", "thief"), get("node", "n3")["spec"]["podCIDR"]
        agents.gone(agents.kill("n3"))
        shutil.copytree(RUN / "n3/data", RUN / "loot", ignore=shutil.ignore_patterns("*.sock", "pods"))
        told = agent("n1", "remove", "n3", "--lost")
        self.assertIn("the cluster has a new CA", told)
        self.assertIn("  default/other\n", told)
        for node in ("n1", "n2"):
            eventually(f"{node} to refuse its kubeconfig", lambda: is_refused(thief, *at(node)), 5)
            eventually(f"a new one on {node}", lambda: on(node, "kubectl", "get", "nodes"), 10)
        text = refused("x1", "up", "--data", RUN / "loot", "--docker", "/nowhere/docker.sock")
        self.assertIn("node n3 was removed from its cluster", text.splitlines()[-1])
        self.assertEqual(len(refused("x1", "up", "--data", RUN / "loot").splitlines()), 1)
        self.assertFalse((RUN / "loot/identity").exists())
        testnet("kubeconfig")
        self.assertEqual(word("other"), "canary-of-nobody")

    def test_12_a_name_and_a_range_are_used_again_and_the_leader_leaves(self):
        shutil.rmtree(RUN / "n3/data")
        join("n3")
        self.assertEqual(get("node", "n3")["spec"]["podCIDR"], self.range_of_n3)
        function("wait_for_agent", "n3", "kubeconfig")
        testnet("kubeconfig")
        self.assertEqual(eventually("n3 to answer", lambda: word("other", "n3")), "canary-of-nobody")
        left = list(NODES)
        for _ in range(2):
            leaving = eventually("a leader", lambda: leader(left[0]) in left and leader(left[0]))
            self.assertIn("has left its cluster", agent(leaving, "leave"))
            left.remove(leaving)
        self.assertIn("is the last that can vote", refused(left[0], "leave"))
        eventually("one Node", lambda: on(left[0], "kubectl", "get", "nodes", "-o", "name").split() == [f"node/{left[0]}"])


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
