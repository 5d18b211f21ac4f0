//! The full lifecycle of every writable kind, and the rejection of writes to the others.

use axum::http::Method;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use skein_object::Kind;
use skein_object::kinds::SERVED;

use crate::cluster::{Cluster, deployment, pod_spec, version};
use crate::watching::{Watch, assert_lifecycle};

/// A PKCS #10 request for `CN=ada`, in PEM and base64.
const REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlISU1IQUNBUUF3RGpFTU1Bb0dBMVVFQXd3RFlXUmhNRmt3RXdZSEtvWkl6aj\
    BDQVFZSUtvWkl6ajBEQVFjRApRZ0FFWXN4S3pxb1FwaCs1N1lZRERHdDJsQ3VCa1AxL2JEUVE1dmgrYk82RFZvWFJDSVo4anBLMW5VRlFmc1BF\
    Cjczb1BYT0dBQU15SkhJWFp5K21uSituelRhQUFNQW9HQ0NxR1NNNDlCQU1DQTBnQU1FVUNJUUNFV0UrK1crQWoKYjBCL0ZBLzhHdXFQd3h4WT\
    NhdEN2SjNTVFZpVDdidkcrUUlnZEprTEJ2UDlCZUdpZmFoVGJuNHlpTXRkbStXMApMdjdCSm53ODJLMmlTek09Ci0tLS0tRU5EIENFUlRJRklD\
    QVRFIFJFUVVFU1QtLS0tLQo=";

/// A self-signed CA certificate.
const ANCHOR: &str = "\
-----BEGIN CERTIFICATE-----
MIIBCzCBvqADAgECAhRLFFUl67YRdezz9SpK4WWxnRWzsDAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAeFw0yNjEyMjYxNjU2MDNaFw0yNjEyMjcxNjU2MDNaMAwxCjAIBgNV
BAMMAWEwKjAFBgMrZXADIQBmAju3cJfaUnjvhxDrhe1tWXKN67n3LUdN/m7bTiLp
faMyMDAwDwYDVR0TAQH/BAUwAwEB/zAdBgNVHQ4EFgQUN/Y2mHAOALcZcayrKfsJ
q1fylgAwBQYDK2VwA0EAnY6Nr3WlNqPWx2+7KlMi84Lrwp67rQW30YsjE8Y6l0AS
EYBK85P3j4fnNfCZwdZXPY4SCwJFDs72Z8+lyKONCw==
-----END CERTIFICATE-----
";

/// A sample object of a kind, and the field that the tests change.
struct Sample {
    manifest: Value,
    /// A JSON pointer.
    field: &'static str,
    values: [Value; 5],
}

/// Returns the name of the sample for `kind`.
fn name(kind: &Kind) -> &'static str {
    match kind.kind {
        "IPAddress" => "192.0.2.9",
        "CustomResourceDefinition" => "samples.test.dev",
        "APIService" => "v1.served.test.dev",
        _ => "sample",
    }
}

