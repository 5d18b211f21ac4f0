//! The initial status and the generated names of new objects.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;

use crate::decode::zeros;
use crate::{Kind, Quantity, kinds, schema};

use super::frozen::fill::{Members, fill_text, object_mut};

/// Returns the initial status of a new object (upstream's `PrepareForCreate`), if its kind has one.
pub fn initial_status(kind: &'static Kind, object: &Value) -> Option<Value> {
    match kind {
        k if *k == kinds::POD => Some(json!({"phase": "Pending", "qosClass": qos_class(object)})),
        k if *k == kinds::NAMESPACE => Some(json!({"phase": "Active"})),
        k if *k == kinds::SERVICE => Some(json!({"loadBalancer": {}})),
        k if *k == kinds::REPLICA_SET => Some(json!({"replicas": 0})),
        k if *k == kinds::DEPLOYMENT => Some(json!({})),
        _ => empty_status(kind),
    }
}

/// Returns the empty status of Nodes and of the kinds introduced since feature level 5. It includes the fields that the
/// schema requires, because strict clients reject objects without them.
pub fn empty_status(kind: &Kind) -> Option<Value> {
    match (kind.group, kind.plural) {
        ("", "persistentvolumes" | "persistentvolumeclaims") => Some(json!({"phase": "Pending"})),
        ("", "replicationcontrollers") => Some(json!({"replicas": 0})),
        ("", "nodes") => Some(node_status()),
        ("apps", "daemonsets") => Some(json!({
            "currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0,
        })),
        ("apps", "statefulsets") => Some(json!({"availableReplicas": 0, "replicas": 0})),
        ("autoscaling", _) => Some(json!({"currentMetrics": null, "desiredReplicas": 0})),
        ("networking.k8s.io", "ingresses") => Some(json!({"loadBalancer": {}})),
        ("policy", _) => Some(json!({
            "currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0,
        })),
        ("storage.k8s.io", "volumeattachments") => Some(json!({"attached": false})),
        ("certificates.k8s.io", "clustertrustbundles") => None,
        ("", "resourcequotas")
        | ("apiregistration.k8s.io", _)
        | ("batch" | "certificates.k8s.io" | "flowcontrol.apiserver.k8s.io" | "storagemigration.k8s.io", _)
        | ("resource.k8s.io", "devicetaintrules" | "resourceclaims")
        | ("networking.k8s.io", "servicecidrs")
        | ("admissionregistration.k8s.io", "validatingadmissionpolicies") => Some(json!({})),
        _ => None,
    }
}

/// Returns the status of a Node that has not reported yet: the fields that Go always writes.
fn node_status() -> Value {
    let mut node = json!({});
    zeros::normalize(schema::of(&kinds::NODE), &mut node);
    node["status"].take()
}

/// Names a LimitRange that has no name, as upstream does for this kind alone. The name is a UUID that is derived from
/// `random`, unless that is empty.
pub fn name_unnamed(kind: &Kind, object: &mut Value, random: &str) {
    let meta = object.as_object_mut().and_then(|root| object_mut(root, "metadata"));
    let Some(meta) = meta.filter(|_| *kind == kinds::LIMIT_RANGE && !random.is_empty()) else { return };
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&Sha256::digest(random)[..16]);
    // The version and the variant of a random UUID (RFC 9562).
    (bytes[6], bytes[8]) = (bytes[6] & 0x0f | 0x40, bytes[8] & 0x3f | 0x80);
    fill_text(meta, "name", &Uid(bytes).to_string());
}

/// Returns a pod's QoS class: `Guaranteed` if every container's CPU and memory requests equal its limits, `BestEffort`
/// if no container sets any, and otherwise `Burstable`. Pod-level resources, if set, decide alone.
pub fn qos_class(pod: &Value) -> &'static str {
    let lists = ["containers", "initContainers"].map(|list| pod["spec"][list].as_array());
    let containers = lists.into_iter().flatten().flatten();
    let own = &pod["spec"];
    let is_pod_level =
        ["limits", "requests"].iter().any(|part| !compute_resources(&own["resources"][*part]).is_empty());
    let (mut any, mut guaranteed) = (false, true);
    for container in containers.filter(|_| !is_pod_level).chain(is_pod_level.then_some(own)) {
        let limits = compute_resources(&container["resources"]["limits"]);
        let requests = compute_resources(&container["resources"]["requests"]);
        any |= !limits.is_empty() || !requests.is_empty();
        guaranteed &= limits.len() == 2 && requests.iter().all(|(name, amount)| limits[name] == *amount);
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

fn compute_resources(list: &Value) -> BTreeMap<&'static str, Quantity> {
    let amount = |name: &'static str| Quantity::of(&list[name]).ok().filter(|q| !q.is_zero()).map(|q| (name, q));
    ["cpu", "memory"].into_iter().filter_map(amount).into_map()
}

/// Returns the `spec` of `object` for modification, for `carry_over`.
pub(super) fn spec_of(object: &mut Value) -> Option<&mut Members> {
    object.as_object_mut().and_then(|o| object_mut(o, "spec"))
}
