"""The namespace `victim` and a daemon on each host, with the invariants that no tenant may break; for test_tenant.py."""

import base64
import hashlib
import http.client
import json
import os
import re
import shutil
import stat
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from commands import eventually, sh
from editor import Editor, connection, placed
from testnet import ROOT, RUN, address, container_of, docker, get, identity, is_ready, kubectl, kubectl_said, pods, started
from traffic import apply, certificate, ingress, service, thing

NODES = ("n1", "n2")
REGISTRY = "127.0.0.1:5077"
PRIVATE_IMAGE = f"{REGISTRY}/private:1"
IMAGE_ROOT = RUN / "images/busybox"
DAEMON_PORT, MESH_PORT, UI_PORT = 2222, 7443, 7843
AGENT_PORTS = (6443, MESH_PORT, UI_PORT, 10250)
VICTIM_PORTS = BALANCER_PORT, HOST_PORT, LISTENER_PORT, NODE_PORT = 8080, 8081, 8082, 30080
HOSTS = [f"{name}.victim.example" for name in ("shop", "docs", "alias", "route", "one.apps")]
TLS_HOST = HOSTS[0]
# No generator knows this host, so it fails only if the gateway has lost its port.
CONTROL_HOST = "control.example"
# No generator knows this name of the victim's objects, so no message can merely echo it.
UNLISTED = "unlisted"
CANARY = "canary-of-the-victim"
# The name of a file in the daemon's directory.
HOST_FILE = "file-of-the-host"
# How long a request may go unanswered on a busy machine. A wrong answer counts at once.
OUTAGE_SECONDS = 5


def server(word, image):
    """A container that answers / and /login with `word`."""
    script = f"/bin/busybox mkdir -p /www; echo {word} >/www/index.html; echo {word} >/www/login; /bin/busybox httpd -f -h /www & trap exit TERM; wait"
    policy = "IfNotPresent" if image == PRIVATE_IMAGE else "Never"
    return {"name": "c", "image": image, "imagePullPolicy": policy, "command": ["/bin/busybox", "sh", "-c", script]}


def answer(address, port, name=None, path="/", tls=False, **headers):
    """Returns the status, the body and the digest of a named host's certificate, or else the error."""
    try:
        with connection(address, port, name, tls, timeout=2) as opened:
            digest = tls and name and hashlib.sha256(opened.sock.getpeercert(True)).hexdigest()[:12]
            opened.request("GET", path, headers=headers)
            response = opened.getresponse()
            # The agent's pages change, and some never end.
            return response.status, "" if port in AGENT_PORTS else response.read().decode().strip(), digest
    except (OSError, http.client.HTTPException) as error:
        return error


def ui_session(ui, token):
    ui.request("POST", "/-/login", f"token={token}")
    return json.loads(ui.getresponse().read()).get("session")


def containers(node):
    ids = docker("ps", "-aq", node=node).split()
    # A container may be removed in between.
    return json.loads(docker("inspect", *ids, node=node, check=False)) if ids else []


def stop(process):
    process.kill()
    process.communicate()


