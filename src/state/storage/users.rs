//! The workloads and long-running pods that use a claim.
//!
//! Templates count as well as pods, since a workload has no pod for a moment while that of a lost node is replaced.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PodSpec, Taint};

use skein_object::container_options::{self, image_volumes};
use skein_object::typed::{self, Pod, Workload};
use skein_object::{fit, keys, kinds};

use crate::store::{Derived, Entry, Snapshot};

use super::disk::StorageNode;
use super::image_claims;

/// A workload or a long-running pod that uses a claim.
pub struct User {
    /// The workload or the pod.
    pub entry: Arc<Entry>,
    /// The names of all its claims.
    pub claims: Vec<String>,
    next: Arc<NextSpec>,
    is_stopped: bool,
}

/// The spec of the next pod of a workload, or of a pod's replacement.
#[derive(Default)]
struct NextSpec(PodSpec);

impl Derived for NextSpec {
    fn derive(entry: &Entry) -> Option<Self> {
        let object = entry.shared_value();
        Some(Self(match *entry.key.kind == kinds::POD {
            true => PodSpec { node_name: None, ..parse(Pod::of(&object).spec()) },
            false => parse(Workload::of(&object).pod_spec()),
        }))
    }
}

impl User {
    /// Returns whether its next pod may run on `host`, once that is ready and not cordoned.
    pub fn may_run_on(&self, host: &StorageNode) -> bool {
        let NextSpec(spec) = &*self.next;
        selects(spec, host) && spec.node_name.as_deref().is_none_or(|node| node.is_empty() || node == host.name())
    }
}

/// Returns whether a pod's selector, affinity and tolerations allow `host`, once that is ready and not cordoned.
pub fn selects(spec: &PodSpec, host: &StorageNode) -> bool {
    let is_lasting = |it: &&Taint| {
        it.effect != "PreferNoSchedule" && it.key != keys::RETURNING && !it.key.starts_with("node.kubernetes.io/")
    };
    let is_tolerated = |taint: &Taint| spec.tolerations.iter().flatten().any(|it| fit::tolerates(it, taint));
    fit::matches_node(spec, &host.node) && host.taints().filter(is_lasting).all(is_tolerated)
}

/// Lists the users of a claim. A workload without replicas counts only if nothing else needs the claim.
pub fn of(view: &Snapshot, namespace: &str, claim: &str) -> Vec<User> {
    let (mut all, pods) = (workloads(view, namespace, claim), pods(view, namespace, claim));
    if pods.is_empty() {
        all.iter_mut().for_each(|user| user.claims.extend(claims_of_images(view, &user.entry)));
    }
    all.extend(pods);
    let is_needed = all.iter().any(|user| !user.is_stopped);
    all.retain(|user| !(is_needed && user.is_stopped));
    all
}

/// Lists the claims that a workload's next pods get for the `VOLUME`s of their images, which no template names.
fn claims_of_images(view: &Snapshot, workload: &Entry) -> Vec<String> {
    let object = workload.shared_value();
    let template = Workload::of(&object).spec().template();
    let options = template.metadata().annotation(keys::CONTAINERS);
    let mut names = Vec::new();
    for (name, options) in options.and_then(|text| container_options::parse(text).ok()).unwrap_or_default() {
        let mounts = template.spec().containers().filter(|it| it.name() == name).flat_map(|it| it.volume_mounts());
        let mounted = Vec::from_iter(mounts.map(|it| it.mount_path()));
        let mut claims = image_claims::current(view, &workload.key.namespace, &options);
        claims.retain(|(_, path)| image_volumes::is_unmounted(path, &mounted, &options));
        names.extend(claims.into_iter().map(|(claim, _)| claim.key.name.clone()));
    }
    names
}

fn workloads(view: &Snapshot, namespace: &str, claim: &str) -> Vec<User> {
    let user = |entry: &Arc<Entry>| {
        let object = entry.shared_value();
        let (workload, spec) = (Workload::of(&object), Workload::of(&object).pod_spec());
        let prefix = |template: typed::Claim<'_>| format!("{}-{}-", template.metadata().name(), entry.key.name);
        let prefixes = Vec::from_iter(workload.spec().volume_claim_templates().map(prefix));
        let ordinal = prefixes.iter().find_map(|prefix| claim.strip_prefix(prefix)?.parse::<u32>().ok());
        let numbered = ordinal.iter().flat_map(|n| prefixes.iter().map(move |prefix| format!("{prefix}{n}")));
        let claims = Vec::from_iter(spec.claims().map(|it| it.claim_name().to_owned()).chain(numbered));
        let is_stopped = workload.spec().replicas() == Some(0);
        let is_user = claims.iter().any(|it| it == claim);
        is_user.then(|| User {
            entry: Arc::clone(entry),
            claims,
            next: entry.derived().unwrap_or_default(),
            is_stopped,
        })
    };
    let all = view.list(&kinds::DEPLOYMENT, Some(namespace)).chain(view.list(&kinds::STATEFUL_SET, Some(namespace)));
    all.filter(|it| !it.terminating && (claim.contains(&it.key.name) || it.mentions(claim))).filter_map(user).collect()
}

fn pods(view: &Snapshot, namespace: &str, claim: &str) -> Vec<User> {
    // The pod of a lost node outlasts an edit of its template, after which its ReplicaSet wants no replacement.
    let is_superseded = |owner: &Arc<Entry>| {
        *owner.key.kind == kinds::STATEFUL_SET || Workload::of(&owner.shared_value()).spec().replicas() == Some(0)
    };
    let user = |entry: &Arc<Entry>| {
        let object = entry.shared_value();
        let spec = Pod::of(&object).spec();
        // A Job's pod must not keep the app down.
        (spec.restart_policy() == "Always").then(|| User {
            entry: Arc::clone(entry),
            claims: entry.ties.to_vec(),
            next: entry.derived().unwrap_or_default(),
            is_stopped: false,
        })
    };
    view.tied(&kinds::POD, Some(namespace), claim)
        .filter(|it| !it.terminating && !it.is_finished())
        .filter(|it| !it.controller.and_then(|uid| view.by_uid(uid)).is_some_and(is_superseded))
        .filter_map(user)
        .collect()
}

fn parse(spec: typed::PodSpec<'_>) -> PodSpec {
    skein_object::json::typed::<PodSpec>(spec.json()).unwrap_or_default()
}