fn sample(kind: &Kind) -> Sample {
    let text = || ["v0", "v1", "v2", "v3", "v4"].map(Value::from);
    let numbers = || [1, 2, 3, 4, 5].map(Value::from);
    let label = "/metadata/labels/step";
    let (field, values, body) = match kind.kind {
        "ConfigMap" => ("/data/k", text(), json!({"data": {"l": "kept"}})),
        "Event" if kind.is_view() => {
            let about = json!({"kind": "Pod", "namespace": "default", "name": "p", "apiVersion": "v1"});
            let body = json!({"regarding": about, "reason": "Tested", "type": "Normal", "action": "Testing",
                "eventTime": "2025-01-01T00:00:00.000000Z", "reportingController": "test.dev/it", "reportingInstance": "i"});
            (label, text(), body)
        }
        "Event" => {
            let about = json!({"kind": "Pod", "namespace": "default", "name": "p", "apiVersion": "v1"});
            ("/message", text(), json!({"involvedObject": about, "reason": "Tested", "type": "Normal"}))
        }
        "Namespace" => (label, text(), json!({})),
        "Node" => (label, text(), json!({"spec": {"unschedulable": true}})),
        // The pod is unschedulable, so it stays unchanged.
        "Pod" => (label, text(), json!({"spec": merged(pod_spec(), &json!({"nodeSelector": {"disk": "none"}}))})),
        "Secret" => ("/data/k", ["djA=", "djE=", "djI=", "djM=", "djQ="].map(Value::from), json!({"type": "Opaque"})),
        "ServiceAccount" => (label, text(), json!({"automountServiceAccountToken": false})),
        "Service" => ("/spec/selector/app", text(), json!({"spec": {"ports": [{"port": 80}]}})),
        "Deployment" => ("/spec/minReadySeconds", numbers(), json!({"spec": deployment("sample", 0)["spec"]})),
        "ReplicaSet" => ("/spec/minReadySeconds", numbers(), json!({"spec": deployment("sample", 0)["spec"]})),
        "Lease" => ("/spec/holderIdentity", text(), json!({"spec": {"leaseDurationSeconds": 15}})),
        "EndpointSlice" => {
            let endpoints = json!([{"addresses": ["192.0.2.7"]}]);
            (label, text(), json!({"addressType": "IPv4", "endpoints": endpoints, "ports": []}))
        }
        "APIService" => {
            let spec =
                json!({"group": "served.test.dev", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1});
            (label, text(), json!({"spec": spec}))
        }
        other => match of_level_5(other) {
            Some((field, body)) if field == label => (field, text(), body),
            Some((field, body)) => (field, numbers(), body),
            None => (label, text(), of_level_9(other)),
        },
    };
    let name = name(kind);
    let identity = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name}});
    let manifest = merged(merged(identity, &body), &nested(field, &values[0]));
    Sample { manifest, field, values }
}

