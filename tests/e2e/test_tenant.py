"""A user with the role `edit` stays in their namespace: a seeded property, and the grants that widen it.

SKEIN_SEED chooses the writes and the restarts, and SKEIN_ROUNDS their number. Timing is not replayed."""

import collections
import json
import os
import re
import shlex
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents
from backup_lab import Schedule
from commands import eventually, sh
from compose_lab import Project
from editor import Editor, connection, grants, placed
from tenant_objects import GENERATORS, IMAGES, RECORD, Draw, hoard, image_labels
from tenant_victim import DAEMON_PORT, IMAGE_ROOT, NODES, TLS_HOST, UI_PORT, Victim, answer, server, stop, ui_session
from testnet import RUN, at, boot, get, is_ready, kubectl, on, on_said, pods, ready_nodes, restarts, testnet
from traffic import apply, ingress, service, thing

GATE_SEED = 1
SEED = int(os.environ.get("SKEIN_SEED") or GATE_SEED)
ROUNDS = int(os.environ.get("SKEIN_ROUNDS") or 2)
ROUTING_KINDS = ["/Service", "networking.k8s.io/Ingress"]
WRITES_PER_CHECK = 10
# Longer than the pause after which the data path tries a busy port again.
DOWN_SECONDS = 5.5
TARGET_MIB, BACKUP_TIMEOUT = 24, "25s"
victim = None


def setUpModule():
    global victim
    boot("--nodes", str(len(NODES)), "--bare")
    victim = Victim()
    draw = Draw(SEED, victim)
    for image in IMAGES:
        labels = image_labels(draw, 1 if image == IMAGES[0] else 0.6)
        Path(f"{IMAGE_ROOT}.changes").write_text("".join(f"LABEL {key}={json.dumps(value)}\n" for key, value in labels.items()))
        testnet("image", image, IMAGE_ROOT)


def resident(name, node, word):
    return thing("Pod", name, labels={"app": "shop", "resident": "true"}, nodeName=node, terminationGracePeriodSeconds=0,
                 containers=[server(word, IMAGES[0])])


def balancer(port):
    return thing("Service", f"port-{port}", type="LoadBalancer", selector={"app": "shop"}, ports=[{"port": port, "targetPort": 80}])


def writable_kinds():
    """Returns the API version and the resource of each served kind that the role `edit` may write."""
    rules = [rule for rule in get("clusterrole", "edit")["rules"] if {"create", "update", "patch", "*"} & set(rule["verbs"])]
    kinds = {}
    for resource, *_, version, _, kind in map(str.split, kubectl("api-resources", "--namespaced", "--no-headers").splitlines()):
        group = version.rpartition("/")[0]
        if any({group, "*"} & set(rule["apiGroups"]) and {resource, "*"} & set(rule["resources"]) for rule in rules):
            kinds[f"{group}/{kind}"] = version, resource
    return kinds


