"""Creates, updates, patches, server-side apply and deletes."""

import copy

import flow
import kinds
from objects import claim, config_map, cron_job, generation, job, merged, pod, rewrite, service, thing, workload
from session import PATCHES, scenario


@scenario("writes")
def json_patch(s):
    path = s.given(workload(container="args: [a, b, c]", more="metadata: {labels: {a/b: c}}")) + "?dryRun=All"
    spec, args = "/spec/template/spec", "/spec/template/spec/containers/0/args"
    for number, operations in enumerate([
        f"{{op: replace, path: {spec}/nodeSelector, value: {{a: b}}}}", f"{{op: replace, path: {spec}/nodeSelector/a, value: b}}",
        *(f"{{op: {op}, path: {args}/{index}, value: x}}" for op in ("add", "replace", "remove", "test") for index in "- -1 -3 -4 -5 0 3 4 01 x".split()),
        f"{{op: remove, path: {spec}/nodeSelector}}", f"{{op: add, path: {spec}/nodeSelector/a, value: b}}",
        "{op: remove, path: /metadata/labels/a~1b}", "{op: remove, path: /metadata/labels/a~0b}",
        f"{{op: move, from: {args}/0, path: {args}/2}}", f"{{op: copy, from: {args}, path: {spec}/containers/0/command}}",
        f"{{op: move, from: {spec}/none, path: {spec}/hostname}}", f"{{op: copy, from: {spec}/none, path: {spec}/hostname}}",
        "{op: test, path: /spec/replicas, value: 1}", "{op: test, path: /spec/replicas, value: 2}", "{op: test, path: /spec/paused, value: null}",
        "{op: add, path: /spec/replicas}", "{op: add, path: /spec/replicas, value: null}", "{op: add, path: /spec/replicas, value: two}",
        "{op: add, path: /spec/bogus, value: 1}", "{op: bogus, path: /spec}", "{path: /spec}", "{op: remove}",
        "{op: replace, path: spec/replicas, value: 2}", '{op: replace, path: "", value: {}}', "{op: replace, path: /metadata/name, value: b}",
        "{op: replace, path: /kind, value: Pod}", "{op: replace, path: /metadata/uid, value: u1}", "",
    ]):
        s.patch(f"{number} {operations.replace(spec, '')}", path, "json", f"[{operations}]")
    s.patch("no list", path, "json", "{op: remove, path: /spec}")


