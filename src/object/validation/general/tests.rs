//! Table-driven tests of the kinds that [`super`] dispatches. Objects are written as YAML.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use skein_base::time::Wall;

use crate::kinds::*;
use crate::validation::{self, Cause};
use crate::{Kind, defaults};

/// A signing request, and a self-signed CA certificate for the same key that is valid for a day.
const REQUEST: &str = "\
-----BEGIN CERTIFICATE REQUEST-----
MIGLMD8CAQAwDDEKMAgGA1UEAwwBYTAqMAUGAytlcAMhAGYCO7dwl9pSeO+HEOuF
7W1Zco3rufctR03+bttOIul9oAAwBQYDK2VwA0EAsE1Bh2g8GDBpxAiudjh5FpoE
BsGWtypy3pFYyePPYFykd2gXlLfBKh2jJr816QdUN6JoKzsIFcE86EUXzOTCCw==
-----END CERTIFICATE REQUEST-----
";
const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBCzCBvqADAgECAhRLFFUl67YRdezz9SpK4WWxnRWzsDAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAeFw0yNjEyMjYxNjU2MDNaFw0yNjEyMjcxNjU2MDNaMAwxCjAIBgNV
BAMMAWEwKjAFBgMrZXADIQBmAju3cJfaUnjvhxDrhe1tWXKN67n3LUdN/m7bTiLp
faMyMDAwDwYDVR0TAQH/BAUwAwEB/zAdBgNVHQ4EFgQUN/Y2mHAOALcZcayrKfsJ
q1fylgAwBQYDK2VwA0EAnY6Nr3WlNqPWx2+7KlMi84Lrwp67rQW30YsjE8Y6l0AS
EYBK85P3j4fnNfCZwdZXPY4SCwJFDs72Z8+lyKONCw==
-----END CERTIFICATE-----
";

const VOLUME: &str = "capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce]";
const CLAIM: &str = "resources: {requests: {storage: 1Gi}}, accessModes: [ReadWriteOnce]";
const SCALER: &str = "maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}";
const SLICE: &str = "driver: a.io, pool: {name: p, resourceSliceCount: 1}, allNodes: true";
const EVENT_HEAD: &str =
    "eventTime: '2026-01-01T00:00:00.000000Z', reportingComponent: a.io/c, reportingInstance: i, action: a, reason: r";

/// Parses the members of an object, and gives it a name and a client's defaults.
fn object(kind: &'static Kind, members: &str) -> Value {
    let members =
        [("$VOLUME", VOLUME), ("$CLAIM", CLAIM), ("$SCALER", SCALER), ("$SLICE", SLICE), ("$EVENT", EVENT_HEAD)]
            .iter()
            .fold(members.to_owned(), |text, (name, value)| text.replace(name, value));
    let mut object: Value = serde_yaml_ng::from_str(&format!("{{{members}}}")).unwrap();
    if object["metadata"]["name"].is_null() {
        object["metadata"]["name"] = "x".into();
    }
    if kind.namespaced {
        object["metadata"]["namespace"] = "shop".into();
    }
    defaults::apply(kind.stored(), &mut object);
    defaults::on_client_write(kind.stored(), &mut object);
    object
}

/// Returns each cause as its field and the first word of its message.
fn summary(causes: &[Cause]) -> String {
    let short = |cause: &Cause| format!("{} {}", cause.field, cause.message.split([' ', ':']).next().unwrap());
    causes.iter().map(short).collect::<Vec<_>>().join(", ")
}

#[test]
fn names_and_events_that_upstream_accepts_are_valid() {
    let table: &[(&Kind, &str)] = &[
        (&EVENT, "metadata: {name: 'system:a.1'}, involvedObject: {namespace: shop}"),
        (&EVENT_V1, "$EVENT, type: Normal, involvedObject: {namespace: other}"),
        (&POD_DISRUPTION_BUDGET, "metadata: {name: Any Name, finalizers: [plain]}"),
        (&SERVICE, "metadata: {name: 1st}, spec: {ports: [{port: 80}], ipFamilyPolicy: PreferDualStack}"),
        (&SERVICE, "spec: {clusterIP: None, ipFamilies: [IPv6]}"),
        (
            &RESOURCE_CLAIM,
            "spec: {devices: {requests: [{name: a, exactly: {deviceClassName: c}}], constraints: [{requests: [a], matchAttribute: a.io/b}]}}",
        ),
        (&RESOURCE_SLICE, "spec: {$SLICE, devices: [{name: d, attributes: {v: {version: 1.2.3-rc.1+x}}}]}"),
    ];
    for (kind, members) in table {
        assert_eq!(summary(&validation::on_create(kind, &object(kind, members))), "", "{kind} {members}");
    }
}

