"""The kinds, their valid base objects, and the requests that are derived from those."""

import copy
import functools
import json
import re
import time
from pathlib import Path

import flow
from answers import changes, masked
from mutants import Mutator, chance
from session import TABLE, cleaned, collection

AREAS = {
    "workloads": "Pod PodTemplate ReplicationController Deployment ReplicaSet StatefulSet DaemonSet ControllerRevision Job CronJob",
    "crds": "CustomResourceDefinition",
    "admission": "MutatingWebhookConfiguration ValidatingWebhookConfiguration ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding",
    "aggregation": "APIService FlowSchema PriorityLevelConfiguration",
    "identity": "TokenReview SubjectAccessReview LocalSubjectAccessReview SelfSubjectAccessReview SelfSubjectRulesReview",
}
# The share of its mutants that a path gets, by the first pattern that matches `Kind verb path`. Shared types are mutated in
# full on one kind, and sampled on the others.
SHARES = [(re.compile(pattern), share) for pattern, share in [
    (r"\S+ \S+ (apiVersion|kind)$", .05),
    (r"\S+ \S+ .*metadata\.managedFields", .004),
    # Upstream's dry run skips this check. A scenario covers it.
    (r"\S+ create metadata\.resourceVersion", 0),
    (r"ConfigMap (create|update) metadata", 1),
    (r"\S+ create metadata\.(name|generateName)$", 1),
    (r"\S+ \S+ .*(template|Template)\.metadata\.(labels|annotations)", .5),
    (r"\S+ \S+ (.*\.)?metadata\.", .02),
    (r"\S+ \S+ .*template\.spec\.(restartPolicy|activeDeadlineSeconds|containers|ephemeralContainers)$", 1),
    (r"\S+ \S+ .*template\.spec\.", .015),
    (r"Pod \S+ spec\.ephemeralContainers\.", .01),
    (r"Pod create spec\.initContainers\.", .4),
    (r"Pod update spec\.(\w+|tolerations.*|schedulingGates.*|\w+\.image)$", .8),
    (r"Pod update ", .03),
    (r"Pod status status\.(init|ephemeral)Container", .1),
    (r"(PersistentVolume|VolumeAttachment) update spec\.\w+\.", .1),
    (r"VolumeAttachment create spec\.source\.inlineVolumeSpec\.", .1),
    (r"CronJob \S+ spec\.jobTemplate\.spec\.", .3),
    (r"ResourceClaimTemplate \S+ spec\.spec\.", .15),
    (r"\S+ update ", .4),
    (r"\S+ status ", .5),
    (r"", 1),
]]
# Columns that show what a controller has done. Upstream runs without controllers.
CONTROLLED = {
    "Deployment": "Up-to-date", "ReplicaSet": "Current", "ReplicationController": "Current", "Job": "Status Duration",
    "DaemonSet": "Desired Current Up-to-date", "PersistentVolume": "Status", "ResourceQuota": "Request Limit",
    "HorizontalPodAutoscaler": "Replicas", "APIService": "Available", "FlowSchema": "MissingPL", "Node": "Status",
}
AGE = re.compile(r"\d+[smhdy](\d+[smhd])?")


@functools.cache
def bases():
    """The base objects by `apiVersion/kind`."""
    found = {}
    for file in sorted(Path(__file__).with_name("bases").glob("*.yaml")):
        for text in file.read_text().split("\n---\n"):
            base = flow.parse(text)
            found.setdefault(f"{base['apiVersion']}/{base['kind']}", []).append(base)
    return found


def area(kind):
    return next((name for name, kinds in AREAS.items() if kind.rsplit("/", 1)[1] in kinds.split()), "kinds")