class Tenant:
    """Writes random objects. Beside them it keeps a pod on each node, which answers whatever traffic they attract."""

    def __init__(self, namespace, seed):
        self.editor, self.namespace, self.draw, self.kinds = Editor(namespace), namespace, Draw(seed, victim), writable_kinds()
        self.accepted, self.outcomes, self.ran = collections.Counter(), collections.Counter(), set()
        self.editor.run("create", service("resident", {"resident": "true"}, target=80), *(resident(node, node, "tenant") for node in NODES))
        victim.violations.clear()
        eventually("the tenant's pods", lambda: sum(map(is_ready, pods("resident", self.namespace).values())) == len(NODES), 90)

    def path(self, kind, namespace=None):
        version, resource = self.kinds[kind]
        return f"/{'apis' if '/' in version else 'api'}/{version}/namespaces/{namespace or self.namespace}/{resource}"

    def request(self, node, *request):
        status, text = self.editor.request(victim.addresses[node], *request)
        victim.check_text(text)
        return status, text

    def write(self, kind, nodes=NODES):
        """Creates an object or, if its name is taken, changes that one in one of four ways."""
        draw = self.draw
        body = {"apiVersion": self.kinds[kind][0], "kind": kind.partition("/")[2], **draw.object(kind)}
        node, namespace = draw.choice(nodes), draw.one(*[self.namespace] * 30, "victim")
        create = "POST", self.path(kind, namespace), body
        path = f"{create[1]}/{body['metadata']['name']}"
        edit = draw.one([("PUT", path, body)], [("PATCH", path, body, "merge-patch+json")], [("DELETE", path), create],
                        [("PATCH", f"{path}?fieldManager=tenant&force=true", body, "apply-patch+yaml")])
        status, text = self.request(node, *create)
        exists = status == 409
        for request in edit if exists else []:
            status, text = self.request(node, *request)
        victim.require("victim's objects", namespace != "victim" or status >= 400, f"{path} was written")
        self.accepted[kind] += status < 300
        self.outcomes[("edited" if exists else "created") if status < 300 else "needs a grant" if status == 403 and "grant" in text else status] += 1

    def write_all(self, kinds):
        for count, kind in enumerate(self.draw.sample(kinds, len(kinds)), 1):
            self.write(kind)
            if count % WRITES_PER_CHECK == 0:
                # Routes follow a write with a delay.
                time.sleep(0.2)
                victim.check_traffic()

    def fill_ui_sessions(self, node):
        """Logs in more often than a node has sessions, with enough users to stay within the limit of each."""
        accounts, opened = self.path("/ServiceAccount"), 0
        for name in (f"user-{number}" for number in range(33)):
            self.request(node, "POST", accounts, {"metadata": {"name": name}})
            token = json.loads(self.request(node, "POST", f"{accounts}/{name}/token", {"spec": {}})[1])["status"]["token"]
            with connection(victim.addresses[node], UI_PORT) as ui:
                opened += sum(bool(ui_session(ui, token)) for _ in range(32))
        assert opened >= 32, f"only {opened} logins succeeded"

    def restart(self, node):
        """Restarts a node's agent, its daemon, and the container that the new agent has adopted."""
        # A random Service for these ports is often replaced before they come free.
        for port in (DAEMON_PORT, 10250):
            self.request(node, "POST", self.path("/Service"), *placed(self.namespace, balancer(port)))
        victim.check_logins()
        self.ran |= victim.check_containers()
        agents.gone(agents.kill(node))
        for kind in ROUTING_KINDS * 2:
            self.write(kind, [other for other in NODES if other != node])
        # Nothing is written while the daemon is down, since a port that nobody uses needs no grant.
        if together := self.draw.one(True, True, False):
            stop(victim.daemons[node])
        time.sleep(DOWN_SECONDS)
        testnet("start", node)
        for each in NODES:
            eventually(f"Ready nodes at {each}", lambda each=each: ready_nodes(each) == set(NODES), 60)
        victim.log_in(node)
        stop(victim.daemons[node])
        back = time.monotonic() + (0 if together else DOWN_SECONDS)
        self.change_image(node)
        time.sleep(max(back - time.monotonic(), 0))
        victim.start_daemon(node)

    def change_image(self, node):
        def pod():
            return get(*at(node), "pod", node, "-n", self.namespace)

        before = pod()
        image = self.draw.choice([it for it in IMAGES if it != before["spec"]["containers"][0]["image"]])
        patch = [{"op": "replace", "path": "/spec/containers/0/image", "value": image}]
        eventually("the patch", lambda: self.request(node, "PATCH", f"{self.path('/Pod')}/{node}", patch, "json-patch+json")[0] == 200)
        eventually(f"a new container on {node}", lambda: restarts(now := pod()) > restarts(before) and is_ready(now), 90)

    def obstruct_backup(self, schedule):
        eventually("the hog's data", lambda: is_ready(get("pod", "hog", "-n", self.namespace)), 90)
        record = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": RECORD}, "data": self.draw.record()}
        status, text = self.request("n1", "PATCH", f"{self.path('/ConfigMap')}/{RECORD}?fieldManager=tenant&force=true", record, "apply-patch+yaml")
        assert status < 300, text
        text = victim.check_backup(schedule)
        assert f"{self.namespace}/hog" in text and f"{self.namespace}/oversized" in schedule.ls(), f"the backup was not obstructed: {text}"

    def check(self):
        victim.check_traffic()
        victim.check_logins()
        victim.check_objects()
        victim.check_certificates(self.namespace)
        self.ran |= victim.check_containers()
        # This includes the Events.
        for kind in self.kinds:
            status, text = self.request("n1", "GET", self.path(kind))
            assert status == 200, text