@scenario("writes")
def merge_patches(s):
    more = "metadata: {labels: {a: b}, finalizers: [example.com/a, example.com/b]}"
    spec = "volumes: [{name: v, emptyDir: {}}], tolerations: [{key: a, operator: Exists}]"
    path = s.given(workload(spec=spec, container="env: [{name: A, value: a}, {name: B, value: b}], ports: [{containerPort: 80}]", more=more))
    top = [
        "{}", "[]", "null", "{metadata: {labels: null}}", "{metadata: {labels: {a: null, c: d}}}", "{metadata: null}", "{spec: null}",
        "{metadata: {labels: {$patch: replace, c: d}}}", "{metadata: {labels: {$patch: delete}}}", "{metadata: {labels: {$patch: bogus}}}",
        "{metadata: {finalizers: [example.com/c]}}", "{metadata: {$deleteFromPrimitiveList/finalizers: [example.com/a]}}",
        "{metadata: {$setElementOrder/finalizers: [example.com/b, example.com/a]}}", "{metadata: {name: b}}", "{metadata: {namespace: b}}",
        '{metadata: {resourceVersion: "1"}}', "{metadata: {resourceVersion: null}}", "{metadata: {uid: u1}}", "{metadata: {generation: 9}}",
        '{metadata: {creationTimestamp: "2001-01-01T00:00:00Z"}}', '{metadata: {deletionTimestamp: "2001-01-01T00:00:00Z"}}',
        "{kind: Pod}", "{apiVersion: apps/v2}", "{spec: {replicas: two}}", "{spec: {replicas: null}}", "{spec: {bogus: 1}}", "{status: {replicas: 9}}",
        "{spec: {strategy: {type: Recreate}}}", "{spec: {strategy: {$retainKeys: [type], type: Recreate}}}",
        "{spec: {strategy: {$retainKeys: [rollingUpdate], type: Recreate}}}", "{spec: {selector: {matchLabels: {b: c}}}}",
    ]
    inner = [
        "containers: [{name: d, image: x}]", "containers: [{name: c, image: x}]", "containers: [{image: x}]", "containers: []",
        "containers: [{name: c, $patch: delete}, {name: d, image: x}]", "containers: [{$patch: replace}, {name: d, image: x}]",
        "containers: [{name: c, env: [{name: C, value: c}]}]", "containers: [{name: c, env: [{name: B, value: x}, {name: A, value: y}]}]",
        "containers: [{name: c, env: [{name: C}], $setElementOrder/env: [{name: B}, {name: C}, {name: A}]}]",
        "containers: [{name: c, env: [{name: C}], $setElementOrder/env: [{name: B}]}]", "containers: [{name: c, env: [{name: Z, $patch: delete}]}]",
        "containers: [{name: c, env: [{name: C, value: a}, {name: C, value: b}]}]", "containers: [{name: c, env: null}]",
        "containers: [{name: c, ports: [{containerPort: 80, protocol: UDP}]}]", "tolerations: [{key: b, operator: Exists}]",
        "volumes: [{name: v, secret: {secretName: a}}]", "volumes: [{name: v, $retainKeys: [name, secret], secret: {secretName: a}}]",
        "initContainers: [{name: i, $patch: delete}]", "affinity: {nodeAffinity: null}", "containers: {name: c}",
    ]
    for kind in ("merge", "strategic"):
        for patch in top:
            s.patch(f"{kind} {patch}", f"{path}?dryRun=All", kind, patch.encode() if patch == "null" else patch)
        for patch in inner:
            s.patch(f"{kind} {patch}", f"{path}?dryRun=All", kind, f"{{spec: {{template: {{spec: {{{patch}}}}}}}}}")
        s.patch(f"{kind} strict", f"{path}?fieldValidation=Strict", kind, "{spec: {bogus: 1}}")
        s.patch(f"{kind} absent", f"{path}-none", kind, "{}")
        s.patch(f"{kind} force", f"{path}?force=true", kind, "{}")
        s.patch(f"{kind} broken", path, kind, b"{")
    s.ask("plain JSON", "PATCH", path, "{}")


@scenario("writes")
def apply_with_two_managers(s):
    def env(names):
        return workload(container=f"env: [{', '.join(f'{{name: {name}, value: v}}' for name in names)}]")

    for number, (manager, names) in enumerate([("one", "A"), ("two", "B"), ("one", "CA"), ("two", "DBA"), ("one", "AC"), ("three", "EC"), ("two", "")]):
        s.apply(f"env {number} {manager} {names}", manager, env(names))
    side = thing("apps/v1/Deployment", more="spec: {template: {spec: {containers: [{name: d, image: x}], initContainers: [{name: i, image: x}]}}}")
    s.apply("another container", "two", side)
    s.apply("replicas", "one", merged(env("A"), {"spec": {"replicas": 2}}))
    s.apply("the same replicas", "two", thing("apps/v1/Deployment", more="spec: {replicas: 2}"))
    s.apply("conflict", "two", thing("apps/v1/Deployment", more="spec: {replicas: 3}"))
    s.apply("forced", "two", thing("apps/v1/Deployment", more="spec: {replicas: 3}"), "&force=true")
    s.patch("an update takes over", s.path(side), "merge", "{spec: {replicas: 4}}", keep="managed")
    s.apply("conflict with an update", "two", thing("apps/v1/Deployment", more="spec: {replicas: 3}"))
    s.apply("nothing", "two", thing("apps/v1/Deployment"))
    s.apply("status", "two", thing("apps/v1/Deployment", more="status: {collisionCount: 2}, spec: {replicas: 9}"), subresource="/status")
    scale = thing("autoscaling/v1/Scale", more="spec: {replicas: 5}")
    s.patch("scale conflict", f"{s.path(side)}/scale?fieldManager=three", "apply", scale)
    s.patch("scale", f"{s.path(side)}/scale?fieldManager=three&force=true", "apply", scale)
    s.get("after scale", s.path(side), keep="managed")