#[test]
fn new_rules_refuse_clients_but_not_stored_objects() {
    let table: &[(&Kind, &str, &str)] = &[
        (&SERVICE, "spec: {ports: [{port: 80}], ipFamilies: [IPv6]}", "spec.ipFamilies[0] Invalid"),
        (&SERVICE, "spec: {ports: [{port: 80}], ipFamilyPolicy: RequireDualStack}", "spec.ipFamilyPolicy Invalid"),
        (
            &ENDPOINTS,
            "subsets: [{ports: [{port: 1}, {port: 2, name: a}]}]",
            "subsets[0] Required, subsets[0].ports[0].name Required",
        ),
        (
            &ENDPOINT_SLICE,
            "addressType: IPv4, endpoints: [{addresses: [224.0.0.1]}]",
            "endpoints[0].addresses[0] Invalid",
        ),
        (&EVENT_V1, "$EVENT, type: Odd, count: 1, involvedObject: {namespace: shop}", "type Invalid, count Invalid"),
        (&NODE, "spec: {podCIDRs: [10.0.0.0/24, 10.0.1.0/24]}", "spec.podCIDRs Invalid"),
        (&NAMESPACE, "spec: {finalizers: [plain]}", "spec.finalizers Invalid"),
        (&PERSISTENT_VOLUME, "spec: {$VOLUME, local: {path: /a}}", "spec.nodeAffinity Required"),
        (&PERSISTENT_VOLUME, "spec: {$VOLUME, csi: {driver: a.io}}", "spec.csi.volumeHandle Required"),
        (&PERSISTENT_VOLUME, "spec: {$VOLUME, nfs: {path: /a}}", "spec.nfs.server Required"),
        (&PERSISTENT_VOLUME_CLAIM, "spec: {$CLAIM, storageClassName: A}", "spec.storageClassName Invalid"),
        (
            &STORAGE_CLASS,
            "provisioner: a.io/b, allowedTopologies: [{matchLabelExpressions: [{key: a}]}]",
            "allowedTopologies[0].matchLabelExpressions[0].values Required",
        ),
        (&CSI_DRIVER, "spec: {fsGroupPolicy: ''}", "spec.fsGroupPolicy Unsupported"),
        (&CSI_NODE, "spec: {drivers: [{name: a.io}]}", "spec.drivers[0].nodeID Required"),
        (&CSI_STORAGE_CAPACITY, "storageClassName: a, capacity: '-1'", "capacity Invalid"),
        (&VOLUME_ATTACHMENT, "spec: {attacher: a.io, nodeName: n}", "spec.source Required"),
        (
            &VOLUME_ATTACHMENT,
            "spec: {attacher: a/b, nodeName: n, source: {persistentVolumeName: A}}",
            "spec.attacher Invalid, spec.source.persistentVolumeName Invalid",
        ),
        (&VOLUME_ATTRIBUTES_CLASS, "driverName: a.io", "parameters Required"),
        (
            &HORIZONTAL_POD_AUTOSCALER,
            "spec: {$SCALER, metrics: [{type: Pods, pods: {target: {type: Bogus, averageValue: '1'}}}]}",
            "spec.metrics[0].pods.metric.name Required, spec.metrics[0].pods.target.type Invalid",
        ),
        (
            &HORIZONTAL_POD_AUTOSCALER,
            "spec: {$SCALER, behavior: {scaleUp: {selectPolicy: ''}}}",
            "spec.behavior.scaleUp.selectPolicy Unsupported",
        ),
        (&CLUSTER_ROLE, "aggregationRule: {}", "aggregationRule.clusterRoleSelectors Required"),
        (&RUNTIME_CLASS, "handler: A", "handler Invalid"),
        (&INGRESS_CLASS, "spec: {controller: nginx}", "spec.controller Invalid"),
        (&IP_ADDRESS, "metadata: {name: '2001:db8:0::1'}, spec: {}", "metadata.name Invalid, spec.parentRef Required"),
        (&SERVICE_CIDR, "spec: {cidrs: [10.0.0.1/24]}", "spec.cidrs[0] Invalid"),
        (&DEVICE_CLASS, "spec: {selectors: [{cel: {expression: '1 +'}}]}", "spec.selectors[0].cel.expression Invalid"),
        (&DEVICE_TAINT_RULE, "spec: {taint: {key: a}}", "spec.taint.effect Required"),
        (
            &RESOURCE_CLAIM,
            "spec: {devices: {requests: [{name: a}], constraints: [{requests: [b], matchAttribute: a.io/b}]}}",
            "spec.devices.requests[0] Required, spec.devices.constraints[0].requests[0] Invalid",
        ),
        (
            &RESOURCE_SLICE,
            "spec: {$SLICE, nodeName: n, devices: [{name: d, attributes: {v: {version: 1.02.3}}}]}",
            "spec Invalid, spec.devices[0].attributes[v].version Invalid",
        ),
        (
            &RESOURCE_SLICE,
            "spec: {$SLICE, devices: [{name: d, allowMultipleAllocations: true, capacity: {c: {value: '9', requestPolicy: {default: '2', validRange: {min: '1', step: '2'}}}}}]}",
            "spec.devices[0].capacity[c].requestPolicy.validRange.step Invalid",
        ),
        (&STORAGE_VERSION_MIGRATION, "spec: {resource: {group: apps}}", "spec.resource.resource Required"),
    ];
    for (kind, members, expected) in table {
        let object = object(kind, members);
        assert_eq!(summary(&validation::on_create(kind, &object)), *expected, "{kind} {members}");
        assert_eq!(summary(&validation::on_stored(kind.stored(), &object)), "", "{kind} {members}");
    }
}