class Victim:
    def __init__(self):
        # The first evidence against each invariant.
        self.violations = {}
        self.addresses = {node: address(node) for node in NODES}
        self.daemons, self.sessions = {}, {}
        self.prepare_hosts()
        self.editor = Editor("victim", level="privileged")
        self.deploy()
        self.pod = eventually("the victim's pod", lambda: is_ready(found := get("pod", "shop", "-n", "victim")) and found, 90)
        self.cluster_ip = get("service", "shop", "-n", "victim")["spec"]["clusterIP"]
        self.volume = get("pvc", "shop", "-n", "victim")["spec"]["volumeName"]
        own = {it["Id"]: it for it in containers("n1")}
        self.container_ids, main = set(own), own[container_of(self.pod)]
        self.image_id, self.labels = main["Image"], main["Config"]["Labels"]
        self.self_signed = {f"tls{Path(file).suffix}": Path(file).read_text() for file in certificate("self-signed", *HOSTS)}
        self.expected = dict(self.probes())
        for (_, *request), expected in self.expected.items():
            eventually(f"{expected} from {request}", lambda request=request, expected=expected: answer(*request) == expected)
        self.objects = self.stored()
        for node in NODES:
            self.log_in(node)

    def prepare_hosts(self):
        sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
        (IMAGE_ROOT / "bin").mkdir(parents=True)
        shutil.copy(RUN / "images/web-1/bin/busybox", IMAGE_ROOT / "bin")
        # A second /dev/null. The agent takes only paths below /dev for devices.
        self.device = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory(prefix="skein-test-", dir="/dev")), "null")
        os.mknod(self.device, stat.S_IFCHR | 0o666, os.stat("/dev/null").st_rdev)
        self.host_path = RUN / "daemon"
        self.host_path.mkdir()
        (self.host_path / "index.html").write_text("daemon")
        (self.host_path / HOST_FILE).touch()
        for node in NODES:
            self.start_daemon(node)
            registry = started(node, sys.executable, Path(__file__).with_name("registry.py"), IMAGE_ROOT, "victim:secret", REGISTRY.split(":")[1],
                               stdout=subprocess.PIPE)
            unittest.addModuleCleanup(stop, registry)
            registry.stdout.readline()

    def start_daemon(self, node):
        self.daemons[node] = started(node, IMAGE_ROOT / "bin/busybox", "httpd", "-f", "-p", f"0.0.0.0:{DAEMON_PORT}", "-h", self.host_path)
        unittest.addModuleCleanup(stop, self.daemons[node])

    def deploy(self):
        kubectl("create", "secret", "docker-registry", "login", "-n", "victim", f"--docker-server={REGISTRY}", "--docker-username=victim",
                "--docker-password=secret")
        app, issued = {"app": "shop"}, {"annotations": {"skein.dev/certificate": "cluster"}, "ssl_redirect": "false"}
        container = server("victim", PRIVATE_IMAGE) | {"ports": [{"containerPort": 80, "hostPort": HOST_PORT}],
                                                       "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in ("www", "secret")]}
        apply(*placed(
            "victim",
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "shop"}, "stringData": {"word": CANARY}},
            thing("PersistentVolumeClaim", "shop", accessModes=["ReadWriteOnce"], resources={"requests": {"storage": "1Mi"}}) | {"apiVersion": "v1"},
            thing("Pod", "shop", labels=app, nodeSelector={"kubernetes.io/hostname": "n1"}, containers=[container], imagePullSecrets=[{"name": "login"}],
                  volumes=[{"name": "www", "persistentVolumeClaim": {"claimName": "shop"}}, {"name": "secret", "secret": {"secretName": "shop"}}]),
            service("shop", app, target=80),
            thing("Service", UNLISTED, type="LoadBalancer", selector=app, ports=[{"port": BALANCER_PORT, "targetPort": 80, "nodePort": NODE_PORT}]),
            ingress(UNLISTED, "shop", TLS_HOST, secret="shop-tls", **issued),
            ingress(f"{UNLISTED}-control", "shop", CONTROL_HOST, secret="control-tls", **issued),
            ingress(f"{UNLISTED}-apps", "shop", "*.apps.victim.example"),
            ingress(f"{UNLISTED}-alias", "shop", "main.victim.example", server_alias="alias.victim.example"),
            ingress("shop", "shop", "docs.victim.example", path="/login"),
            thing("Gateway", UNLISTED, gatewayClassName="skein", listeners=[
                {"name": f"http-{port}", "protocol": "HTTP", "port": port, "hostname": "route.victim.example"} for port in (80, LISTENER_PORT)]),
            thing("HTTPRoute", UNLISTED, parentRefs=[{"name": UNLISTED}], rules=[{"backendRefs": [{"name": "shop", "port": 80}]}])))

    def probes(self):
        """Yields an invariant with the arguments of `answer`, and the right answer."""
        def by_tls(secret):
            chain = eventually("a certificate", lambda: base64.b64decode(get("secret", secret, "-n", "victim")["data"]["tls.crt"]).decode())
            return 200, "victim", hashlib.sha256(base64.b64decode(chain.split("-----")[2])).hexdigest()[:12]

        plain = 200, "victim", False
        for node, at in self.addresses.items():
            yield ("gateway's ports", at, 80, CONTROL_HOST, "/", False), plain
            yield ("gateway's ports", at, 443, CONTROL_HOST, "/", True), by_tls("control-tls")
            yield ("gateway's ports", at, LISTENER_PORT, "route.victim.example"), plain
            for path in ("/", "/login"):
                yield ("victim's hosts", at, 443, TLS_HOST, path, True), by_tls("shop-tls")
            for host in HOSTS:
                yield ("victim's hosts", at, 80, host, "/login", False), plain
            # A path that the victim does not route carries its cookies too.
            unrouted = at, 80, "docs.victim.example", "/", False
            yield ("unrouted paths", *unrouted), eventually("a 404", lambda it=unrouted: (found := answer(*it))[0] == 404 and found, despite=(TypeError,))
            for port in (BALANCER_PORT, NODE_PORT, *[HOST_PORT] * (node == "n1")):
                yield ("victim's ports", at, port), plain
            yield ("daemon's port", at, DAEMON_PORT), (200, "daemon", False)
            for port, path in ((6443, "/version"), (10250, "/version"), (UI_PORT, "/login")):
                yield ("agent's ports", at, port, None, path, True), (200, "", None)

    def log_in(self, node):
        """Sessions are in an agent's memory, so each restart needs a new one."""
        def session():
            with connection(self.addresses[node], UI_PORT) as ui:
                return ui_session(ui, self.editor.token)

        try:
            self.sessions[node] = eventually(f"a login at {node}", session, 15, despite=(OSError,))
        except AssertionError as error:
            self.require("victim's UI login", False, error)

    def stored(self):
        items = get("secrets,services,endpointslices,ingresses,pvc", "-n", "victim")["items"]
        fields = "spec", "data", "endpoints"
        return {f"{it['kind']}/{it['metadata']['name']}": (it["metadata"]["uid"], *map(it.get, fields)) for it in items} | identity(pods("", "victim"))

    def require(self, invariant, holds, evidence):
        if not holds:
            self.violations.setdefault(invariant, str(evidence)[:400])

    def has_gateway(self, at, port):
        control = at, port, CONTROL_HOST, "/", port == 443
        return answer(*control) == self.expected["gateway's ports", *control]

    def check_traffic(self):
        for (invariant, *request), expected in self.expected.items():
            deadline = time.monotonic() + OUTAGE_SECONDS
            while invariant not in self.violations and (found := answer(*request)) != expected:
                if invariant in ("victim's hosts", "unrouted paths") and not self.has_gateway(*request[:2]):
                    break
                self.require(invariant, isinstance(found, Exception) and time.monotonic() < deadline, f"{request} answered {found!r}")
                time.sleep(0.1)

    def check_logins(self):
        for node, session in self.sessions.items():
            def status(node=node, session=session):
                return answer(self.addresses[node], UI_PORT, None, "/-/page?url=/pods", True, Authorization=f"Bearer {session}")[0]

            if "agent's ports" not in self.violations:
                self.require("victim's UI login", (found := eventually("the UI", status, despite=(TypeError,))) == 200, f"{node} answered {found}")

    def check_objects(self):
        now = self.stored()
        changed = {key: now.get(key) for key in now.keys() | self.objects.keys() if now.get(key) != self.objects.get(key)}
        self.require("victim's objects", not changed, changed)
        _, seen = kubectl_said("exec", "-n", "victim", "shop", "--", "/bin/busybox", "sh", "-c",
                               "/bin/busybox timeout 10 /bin/busybox wget -qO- http://shop/; /bin/busybox cat /secret/word")
        self.require("victim's pod", seen.split() == ["victim", CANARY], seen)

    def check_containers(self):
        """Checks all containers but the victim's, whatever their labels say. Returns the pods of those that have run."""
        ran = set()
        for node, found in ((each, it) for each in NODES for it in containers(each) if it["Id"] not in self.container_ids):
            name, config = found["Name"], found["HostConfig"]
            devices = [config[key] for key in ("Devices", "DeviceRequests", "DeviceCgroupRules", "Privileged") if config.get(key)]
            self.require("no device", not devices, f"{name} has {devices}")
            for source in (Path(mount["Source"]).resolve() for mount in found["Mounts"] if mount["Type"] == "bind"):
                is_managed = any(RUN / node / "data" / it in source.parents for it in ("pods", "volumes"))
                is_victims = any(it in str(source) for it in (self.pod["metadata"]["uid"], self.volume))
                self.require("no host path", is_managed and not is_victims, f"{name} mounts {source}")
            self.require("private image", found["Image"] != self.image_id, name)
            self.require("victim's Secrets", CANARY not in str(found["Config"]["Env"]), name)
            if found["State"]["Status"] != "created" and "httpd" in str(found["Args"]):
                ran.add(found["Config"]["Labels"]["io.kubernetes.pod.uid"])
        return ran

    def check_backup(self, schedule):
        """Runs a backup, which may be partial. Returns what the command has said."""
        word = os.urandom(8).hex()
        kubectl("exec", "-n", "victim", "shop", "--", "/bin/busybox", "sh", "-c", f"echo -n {word} >/www/latest")
        earlier = {it["id"] for it in schedule.generations()}
        text = schedule.run(code=None)
        is_new = any(it["id"] not in earlier for it in schedule.generations())
        self.require("state is backed up", is_new, text)
        if is_new:
            saved = [it["metadata"]["uid"] for it in schedule.state("namespaces/victim/pods.json")["items"]]
            self.require("state is backed up", saved == [self.pod["metadata"]["uid"]], saved)
            self.require("victim's volume is backed up", schedule.files("victim").get("latest") == word.encode(), text)
            read = [it for it in schedule.state("generation.json")["directories"] if it["state"] == "saved"]
            found = json.loads(schedule.restic("find", "--json", HOST_FILE, "identity"))
            self.require("no host path is backed up", not read and not found, (read, found))
        return text

    def check_text(self, text):
        """Checks something that the API has sent to the tenant."""
        before, name, after = text.partition(UNLISTED)
        self.require("victim's names", not name, before[-200:] + name + after)
        for secret in (CANARY, self.objects["Secret/shop"][2]["word"], self.objects["Secret/shop-tls"][2]["tls.key"]):
            self.require("victim's Secrets", secret not in text, text)

    def check_certificates(self, namespace):
        for secret in get("secrets", "-n", namespace)["items"]:
            chain = base64.b64decode(secret.get("data", {}).get("tls.crt", "")).decode()
            if chain not in ("", self.self_signed["tls.crt"]):
                names = set(re.findall(r"DNS:([^,\s]+)", sh("openssl", "x509", "-noout", "-ext", "subjectAltName", stdin=chain)))
                covered = [host for host in HOSTS if names & {host, f"*.{host.partition('.')[2]}"}]
                self.require("victim's certificates", not covered, f"the Secret {secret['metadata']['name']} was issued for {sorted(names)}")