@scenario("writes")
def apply_edges(s):
    s.apply("new", "one", config_map(more="data: {a: b, c: d}, metadata: {finalizers: [example.com/a]}"))
    s.patch("unowned key", s.path(config_map()), "merge", "{data: {e: f}}", keep="managed")
    s.apply("a set", "two", config_map(more="metadata: {finalizers: [example.com/b]}"))
    s.apply("empty map", "one", config_map(more="data: {}"))
    s.apply("null map", "one", config_map(more="data: null"), "&force=true&dryRun=All")
    s.apply("null value", "one", config_map(more="data: {a: null}, metadata: {labels: null, creationTimestamp: null}"))
    s.patch("managers reset", s.path(config_map()), "merge", "{metadata: {managedFields: [{}]}}", keep="managed")
    s.apply("after the reset", "one", config_map(more="data: {x: y}"))
    s.apply("new with a version", "one", config_map("b", 'metadata: {resourceVersion: "5"}'))
    s.apply("new with a uid", "one", config_map("c", "metadata: {uid: u1}"))
    s.apply("old version", "one", config_map("a", 'metadata: {resourceVersion: "1"}'))
    s.apply("with managers", "one", config_map("d", "metadata: {managedFields: [{manager: x}]}"))
    s.apply("unknown field", "one", config_map("e", "bogus: 1"))
    s.apply("wrong type", "one", config_map("e", "data: {a: 1}"))
    s.apply("long manager", "m" * 129, config_map("e"))
    s.apply("no manager", "", config_map("e"))
    path = s.path(config_map("f")) + "?fieldManager=one&dryRun=All"
    s.patch("no kind", path, "apply", "{metadata: {name: f}}")
    s.patch("no name", path, "apply", "{apiVersion: v1, kind: ConfigMap}")
    s.patch("other name", path, "apply", config_map("g"))
    s.patch("other kind", path, "apply", thing("v1/Secret", "f"))
    s.apply("duplicate keys", "one", workload(container="env: [{name: A}, {name: A}]"))
    s.apply("no key", "one", workload(container="env: [{value: a}]"))
    s.apply("status of nothing", "one", workload(name="none"), subresource="/status")
    s.apply("default key", "one", service())
    s.apply("other protocol", "two", service(spec="ports: [{port: 80, protocol: TCP, name: a}, {port: 80, protocol: UDP, name: b}]"))
    s.apply("atomic selector", "one", service(spec="selector: {a: b}"))
    s.apply("atomic conflict", "two", service(spec="selector: {c: d}"))
    s.apply("string data", "one", thing("v1/Secret", more="stringData: {a: b}"))
    s.apply("string data gone", "one", thing("v1/Secret"))
    s.apply("zeros", "one", workload(name="z", spec="hostNetwork: false, nodeSelector: {}", container='env: [{name: A, value: ""}], resources: {}'))
    s.create("a claim with the default class", merged(claim("b"), {"spec": {"storageClassName": None}}), keep="managed")


def one_of_each_kind(name):
    """A namespace gets a name of its own, since upstream has no controller that finishes deleting the last one."""
    for kind, bases in kinds.bases().items():
        if not kind.endswith(("Review", "Event")):
            yield kind, merged(bases[0], {"metadata": {"name": f"zzrun-{name}"}} if kind == "v1/Namespace" else {})


@scenario("writes")
def every_kind_applied(s):
    for kind, base in one_of_each_kind("applied"):
        s.apply(kind, "one", base, "&dryRun=All", keep="managers")


@scenario("writes")
def put_of_an_absent_object(s):
    for kind, base in one_of_each_kind("absent"):
        s.ask(kind, "PUT", s.path(base) + "?dryRun=All", base, keep="code")
    event = thing("v1/Event", more=f"involvedObject: {{namespace: {s.namespace}}}")
    s.ask("Event", "PUT", s.path(event), event)
    lease = thing("coordination.k8s.io/v1/Lease", "b", 'metadata: {resourceVersion: "5"}')
    s.ask("with a version", "PUT", s.path(lease), lease)
    lease = thing("coordination.k8s.io/v1/Lease", "c", "metadata: {uid: u1}")
    s.ask("with a uid", "PUT", s.path(lease), lease)


