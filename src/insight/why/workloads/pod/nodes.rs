//! The nodes' side of scheduling: which node comes nearest to taking a pod, and what tied a pod to its node.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_object::kinds::{DAEMON_SET, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skein_object::{Key, Quantity, fit};
use skein_state::store::Entry;

use super::subject::Pod;
use crate::scope::Scope;
use crate::text::{self, items, string};
use crate::why::workloads::cause::some_of;
use crate::why::workloads::scan;

/// The taint of a node that votes but runs no pods.
pub const WITNESS: &str = "skein.dev/witness";
/// The taint that mirrors a cordon.
const CORDON: &str = "node.kubernetes.io/unschedulable";

/// Returns whether a pod spec's selector and node affinity allow a node that the user may see.
pub fn selects_any(scope: &Scope<'_>, spec: &Value) -> bool {
    scope.list(&NODE, None).into_iter().any(|node| is_selected(spec, node))
}

/// Lists the nodes that the user may see and the pod's selector and node affinity allow.
pub fn candidates<'a>(pod: &Pod<'a>) -> Vec<(&'a Entry, Value)> {
    let nodes = pod.scope.list(&NODE, None).into_iter().filter(|node| is_selected(pod.spec(), node));
    nodes.map(|node| (&**node, node.value())).collect()
}

/// Lists the taints of a node that keep the pod away, apart from that of a cordon.
pub fn untolerated(pod: &Pod<'_>, node: &Value) -> Vec<Value> {
    let tolerates = |toleration: &Value, taint: &Value| {
        let matches = |field: &str| string(&toleration[field]).is_empty() || toleration[field] == taint[field];
        let has_value = toleration["operator"] == "Exists" || string(&toleration["value"]) == string(&taint["value"]);
        matches("key") && matches("effect") && has_value
    };
    let is_tolerated = |taint: &Value| items(&pod.spec()["tolerations"]).iter().any(|it| tolerates(it, taint));
    let taints = items(&node["spec"]["taints"]).iter().cloned().chain(implied_taints(pod, node));
    taints
        .filter(|taint| taint["effect"] != "PreferNoSchedule" && taint["key"] != CORDON && !is_tolerated(taint))
        .collect()
}

/// Lists the taints that the scheduler derives from a node's conditions. They are not in its spec.
fn implied_taints(pod: &Pod<'_>, node: &Value) -> Vec<Value> {
    let status = |name: &str| text::condition(node, name).map_or("", |condition| string(&condition["status"]));
    let taints = [
        ("unreachable", status("Ready") == "Unknown"),
        ("not-ready", !["True", "Unknown"].contains(&status("Ready"))),
        ("network-unavailable", status("NetworkUnavailable") == "True"),
        ("memory-pressure", status("MemoryPressure") == "True" && pod.object["status"]["qosClass"] == "BestEffort"),
        ("disk-pressure", status("DiskPressure") == "True"),
    ];
    let names = taints.into_iter().filter(|(_, applies)| *applies).map(|(name, _)| name);
    names.map(|name| json!({"key": format!("node.kubernetes.io/{name}"), "effect": "NoSchedule"})).collect()
}

/// Returns the amount of a resource that a pod requests. Every pod takes one of `pods`.
pub fn request(spec: &Value, resource: &str) -> Quantity {
    if resource == "pods" {
        return Quantity::units(1);
    }
    let of_containers = || fit::container_totals(spec, "requests").get(resource).copied().unwrap_or_default();
    let mut amount = Quantity::of(&spec["resources"]["requests"][resource]).unwrap_or_else(|_| of_containers());
    amount += Quantity::of(&spec["overhead"][resource]).unwrap_or_default();
    amount
}

/// Describes the eligible node with the most of `resource` left, as far as the user may know.
pub fn nearest(pod: &Pod<'_>, resource: &str) -> Option<String> {
    let sees_all_pods = pod.scope.may_list(&POD, None);
    let mut requests = BTreeMap::new();
    let open = candidates(pod).into_iter().filter(|(_, node)| !is_cordoned(node) && untolerated(pod, node).is_empty());
    let room = open.map(|(entry, node)| {
        let all = Quantity::of(&node["status"]["allocatable"][resource]).unwrap_or_default();
        let mut free = all;
        if sees_all_pods {
            free -= requested(pod.scope, &entry.key.name, resource, &mut requests);
        }
        (free.max(Quantity::ZERO), all, &entry.key.name)
    });
    let (free, all, name) = room.max()?;
    let (free, all) = (amount(free, resource), amount(all, resource));
    Some(if sees_all_pods {
        format!("Node {name} comes nearest: {free} of its {all} {resource} are not yet requested by other pods.")
    } else {
        format!("Node {name} is the largest, with {all} {resource} for all its pods.")
    })
}

/// Returns whether a node is cordoned.
pub fn is_cordoned(node: &Value) -> bool {
    node["spec"]["unschedulable"] == true
}

/// Formats an amount, rounding bytes down to whole mebibytes.
fn amount(amount: Quantity, resource: &str) -> String {
    match resource {
        "memory" | "ephemeral-storage" => Quantity::binary(amount.value() >> 20 << 20).to_string(),
        _ => amount.to_string(),
    }
}

