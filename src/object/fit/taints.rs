//! Taints and tolerations.

use k8s_openapi::api::core::v1::{Node, PodSpec, Taint, Toleration};

/// Returns whether `toleration` tolerates `taint`.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let non_empty = |text: &Option<String>| text.as_deref().filter(|t| !t.is_empty()).map(str::to_owned);
    if non_empty(&toleration.effect).is_some_and(|effect| effect != taint.effect)
        || non_empty(&toleration.key).is_some_and(|key| key != taint.key)
    {
        return false;
    }
    match toleration.operator.as_deref().unwrap_or_default() {
        "" | "Equal" => non_empty(&toleration.value) == non_empty(&taint.value),
        "Exists" => true,
        _ => false,
    }
}

/// Returns the first taint with one of `effects` that the pod does not tolerate. A node that is not Ready, or has a
/// pressure or network condition that affects the pod, counts as tainted even if the taint is not set.
pub fn untolerated(spec: &PodSpec, node: &Node, effects: &[&str]) -> Option<Taint> {
    let explicit = node.spec.as_ref().and_then(|s| s.taints.as_ref()).into_iter().flatten();
    let condition_taint = |name: &str, key: &str| (condition(node, name) == Some("True")).then(|| unschedulable(key));
    let is_best_effort = || !super::requests(spec).keys().any(|name| name == "cpu" || name == "memory");
    let implied = [
        readiness_taint(node),
        condition_taint("NetworkUnavailable", "node.kubernetes.io/network-unavailable")
            .filter(|_| spec.host_network != Some(true)),
        condition_taint("MemoryPressure", "node.kubernetes.io/memory-pressure").filter(|_| is_best_effort()),
        condition_taint("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ];
    let bad = |taint: &&Taint| {
        effects.contains(&taint.effect.as_str()) && !spec.tolerations.iter().flatten().any(|t| tolerates(t, taint))
    };
    explicit.chain(implied.iter().flatten()).find(bad).cloned()
}

/// Returns the taint that upstream's node lifecycle controller adds to a node that is not Ready.
fn readiness_taint(node: &Node) -> Option<Taint> {
    let key = match condition(node, "Ready") {
        Some("True") => return None,
        Some("Unknown") => "node.kubernetes.io/unreachable",
        _ => "node.kubernetes.io/not-ready",
    };
    Some(unschedulable(key))
}

fn condition<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    let mut conditions = node.status.iter().flat_map(|s| s.conditions.iter().flatten());
    conditions.find(|c| c.type_ == name).map(|c| c.status.as_str())
}

fn unschedulable(key: &str) -> Taint {
    Taint { key: key.into(), effect: "NoSchedule".into(), ..Taint::default() }
}
