//! The things that keep a volume's pods off a node, so that the volume must not fail over to it by itself.
//!
//! Templates count as well as pods, since a workload has no pod for a moment while that of a lost node is replaced.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PodSpec;
use serde::Deserialize as _;

use skein_object::claims::IMAGE_VOLUME;
use skein_object::container_options::{self, image_volumes};
use skein_object::typed::{self, Pod, Workload};
use skein_object::{Key, Selector, fit, kinds};

use crate::store::{Entry, Snapshot};

use super::disk::StorageNode;
use super::{Claim, VolumeBinding, VolumeKind};

/// A reason why a volume's pods could not follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pin {
    /// This workload or pod does not select the node.
    Placement(Key),
    /// They also need this claim, whose volume would stay behind.
    Claim(Key),
}

/// A workload or a long-running pod that uses a claim.
struct User<'a> {
    entry: &'a Arc<Entry>,
    is_excluded: bool,
    is_stopped: bool,
    claims: Vec<String>,
}

/// Returns the reason why the claim's pods could not run on `host`. Volumes that share pods fail over all or none.
pub fn on(view: &Snapshot, claim: &Claim, host: &StorageNode) -> Option<Pin> {
    let Key { namespace, name, .. } = &claim.entry.key;
    let (mut seen, mut pending) = (BTreeSet::from([name.clone()]), vec![name.clone()]);
    while let Some(name) = pending.pop() {
        for user in users(view, namespace, &name, host) {
            if user.is_excluded {
                return Some(Pin::Placement(user.entry.key.clone()));
            }
            for other in user.claims.into_iter().filter(|other| seen.insert(other.clone())) {
                let entry = view.get(&Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, namespace, &other));
                // The next pod gets its own ephemeral claim.
                let Some(entry) = entry.filter(|it| it.controller != Some(user.entry.uid)) else { continue };
                match VolumeBinding::of_claim(view, entry.uid).filter(|it| it.kind == VolumeKind::Local) {
                    Some(binding) if binding.sync.in_sync.as_deref() == Some(host.name()) => pending.push(other),
                    Some(binding) if binding.primary != host.name() => return Some(Pin::Claim(entry.key.clone())),
                    _ => {}
                }
            }
        }
    }
    None
}

/// Lists the users of a claim. A workload without replicas counts only if nothing else needs the claim.
fn users<'a>(view: &'a Snapshot, namespace: &'a str, claim: &'a str, host: &StorageNode) -> Vec<User<'a>> {
    let (mut all, pods) = (workloads(view, namespace, claim, host), pods(view, namespace, claim, host));
    if pods.is_empty() {
        all.iter_mut().for_each(|user| user.claims.extend(image_claims(view, user.entry)));
    }
    all.extend(pods);
    let is_needed = all.iter().any(|user| !user.is_stopped);
    all.retain(|user| !(is_needed && user.is_stopped));
    all
}

/// Lists the claims that a workload's pods may get for the `VOLUME`s of their images, which no template names.
fn image_claims(view: &Snapshot, workload: &Entry) -> Vec<String> {
    let object = workload.value();
    let options = Workload::of(&object).spec().template().metadata().annotation(container_options::ANNOTATION);
    let mut names = Vec::new();
    for (_, options) in options.and_then(|text| container_options::parse(text).ok()).unwrap_or_default() {
        let Some(label) = options.get(image_volumes::OPTION)["claim"].as_str() else { continue };
        let selector = Selector::of_labels([(IMAGE_VOLUME, label)]);
        let claims = view.selected(&kinds::PERSISTENT_VOLUME_CLAIM, Some(&workload.key.namespace), &selector);
        names.extend(claims.into_iter().map(|claim| claim.key.name.clone()));
    }
    names
}

fn workloads<'a>(view: &'a Snapshot, namespace: &'a str, claim: &str, host: &StorageNode) -> Vec<User<'a>> {
    let user = |entry: &'a Arc<Entry>| {
        let object = entry.value();
        let (workload, spec) = (Workload::of(&object), Workload::of(&object).pod_spec());
        let prefix = |template: typed::Claim<'_>| format!("{}-{}-", template.metadata().name(), entry.key.name);
        let prefixes = Vec::from_iter(workload.spec().volume_claim_templates().map(prefix));
        let ordinal = prefixes.iter().find_map(|prefix| claim.strip_prefix(prefix)?.parse::<u32>().ok());
        let numbered = ordinal.iter().flat_map(|n| prefixes.iter().map(move |prefix| format!("{prefix}{n}")));
        let claims = Vec::from_iter(spec.claims().map(|it| it.claim_name().to_owned()).chain(numbered));
        let is_excluded = excludes(spec, host) || spec.node_name().is_some_and(|node| node != host.name());
        let is_stopped = workload.spec().replicas() == Some(0);
        claims.iter().any(|it| it == claim).then_some(User { entry, is_excluded, is_stopped, claims })
    };
    let all = view.list(&kinds::DEPLOYMENT, Some(namespace)).chain(view.list(&kinds::STATEFUL_SET, Some(namespace)));
    all.filter(|it| !it.terminating && (claim.contains(&it.key.name) || it.mentions(claim))).filter_map(user).collect()
}

fn pods<'a>(view: &'a Snapshot, namespace: &'a str, claim: &'a str, host: &StorageNode) -> Vec<User<'a>> {
    let user = |entry: &'a Arc<Entry>| {
        let object = entry.value();
        let spec = Pod::of(&object).spec();
        // A StatefulSet keeps the pod of a lost node, whatever its template says by now.
        let owner = entry.controller.and_then(|uid| view.by_uid(uid));
        let is_replaced = owner.is_some_and(|owner| *owner.key.kind == kinds::STATEFUL_SET);
        // A Job's pod must not keep the app down.
        (spec.restart_policy() == "Always" && !is_replaced).then(|| User {
            entry,
            is_excluded: excludes(spec, host),
            is_stopped: false,
            claims: entry.ties.to_vec(),
        })
    };
    view.tied(&kinds::POD, Some(namespace), claim)
        .filter(|it| !it.terminating && !it.is_finished())
        .filter_map(user)
        .collect()
}

fn excludes(spec: typed::PodSpec<'_>, host: &StorageNode) -> bool {
    PodSpec::deserialize(spec.json()).is_ok_and(|it| !fit::matches_node(&it, &host.node))
}
