"""Manifests, kustomizations and charts from git, with the real kustomize, helm and sops.

Invariants: a commit that is refused or waits writes nothing, no commit deletes data, and only Secrets get decrypted values.
"""

import base64
import json
import re
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from git_lab import GitLab, tool
from testnet import docker, kubectl

STORAGE = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
CHART = "apiVersion: v2\nname: site\nversion: 1.0.0\n"
PASSWORD = "tangerine-90f3"


def manifest(kind, name, version="v1", annotations=None, **fields):
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name, "annotations": annotations}, **fields}, indent=1) + "\n"


def workload(name, kind="Deployment", volume=None, image="web:1", rollback=None, **spec):
    """Returns a workload with its volume at /data. It exits if that has a file `broken`."""
    mounts = [{"name": "data", "mountPath": "/data"}] if volume or kind == "StatefulSet" else []
    container = {"name": "main", "image": image, "command": ["sh", "-c", "test ! -e /data/broken && exec sleep 9999"], "volumeMounts": mounts}
    pod = {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [{"name": "data", **volume}] if volume else []}
    if kind == "StatefulSet":
        spec["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": STORAGE}]
    spec |= {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}
    return manifest(kind, name, "apps/v1", rollback or {"skein.dev/rollback-watch": "5s"}, spec=spec)


def job(name, word="1", annotations=None, **spec):
    pod = {"restartPolicy": "Never", "containers": [{"name": "main", "image": "web:1", "command": ["echo", word]}]}
    return manifest("Job", name, "batch/v1", annotations, spec={"template": {"spec": pod}, **spec})


def claim(name, **spec):
    return manifest("PersistentVolumeClaim", name, spec=STORAGE | spec)


def settings(name="settings", **data):
    return manifest("ConfigMap", name, data=data)


def crd(*fields):
    schema = {"type": "object", "properties": {it: {"type": "integer"} for it in fields}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}]
    spec = {"group": "example.org", "scope": "Namespaced", "names": {"kind": "Store", "plural": "stores"}, "versions": versions}
    return manifest("CustomResourceDefinition", "stores.example.org", "apiextensions.k8s.io/v1", spec=spec)


