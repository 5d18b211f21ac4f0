"""What a scenario talks to: sends requests to one server, notes the answers by name, and removes what it created."""

import time
import zlib

import flow
from answers import answer, masked
from servers import RUN

TABLE = {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
PATCHES = {
    "json": "application/json-patch+json", "merge": "application/merge-patch+json",
    "strategic": "application/strategic-merge-patch+json", "apply": "application/apply-patch+yaml",
}
CLUSTER_SCOPED = set("""
    Namespace Node PersistentVolume MutatingWebhookConfiguration ValidatingWebhookConfiguration ValidatingAdmissionPolicy
    ValidatingAdmissionPolicyBinding CustomResourceDefinition APIService TokenReview SubjectAccessReview SelfSubjectAccessReview
    SelfSubjectRulesReview SelfSubjectReview CertificateSigningRequest FlowSchema PriorityLevelConfiguration IngressClass IPAddress
    ServiceCIDR RuntimeClass ClusterRole ClusterRoleBinding DeviceClass ResourceSlice PriorityClass CSIDriver CSINode StorageClass
    VolumeAttachment VolumeAttributesClass
""".split())
# The field managers of the cases. Others are controllers, which run on one side only.
MANAGERS = {"client", "one", "two", "three", "before-first-apply", "kubectl"}
# What controllers add to metadata.
CONTROLLED_ANNOTATIONS = ("deployment.kubernetes.io/revision",)
# Every scenario, as (area, function).
SCENARIOS = []


def scenario(area):
    """Registers a function of a `Session`. The area names the part of Skein that it is about."""
    return lambda function: SCENARIOS.append((area, function)) or function


def collection(body, namespace):
    kind, version = body["kind"], body["apiVersion"]
    lower = kind.lower()
    plural = lower if kind == "Endpoints" else lower + "es" if lower[-1] == "s" else lower[:-1] + "ies" if lower[-1] == "y" else lower + "s"
    scope = "" if kind in CLUSTER_SCOPED else f"/namespaces/{namespace}"
    return f"/{'api' if version == 'v1' else 'apis'}/{version}{scope}/{plural}"


def cleaned(body, keep):
    """The part of a body to compare: `all`, `spec` (all but the status), `status`, `managers`, `managed` (spec and managers),
    `names` (of a list), `code` (nothing), or what a function makes of it."""
    if keep == "code":
        return None
    if not isinstance(body, dict):
        return body
    if callable(keep):
        try:
            return keep(body)
        except (KeyError, TypeError) as error:
            return f"unexpected body: {error!r}"
    if keep == "names":
        return [item["metadata"]["name"] for item in body.get("items") or []]
    if keep == "status":
        return without_nulls({"status": body.get("status")})
    if isinstance(body.get("items"), list):
        return body | {"items": [cleaned(item, keep) for item in body["items"]]}
    if body.get("kind") == "Status" or not isinstance(body.get("metadata"), dict):
        return body
    body = without_nulls(body)
    metadata = body["metadata"]
    entries = [entry for entry in metadata.pop("managedFields", None) or [] if entry.get("manager") in MANAGERS]
    managers = {f"{entry['manager']} {entry.get('operation')} {entry.get('subresource', '')}".strip(): entry for entry in entries}
    if keep == "managers":
        return managers
    if any(key in metadata.get("annotations", {}) for key in CONTROLLED_ANNOTATIONS):
        rest = {key: value for key, value in metadata.pop("annotations").items() if key not in CONTROLLED_ANNOTATIONS}
        metadata |= {"annotations": rest} if rest else {}
    body = {key: value for key, value in body.items() if key != "status" or keep == "all"} | {"metadata": metadata}
    return body | {"managers": managers} if keep == "managed" else body


def without_nulls(value):
    """A copy without the members that are null. Go writes `lastProbeTime: null` for a time that is not set."""
    if isinstance(value, dict):
        return {key: without_nulls(item) for key, item in value.items() if item is not None}
    return list(map(without_nulls, value)) if isinstance(value, list) else value


class Session:
    """Bodies are values, text in YAML's flow style, or bytes. A request whose name is None is not compared."""

    def __init__(self, server, group, area):
        self.server, self.group, self.area = server, group, area
        self.namespace = f"{RUN}-{zlib.crc32(group.encode()):08x}"
        self.core = f"/api/v1/namespaces/{self.namespace}"
        self.answers, self.requests, self.created = {}, {}, []

    def __enter__(self):
        self.server.ask("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        # Upstream runs without the controller that makes it.
        self.server.ask("POST", f"{self.core}/serviceaccounts", {"metadata": {"name": "default"}})
        return self

    def __exit__(self, *_):
        self.clean_up()
        self.server.ask("DELETE", self.core)

    def clean_up(self):
        while self.created:
            path = self.created.pop()
            if self.server.ask("DELETE", f"{path}?gracePeriodSeconds=0&propagationPolicy=Background").at("metadata", "finalizers"):
                if "customresourcedefinitions" not in path:
                    self.patch(None, path, "merge", {"metadata": {"finalizers": None}})

    def note(self, name, response, value, request, usual_warnings=(), area=None):
        assert name not in self.answers, f"{self.group} has two cases named {name}"
        self.answers[name] = answer(response, value, usual_warnings)
        self.requests[name] = (area or self.area, request)

    def ask(self, name, method, path, body=None, headers=None, keep="spec", area=None):
        body = flow.parse(body) if isinstance(body, str) else body
        response = self.server.ask(method, path, body, headers)
        if name is not None:
            value = masked(cleaned(response.body, keep)) if 200 <= response.code < 300 else None
            self.note(name, response, value, (method, path, body), area=area)
        return response

    def path(self, body):
        """Where an object is stored."""
        body = flow.parse(body) if isinstance(body, str) else body
        return f"{collection(body, self.namespace)}/{body['metadata']['name']}"

    def create(self, name, body, query="", **options):
        body = flow.parse(body) if isinstance(body, str) else body
        path = collection(body, self.namespace)
        response = self.ask(name, "POST", path + query, body, **options)
        if response.code == 201 and "dryRun" not in query and response.at("metadata", "name"):
            self.created.append(f"{path}/{response.at('metadata', 'name')}")
        return response

    def given(self, body):
        """Creates an object that is not itself the question, and returns its path."""
        self.create(None, body)
        return self.path(body)

    def dry(self, name, body, **options):
        return self.create(name, body, "?dryRun=All", **options)

    def get(self, name, path, **options):
        return self.ask(name, "GET", path, **options)

    def delete(self, name, path, body=None, **options):
        return self.ask(name, "DELETE", path, body, **options)

    def patch(self, name, path, kind, body, **options):
        return self.ask(name, "PATCH", path, body, {"Content-Type": PATCHES[kind]}, **options)

    def apply(self, name, manager, body, query="", subresource="", keep="managed", **options):
        path = self.path(body)
        response = self.patch(name, f"{path}{subresource}?fieldManager={manager}{query}", "apply", body, keep=keep, **options)
        if response.code == 201 and "dryRun" not in query:
            self.created.append(path)
        return response

    def until(self, path, wanted, seconds=10, **options):
        """Reads a path until `wanted` is true of the response, or the time is up."""
        end = time.monotonic() + seconds
        while not wanted(response := self.get(None, path, **options)) and time.monotonic() < end:
            time.sleep(.03)
        return response

    def until_created(self, body, wanted, seconds=5):
        """Sends a dry run until `wanted` is true of the response, since admission works from caches."""
        end = time.monotonic() + seconds
        while not wanted(self.dry(None, body)) and time.monotonic() < end:
            time.sleep(.03)