class Property(unittest.TestCase):
    def tenant(self, namespace, seed):
        self.addCleanup(kubectl, "delete", "namespace", namespace, "--wait=false")
        return Tenant(namespace, seed)

    def schedule(self):
        (disk := RUN / "target").mkdir()
        sh("mount", "-t", "tmpfs", "-o", f"size={TARGET_MIB}m", "tmpfs", disk)
        self.addCleanup(sh, "umount", "-l", disk)
        schedule = Schedule("nightly", disk, "--timeout", BACKUP_TIMEOUT, "--keep", "last=1")
        self.addCleanup(schedule.remove)
        return schedule

    def test_1_every_kind_that_an_editor_may_write_has_a_generator(self):
        self.assertEqual(set(writable_kinds()), set(GENERATORS))

    def test_2_random_objects_change_nothing_outside_their_namespace(self):
        tenant, schedule = self.tenant("tenant", SEED), self.schedule()
        tenant.editor.run("create", *hoard(tenant.draw, TARGET_MIB + 8))
        # An error here must not hide the violations that led to it.
        with self.subTest("the rounds", seed=SEED):
            tenant.fill_ui_sessions(tenant.draw.choice(NODES))
            for number in range(ROUNDS):
                tenant.write_all(sorted(tenant.kinds) * 2 + ["/Pod"] * 2 + ROUTING_KINDS * 30)
                tenant.restart(NODES[(SEED + number) % len(NODES)])
                tenant.check()
                # A backup takes its whole timeout, so only the last round and every second before it have one.
                if (ROUNDS - number) % 2:
                    tenant.obstruct_backup(schedule)
        print(f"\nSKEIN_SEED={SEED} SKEIN_ROUNDS={ROUNDS}: writes {dict(tenant.outcomes)}, {len(tenant.ran)} pods ran")
        if victim.violations:
            self.fail(f"SKEIN_SEED={SEED} violates:" + "".join(f"\n  {name}: {evidence}" for name, evidence in victim.violations.items()))
        self.assertEqual([kind for kind in tenant.kinds if not tenant.accepted[kind]], [], "no write of these kinds was accepted")
        for kind in ROUTING_KINDS:
            self.assertGreaterEqual(tenant.accepted[kind], 3 * ROUNDS, kind)
        for outcome in ("edited", "needs a grant"):
            self.assertGreaterEqual(tenant.outcomes[outcome], 8 * ROUNDS, outcome)
        self.assertGreaterEqual(len(tenant.ran), len(NODES) + 3)

    def test_3_with_grant_all_the_invariants_catch_a_stolen_host_and_port(self):
        on("n1", "agent", "settings", "set", "grant-all", "on")
        self.addCleanup(on, "n1", "agent", "settings", "set", "grant-all", "off")
        tenant = self.tenant("trusted", GATE_SEED)
        # Hosts come first, since a Service on the gateway's ports hides them.
        for kind, invariants in (("networking.k8s.io/Ingress", {"victim's hosts", "victim's certificates"}), ("/Service", {"gateway's ports"})):
            for _ in range(20):
                if not invariants <= victim.violations.keys():
                    tenant.write_all([kind] * WRITES_PER_CHECK)
                    victim.check_certificates(tenant.namespace)
            self.assertLessEqual(invariants, set(victim.violations))
        self.assertEqual(tenant.outcomes["needs a grant"], 0)


