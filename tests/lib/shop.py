"""A small app on PostgreSQL, for rollbacks. Its versions: 1 works; 2 migrates the schema and crashes; 3 migrates and works."""

import json

from commands import eventually
from testnet import docker, get, is_ready, kubectl, pods
from volumes import claim, of

POSTGRES = """
[ -e /data/pg ] || { initdb -N -D /data/pg --data-checksums && echo 'host all all all trust' >>/data/pg/pg_hba.conf; }
rm -f /data/pg/postmaster.pid
exec postgres -D /data/pg -h '*'
"""
APP = """
trap exit TERM
until pg_isready -q; do sleep 0.1; done
psql -qc 'create table if not exists orders (item text)'
[ "$VERSION" = 1 ] || psql -qc 'alter table orders rename item to article'
[ "$VERSION" != 2 ] || { echo 'fatal: migration 0002 left no index'; exit 1; }
[ "$VERSION" != 1 ] || psql -qc 'select item from orders limit 0' || { touch /uploads/mismatch; exit 1; }
echo "$VERSION" >/tmp/index.html
httpd -f -p 8080 -h /tmp & wait
[ ! -e /tmp/hang ] || { cat /tmp/hang; trap "exit 0" TERM; sleep 3600 & wait; }
"""


def container(name, script, port, volume, **env):
    return {"name": name, "image": "databases:1", "command": ["sh", "-c", script],
            "env": [{"name": key, "value": value} for key, value in env.items()],
            "readinessProbe": {"tcpSocket": {"port": port}, "periodSeconds": 1},
            "volumeMounts": [{"name": volume, "mountPath": f"/{volume}"}]}


def workload(kind, name, containers, claims, annotations, node):
    pod = {"securityContext": {"runAsUser": 999}, "nodeSelector": {"kubernetes.io/hostname": node}, "containers": containers,
           "volumes": [{"name": it["name"], **of(f"{claims}-{it['name']}")} for each in containers for it in each["volumeMounts"]]}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name, "annotations": annotations},
            "spec": {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}}


def apply(manifest):
    return kubectl("apply", "--server-side", "-f", "-", stdin=json.dumps(manifest))


class Shop:
    """The app with two claims. PostgreSQL runs in the same pod, or with `apart` as a StatefulSet of its own."""

    def __init__(self, name, kind="Deployment", node="n2", apart=False, watch="8s"):
        self.name, self.kind, self.node, self.apart = name, kind, node, apart
        self.annotations = {"skein.dev/rollback": "true", "skein.dev/rollback-watch": watch}
        self.database = container("postgres", POSTGRES, 5432, "data")
        claim(f"{name}-data", "3Gi")
        claim(f"{name}-uploads")
        if apart:
            self.annotations["skein.dev/rollback-claims"] = f"{name}-data"
            apply(workload("StatefulSet", f"{name}-db", [self.database], name, {}, node))
            kubectl("create", "service", "clusterip", f"{name}-db", "--tcp=5432")
        self.deploy(1)

    def deploy(self, version, image="databases:1", **env):
        host = get("service", f"{self.name}-db")["spec"]["clusterIP"] if self.apart else "127.0.0.1"
        app = container("app", APP, 8080, "uploads", VERSION=str(version), PGHOST=host, **env) | {"image": image}
        return apply(workload(self.kind, self.name, [app] + [self.database] * (not self.apart), self.name, self.annotations, self.node))

    def new_image(self):
        """Returns another image with the same files. Once a version has served, only a change of image takes its data back."""
        docker("commit", docker("create", "databases:1", "true", node=self.node).strip(), "databases:2", node=self.node)
        return "databases:2"

    def serving(self, version, but=None, seconds=120):
        """Waits until the only pod is ready, runs this version, and is not the pod `but`. Returns it."""
        def look():
            found = list(pods(f"app={self.name}").values())
            assert len(found) == 1, f"{len(found)} pods; {get(self.kind, self.name)['status']}"
            assert is_ready(found[0]) and version_of(found[0]) == version, found[0]["status"]
            return (not but or found[0]["metadata"]["uid"] != but["metadata"]["uid"]) and found[0]

        return eventually(f"version {version} of {self.name}", look, seconds, every=0.5)

    def run(self, *command, **options):
        [pod] = pods(f"app={self.name}")
        return kubectl("exec", pod, "-c", "app", "--", *command, **options).strip()

    def sql(self, statement):
        return self.run("psql", "-qAtc", statement)

    def condition(self):
        conditions = get(self.kind, self.name)["status"].get("conditions", [])
        return next((it for it in conditions if it["type"] == "RolledBack" and it["status"] == "True"), None)


def version_of(pod):
    return int(pod["spec"]["containers"][0]["env"][0]["value"])