#[test]
fn merge_repair_keeps_a_lone_dash_as_generate_name() {
    let map = object(&CONFIG_MAP, "metadata: {generateName: '-'}");
    assert_eq!(validation::on_stored(&CONFIG_MAP, &map), []);
    assert_eq!(summary(&validation::on_create(&CONFIG_MAP, &map)), "metadata.generateName Invalid");
}

#[test]
fn generate_name_is_rechecked_on_update_for_some_kinds() {
    for (kind, is_rechecked) in [(&INGRESS, true), (&FLOW_SCHEMA, true), (&POD_TEMPLATE, false), (&LEASE, false)] {
        let causes = validation::on_update(kind, &object(kind, "metadata: {generateName: A}"), &object(kind, ""));
        assert_eq!(summary(&causes).contains("metadata.generateName Invalid"), is_rechecked, "{kind}");
    }
    let dotted = object(&STATEFUL_SET, "metadata: {generateName: a.b}");
    assert!(summary(&validation::on_create(&STATEFUL_SET, &dotted)).contains("metadata.generateName Invalid"));
    assert!(!summary(&validation::on_stored(&STATEFUL_SET, &dotted)).contains("metadata.generateName"));
}

#[test]
fn defaults_that_a_stored_volume_lacks_are_no_change() {
    let new = object(&PERSISTENT_VOLUME, "spec: {$VOLUME, rbd: {monitors: [a], image: a}}");
    let mut stored = new.clone();
    stored["spec"]["rbd"] = json!({"monitors": ["a"], "image": "a", "readOnly": false});
    assert_eq!(validation::on_update(&PERSISTENT_VOLUME, &new, &stored), []);
}

