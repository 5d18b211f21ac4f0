"""Reads, selectors, pagination, tables, discovery and the endpoints beside the kinds."""

from urllib.parse import quote

import kinds
from objects import config_map, service, workload
from session import TABLE, collection, scenario

# Resources that the version of upstream in the test does not serve yet.
NEWER = ("mutatingadmissionpolic", "clustertrustbundles", "podcertificaterequests", "devicetaintrules")
FIELDS = {
    "v1/Pod": "spec.nodeName spec.restartPolicy spec.schedulerName spec.serviceAccountName spec.hostNetwork status.phase status.podIP "
              "status.podIPs status.nominatedNodeName spec.host spec.hostname",
    "v1/Event": "involvedObject.kind involvedObject.namespace involvedObject.name involvedObject.uid involvedObject.apiVersion "
                "involvedObject.resourceVersion involvedObject.fieldPath reason reportingComponent source type message",
    "events.k8s.io/v1/Event": "regarding.kind regarding.namespace regarding.name regarding.uid regarding.apiVersion regarding.fieldPath "
                              "reason reportingController type involvedObject.name",
    "v1/Secret": "type", "v1/Service": "spec.clusterIP spec.type", "v1/Namespace": "status.phase", "v1/Node": "spec.unschedulable",
    "v1/ReplicationController": "status.replicas", "apps/v1/ReplicaSet": "status.replicas", "batch/v1/Job": "status.successful",
    "certificates.k8s.io/v1/CertificateSigningRequest": "spec.signerName", "resource.k8s.io/v1/ResourceSlice": "spec.nodeName spec.driver",
}


@scenario("kinds")
def selectors(s):
    for kind, bases in kinds.bases().items():
        for field in [] if kind.endswith("Review") else ["metadata.namespace", "bogus", *FIELDS.get(kind, "").split()]:
            s.get(f"{kind} {field}", f"{collection(bases[0], s.namespace)}?fieldSelector={field}=none", keep="names")
    for name, labels in [("a", 'n: "1", c: red'), ("b", 'n: "5", c: blue'), ("c", 'c: ""')]:
        s.given(config_map(name, f"metadata: {{labels: {{set: a, {labels}}}}}"))
    for selector in ["c=red", "c==red", "c!=red", "c in (red, blue)", "c notin (red)", "n", "!n", "n>2", "n<2", "c=", "c in ()", "c in (red,)", " c = red ",
                     "n>x", "c in red", "c=a b", "=a", "c=red,", "a/b/c=d", "!c=red", "c===red", f"c={'a' * 64}"]:
        s.get(f"label {selector}", f"{s.core}/configmaps?labelSelector=set,{quote(selector)}", keep="names")
    for selector in ["metadata.name=a", "metadata.name==a", "metadata.name!=a", "metadata.name=a,metadata.name=b", "metadata.name", "metadata.name=",
                     "metadata.name in (a)", "metadata.name=a\\,b", "metadata.name=a\\b", "metadata.name=a=b", ",", "metadata.name = a"]:
        s.get(f"field {selector}", f"{s.core}/configmaps?labelSelector=set&fieldSelector={quote(selector)}", keep="names")


@scenario("crds")
def pagination(s):
    def page(body):
        return {"names": [item["metadata"]["name"] for item in body["items"]], "metadata": body["metadata"], "kind": body["kind"]}

    for name in "abcde":
        s.given(config_map(name) | {"kind": "Secret"})
    secrets = f"{s.core}/secrets"
    token = quote(s.get("first", f"{secrets}?limit=2", keep=page).at("metadata", "continue", default=""))
    s.get("second", f"{secrets}?limit=2&continue={token}", keep=page)
    s.get("the rest", f"{secrets}?continue={token}", keep=page)
    s.get("token and version", f"{secrets}?continue={token}&resourceVersion=1", keep=page)
    for query in ["limit=5", "limit=0", "limit=-1", "limit=x", "continue=x", "limit=2&labelSelector=!a", "resourceVersion=x", "resourceVersionMatch=Exact",
                  "resourceVersion=0&resourceVersionMatch=Exact", "resourceVersion=1&resourceVersionMatch=Bogus", "sendInitialEvents=true",
                  "timeoutSeconds=x", "watch=true&resourceVersionMatch=Exact&resourceVersion=1", "watch=true&sendInitialEvents=true", "bogus=1"]:
        s.get(query, f"{secrets}?{query}", keep=page)
    s.get("items", f"{secrets}?limit=1")
    s.get("empty", f"{s.core}/podtemplates")
    s.get("absent namespace", "/api/v1/namespaces/zzrun-none/secrets")
    s.get("absent", f"{secrets}/none")
    s.get("watch", f"{secrets}?watch=1&timeoutSeconds=1&fieldSelector=metadata.name=a", keep=lambda event: event.get("type"))
    s.get("watch by path", f"/api/v1/watch/namespaces/{s.namespace}/secrets/a?timeoutSeconds=1", keep=lambda event: event.get("type"), area="lead")