class Manifests(GitLab):
    tools = ("kustomize", "helm")

    def start(self, name, files, state="Synced", flags=()):
        """Adds a source with one app, and waits for its state."""
        self.name, self.repo = name, self.repository(name)
        self.addCleanup(kubectl, "delete", "namespace", name, "--ignore-not-found", "--wait=false")
        commit = self.commit(files)
        self.add(self.repo, *flags)
        return self.wait_for(name, state, commit)

    def commit(self, files):
        return self.repo.commit({f"{self.name}/{path}": text for path, text in files.items()})

    def push(self, files, state="Synced"):
        return self.wait_for(self.name, state, self.commit(files))

    def approve(self):
        self.sync("approve", self.name, self.name, "--yes")
        return self.wait_for(self.name)

    def kubectl(self, *args):
        return kubectl("-n", self.name, *args)

    def get(self, name, path=".metadata.uid"):
        return self.kubectl("get", name, "--ignore-not-found", "-o", f"jsonpath={{{path}}}")

    def shell(self, name, script):
        return self.kubectl("exec", name, "--", "sh", "-c", script).strip()

    def encrypted(self, name, text):
        (self.dir / name).write_text(text)
        return sh(tool("sops"), "encrypt", "--age", re.search(r"age1\w+", self.sync("key"))[0], self.dir / name)

    def wait_for_drift(self, *lines):
        self.wait_until(f"the drift is {lines}", lambda it: sorted(it["apps"][0]["drift"]) == list(lines), poll=False)

    def test_bad_files_are_named_and_write_nothing(self):
        app = self.start("bad", {"a.yaml": settings(), "b.yaml": "# one\n---\na: 1\n b: 2\n"}, "Invalid")
        self.assertIn("bad/b.yaml:4", app["message"])
        for text, expected in (
            ("---\n# two\n" + workload("web", replica=2), r"bad/b.yaml:3: deployment/web: .*\.spec\.replica"),
            (workload("web", replicas=-1), "spec.replicas"),
            (settings("No/Name?"), "No/Name"),
            (settings(), "twice"),
            ("kind: Secret\nkind: Service\n", "already set"),
            (manifest("Deploymnet", "web", "apps/v1"), "no kind Deploymnet"),
            (manifest("Deployment", "web", "apps/v1", spec={"template": 1}), "template"),
            (crd("size") + "---\n" + manifest("Store", "s", "example.org/v1", size="big"), "store/s: size"),
        ):
            self.assertRegex(self.push({"b.yaml": text}, "Invalid")["message"], expected)
        self.assertIn("no objects", self.push({"kustomization.yaml": "resources: []\n"}, "Invalid")["message"])
        self.assertFalse(self.get("namespace/bad"))

    def test_files_reach_the_pods_and_bad_ones_are_taken_back(self):
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": [json.loads(workload("other"))]})
        self.start("files", {"web.yaml": workload("web", volume={"configMap": {"name": "settings"}}), "more/list.json": listed,
                             "map.yaml": settings(text="one"), "secret.yaml": manifest("Secret", "s", stringData={"a": "1", "b": "2"})})
        web, other = (self.get(f"deployment/{it}", ".spec.template") for it in ("web", "other"))
        self.push({"map.yaml": settings(text="two"), "secret.yaml": manifest("Secret", "s", stringData={"a": "1"})})
        self.assertNotEqual(self.get("deployment/web", ".spec.template"), web)
        self.assertEqual(self.get("deployment/other", ".spec.template"), other)
        self.assertEqual(self.get("secret/s", ".data"), '{"a":"MQ=="}')
        app = self.push({"map.yaml": settings(broken="yes"), "new.yaml": settings("new")}, "RolledBack")
        self.assertEqual((app["drift"], self.get("configmap/new")), ([], ""))
        eventually("the file is back", lambda: self.shell("deployment/web", "cat /data/text") == "two", 90)

    def test_drift_is_what_contradicts_the_files(self):
        target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
        scaler = manifest("HorizontalPodAutoscaler", "web", "autoscaling/v1", spec={"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 2})
        policy = {"skein.dev/rollback-watch": "2s", "skein.dev/rollback-deadline": "30s"}
        self.start("drift", {"web.yaml": workload("web", replicas=1, rollback=policy), "map.yaml": settings(a="1"), "hpa.yaml": scaler})
        eventually("it is scaled", lambda: self.get("deployment/web", ".spec.replicas") == "2", 90)
        self.kubectl("rollout", "restart", "deployment/web")
        self.kubectl("rollout", "status", "deployment/web")
        self.kubectl("delete", "configmap/settings")
        self.wait_for_drift("configmap/settings is missing")
        self.push({"map.yaml": settings(a="2")})
        for image in ("Invalid:1", "Invalid:2"):
            self.kubectl("set", "image", "deployment/web", f"main={image}")
            self.wait_for_drift("deployment/web was changed by kubectl-set: spec.template.spec.containers[main].image")
            self.wait_for_drift()

    def test_only_a_changed_job_runs_again(self):
        self.start("jobs", {"a.yaml": job("a"), "b.yaml": job("b", ttlSecondsAfterFinished=1)})
        eventually("the Job has expired", lambda: not self.get("job/b"), 90)
        first = self.get("job/a")

        def runs():
            return len(self.kubectl("get", "events", "--field-selector=involvedObject.name=b,reason=SuccessfulCreate", "-o", "name").split())

        self.assertEqual(self.push({"map.yaml": settings()})["drift"], [])
        self.assertEqual((self.get("job/a"), runs()), (first, 1))
        self.push({"a.yaml": job("a", "2"), "b.yaml": job("b", "2", ttlSecondsAfterFinished=1)})
        self.assertEqual((self.kubectl("logs", "job/a").strip(), runs()), ("2", 2))

    def test_a_renamed_set_waits_and_its_data_stays(self):
        self.start("sets", {"db.yaml": workload("db", "StatefulSet")})
        self.shell("db-0", "echo precious >/data/file")
        self.push({"db.yaml": workload("db", "StatefulSet", podManagementPolicy="Parallel")})
        for files in ({".skein.yaml": "namespace: elsewhere\n"}, {".skein.yaml": None, "db.yaml": workload("new", "StatefulSet")}):
            self.assertIn("data-db-0 in sets", str(self.push(files, "Waiting")["question"]))
        self.assertFalse(self.get("statefulset/new") or self.get("namespace/elsewhere"))
        self.assertIn("data-db-0", str(self.approve()["kept"]))
        self.assertFalse(self.get("statefulset/db"))
        policy = {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"}}
        self.assertNotIn("data-db-0", str(self.push({"old.yaml": workload("db", "StatefulSet", **policy)})["kept"]))
        self.assertIn("whenScaled", str(self.push({"old.yaml": workload("db", "StatefulSet", replicas=0, **policy)}, "Waiting")["question"]))
        self.assertIn("statefulset", str(self.push({"old.yaml": None})["kept"]).lower())
        self.assertEqual(self.shell("db-0", "cat /data/file"), "precious")

    def test_pruning_spares_data_its_owners_and_the_objects_of_others(self):
        files = {f"{it}.yaml": settings(it) for it in ("plain", "owner", "moved")}
        files |= {"claim.yaml": claim("a"), "crd.yaml": crd("size"), "a-store.yaml": manifest("Store", "s", "example.org/v1", size=1)}
        self.start("prune", files | {"stays.yaml": settings()})
        self.push({"crd.yaml": crd("size", "age"), "a-store.yaml": manifest("Store", "s", "example.org/v1", age=1)})
        self.assertIn("holds data", self.push({"claim.yaml": claim("a", accessModes=["ReadWriteOncePod"])}, "Invalid")["message"])
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": self.get("configmap/owner")}
        self.kubectl("patch", "pvc/a", "-p", json.dumps({"metadata": {"ownerReferences": [owner]}}))
        self.kubectl("annotate", "--overwrite", "configmap/moved", "skein.dev/sync-app=prune/other")
        self.assertEqual(len(self.push(dict.fromkeys(files))["kept"]), 4)
        self.assertFalse(self.get("configmap/plain"))
        self.kubectl("get", "pvc/a", "store/s", "configmap/owner", "configmap/moved")
        self.assertIn("persistentvolumeclaim/a", str(self.push({"claim.yaml": claim("b")}, "Waiting")["question"]))

    def test_objects_of_other_tools_are_not_taken_and_a_node_port_moves(self):
        spec = {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30777}]}
        self.start("taken", {"service.yaml": manifest("Service", "a", spec=spec)})
        self.push({"service.yaml": manifest("Service", "b", spec=spec)})
        self.assertEqual(self.get("service/b", ".spec.ports[0].nodePort"), "30777")
        for name, verb, mark in (("Helm", "annotate", "meta.helm.sh/release-name=x"), ("Compose", "label", "app.kubernetes.io/managed-by=skein-compose")):
            self.kubectl("create", "configmap", name.lower())
            self.kubectl(verb, "configmap", name.lower(), mark)
            self.assertIn(name, self.push({"map.yaml": settings(name.lower(), a="1")}, "Refused")["message"])
        self.kubectl("label", "configmap/compose", "app.kubernetes.io/managed-by-")
        self.assertIn("taken over", str(self.wait_for("taken")["warnings"]))

    def test_taking_back_a_watched_image_waits(self):
        def version(image, watch):
            return {"db.yaml": workload("db", "StatefulSet", image=image, rollback={"skein.dev/rollback": "true", "skein.dev/rollback-watch": watch})}

        docker("commit", "--change", "ENV VERSION=2", docker("create", "web:1", "true").strip(), "web:2")
        self.start("undo", version("web:1", "2s"))
        self.push(version("web:2", "10m"), "Watching")
        eventually("the new image runs", lambda: self.get("pod/db-0", ".status.containerStatuses[0]['image','ready']").endswith("web:2 true"), 120)
        self.shell("db-0", "echo new >/data/file")
        self.assertIn("gives up", str(self.push(version("web:1", "2s"), "Waiting")["question"]))
        self.assertEqual(self.shell("db-0", "cat /data/file"), "new")
        self.approve()
        eventually("the checkpoint is back", lambda: self.shell("db-0", "cat /data/file || echo none") == "none", 90)

    def test_a_stopped_app_is_renamed_changed_and_removed_with_its_data(self):
        volume = {"persistentVolumeClaim": {"claimName": "a"}}
        self.start("first", {"web.yaml": workload("web", volume=volume), "claim.yaml": claim("a"), "../stays/a.yaml": settings()})
        self.shell("deployment/web", "echo precious >/data/file")
        self.kubectl("patch", "deployment/web", "-p", json.dumps({"metadata": {"annotations": {"skein.dev/compose-stopped": "1"}}, "spec": {"replicas": 0}}))
        self.repo.git("mv", "first", "second")
        self.wait_for_head(self.repo.commit())
        self.wait_for("first", commit=self.repo.commit({"second/web.yaml": workload("web", volume=volume, minReadySeconds=1)}))
        eventually("it runs on its data", lambda: self.shell("deployment/web", "cat /data/file") == "precious", 90)
        self.assertEqual(len(self.wait_for("first", "Removed", self.repo.commit({"second": None}))["kept"]), 1)
        self.assertEqual((self.get("deployment/web"), self.get("pvc/a", ".status.phase")), ("", "Bound"))

    def test_a_packed_chart_is_no_leak_of_words_that_it_has(self):
        sh(tool("helm"), "create", self.dir / "sub")
        (self.dir / "sub/crds").mkdir()
        (self.dir / "sub/crds/a.yaml").write_text(crd("size").replace("example.org", "example.net").replace("tore", "hop"))
        rbac = "rbac.authorization.k8s.io/v1"
        binding = manifest("RoleBinding", "r", rbac, roleRef={"kind": "Role", "name": "r"}, subjects=[{"kind": "ServiceAccount", "name": "a"}])
        (self.dir / "sub/templates/rbac.yaml").write_text(binding + "---\n" + manifest("Role", "r", rbac))
        sh(tool("helm"), "package", self.dir / "sub", "-d", self.dir)
        self.start("packed", {"Chart.yaml": CHART + "dependencies: [{name: sub, version: 0.1.0}]\n",
                              "charts/sub-0.1.0.tgz": (self.dir / "sub-0.1.0.tgz").read_bytes(),
                              "values.yaml": "sub: {replicaCount: 0, ingress: {enabled: true}}\n",
                              "values.sops.yaml": self.encrypted("a.yaml", "user: nginx\n"),
                              "../.unread/a.sops.env": self.encrypted("a.env", "HOST=packed-sub\n")})
        self.kubectl("get", "crd/shops.example.net", "ingress/packed-sub")
        self.assertNotIn("deployment/", self.sync("diff", "packed"))
        self.repo.write({"packed/values.yaml": "sub: {replicaCount: 2}\n"})
        self.assertIn("~ spec.replicas: 0 -> 2", self.sync("diff", "packed", "--dir", self.repo.dir, code=None))

    def test_kustomize_builds_the_overlay_and_keeps_secrets_in_secrets(self):
        def base(generator):
            return {"kustomization.yaml": f"resources: [web.yaml, whole.sops.yaml]\n{generator}: [{{name: login, envs: [login.sops.env]}}]\n"}

        def login(password):
            return {"login.sops.env": self.encrypted("a.env", f"PASSWORD={password}\nUSER=web\n")}

        files = {"web.yaml": workload("web", volume={"secret": {"secretName": "login"}}),
                 "whole.sops.yaml": self.encrypted("a.yaml", manifest("Secret", "web", stringData={"port": "1"})),
                 "../clusters/shop/built/kustomization.yaml": "resources: [../../../built]\nnamePrefix: shop-\n"}
        message = self.start("built", files | login(PASSWORD) | base("configMapGenerator"), "Invalid", ("--cluster", "shop"))["message"]
        self.assertRegex(message, "built/login.sops.env: .*PASSWORD")
        self.assertNotIn(PASSWORD, message)
        for password in ("first-7d1e", "second-7d1e", PASSWORD):
            self.push(base("secretGenerator") | login(password))
        eventually("the pod has the password", lambda: self.shell("deployment/shop-web", "cat /data/PASSWORD") == PASSWORD, 60)
        self.assertEqual(self.kubectl("get", "secrets").count("shop-login-"), 2)

    def test_a_chart_gets_its_values_and_rotates_no_password(self):
        facts = "{{ .Values.shop }} {{ .Release.Namespace }} {{ .Capabilities.APIVersions.Has `apps/v1/Deployment` }}"
        files = {"Chart.yaml": CHART, "values.yaml": "shop: none\n", "templates/map.yaml": settings(facts=facts),
                 "templates/secret.yaml": manifest("Secret", "login", stringData={"password": "{{ .Values.password | default (randAlpha 9) }}"}),
                 "templates/test.yaml": job("test-{{ randNumeric 5 }}", annotations={"helm.sh/hook": "test"}),
                 "templates/wipe.yaml": job("wipe", annotations={"helm.sh/hook": "pre-delete"}),
                 "templates/seed.yaml": job("seed", "{{ .Values.shop }}", {"helm.sh/hook": "post-install"}),
                 "../clusters/shop/values.yaml": "shop: north\n"}
        message = self.start("chart", files, "Invalid", ("--cluster", "shop"))["message"]
        self.assertIn("chart/templates/secret.yaml: secret/login: stringData.password differs", message)
        self.push({"values.sops.yaml": self.encrypted("a.yaml", f"password: {PASSWORD}\n")})
        self.assertEqual(base64.b64decode(self.get("secret/login", ".data.password")).decode(), PASSWORD)
        app = self.push({"../clusters/shop/chart/values.yaml": "shop: south\n"})
        self.assertEqual(self.get("configmap/settings", ".data.facts"), "south chart true")
        self.assertEqual(self.get("jobs", ".items[*].spec.template.spec.containers[0].command[1]"), "north")
        self.assertEqual(self.wait_for_head(self.commit({"README.md": "Words"}))["apps"][0]["commit"], app["commit"])
        for files, expected in (
            ({"templates/map.yaml": settings(a="Basic {{ print `me:` .Values.password | b64enc }}")}, "values.sops.yaml: the value of password"),
            ({"templates/map.yaml": "{{ fail .Values.password }}"}, "templates/map.yaml:1"),
            ({"Chart.yaml": CHART + "dependencies: [{name: db, version: 1.0.0}]\n"}, "commit the directory charts"),
        ):
            message = self.push(files, "Invalid")["message"]
            self.assertIn(expected, message)
            self.assertNotIn(PASSWORD, message)


if __name__ == "__main__":
    unittest.main()