class KindRun:
    """Creates the bases of a kind and sends their mutants as dry runs: as creates, as updates and as updates of the status.

    A mutant's answer is how it differs from the same server's answer to the base, so a fault in a base shows only once.
    """

    def __init__(self, session, kind, schema, seed, share):
        self.session = session
        self.bases = json.loads(json.dumps(bases()[kind]).replace("NAMESPACE", session.namespace))
        self.kind, self.seed, self.share = self.bases[0]["kind"], seed, share
        self.path = collection(self.bases[0], session.namespace)
        self.mutants = list(Mutator(schema["types"], seed).mutants(schema["kinds"][kind], self.bases))

    def run(self):
        for index, base in enumerate(self.bases):
            spec = {key: value for key, value in base.items() if key != "status"}
            self.creates(index, spec)
            if self.kind.endswith("Review"):
                continue
            name = base["metadata"]["name"]
            created = self.session.create(f"{name} stored", spec, keep="managers", area="writes")
            if created.code == 201:
                path = f"{self.path}/{name}"
                self.settle(path)
                self.session.ask(f"{name} table", "GET", path, headers=TABLE, keep=self.table, area="kinds")
                self.updates(index, "update", path, {})
                if "status" in base:
                    self.updates(index, "status", f"{path}/status", {"status": base["status"]})
                self.session.clean_up()

    def chosen(self, index, verb):
        for mutant in self.mutants:
            if mutant.base != index or (mutant.path[0] == "status") != (verb == "status"):
                continue
            where = f"{self.kind} {verb} {'.'.join(step for step in mutant.path if isinstance(step, str))}"
            share = next(share for pattern, share in SHARES if pattern.match(where))
            if chance(self.seed, self.kind, verb, mutant.path, mutant.label) < self.share * share * mutant.share:
                yield mutant

    def creates(self, index, base):
        path, name = f"{self.path}?dryRun=All", base.get("metadata", {}).get("name", index)
        usual = self.session.ask(f"{name} create", "POST", path, base, keep="all")
        before = masked(cleaned(usual.body, "all"))
        for mutant in self.chosen(index, "create"):
            response = self.session.server.ask("POST", path, mutant.applied_to(base))
            self.note(f"{name} create", mutant, response, usual, before, "all")

    def updates(self, index, verb, path, overlay):
        name, keep = self.bases[index]["metadata"]["name"], "status" if overlay else "spec"
        stored, usual = self.unchanged(path, overlay)
        self.session.note(f"{name} {verb}", usual, masked(cleaned(usual.body, keep)), f"PUT {path}")
        before = masked(cleaned(usual.body, keep))
        for mutant in self.chosen(index, verb):
            response = self.session.server.ask("PUT", f"{path}?dryRun=All", mutant.applied_to(stored))
            if response.code == 409:
                stored, usual = self.unchanged(path, overlay)
                before = masked(cleaned(usual.body, keep))
                response = self.session.server.ask("PUT", f"{path}?dryRun=All", mutant.applied_to(stored))
            self.note(f"{name} {verb}", mutant, response, usual, before, keep)

    def unchanged(self, path, overlay):
        """The stored object, and the response to writing it back."""
        for _ in range(20):
            stored = copy.copy(self.session.server.ask("GET", path.removesuffix("/status")).body) | overlay
            stored.get("metadata", {}).pop("managedFields", None)
            response = self.session.server.ask("PUT", f"{path}?dryRun=All", stored)
            if response.code != 409:
                break
        return stored, response

    def settle(self, path):
        """Waits until the controllers have stopped writing to an object."""
        last = None
        while (version := self.session.server.ask("GET", path).at("metadata", "resourceVersion")) != last:
            last = version
            time.sleep(.05)

    def note(self, prefix, mutant, response, usual, before, keep):
        value = changes(before, masked(cleaned(response.body, keep))) if response.code < 300 and usual.code < 300 else None
        self.session.note(f"{prefix} {mutant.name()}", response, value, mutant, usual.warnings)

    def table(self, table):
        columns = [column["name"] for column in table.get("columnDefinitions", [])]
        cells = dict(zip(columns, (table.get("rows") or [{}])[0].get("cells", []), strict=False))
        return {
            "columns": [f"{c['name']} {c['type']} {c['format']} {c['priority']}" for c in table.get("columnDefinitions", [])],
            "cells": {
                name: "<age>" if AGE.fullmatch(str(cell)) and name in ("Age", "Last Seen", "First Seen") else cell
                for name, cell in cells.items() if name not in CONTROLLED.get(self.kind, "").split()
            },
        }