/// Sums the requests on a node. `known` holds the request of each pod template that was already parsed.
fn requested<'a>(
    scope: &Scope<'a>,
    node: &'a str,
    resource: &str,
    known: &mut BTreeMap<(Uid, Option<&'a String>), Quantity>,
) -> Quantity {
    let mut sum = Quantity::ZERO;
    for pod in scope.snapshot.on_node(node).filter(|pod| !matches!(pod.phase.as_deref(), Some("Succeeded" | "Failed")))
    {
        let template = (pod.controller.unwrap_or(pod.uid), pod.labels.get("controller-revision-hash"));
        sum += *known.entry(template).or_insert_with(|| request(&scan::spec(pod), resource));
    }
    sum
}

fn required_terms(spec: &Value) -> &[Value] {
    items(&spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"])
}

fn is_selected(spec: &Value, node: &Entry) -> bool {
    let label = |key: &str| node.labels.get(key).map(String::as_str);
    let matches = |term: &Value| {
        items(&term["matchExpressions"]).iter().all(|rule| holds(rule, label(string(&rule["key"]))))
            && items(&term["matchFields"]).iter().all(|rule| holds(rule, Some(&node.key.name)))
    };
    let terms = required_terms(spec);
    spec["nodeSelector"].as_object().into_iter().flatten().all(|(key, value)| label(key) == value.as_str())
        && (terms.is_empty() || terms.iter().any(matches))
}

fn holds(rule: &Value, value: Option<&str>) -> bool {
    let is_listed = items(&rule["values"]).iter().any(|listed| listed.as_str() == value);
    let number = |text: &str| text.parse::<i64>().ok();
    let numbers = value.and_then(number).zip(number(string(&rule["values"][0])));
    match string(&rule["operator"]) {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers.is_some_and(|(value, bound)| value > bound),
        _ => numbers.is_some_and(|(value, bound)| value < bound),
    }
}

/// Describes the node selector and required node affinity of a pod spec. Empty if it has neither.
pub fn selection(spec: &Value) -> String {
    let rule = |rule: &Value| {
        let values = some_of(items(&rule["values"]).iter().map(string));
        let values = if values.is_empty() { values } else { format!(" ({values})") };
        format!("{} {}{values}", string(&rule["key"]), string(&rule["operator"]))
    };
    let term = |term: &Value| {
        let rules = items(&term["matchExpressions"]).iter().chain(items(&term["matchFields"]));
        rules.map(rule).collect::<Vec<_>>().join(" and ")
    };
    let labels = spec["nodeSelector"].as_object().into_iter().flatten();
    let mut parts: Vec<_> = labels.map(|(key, value)| format!("{key}={}", string(value))).collect();
    parts.push(required_terms(spec).iter().map(term).collect::<Vec<_>>().join(" or "));
    parts.retain(|part| !part.is_empty());
    parts.join(" and ")
}

/// Lists what tied a pod to its node, strongest first. Each is a clause that follows "because".
pub fn ties(pod: &Pod<'_>) -> Vec<String> {
    let spec = pod.spec();
    if pod.object["metadata"]["annotations"].get("kubernetes.io/config.mirror").is_some() {
        return vec!["it is a static pod, defined by a file on that node".into()];
    }
    if items(&pod.object["metadata"]["ownerReferences"]).iter().any(|owner| owner["kind"] == DAEMON_SET.kind) {
        return vec!["its DaemonSet runs one pod on each node".into()];
    }
    let mut ties: Vec<_> = is_named(pod).then(|| "its spec names that node".to_owned()).into_iter().collect();
    let local = pod.entry.ties.iter().filter(|claim| is_local(pod, claim));
    ties.extend(local.map(|claim| format!("the data of its claim {claim} is there")));
    ties.extend(Some(selection(spec)).filter(|it| !it.is_empty()).map(|it| format!("it asks for a node with {it}")));
    let rules = [
        (&spec["affinity"]["podAffinity"], "its pod affinity draws it to other pods"),
        (&spec["affinity"]["podAntiAffinity"], "its pod anti-affinity keeps it away from other pods"),
        (&spec["topologySpreadConstraints"], "its topology spread constraints balance it against other pods"),
        (
            &spec["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"],
            "the scheduler weighed its preferred node affinity",
        ),
    ];
    ties.extend(rules.iter().filter(|(rule, _)| !rule.is_null()).map(|(_, tie)| (*tie).to_owned()));
    ties
}

/// Returns whether the pod's author chose its node, rather than a scheduler.
fn is_named(pod: &Pod<'_>) -> bool {
    let by_author = |fields: &Value| fields["fieldsV1"]["f:spec"].get("f:nodeName").is_some();
    let workload = pod.scope.snapshot.get(pod.workload).map(|workload| workload.value()).unwrap_or_default();
    items(&pod.object["metadata"]["managedFields"]).iter().any(by_author)
        || workload["spec"]["template"]["spec"]["nodeName"].is_string()
}

/// Returns whether the user can see that a claim's volume lies on one node.
fn is_local(pod: &Pod<'_>, claim: &str) -> bool {
    let Some(claim) = pod.scope.get(&pod.sibling(&PERSISTENT_VOLUME_CLAIM, claim)).found() else { return false };
    let volume = claim.ties.first().and_then(|name| pod.scope.get(&Key::cluster(&PERSISTENT_VOLUME, name)).found());
    volume.is_some_and(|volume| volume.value()["spec"]["nodeAffinity"].is_object())
}

/// Gives the reason for the node of a pod without ties.
pub fn free_choice(pod: &Pod<'_>) -> String {
    match pod.scope.list(&NODE, None).len() {
        0 => "the scheduler found room there".into(),
        1 => "that is the only node".into(),
        nodes => format!("the scheduler rated it best of {} when the pod was created", text::count(nodes, "node")),
    }
}