@scenario("kinds")
def representations(s):
    def shape(body):
        rows = body.get("rows") or [{}]
        return [body.get("apiVersion"), body.get("kind"), (rows[0].get("object") or {}).get("kind"), len(body.get("columnDefinitions") or [])]

    path = s.given(service())
    for kind in ("Table", "PartialObjectMetadata", "PartialObjectMetadataList", "Bogus"):
        for version in ("v1", "v1beta1"):
            accept = {"Accept": f"application/json;as={kind};v={version};g=meta.k8s.io"}
            s.get(f"{kind} {version}", path, headers=accept, keep=shape)
            s.get(f"{kind} {version} list", f"{s.core}/services", headers=accept, keep=shape)
    for include in ("None", "Object", "Metadata", "Bogus"):
        s.get(f"include {include}", f"{path}?includeObject={include}", headers=TABLE, keep=shape)
    s.get("scale", s.given(workload()) + "/scale", headers=TABLE, keep=shape)
    for accept in ("application/yaml", "*/*", "text/html", "application/vnd.kubernetes.protobuf", "text/html, application/json;q=0.5"):
        s.get(accept, path, headers={"Accept": accept}, keep="code", area="lead")


@scenario("aggregation")
def discovery(s):
    def resources(body):
        keys = ("kind", "namespaced", "singularName", "shortNames", "categories", "group", "version")
        return {r["name"]: {key: r[key] for key in keys if r.get(key)} | {"verbs": " ".join(sorted(r["verbs"]))} for r in body["resources"]}

    for version in sorted({kind.rsplit("/", 1)[0] for kind in kinds.bases()}):
        response = s.get(f"{version} served", "/api/v1" if version == "v1" else f"/apis/{version}", keep="code")
        for name, resource in resources(response.body).items() if response.code == 200 else []:
            if not name.startswith(NEWER):
                s.note(f"{version} {name}", response, resource, version)
        if version != "v1":
            s.get(f"{version} group", f"/apis/{version.split('/')[0]}")
        group, _, number = version.rpartition("/")
        s.get(f"{version} APIService", f"/apis/apiregistration.k8s.io/v1/apiservices/{number}.{group}", keep=lambda body: body["spec"])
        s.get(f"{version} OpenAPI", f"/openapi/v3/{'api' if version == 'v1' else 'apis'}/{version}", keep="code")
    s.get("version", "/version", keep=lambda body: {key: bool(value) for key, value in body.items()})
    s.get("api", "/api", keep=lambda body: body["versions"])
    s.get("OpenAPI v2", "/openapi/v2", keep=lambda body: {
        name: name in body.get("definitions", {}) for name in ("io.k8s.api.core.v1.Pod", "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")})
    s.get("OpenAPI v2 as protobuf", "/openapi/v2", headers={"Accept": "application/com.github.proto-openapi.spec.v2@v1.0+protobuf"}, keep="code")
    s.get("aggregated", "/apis", headers={"Accept": "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"}, keep=lambda b: b["kind"])
    for path in """/ /apis/ /api/v1/ /healthz /livez /readyz /readyz/ping /livez/ping /healthz/ping /readyz/etcd /readyz?verbose /readyz/bogus
            /readyz?exclude=etcd /version/ /openapi/v3 /openapi/v3/apis/none/v1 /apis/none /apis/apps/v9 /api/v2 /api/v1/bogus /bogus
            /api/v1/namespaces/default/nodes /api/v1/pods/a /api/v1/namespaces/default/bogus /.well-known/openid-configuration /openid/v1/jwks
            /api/v1/componentstatuses/none /apis/authentication.k8s.io/v1/tokenreviews""".split():
        s.get(path, path, headers={"Accept": "*/*"}, keep="code")
    s.ask("POST to discovery", "POST", "/apis/apps/v1", "{}")
    for name in "exempt catch-all global-default leader-election node-high system workload-high workload-low".split():
        s.get(f"level {name}", f"/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/{name}", keep=lambda body: body["spec"])
    for name in "exempt catch-all global-default probes service-accounts kube-scheduler system-nodes".split():
        s.get(f"schema {name}", f"/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/{name}", keep=lambda body: body["spec"])
