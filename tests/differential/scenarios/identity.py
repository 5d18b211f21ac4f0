"""Default roles, tokens, reviews and certificate requests."""

import itertools
import time

import kinds
from objects import config_map, rewrite, thing
from session import scenario, without_nulls

RBAC = "/apis/rbac.authorization.k8s.io/v1"


def rights(role):
    """The verbs of a role by what they apply to, however its rules are grouped."""
    found = {}
    for rule in role.get("rules") or []:
        objects = itertools.product(rule.get("apiGroups", []), rule.get("resources", []), rule.get("resourceNames", [""]))
        for target in [*map(" ".join, objects), *rule.get("nonResourceURLs", [])]:
            found.setdefault(target.strip(), set()).update(rule["verbs"])
    return {target: " ".join(sorted(verbs)) for target, verbs in found.items()}


@scenario("identity")
def default_roles(s):
    bound = "basic-user discovery public-info-viewer monitoring kube-scheduler volume-scheduler service-account-issuer-discovery node-proxier"
    unbound = """aggregate-to-admin aggregate-to-edit aggregate-to-view auth-delegator kubelet-api-admin node-problem-detector
        persistent-volume-provisioner kube-aggregator kube-dns heapster node-bootstrapper certificates.k8s.io:kube-apiserver-client-approver"""
    for name in ["cluster-admin", *(f"system:{name}" for name in f"{bound} {unbound}".split())]:
        s.get(name, f"{RBAC}/clusterroles/{name}", keep=rights)
    for name in ["cluster-admin", *(f"system:{name}" for name in bound.split())]:
        s.get(f"binding {name}", f"{RBAC}/clusterrolebindings/{name}", keep=lambda body: [body["roleRef"], body.get("subjects")])
    for name in ("extension-apiserver-authentication-reader", "system::leader-locking-kube-scheduler"):
        s.get(name, f"{RBAC}/namespaces/kube-system/roles/{name}", keep=rights)


@scenario("identity")
def tokens(s):
    account = thing("v1/ServiceAccount")
    path = s.given(account)
    s.given(thing("v1/Secret"))

    def request(name, spec, at=path):
        body = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest"} | {"spec": thing("v1/A", more=f"spec: {{{spec}}}")["spec"]}
        return s.ask(name, "POST", f"{at}/token", body, keep=lambda body: without_nulls([body["spec"], body["status"]]))

    def review(name, token, audience):
        body = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token, "audiences": [audience]}}
        s.create(name, body, keep="status")

    for spec in ["expirationSeconds: 599", "expirationSeconds: 600", "expirationSeconds: 5000000000", "boundObjectRef: {kind: Pod, apiVersion: v1, name: none}",
                 "boundObjectRef: {kind: ConfigMap, apiVersion: v1, name: a}", "boundObjectRef: {kind: Secret, apiVersion: v1, name: a, uid: u1}",
                 "boundObjectRef: {kind: Secret, apiVersion: v1, name: a}"]:
        request(spec, f"audiences: [a], {spec}")
    request("absent account", "audiences: [a]", f"{path}-none")
    token = request("plain", "audiences: [a]").at("status", "token", default="")
    review("reviewed", token, "a")
    review("other audience", token, "b")
    # Upstream remembers a token that it has reviewed for ten seconds.
    unseen = request(None, "audiences: [c]").at("status", "token", default="")
    s.delete(None, path)
    time.sleep(.5)
    review("deleted account", unseen, "c")


@scenario("identity")
def other_users(s):
    alice = {"Impersonate-User": "alice"}
    s.given(thing("rbac.authorization.k8s.io/v1/Role", more='rules: [{apiGroups: ["", rbac.authorization.k8s.io], verbs: [create, list], '
                  "resources: [configmaps, roles, rolebindings]}]"))
    s.given(thing("rbac.authorization.k8s.io/v1/RoleBinding", more="roleRef: {kind: Role, name: a}, subjects: [{kind: User, name: alice}]"))
    s.until(f"{s.core}/configmaps", lambda response: response.code == 200, headers=alice)
    s.dry("allowed", config_map(), headers=alice)
    for path in (f"{s.core}/secrets", f"{s.core}/configmaps/a", "/api/v1/nodes", f"{s.core}/pods/a/log", "/metrics", "/version", "/apis"):
        s.get(path, path, headers=alice, keep="code")
    s.dry("wider role", thing("rbac.authorization.k8s.io/v1/Role", "b", 'rules: [{apiGroups: [""], verbs: [get], resources: [secrets]}]'), headers=alice)
    s.dry("absent role", thing("rbac.authorization.k8s.io/v1/RoleBinding", "b", "roleRef: {kind: Role, name: none}"), headers=alice)
    s.create("who", "{apiVersion: authentication.k8s.io/v1, kind: SelfSubjectReview}", headers=alice | {"Impersonate-Extra-A": "b"}, keep="status")
    s.create("may", f"{{apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, spec: {{resourceAttributes: "
             f"{{namespace: {s.namespace}, verb: list, resource: configmaps}}}}}}", headers=alice, keep="status")
    s.create("rules without a namespace", "{apiVersion: authorization.k8s.io/v1, kind: SelfSubjectRulesReview, spec: {}}", headers=alice)
    s.get("group without a user", "/version", headers={"Impersonate-Group": "a"}, keep="code")


@scenario("identity")
def certificate_requests(s):
    def conditions(body):
        return body["status"].get("conditions")

    path = s.given(kinds.bases()["certificates.k8s.io/v1/CertificateSigningRequest"][0])
    approved, denied = '{type: Approved, status: "True"}', '{type: Denied, status: "True"}'
    rewrite(s, "approved by status", path, f"status: {{conditions: [{approved}]}}", "/status", keep=conditions)
    for number, listed in enumerate([f"{approved}, {denied}", '{type: Approved, status: "False"}', f"{approved}, {approved}", approved, denied, ""]):
        rewrite(s, f"{number} {listed}", path, f"status: {{conditions: [{listed}]}}", "/approval", keep=conditions)
    rewrite(s, "no certificate", path, "status: {certificate: YQ==}", "/status", keep=conditions)