#[test]
fn only_an_unnamed_limit_range_gets_a_uuid() {
    let named = |kind: &Kind, mut object: Value, random: &str| {
        defaults::name_unnamed(kind, &mut object, random);
        object["metadata"]["name"].as_str().unwrap_or_default().to_owned()
    };
    let [one, other] = ["bcdfg", "bcdfh"].map(|random| named(&LIMIT_RANGE, json!({"metadata": {}}), random));
    assert_eq!(one.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
    assert_ne!(one, other);
    assert_eq!(named(&LIMIT_RANGE, json!({"metadata": {"name": "a"}}), "bcdfg"), "a");
    assert_eq!(named(&RESOURCE_QUOTA, json!({"metadata": {}}), "bcdfg"), "");
}

#[test]
fn empty_statuses_match_upstream() {
    let node = defaults::empty_status(&NODE).unwrap();
    assert_eq!(node["daemonEndpoints"], json!({"kubeletEndpoint": {"Port": 0}}));
    assert_eq!(node["nodeInfo"]["kubeletVersion"], "");
    assert_eq!(defaults::empty_status(&API_SERVICE), Some(json!({})));
}

#[test]
fn statuses_are_checked() {
    let warning = |path: &str| format!("typeChecking: {{expressionWarnings: [{{warning: a, fieldRef: '{path}'}}]}}");
    let at = |kind: &str| format!("status.typeChecking.expressionWarnings[0].fieldRef {kind}");
    let table: &[(&Kind, &str, &str)] = &[
        (&VALIDATING_ADMISSION_POLICY, &warning("spec.validations[0].expression"), ""),
        (&VALIDATING_ADMISSION_POLICY, &warning("../a"), &at("Invalid")),
        (&VALIDATING_ADMISSION_POLICY, &warning(" "), &at("Required")),
        (&POD_DISRUPTION_BUDGET, "expectedPods: -1", "status.expectedPods Invalid"),
        (&RESOURCE_QUOTA, "used: {pods: 9Ei}", ""),
        (&NODE, "nodeInfo: {swap: {capacity: 0}}", ""),
        (&PERSISTENT_VOLUME_CLAIM, "allocatedResources: {'a b': '1'}", "status.allocatedResources Invalid"),
        (&PERSISTENT_VOLUME_CLAIM, "allocatedResources: {cpu: '1'}", "status.allocatedResources Unsupported"),
    ];
    for (kind, status, expected) in table {
        let (new, old) = (object(kind, &format!("status: {{{status}}}")), object(kind, ""));
        assert_eq!(summary(&validation::on_status(kind, &new, &old)), *expected, "{kind} {status}");
    }
}

#[test]
fn refused_updates_have_upstreams_causes() {
    let ceph = |more: &str| format!("spec: {{$VOLUME, cephfs: {{monitors: [a], {more}}}}}");
    let attachment = |more: &str| {
        let inline = format!("accessModes: [ReadWriteOnce], csi: {{driver: a.io, volumeHandle: a}}, {more}");
        format!("spec: {{attacher: a.io, nodeName: n, source: {{inlineVolumeSpec: {{{inline}}}}}}}")
    };
    let service = |ip: &str| format!("spec: {{ports: [{{port: 80}}], clusterIP: {ip}, clusterIPs: [{ip}]}}");
    let event = |more: &str| format!("$EVENT, involvedObject: {{namespace: shop}}, {more}");
    let sourced = |group: &str| format!("spec: {{$CLAIM, dataSourceRef: {{apiGroup: {group}, kind: A, name: a}}}}");
    let claim =
        |more: &str| format!("spec: {{devices: {{requests: [{{name: a, exactly: {{deviceClassName: c, {more}}}}}]}}}}");
    let table: &[(&Kind, &str, &str, &str)] = &[
        (&PERSISTENT_VOLUME, &ceph(""), &ceph("secretRef: {}"), "spec.persistentvolumesource Forbidden"),
        (&PERSISTENT_VOLUME, &ceph(""), &ceph("readOnly: false, path: ''"), ""),
        (
            &VOLUME_ATTACHMENT,
            &attachment(""),
            &attachment("flexVolume: {}"),
            "spec Invalid, spec.source.inlineVolumeSpec.flexVolume.driver Required, spec.source.inlineVolumeSpec.csi Forbidden",
        ),
        (&RESOURCE_CLAIM, &claim(""), &claim("adminAccess: false"), "spec Invalid"),
        (&RESOURCE_CLAIM, &claim(""), &claim("capacity: {}"), "spec Invalid"),
        (&PERSISTENT_VOLUME_CLAIM, &sourced("a.io"), &sourced("A"), "spec Forbidden"),
        (&NAMESPACE, "", "metadata: {generateName: '*'}", "metadata.generateName Invalid"),
        (&PRIORITY_CLASS, "value: 1", "value: 1, preemptionPolicy: Bogus", "preemptionPolicy Invalid"),
        (&SERVICE_CIDR, "spec: {cidrs: [10.0.0.0/24]}", "spec: {}", "spec.cidrs Invalid"),
        (&SERVICE, &service("10.96.0.9"), &service("other"), "spec.clusterIPs[0] Invalid"),
        (&SERVICE, &service("10.96.0.9"), &service("10.96.0.8"), "spec.clusterIPs[0] Invalid"),
        (&EVENT, &event(""), &event("metadata: {finalizers: [plain]}"), ""),
        (&EVENT_V1, &event(""), &event("metadata: {finalizers: [plain]}"), "metadata.finalizers[0] Invalid"),
    ];
    for (kind, old, new, expected) in table {
        let causes = validation::on_update(kind, &object(kind, new), &object(kind, old));
        assert_eq!(summary(&causes), *expected, "{kind} {new}");
    }
}

#[test]
fn updates_keep_immutable_fields() {
    let affinity = |key: &str| {
        format!(
            "spec: {{$VOLUME, local: {{path: /a}}, nodeAffinity: {{required: {{nodeSelectorTerms: [{{matchExpressions: [{{key: {key}, operator: Exists}}]}}]}}}}}}"
        )
    };
    let event = |note: &str| format!("$EVENT, involvedObject: {{namespace: shop}}, message: {note}");
    let table: &[(&Kind, &str, &str, &str)] = &[
        (&PERSISTENT_VOLUME, &affinity("a"), &affinity("b"), "nodeAffinity Invalid"),
        (&PERSISTENT_VOLUME, &affinity("beta.kubernetes.io/os"), &affinity("kubernetes.io/os"), ""),
        (&EVENT, &event("a"), &event("b"), ""),
        (&EVENT_V1, &event("a"), &event("b"), "message Invalid"),
        (&SERVICE_CIDR, "spec: {cidrs: [10.0.0.0/24]}", "spec: {cidrs: [10.0.0.0/24, 'fd00::/64']}", ""),
        (&SERVICE_CIDR, "spec: {cidrs: [10.0.0.0/24]}", "spec: {cidrs: [10.0.1.0/24]}", "spec.cidrs[0] Invalid"),
        (&CSI_DRIVER, "spec: {}", "spec: {attachRequired: false}", "spec.attachedRequired Invalid"),
    ];
    for (kind, old, new, expected) in table {
        assert_eq!(
            summary(&validation::on_update(kind, &object(kind, new), &object(kind, old))),
            *expected,
            "{kind} {new}"
        );
    }
}

#[test]
fn data_source_is_mirrored_without_breaking_stored_claims() {
    let new = object(&PERSISTENT_VOLUME_CLAIM, "spec: {$CLAIM, dataSource: {kind: PersistentVolumeClaim, name: a}}");
    assert_eq!(new["spec"]["dataSourceRef"], json!({"kind": "PersistentVolumeClaim", "name": "a"}));
    let mut stored = new.clone();
    stored["spec"].as_object_mut().unwrap().remove("dataSourceRef");
    assert_eq!(validation::on_update(&PERSISTENT_VOLUME_CLAIM, &new, &stored), []);
    let unknown = object(&PERSISTENT_VOLUME_CLAIM, "spec: {$CLAIM, dataSource: {apiGroup: a.io, kind: A, name: a}}");
    assert_eq!(unknown["spec"].get("dataSource"), None);
}

#[test]
fn client_defaults_match_upstream() {
    let table: &[(&Kind, &str, &str, Value)] = &[
        (&NAMESPACE, "spec: {finalizers: [a.io/b]}", "/spec/finalizers", json!(["a.io/b", "kubernetes"])),
        (&PERSISTENT_VOLUME_CLAIM, "status: {capacity: {storage: 100u}}", "/status/capacity/storage", json!("1m")),
        (&NODE, "status: {config: {error: a}}", "/status", json!({})),
        (&SERVICE, "spec: {clusterIP: None}", "/spec/ipFamilies", json!(["IPv4", "IPv6"])),
        (&NODE, "spec: {podCIDR: 10.0.0.0/24}", "/spec/podCIDRs", json!(["10.0.0.0/24"])),
        (&SERVICE_ACCOUNT, "secrets: [{name: a, kind: Secret}]", "/secrets", json!([{"name": "a"}])),
        (
            &RESOURCE_CLAIM,
            "spec: {devices: {requests: [{exactly: {}}]}}",
            "/spec/devices/requests/0/exactly",
            json!({"allocationMode": "ExactCount", "count": 1}),
        ),
    ];
    for (kind, members, pointer, expected) in table {
        assert_eq!(object(kind, members).pointer(pointer), Some(expected), "{kind}");
    }
}

#[test]
fn warnings_match_upstream() {
    let table: &[(&Kind, &str, &str)] = &[
        (
            &INGRESS,
            "metadata: {annotations: {kubernetes.io/ingress.class: a}}",
            "annotation \"kubernetes.io/ingress.class\" is deprecated, please use 'spec.ingressClassName' instead",
        ),
        (
            &SECRET,
            "type: kubernetes.io/tls, data: {tls.crt: eA==, tls.key: eA==}",
            "tls: failed to find any PEM data in certificate input",
        ),
        (&SERVICE, "spec: {externalName: a}", "spec.externalName is ignored when spec.type is not \"ExternalName\""),
        (
            &NETWORK_POLICY,
            "spec: {egress: [{to: [{ipBlock: {cidr: 10.0.0.1/8}}]}]}",
            "spec.egress[0].to[0].ipBlock.cidr: CIDR value \"10.0.0.1/8\" is ambiguous in this context (should be \"10.0.0.0/8\" or \"10.0.0.1/32\"?)",
        ),
        (
            &PERSISTENT_VOLUME_CLAIM,
            "spec: {resources: {requests: {storage: 200m}}}",
            "spec.resources.requests[storage]: fractional byte value \"200m\" is invalid, must be an integer",
        ),
        (
            &RESOURCE_QUOTA,
            "spec: {hard: {cpu: '2', limits.cpu: '1'}}",
            "ResourceQuota cpu (2) should be less than limits.cpu (1)",
        ),
    ];
    for (kind, members, expected) in table {
        assert_eq!(validation::warnings(kind, &object(kind, members)), [*expected]);
    }
}

fn der(pem: &str) -> String {
    pem.lines().filter(|line| !line.starts_with('-')).collect()
}

fn signing_request(pem: &str) -> Value {
    let spec = format!("spec: {{request: {}, signerName: a.io/b, usages: [any]}}", BASE64.encode(pem));
    object(&CERTIFICATE_SIGNING_REQUEST, &spec)
}

#[test]
fn signing_request_must_be_signed_by_its_key() {
    let errors = |pem: &str| summary(&validation::on_create(&CERTIFICATE_SIGNING_REQUEST, &signing_request(pem)));
    assert_eq!(errors(REQUEST), "");
    assert_eq!(errors(&REQUEST.replace("AwwBYTAq", "AwwBYjAq")), "spec.request Invalid", "another subject");
    assert_eq!(errors(CERTIFICATE), "spec.request Invalid");
}

#[test]
fn only_approval_approves_and_conditions_get_times() {
    let (kind, old) = (&CERTIFICATE_SIGNING_REQUEST, signing_request(REQUEST));
    let mut new = old.clone();
    new["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
    assert_eq!(validation::on_approval(&new, &old), []);
    assert_eq!(summary(&validation::on_status(kind, &new, &old)), "status.conditions Forbidden");
    let mut again = new.clone();
    defaults::stamp(kind, &mut new, Some(&old), Wall::from_secs(1));
    defaults::stamp(kind, &mut again, Some(&new), Wall::from_secs(2));
    let condition = &again["status"]["conditions"][0];
    assert_eq!(
        [&condition["lastTransitionTime"], &condition["lastUpdateTime"]],
        ["1970-01-01T00:00:01Z", "1970-01-01T00:00:02Z"]
    );
}

#[test]
fn trust_bundle_holds_distinct_anchors_under_its_signers_name() {
    let errors = |name: &str, pem: &str| {
        let bundle = json!({"metadata": {"name": name}, "spec": {"signerName": "a.io/b", "trustBundle": pem}});
        summary(&validation::on_create(&CLUSTER_TRUST_BUNDLE, &bundle))
    };
    assert_eq!(errors("a.io:b:c", CERTIFICATE), "");
    assert_eq!(errors("c", CERTIFICATE), "metadata.name Invalid");
    for pem in ["", REQUEST, &CERTIFICATE.repeat(2)] {
        assert_eq!(errors("a.io:b:c", pem), "spec.trustBundle Invalid");
    }
}

#[test]
fn pod_certificate_is_issued_once_with_its_own_times() {
    let kind = &POD_CERTIFICATE_REQUEST;
    let ids = "podName: p, podUID: u, serviceAccountName: s, serviceAccountUID: u, nodeName: n, nodeUID: u";
    let old = object(kind, &format!("spec: {{{ids}, signerName: a.io/b, stubPKCS10Request: {}}}", der(REQUEST)));
    assert_eq!(validation::on_create(kind, &old), []);
    let mut new = old.clone();
    let (start, end) = ("2026-12-26T16:56:03Z", "2026-12-27T16:56:03Z");
    new["status"] = json!({
        "conditions": [{"type": "Issued", "status": "True", "reason": "Issued", "lastTransitionTime": start}],
        "certificateChain": CERTIFICATE, "notBefore": start, "notAfter": end, "beginRefreshAt": "2026-12-27T00:00:00Z",
    });
    assert_eq!(validation::on_status(kind, &new, &old), []);
    let mut late = new.clone();
    late["status"]["beginRefreshAt"] = end.into();
    assert_eq!(summary(&validation::on_status(kind, &late, &old)), "status.beginRefreshAt Invalid");
    assert_eq!(summary(&validation::on_status(kind, &late, &new)), "status Invalid");
}
