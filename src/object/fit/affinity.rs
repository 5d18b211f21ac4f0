//! Node selectors and node affinity.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec,
};

/// Returns whether `node` matches the pod's `nodeSelector` and required node affinity.
pub fn matches_node(spec: &PodSpec, node: &Node) -> bool {
    let labels = labels_of(node);
    let selected = spec.node_selector.iter().flatten().all(|(key, value)| labels.get(key) == Some(value));
    let required = node_affinity(spec).and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    selected && required.is_none_or(|required| selects(required, node))
}

/// Returns whether `selector` matches `node`. Terms are ORed, and an empty term matches nothing.
pub fn selects(selector: &NodeSelector, node: &Node) -> bool {
    selector.node_selector_terms.iter().any(|term| !is_empty(term) && matches(term, node))
}

/// Returns the single node to which the pod's affinity pins it by name, as upstream does for DaemonSet pods.
pub fn only_node(spec: &PodSpec) -> Option<&str> {
    let required = node_affinity(spec)?.required_during_scheduling_ignored_during_execution.as_ref()?;
    let [term] = required.node_selector_terms.as_slice() else { return None };
    let mut fields = term.match_fields.iter().flatten();
    let field = fields.find(|field| field.key == "metadata.name" && field.operator == "In")?;
    match field.values.as_deref()? {
        [name] => Some(name),
        _ => None,
    }
}

/// Returns the summed weights of the preferred node affinity terms that `node` matches.
pub fn preference(spec: &PodSpec, node: &Node) -> i64 {
    let preferred = node_affinity(spec).and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    let met = preferred.into_iter().flatten().filter(|p| !is_empty(&p.preference) && matches(&p.preference, node));
    met.map(|p| i64::from(p.weight)).sum()
}

fn node_affinity(spec: &PodSpec) -> Option<&NodeAffinity> {
    spec.affinity.as_ref()?.node_affinity.as_ref()
}

/// Iterates over the terms of the required node affinity.
pub(super) fn required_terms(spec: &PodSpec) -> impl Iterator<Item = &NodeSelectorTerm> {
    let required = node_affinity(spec).and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    required.into_iter().flat_map(|required| &required.node_selector_terms)
}

pub(super) fn labels_of(node: &Node) -> &BTreeMap<String, String> {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    node.metadata.labels.as_ref().unwrap_or(&NONE)
}

fn is_empty(term: &NodeSelectorTerm) -> bool {
    let none = |list: &Option<Vec<_>>| list.as_ref().is_none_or(Vec::is_empty);
    none(&term.match_expressions) && none(&term.match_fields)
}

pub(super) fn matches(term: &NodeSelectorTerm, node: &Node) -> bool {
    let labels = labels_of(node);
    let name = node.metadata.name.as_ref();
    term.match_expressions.iter().flatten().all(|r| meets(r, labels.get(&r.key)))
        && term.match_fields.iter().flatten().all(|r| r.key == "metadata.name" && meets(r, name))
}

fn meets(requirement: &NodeSelectorRequirement, value: Option<&String>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    let compared = || Some((value?.parse::<i64>().ok()?, values.first()?.parse::<i64>().ok()?));
    match requirement.operator.as_str() {
        "In" => value.is_some_and(|v| values.contains(v)),
        "NotIn" => value.is_none_or(|v| !values.contains(v)),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => compared().is_some_and(|(label, bound)| label > bound),
        "Lt" => compared().is_some_and(|(label, bound)| label < bound),
        _ => false,
    }
}