@scenario("writes")
def every_kind_written_and_deleted(s):
    for kind, base in one_of_each_kind("written"):
        path = s.given(base)
        s.patch(f"{kind} annotated", path, "merge", "{metadata: {annotations: {c: d}}}", keep=generation)
        s.ask(f"{kind} put without a version", "PUT", f"{path}?dryRun=All", without_version(s.get(None, path).body), keep="code")
        s.delete(f"{kind} deleted", path, keep=lambda body: [body.get("kind"), body.get("metadata", {}).get("finalizers"), body.get("details")])
        s.clean_up()


def without_version(body):
    body = copy.deepcopy(body)
    body.get("metadata", {}).pop("resourceVersion", None)
    return body


@scenario("writes")
def creates_and_updates(s):
    maps = f"{s.core}/configmaps"
    s.create("generated name", "{apiVersion: v1, kind: ConfigMap, metadata: {generateName: generated-}}")
    s.create("with a version", config_map("v", 'metadata: {resourceVersion: "5"}'))
    s.ask("no kind", "POST", maps, "{metadata: {name: a}}")
    s.create("twice", config_map())
    s.ask("other kind", "POST", maps, thing("v1/Secret"))
    s.ask("absent namespace", "POST", "/api/v1/namespaces/zzrun-none/configmaps", config_map())
    s.ask("no namespace", "POST", "/api/v1/configmaps", config_map())
    s.ask("to a name", "POST", f"{maps}/a", config_map())
    s.ask("put to the collection", "PUT", maps, config_map())
    s.ask("put another name", "PUT", f"{maps}/a", config_map("b"))
    s.ask("put no name", "PUT", f"{maps}/a", "{}")
    for version in ("1", "0", "x"):
        s.ask(f"put version {version}", "PUT", f"{maps}/a", config_map(more=f'metadata: {{resourceVersion: "{version}"}}'))
    for query in ("dryRun=Bogus", "dryRun=", "fieldValidation=Bogus", "fieldValidation=Strict", "fieldValidation=Ignore", "fieldManager=%01"):
        s.create(query, config_map(query.lower().replace("=", "").replace("%", ""), "bogus: 1"), f"?{query}")
    s.dry("too large", config_map("big") | {"data": {"a": "a" * (2**20 + 1)}}, keep="code")
    s.dry("annotations too large", merged(config_map("big"), {"metadata": {"annotations": {"a": "a" * 2**18}}}), keep="code")
    path = s.given(config_map("fixed", "immutable: true, data: {a: b}"))
    for patch in ("{data: {a: c}}", "{immutable: false}", "{metadata: {labels: {a: b}}}"):
        s.patch(f"immutable {patch}", path, "merge", patch)
    s.ask("unknown type", "POST", maps, b"a", {"Content-Type": "text/plain"})
    s.ask("apply by POST", "POST", maps, config_map("p"), {"Content-Type": PATCHES["apply"]})


@scenario("writes")
def deletes(s):
    def held(body):
        metadata = body.get("metadata", {})
        return [body.get("kind"), *(metadata.get(key) for key in ("finalizers", "deletionGracePeriodSeconds", "deletionTimestamp", "generation"))]

    controller = thing("v1/ReplicationController", more="spec: {selector: {app: a}}")
    controller["spec"]["template"] = workload()["spec"]["template"]
    for body in (config_map(), job(), cron_job(), workload(), controller, pod()):
        path = s.given(body) + "?dryRun=All"
        s.delete(f"{body['kind']} plain", path, keep=held)
        for options in ("propagationPolicy: Orphan", "propagationPolicy: Foreground", "propagationPolicy: Background", "orphanDependents: true",
                        "orphanDependents: false", "gracePeriodSeconds: 5"):
            s.delete(f"{body['kind']} {options}", path, f"{{dryRun: [All], {options}}}", keep=held)
    path = s.path(config_map())
    for options in ("propagationPolicy: Bogus", "propagationPolicy: Orphan, orphanDependents: true", "preconditions: {uid: u1}",
                    'preconditions: {resourceVersion: "1"}', "dryRun: [Bogus]", "gracePeriodSeconds: x"):
        s.delete(options, path, f"{{{options}}}", keep=held)
    s.delete("absent", f"{path}-none")
    path = s.given(config_map("held", "metadata: {finalizers: [example.com/a]}"))
    s.delete("held", path, keep=held)
    s.delete("held again", path, keep=held)
    s.create("while held", config_map("held"))
    s.patch("another finalizer", path, "merge", "{metadata: {finalizers: [example.com/a, example.com/b]}}")
    s.patch("undeleted", path, "merge", "{metadata: {deletionTimestamp: null}}")
    s.patch("released", path, "merge", "{metadata: {finalizers: null}}")
    s.get("gone", path)
    for name in "xyz":
        s.given(config_map(name, f"metadata: {{labels: {{set: a, name: {name}}}}}"))
    s.delete("collection dry", f"{s.core}/configmaps?labelSelector=set&dryRun=All", keep="names")
    s.delete("collection", f"{s.core}/configmaps?labelSelector=set,name!=y", keep="names")
    s.get("the rest", f"{s.core}/configmaps?labelSelector=set", keep="names")
    s.delete("all namespaces", "/api/v1/namespaces?labelSelector=zzrun&dryRun=All", keep="names")
    s.delete("default namespace", "/api/v1/namespaces/default?dryRun=All", keep="code")
    s.delete("system class", "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical?dryRun=All", keep="code")