/// Returns the field to change, which is a label or a number, and the body for the kinds added in feature level 5.
fn of_level_5(kind: &str) -> Option<(&'static str, Value)> {
    let label = "/metadata/labels/step";
    let labels = json!({"app": "none"});
    let template = deployment("sample", 0)["spec"]["template"].clone();
    let selector = deployment("sample", 0)["spec"]["selector"].clone();
    let job = json!({"suspend": true, "template": {"spec": merged(pod_spec(), &json!({"restartPolicy": "Never"}))}});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let webhook = json!({"name": "a.test.dev", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"url": "https://test.dev/hook"}});
    let role = json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]});
    let bind = |kind: &str| {
        json!({"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": "r"},
        "subjects": [{"kind": "User", "name": "ada", "apiGroup": "rbac.authorization.k8s.io"}]})
    };
    let signer = json!({"request": REQUEST, "signerName": "test.dev/signer", "usages": ["client auth"]});
    Some(match kind {
        "Endpoints" => (label, json!({"subsets": [{"addresses": [{"ip": "192.0.2.7"}], "ports": [{"port": 80}]}]})),
        "LimitRange" => (label, json!({"spec": {"limits": [{"type": "Container", "default": {"cpu": "1"}}]}})),
        "PersistentVolumeClaim" => (label, json!({"spec": claim})),
        "PersistentVolume" => {
            let spec =
                json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/x"}});
            (label, json!({"spec": spec}))
        }
        "PodTemplate" => (label, json!({"template": template})),
        "ReplicationController" => ("/spec/minReadySeconds", json!({"spec": {"replicas": 0, "template": template}})),
        "ResourceQuota" => (label, json!({"spec": {"hard": {"pods": "3"}}})),
        "ControllerRevision" => ("/revision", json!({"data": {"spec": {}}})),
        "DaemonSet" => ("/spec/minReadySeconds", json!({"spec": {"selector": selector, "template": template}})),
        "StatefulSet" => {
            ("/spec/minReadySeconds", json!({"spec": {"serviceName": "s", "selector": selector, "template": template}}))
        }
        "HorizontalPodAutoscaler" => (
            "/spec/maxReplicas",
            json!({"spec": {"scaleTargetRef": {"kind": "Deployment", "name": "web", "apiVersion": "apps/v1"}}}),
        ),
        "CronJob" => {
            ("/spec/startingDeadlineSeconds", json!({"spec": {"schedule": "5 4 * * *", "jobTemplate": {"spec": job}}}))
        }
        "Job" => ("/spec/parallelism", json!({"spec": job})),
        "CertificateSigningRequest" => (label, json!({"spec": signer})),
        "IngressClass" => (label, json!({"spec": {"controller": "test.dev/it"}})),
        "Ingress" => (label, json!({"spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}})),
        "IPAddress" => {
            (label, json!({"spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "web"}}}))
        }
        "NetworkPolicy" => (label, json!({"spec": {"podSelector": {"matchLabels": labels}}})),
        "ServiceCIDR" => (label, json!({"spec": {"cidrs": ["198.51.100.0/24"]}})),
        "PodDisruptionBudget" => ("/spec/minAvailable", json!({"spec": {"selector": {"matchLabels": labels}}})),
        "ClusterRoleBinding" => (label, bind("ClusterRole")),
        "RoleBinding" => (label, bind("Role")),
        "ClusterRole" | "Role" => (label, role),
        "CSIDriver" => (label, json!({"spec": {}})),
        "CSINode" => (label, json!({"spec": {"drivers": []}})),
        "CSIStorageCapacity" => (label, json!({"storageClassName": "fast"})),
        "StorageClass" => (label, json!({"provisioner": "test.dev/it"})),
        "VolumeAttachment" => (
            label,
            json!({"spec": {"attacher": "test.dev", "nodeName": "n1", "source": {"persistentVolumeName": "v"}}}),
        ),
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => (label, json!({"webhooks": [webhook]})),
        "ValidatingAdmissionPolicy" => {
            let rule =
                json!({"apiGroups": ["test.dev"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["x"]});
            let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]});
            (label, json!({"spec": spec}))
        }
        "ValidatingAdmissionPolicyBinding" => {
            (label, json!({"spec": {"policyName": "p.test.dev", "validationActions": ["Deny"]}}))
        }
        "CustomResourceDefinition" => {
            let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]);
            let names = json!({"plural": "samples", "kind": "Sample"});
            (label, json!({"spec": {"group": "test.dev", "scope": "Cluster", "names": names, "versions": versions}}))
        }
        "PriorityClass" => (label, json!({"value": 7})),
        "RuntimeClass" => (label, json!({"handler": "runc"})),
        _ => return None,
    })
}

/// Returns the body for the kinds added in feature level 9.
fn of_level_9(kind: &str) -> Value {
    let claim = json!({"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "c"}}]}});
    let spec = match kind {
        "MutatingAdmissionPolicy" => {
            let rule =
                json!({"apiGroups": ["test.dev"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["x"]});
            json!({"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never",
                "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'remove', path: '/a'}]"}}]})
        }
        "MutatingAdmissionPolicyBinding" => json!({"policyName": "p.test.dev"}),
        "ClusterTrustBundle" => json!({"trustBundle": ANCHOR}),
        "PodCertificateRequest" => {
            let pem = String::from_utf8(BASE64.decode(REQUEST).expect("base64")).expect("PEM");
            let der: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
            json!({"signerName": "test.dev/signer", "podName": "p", "podUID": "u", "serviceAccountName": "s",
                "serviceAccountUID": "u", "nodeName": "n1", "nodeUID": "u", "stubPKCS10Request": der})
        }
        "VolumeAttributesClass" => return json!({"driverName": "test.dev", "parameters": {"a": "b"}}),
        "DeviceClass" => json!({"selectors": [{"cel": {"expression": "device.driver == 'test.dev'"}}]}),
        "DeviceTaintRule" => json!({"taint": {"key": "a", "effect": "NoSchedule"}}),
        "ResourceClaim" => claim,
        "ResourceClaimTemplate" => json!({"spec": claim}),
        "ResourceSlice" => {
            json!({"driver": "test.dev", "allNodes": true, "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1}})
        }
        "FlowSchema" => json!({"priorityLevelConfiguration": {"name": "catch-all"}}),
        "PriorityLevelConfiguration" => json!({"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}}),
        "StorageVersionMigration" => json!({"resource": {"group": "apps", "resource": "deployments"}}),
        _ => panic!("a sample of kind {kind} is missing here"),
    };
    json!({"spec": spec})
}

/// Applies `above` to `below` as a JSON merge patch.
fn merged(mut below: Value, above: &Value) -> Value {
    json_patch::merge(&mut below, above);
    below
}

/// Builds a document that contains only `value` at `pointer`.
fn nested(pointer: &str, value: &Value) -> Value {
    pointer.rsplit('/').filter(|name| !name.is_empty()).fold(value.clone(), |inner, name| json!({name: inner}))
}

fn collection(kind: &Kind, namespace: &str) -> String {
    let group = if kind.group.is_empty() { "/api/v1".to_owned() } else { format!("/apis/{}", kind.api_version()) };
    let scope = if kind.namespaced { format!("/namespaces/{namespace}") } else { String::new() };
    format!("{group}{scope}/{}", kind.plural)
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().into_iter().flatten().filter_map(|o| o["metadata"]["name"].as_str()).collect()
}

/// Reads an object once the controllers have stopped changing it.
async fn settled(cluster: &Cluster, path: &str) -> Value {
    let mut stable_polls = 0;
    let mut last = cluster.get(path).await.1;
    while stable_polls < 10 {
        cluster.sleep(std::time::Duration::from_millis(200)).await;
        let now = cluster.get(path).await.1;
        // An autoscaler gets its status only after the first metrics collection.
        let lacks_status = now["kind"] == "HorizontalPodAutoscaler" && !now.to_string().contains("AbleToScale");
        stable_polls = if now == last && !lacks_status { stable_polls + 1 } else { 0 };
        last = now;
    }
    last
}

/// Takes an object of one kind from creation to deletion.
async fn check_lifecycle(cluster: &Cluster, kind: &'static Kind) {
    let Sample { manifest, field, values } = sample(kind);
    let all = collection(kind, "default");
    let name = name(kind);
    let one = format!("{all}/{name}");
    let mut watch = Watch::of(cluster, &all).await;

    assert_eq!(cluster.get(&one).await.0, 404, "{kind}");
    let created = cluster.create(&all, &manifest).await;
    let (code, status) = cluster.post(&all, &manifest).await;
    assert_eq!((code, &status["reason"]), (409, &json!("AlreadyExists")), "{kind}");
    let read = settled(cluster, &one).await;
    assert_eq!(
        (&read["metadata"]["uid"], read.pointer(field)),
        (&created["metadata"]["uid"], Some(&values[0])),
        "{kind}"
    );
    assert_eq!(names(&cluster.get(&all).await.1).iter().filter(|n| **n == name).count(), 1, "{kind}");

    let op = json!([{"op": "replace", "path": field, "value": values[1]}]);
    let patches = [("json", op), ("merge", nested(field, &values[2])), ("strategic-merge", nested(field, &values[3]))];
    let mut newest = version(&read);
    for ((form, patch), value) in patches.iter().zip(&values[1..]) {
        let (code, patched) = cluster.patch(form, &one, patch).await;
        assert_eq!((code, patched.pointer(field)), (200, Some(value)), "{kind} {form}: {patched}");
        assert!(version(&patched) > newest, "{kind} {form}");
        newest = version(&settled(cluster, &one).await);
    }
    let (code, again) = cluster.patch("strategic-merge", &one, &patches[2].1).await;
    assert_eq!((code, version(&again)), (200, newest), "{kind}: repeating a patch changes nothing");

    let (code, status) = cluster.put(&one, &created).await;
    assert_eq!((code, &status["reason"]), (409, &json!("Conflict")), "{kind}: {status}");
    let replacement = merged(cluster.get(&one).await.1, &nested(field, &values[4]));
    let (code, replaced) = cluster.put(&one, &replacement).await;
    assert_eq!((code, replaced.pointer(field)), (200, Some(&values[4])), "{kind}: {replaced}");

    assert_eq!(cluster.delete(&one).await.0, 200, "{kind}");
    cluster.until_gone(&one).await;
    assert!(!names(&cluster.get(&all).await.1).contains(&name), "{kind}");
    assert_eq!(cluster.delete(&one).await.0, 404, "{kind}");

    let events = watch.events_until_deleted(name).await;
    assert_lifecycle(&events);
    let mut seen: Vec<&Value> = events.iter().filter_map(|event| event["object"].pointer(field)).collect();
    seen.dedup();
    assert_eq!(seen, values.iter().collect::<Vec<_>>(), "{kind}: the watch shows every value once, in order");
}

#[tokio::test]
async fn every_kind_supports_its_full_lifecycle() {
    let cluster = Cluster::new().await;
    for kind in SERVED {
        check_lifecycle(&cluster, kind).await;
    }
}

#[tokio::test]
async fn a_dry_run_of_every_kind_leaves_no_trace() {
    let cluster = Cluster::new().await;
    for kind in SERVED {
        let Sample { manifest, field, values } = sample(kind);
        let all = collection(kind, "default");
        let (one, dry) = (format!("{all}/{}", name(kind)), "dryRun=All");
        let (code, created) = cluster.post(&format!("{all}?{dry}"), &manifest).await;
        assert_eq!((code, created.pointer(field)), (201, Some(&values[0])), "{kind}: {created}");
        assert_eq!(cluster.get(&one).await.0, 404, "{kind}");

        cluster.create(&all, &manifest).await;
        let before = settled(&cluster, &one).await;
        let (code, patched) = cluster.patch("merge", &format!("{one}?{dry}"), &nested(field, &values[1])).await;
        assert_eq!((code, patched.pointer(field)), (200, Some(&values[1])), "{kind}: {patched}");
        let replacement = merged(before.clone(), &nested(field, &values[1]));
        assert_eq!(cluster.put(&format!("{one}?{dry}"), &replacement).await.0, 200, "{kind}");
        assert_eq!(cluster.delete(&format!("{one}?{dry}")).await.0, 200, "{kind}");
        assert_eq!(settled(&cluster, &one).await, before, "{kind}");
        assert_eq!(cluster.delete(&one).await.0, 200, "{kind}");
        cluster.until_gone(&one).await;
    }
}

#[tokio::test]
async fn projected_objects_are_recreated_after_deletion() {
    let cluster = Cluster::new().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    for (all, name, content) in [(maps, "kube-root-ca.crt", "/data"), (leases, "n1", "/spec/holderIdentity")] {
        let path = format!("{all}/{name}");
        let before = cluster.until(&path, |o| o["metadata"]["uid"].is_string()).await;
        let mut watch = Watch::of(&cluster, all).await;
        assert_eq!(cluster.delete(&format!("{path}?dryRun=All")).await.0, 200);
        assert_eq!(cluster.get(&path).await.1["metadata"]["uid"], before["metadata"]["uid"]);
        let mut uids = vec![before["metadata"]["uid"].clone()];
        for _ in 0..2 {
            let (code, answer) = cluster.delete(&path).await;
            assert_eq!((code, &answer["status"], &answer["details"]["uid"]), (200, &json!("Success"), &uids[0]));
            let after = cluster.get(&path).await.1;
            assert_eq!(after.pointer(content), before.pointer(content), "{after}");
            uids.insert(0, after["metadata"]["uid"].clone());
            assert_ne!(uids[0], uids[1]);
            let events = watch.events_until_deleted(name).await;
            assert_eq!(events.last().unwrap()["object"]["metadata"]["uid"], uids[1]);
            let next = watch.next().await;
            assert_eq!((&next["type"], &next["object"]["metadata"]["uid"]), (&json!("ADDED"), &uids[0]));
        }
        if all == leases {
            let renewed = cluster.until(&path, |o| o["spec"]["renewTime"] != before["spec"]["renewTime"]).await;
            assert_eq!(renewed["metadata"]["uid"], uids[0], "a renewal keeps the UID");
        }
    }
    cluster.create(maps, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "own"}})).await;
    assert_eq!(cluster.delete(maps).await.0, 200);
    assert_eq!(names(&cluster.get(maps).await.1), ["kube-root-ca.crt"]);
}

#[tokio::test]
async fn finalized_namespace_does_not_wait_for_its_contents() {
    let cluster = Cluster::new().await;
    let namespace = "/api/v1/namespaces/stuck";
    cluster
        .create("/api/v1/namespaces", &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "stuck"}}))
        .await;
    let held = json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "held", "finalizers": ["test.dev/never"]}});
    cluster.create(&format!("{namespace}/configmaps"), &held).await;
    let finalize = async || {
        let mut request = cluster.get(namespace).await.1;
        request["spec"]["finalizers"] = json!([]);
        cluster.put(&format!("{namespace}/finalize"), &request).await
    };
    let (code, alive) = finalize().await;
    assert_eq!(
        (code, &alive["spec"]["finalizers"]),
        (200, &json!(["kubernetes"])),
        "the namespace is not being deleted"
    );
    assert_eq!(cluster.get(&format!("{namespace}/finalize")).await.0, 405);
    assert_eq!(cluster.delete(namespace).await.0, 200);
    let held = format!("{namespace}/configmaps/held");
    cluster.until(&held, |map| map["metadata"]["deletionTimestamp"].is_string()).await;
    assert_eq!(cluster.get(namespace).await.1["status"]["phase"], "Terminating");
    let (code, gone) = finalize().await;
    assert_eq!((code, &gone["spec"]["finalizers"]), (200, &Value::Null), "{gone}");
    cluster.until_gone(namespace).await;
    cluster.until_gone(&held).await;
}

