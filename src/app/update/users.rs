//! The nodes and the other services that share an image's name, which a pull moves for all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use skein_object::kinds;
use skein_object::typed::{Node, Pod, Workload};
use skein_state::store::Entry;
use skein_update_policy::images::survey::{self, Exemption};
use skein_update_policy::images::{KINDS, Reference};

use crate::{App, Scope};

/// Returns whether two spellings are one name.
pub fn is_same(one: &str, other: &str) -> bool {
    Reference::parse(one).canonical() == Reference::parse(other).canonical()
}

/// Lists the nodes on which the app runs `image` or could start it from the node's own copy, and apart from them those
/// of the latter that are down. A failover must not bring the old version to the new one's data.
pub fn nodes(scope: &Scope<'_>, app: &App, image: &str) -> (Vec<String>, Vec<String>) {
    let mut able = BTreeSet::new();
    for pod in app.pods(scope).into_iter().filter(|it| !it.terminating) {
        if Pod::of(&pod.value()).spec().all_containers().any(|it| is_same(it.image(), image)) {
            able.extend(pod.node.clone());
        }
    }
    let mut away = Vec::new();
    for entry in scope.list(&kinds::NODE, None) {
        let object = entry.value();
        let node = Node::of(&object);
        let mut names = node.status().images().flat_map(|it| it.names());
        if !able.contains(&entry.key.name) && !names.any(|it| is_same(it, image)) {
            continue;
        }
        if node.is_ready() && node.spec().taints().all(|taint| taint.effect() != "NoExecute") {
            able.insert(entry.key.name.clone());
        } else {
            able.remove(&entry.key.name);
            away.push(entry.key.name.clone());
        }
    }
    (Vec::from_iter(able), away)
}

/// Names a service with `update: false` that runs `image`.
pub fn opted_out(scope: &Scope<'_>, image: &str) -> Option<String> {
    candidates(scope, image).into_iter().find_map(|entry| {
        let mut subjects = survey::subjects(&entry.value()).into_iter();
        let found = subjects.find(|it| it.exemption == Some(Exemption::OptedOut) && is_same(&it.declared, image))?;
        Some(format!("{} of {}", found.service, entry.key.namespace))
    })
}

/// Lists the other namespaces in which a workload names `image`.
pub fn other_apps(scope: &Scope<'_>, app: &App, image: &str) -> Vec<String> {
    let mut found = candidates(scope, image);
    found.retain(|entry| {
        entry.key.namespace != app.namespace
            && Workload::of(&entry.value()).pod_spec().containers().any(|it| is_same(it.image(), image))
    });
    Vec::from_iter(BTreeSet::from_iter(found.into_iter().map(|it| it.key.namespace.clone())))
}

/// Lists the workloads that may name `image` in some spelling, without parsing any.
fn candidates<'a>(scope: &Scope<'a>, image: &str) -> Vec<&'a Arc<Entry>> {
    let last_part = Reference::parse(image).repository.rsplit('/').next().unwrap_or_default();
    KINDS.into_iter().flat_map(|kind| scope.list(kind, None)).filter(|it| it.mentions(last_part)).collect()
}