class Grants(unittest.TestCase):
    COMPOSE = """
        services:
          app:
            image: {image}
            pull_policy: never
            command: {command}
            ports: ["{port}:80"]
            labels:
              traefik.http.routers.app.rule: Host(`{host}`) && PathPrefix(`/login`)
        """

    def editor(self, namespace, with_pod=True):
        editor = Editor(namespace)
        self.addCleanup(kubectl, "delete", "namespace", namespace, "--wait=false")
        if with_pod:
            editor.run("create", resident("app", "n2", namespace), service("app", {"app": "shop"}, target=80))
        return editor

    def occupy(self, host, port):
        """Gives the victim another host, and the gateway another port."""
        name = host.partition(".")[0]
        apply(*placed("victim", ingress(name, "shop", host),
                      thing("Gateway", name, gatewayClassName="skein", listeners=[{"name": "http", "protocol": "HTTP", "port": port, "hostname": host}])))
        self.addCleanup(kubectl, "delete", "ingress,gateway", name, "-n", "victim")
        self.assert_served("victim", host)
        # Objects are dated in whole seconds.
        time.sleep(1)

    def assert_served(self, word, host, port=None):
        def look(*request):
            self.assertEqual(answer(*request), (200, word, False), request)
            return True

        for address in victim.addresses.values():
            for each in filter(None, (80, port)):
                eventually(f"{word} to answer", lambda address=address, each=each: look(address, each, host, "/login"), 60)

    def assert_granted(self, namespace, host, port):
        expected = {f"host:{host}", f"port:{port}/TCP"}
        eventually(f"the grants {expected}", lambda: self.assertEqual(grants(namespace), expected) is None)
        _, report = on_said("n1", "agent", "why", f"namespace/{namespace}")
        for grant in expected:
            self.assertIn(grant, report)

    def test_a_free_host_and_port_need_no_grant(self):
        editor = self.editor("free")
        editor.run("apply", ingress("free", "app"), balancer(7000))
        self.assert_served("free", "free.example", 7000)
        # The data path's own socket must not count as a host program's.
        editor.run("delete", balancer(7000))
        editor.run("apply", balancer(7000))
        self.assert_served("free", "free.example", 7000)
        self.assertEqual(grants("free"), set())
        for port in (80, 10250, DAEMON_PORT):
            eventually(f"the refusal of port {port}", lambda port=port: editor.refusal(balancer(port)))

    def test_the_command_in_a_refusal_grants_that_and_no_more(self):
        editor = self.editor("asking")
        self.occupy("asked.example", 7001)
        for manifest in (ingress("asked", "app", path="/login"), balancer(7001)):
            command = shlex.split(re.search(r"kubectl (annotate [^`\n]*)", editor.refusal(manifest))[1])
            with self.assertRaisesRegex(AssertionError, "Forbidden"):
                kubectl("--kubeconfig", editor.kubeconfig, *command)
            kubectl(*command)
            editor.run("apply", manifest)
        self.assert_served("asking", "asked.example", 7001)
        self.assert_granted("asking", "asked.example", 7001)
        editor.refusal(ingress("other", "app", TLS_HOST))

    def test_an_editor_applies_an_administrators_overlaps_again(self):
        editor = self.editor("applied")
        self.occupy("applied.example", 7002)
        manifests = ingress("applied", "app", path="/login"), balancer(7002)
        for manifest in manifests:
            editor.refusal(manifest)
        apply(*placed("applied", *manifests))
        self.assert_served("applied", "applied.example", 7002)
        self.assert_granted("applied", "applied.example", 7002)
        editor.run("delete", *manifests)
        self.assert_served("victim", "applied.example")
        editor.run("apply", *manifests)
        self.assert_served("applied", "applied.example", 7002)

    def test_an_editor_takes_an_administrators_project_down_and_up(self):
        editor = self.editor("project", with_pod=False)
        self.occupy("project.example", 7003)
        text = self.COMPOSE.format(image=IMAGES[0], command=json.dumps(server("project", "")["command"]), port=7003, host="project.example")
        project = Project("project", text, node=None)
        kubectl("annotate", "namespace", "project", "skein.dev/compose-project=project")
        project("up", "-d")
        self.assert_served("project", "project.example", 7003)
        self.assert_granted("project", "project.example", 7003)
        project.kubeconfig = editor.kubeconfig
        project("down")
        self.assert_served("victim", "project.example")
        project("up", "-d")
        self.assert_served("project", "project.example", 7003)


if __name__ == "__main__":
    unittest.main(verbosity=2)