#[tokio::test]
async fn projected_objects_are_corrected_and_cannot_be_created() {
    let cluster = Cluster::new().await;
    let path = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1";
    let before = cluster.until(path, |o| o["metadata"]["uid"].is_string()).await;
    let (code, answer) = cluster.patch("merge", path, &json!({"spec": {"holderIdentity": "mine"}})).await;
    assert_eq!(code, 200, "{answer}");
    cluster.until(path, |o| o["spec"]["holderIdentity"] == before["spec"]["holderIdentity"]).await;
    let manifest = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "n9"}});
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    assert_eq!(cluster.send(Method::POST, leases, "application/json", &manifest).await.0, 405);
    assert_eq!(cluster.get(&format!("{leases}/n9")).await.0, 404);
}

#[tokio::test]
async fn status_write_also_applies_labels_and_annotations() {
    let cluster = Cluster::new().await;
    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let approved = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "x", "message": "y"}]});
    let seen = json!({"type": "Seen", "status": "True", "reason": "x", "lastTransitionTime": "2025-01-01T00:00:00Z"});
    for (all, kind, part, status) in [
        (requests, "CertificateSigningRequest", "approval", approved),
        (budgets, "PodDisruptionBudget", "status", json!({"conditions": [seen]})),
    ] {
        let kind = SERVED.iter().find(|served| served.kind == kind).unwrap();
        cluster.create(all, &sample(kind).manifest).await;
        let one = format!("{all}/{}", name(kind));
        settled(&cluster, &one).await;
        let mut watch = Watch::of(&cluster, all).await;
        let patch = json!({"metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}}, "status": status});
        let (code, answer) = cluster.patch("merge", &format!("{one}/{part}"), &patch).await;
        assert_eq!(code, 200, "{answer}");
        let first = watch.next().await["object"].take();
        for object in [&answer, &first, &cluster.get(&one).await.1] {
            let found = (&object["metadata"]["labels"]["a"], &object["metadata"]["annotations"]["c"]);
            assert_eq!(found, (&json!("b"), &json!("d")), "{object}");
            let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
            let wanted = &patch["status"]["conditions"][0]["type"];
            assert_eq!(conditions.filter(|c| c["type"] == *wanted).count(), 1, "{object}");
        }
    }
}
