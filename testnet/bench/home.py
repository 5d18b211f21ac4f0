"""What the cluster of the homelab benchmark runs: accounts, apps from git, volumes and Prometheus."""

import contextlib
import http.client
import json
import re
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import client
import operators
import volumes
from api import Administrator
from client import net
from commands import sh
from rawhttp import Endpoint
from traffic import ingress, lan, served, thing

sys.path.append(str(net.ROOT / "tests/e2e"))
import apps_lab  # noqa: E402
import git_lab  # noqa: E402

APPS = [f"app-{n}" for n in range(40)]
LARGE, FILES_IN_A_DIRECTORY = "photos", 100
RBAC = "rbac.authorization.k8s.io/v1"
PROMETHEUS = (net.ROOT / "tests/lib/conda-tool", "prometheus", "2.34.0")


@dataclass
class Plane:
    """Skein or upstream: the administrator's endpoint, the addresses of all API servers, and the clients' counts."""

    name: str
    api: Endpoint
    addresses: list[tuple[str, int]]
    authority: str
    metrics: list[str]
    counts: Counter = field(default_factory=Counter)

    def apply(self, objects: list[dict]) -> None:
        def path(it: dict) -> str:
            group = f"apis/{it['apiVersion']}" if "/" in it["apiVersion"] else "api/v1"
            scope = f"/namespaces/{it['metadata']['namespace']}" if "namespace" in it["metadata"] else ""
            plural = it["kind"].lower() + ("es" if it["kind"].endswith("s") else "s")
            return f"/{group}{scope}/{plural}/{it['metadata']['name']}?fieldManager=bench&force=true"

        self.api.run([self.api.encode("PATCH", path(it), it, "application/apply-patch+yaml") for it in objects])

    def token(self, account: str) -> str:
        kubeconfig = net.RUN / ("upstream/kubeconfig" if self.name == "upstream" else "kubeconfig")
        return sh(net.KUBECTL[0], "--kubeconfig", kubeconfig, "create", "token", account, "--duration=24h").strip()

    def sessions(self) -> list[operators.Session]:
        return [operators.Session(self.addresses[n % len(self.addresses)], self.authority, name, self.token(name), self.counts)
                for n, name in enumerate(operators.NAMES)]


def skein() -> Plane:
    admins = [Administrator(node) for node in net.NODES]
    addresses, metrics = [(it.host, it.port) for it in admins], ["/metrics", "/metrics/cadvisor", "/metrics/probes"]
    return Plane("Skein", Endpoint(addresses[0], admins[0].context()), addresses, admins[0].authority, metrics)


def named(version: str, kind: str, name: str, namespace: str | None = "default", **fields: object) -> dict:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name} | ({"namespace": namespace} if namespace else {}), **fields}


def install_operators(plane: Plane) -> None:
    version = {"name": "v1", "served": True, "storage": True, "subresources": {"status": {}},
               "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}
    spec = {"group": "bench.example", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"}, "versions": [version]}
    rules = [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "watch"]}, {"nonResourceURLs": ["/metrics"], "verbs": ["get"]},
             {"apiGroups": ["*"], "resources": ["leases", "configmaps", "widgets/status"], "verbs": ["update", "patch"]}]
    objects = [named("apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.bench.example", None, spec=spec),
               named("v1", "ConfigMap", "postgres-leader")]
    for name in [*operators.NAMES, "prometheus"]:
        objects += [named("v1", "ServiceAccount", name), named(RBAC, "ClusterRole", name, None, rules=rules),
                    named(RBAC, "ClusterRoleBinding", name, None, subjects=[{"kind": "ServiceAccount", "name": name, "namespace": "default"}],
                          roleRef={"apiGroup": RBAC.removesuffix("/v1"), "kind": "ClusterRole", "name": name})]
    for name in operators.NAMES:
        objects += [named("coordination.k8s.io/v1", "Lease", name), named("bench.example/v1", "Widget", name, spec={"size": 1})]
    client.wait("the operators' objects", lambda: plane.apply(objects) or True, 120, 1)


def app(name: str) -> list[dict]:
    """A web server with both probes at their default period of 10 s, its Service and its Ingress."""
    labels, probe = {"app": name}, {"httpGet": {"path": "/healthy", "port": 80}, "timeoutSeconds": 5}
    container = {"name": "web", "image": "web:1", "readinessProbe": probe, "livenessProbe": probe,
                 "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}}}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    objects = [thing("Deployment", name, selector={"matchLabels": labels}, template=template),
               thing("Service", name, selector=labels, ports=[{"port": 80}]), ingress(name, name)]
    return [it | {"metadata": {"name": name, "namespace": name}} for it in objects]