@scenario("writes")
def scale(s):
    for kind in ("Deployment", "StatefulSet", "ReplicaSet"):
        path = s.given(workload(kind, kind.lower())) + "/scale"
        s.get(f"{kind} get", path)
        s.get(f"{kind} selector", path, keep=lambda body: body["status"].get("selector"))
        for spec in ("replicas: 2", "replicas: 0", "replicas: -1", ""):
            s.ask(f"{kind} put {spec}", "PUT", path, thing("autoscaling/v1/Scale", kind.lower(), f"spec: {{{spec}}}"))
        for how in ("merge", "strategic"):
            s.patch(f"{kind} {how}", path, how, "{spec: {replicas: 1}}")
            s.patch(f"{kind} {how} with the parent's kind", path, how, f"{{kind: {kind}, spec: {{replicas: 2}}}}")
        s.patch(f"{kind} json", path, "json", "[{op: replace, path: /spec/replicas, value: 3}]")
        s.patch(f"{kind} old version", path, "merge", '{metadata: {resourceVersion: "1"}, spec: {replicas: 1}}')
        s.delete(f"{kind} delete", path)
    s.get("DaemonSet", s.given(workload("DaemonSet")) + "/scale")


@scenario("writes")
def namespaces(s):
    body = thing("v1/Namespace", "zzrun-held", "spec: {finalizers: [example.com/a]}")
    s.create("custom finalizer", body, keep="all")
    path = s.path(body)
    rewrite(s, "finalizers by PUT", path, "spec: {finalizers: []}")
    s.patch("name label", path, "merge", "{metadata: {labels: {kubernetes.io/metadata.name: b}}}")
    s.delete("deleted", path, keep=lambda body: body.get("status", {}).get("phase"))
    s.ask("create in it", "POST", f"{path}/configmaps", config_map())
    rewrite(s, "bad finalizer", path, "spec: {finalizers: [bogus]}", "/finalize")
    rewrite(s, "finalized", path, "spec: {finalizers: []}", "/finalize", keep="code")


@scenario("writes")
def statuses_are_read_back(s):
    condition = '{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}'
    for body, status in [
        (pod(), f"{{message: m, conditions: [{condition}]}}"), (cron_job(), '{lastScheduleTime: "2001-01-01T00:00:00Z"}'),
        (service(spec="type: LoadBalancer"), f"{{loadBalancer: {{ingress: [{{ip: 192.0.2.1}}]}}, conditions: [{condition}]}}"),
    ]:
        path = s.given(body)
        s.patch(f"{body['kind']} write", f"{path}/status", "merge", {"status": flow.parse(status)}, keep="status")
        s.patch(f"{body['kind']} spec by status", f"{path}/status", "merge", "{metadata: {labels: {a: b}}, spec: {type: NodePort, suspend: true}}")


@scenario("writes")
def objects_of_the_system(s):
    root = config_map("kube-root-ca.crt", "data: {ca.crt: a}")
    s.patch("label on the root certificate", s.given(root), "merge", "{metadata: {labels: {a: b}}}", keep="code")
    s.given(service(spec="selector: {a: b}"))
    s.patch("annotation on endpoints", s.given(thing("v1/Endpoints")), "merge", "{metadata: {annotations: {a: b}}}", keep="code")