@contextlib.contextmanager
def git_source(apps: list[str]) -> Iterator[git_lab.Server]:
    """Serves the apps' repository, and waits until they run. A kept cluster finds the same server again."""
    directory = net.RUN / "git"
    directory.mkdir(exist_ok=True)
    server, saved = git_lab.Server(directory), directory / "server.json"
    try:
        if saved.exists():
            server.stop()
            server.port, server.ca, server.key = json.loads(saved.read_text())
            server.start()
            apps_lab.laptop("sync", "now", "home", code=None)
        else:
            repository = git_lab.Repository(server, "home")
            repository.commit({f"{name}/{it['kind'].lower()}.json": json.dumps(it) for name in apps for it in app(name)})
            apps_lab.laptop("sync", "add", "home", repository.url, *server.flags)
            saved.write_text(json.dumps([server.port, str(server.ca), str(server.key)]))
        client.wait("all apps to be synced", lambda: apps_lab.laptop("sync", "status", "home", code=None).count("Synced") >= len(apps), 900, 5)
        check_routes(apps)
        yield server
    finally:
        server.stop()


def check_routes(apps: list[str]) -> None:
    for n, name in enumerate(apps):
        served(lan(n % len(net.NODES) + 1), name=f"{name}.example")


def start_writer(name: str, size: str, node: str, replica: str, script: str, settings: dict[str, str]) -> None:
    volumes.claim(name, size, {"skein.dev/copies-on": f"kubernetes.io/hostname in ({node},{replica})", **settings})
    pod = volumes.pod(name, command=("sh", "-c", script), nodeSelector={"kubernetes.io/hostname": node})
    pod["spec"]["containers"][0]["image"] = "web:1"
    net.create(**pod)


def large_volume() -> Path:
    return next(volumes.shelf(LARGE, "n1").glob("data-*"))


def install_volumes(files: int) -> None:
    """Two synchronous volumes with a synced write every 5 s, and the large one, in which three files change every 20 s once its pod has /tmp/busy."""
    commits = "while sleep 5; do echo row | busybox dd of=/data/log conv=notrunc,fsync status=none; done"
    for name, node, replica in (("database-1", "n2", "n3"), ("database-2", "n3", "n1")):
        start_writer(name, "100Mi", node, replica, commits, {"skein.dev/copies": "1", "skein.dev/copy-mode": "sync"})
    start_writer(LARGE, "4Gi", "n1", "n2", "while sleep 20; do for n in 0 1 2; do [ -e /tmp/busy ] && echo edit >>/data/0/$n; done; done", {})
    volumes.ready(LARGE, 300)
    root = large_volume()
    for n in range(files):
        directory, file = divmod(n, FILES_IN_A_DIRECTORY)
        if not file:
            (root / str(directory)).mkdir()
        with open(f"{root}/{directory}/{file}", "wb", buffering=0) as photo:
            # A scan reads no contents, and a block for each file can take minutes to free.
            photo.write(b"" if file else b"%100d" % n)
    net.kubectl("annotate", "pvc", LARGE, "skein.dev/copies=1")


def wait_for_replicas() -> None:
    for name, reason in (("database-1", "InSync"), ("database-2", "InSync"), (LARGE, "Copied")):
        client.wait(f"the replica of {name}", lambda n=name, r=reason: [it["reason"] for it in volumes.copies(n).values()] == [r], 900, 2)


def freezes(syncs: int) -> list[int]:
    """Hurries some syncs of the large volume while its pod keeps writing one file. Returns their freezes in milliseconds."""
    volumes.inside(LARGE, "touch /tmp/hot; while [ -e /tmp/hot ]; do echo edit >>/data/0/0; sleep 0.1; done >/dev/null 2>&1 &")
    net.kubectl("annotate", "pvc", LARGE, "skein.dev/copy-every=2s")
    try:
        messages = [volumes.copied(LARGE, time.time(), 900)[1] for _ in range(syncs)]
        return [int(re.search(r"frozen for (\d+) ms", it)[1]) for it in messages]
    finally:
        volumes.inside(LARGE, "rm /tmp/hot")
        net.kubectl("annotate", "pvc", LARGE, "skein.dev/copy-every-")


@contextlib.contextmanager
def prometheus(planes: list[Plane]) -> Iterator[Callable[[], bool]]:
    """Scrapes every 15 s. Yields a function that says whether the last scrape of each target has worked."""
    directory, jobs = net.RUN / "prometheus", []
    directory.mkdir(exist_ok=True)
    for plane in planes:
        (ca := directory / f"{plane.name}.crt").write_text(plane.authority)
        common = {"scheme": "https", "tls_config": {"ca_file": str(ca)}, "bearer_token": plane.token("prometheus"),
                  "static_configs": [{"targets": [f"{host}:{port}" for host, port in plane.addresses]}]}
        jobs += [{"job_name": plane.name + path, "metrics_path": path, **common} for path in plane.metrics]
    (directory / "config.json").write_text(json.dumps({"global": {"scrape_interval": "15s"}, "scrape_configs": jobs}))
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    def is_scraping() -> bool:
        with contextlib.suppress(OSError, ValueError), contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, 30)) as connection:
            connection.request("GET", "/api/v1/targets")
            return {it["health"] for it in json.load(connection.getresponse())["data"]["activeTargets"]} == {"up"}
        return False

    command = [*PROMETHEUS, "--config.file=config.json", f"--web.listen-address=127.0.0.1:{port}", "--log.level=error"]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            client.wait("Prometheus to scrape all targets", is_scraping, 300, 2)
            yield is_scraping
        finally:
            process.kill()
