//! Claims and volumes.

mod bound;
mod file_system;
pub mod kept;
mod pending;
mod replicas;
pub mod staged;
mod synchronous;
mod volume;

use std::sync::Arc;

use skein_app::{Scope, join_names};
use skein_object::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skein_object::text;
use skein_object::typed::Metadata;
use skein_state::storage::{Claim, Volume};
use skein_state::store::Entry;

use crate::finding::{Finding, Severity};
use crate::why::support;

use bound::Hosts;
pub use bound::has_usable_replica;

/// Explains an object with at least one finding. Returns `None` if its kind belongs to another area.
pub fn explain(scope: &Scope<'_>, entry: &Entry) -> Option<Vec<Finding>> {
    let (entry, hosts) = (scope.snapshot.get(&entry.key)?, &Hosts::default());
    if *entry.key.kind == PERSISTENT_VOLUME_CLAIM {
        return Some(explain_claim(scope, hosts, entry));
    }
    let volume = (*entry.key.kind == PERSISTENT_VOLUME).then(|| Volume::read(entry))?;
    let claim = volume.claim().and_then(|uid| scope.snapshot.by_uid_of(&PERSISTENT_VOLUME_CLAIM, uid));
    let claim = claim.filter(|claim| scope.may_get(&claim.key));
    let mut findings = vec![volume::explain(scope, &volume)];
    let of_claim = claim.into_iter().flat_map(|claim| explain_claim(scope, hosts, claim));
    findings.extend(of_claim.filter(|finding| finding.severity != Severity::Info));
    Some(findings)
}

/// Lists this area's problems.
pub fn problems(scope: &Scope<'_>, namespace: Option<&str>) -> Vec<Finding> {
    let hosts = &Hosts::default();
    let claims = scope.list(&PERSISTENT_VOLUME_CLAIM, namespace);
    let mut findings: Vec<_> = claims.into_iter().flat_map(|claim| explain_claim(scope, hosts, claim)).collect();
    // These follow from a problem of a node or of the cluster, which is listed.
    findings.retain(|it| !["ClaimWaitsForLeader", "VolumeDiskFull", "ReplicaNodeUnreachable"].contains(&&*it.cause));
    findings.extend(kept::problems(scope, namespace));
    if namespace.is_none() {
        let volumes = scope.list(&PERSISTENT_VOLUME, None).into_iter();
        let is_stuck = |volume: &&Arc<Entry>| volume.terminating || volume.phase.as_deref() != Some("Bound");
        findings.extend(volumes.filter(is_stuck).map(|volume| volume::explain(scope, &Volume::read(volume))));
    }
    findings
}

fn explain_claim(scope: &Scope<'_>, hosts: &Hosts, entry: &Arc<Entry>) -> Vec<Finding> {
    let claim = Claim { entry: Arc::clone(entry), object: entry.value() };
    if entry.terminating {
        return vec![terminating(scope, &claim)];
    }
    match claim.volume(scope.snapshot) {
        Some(volume) => bound::explain(scope, hosts, &claim, &volume),
        None => vec![pending::explain(scope, &claim)],
    }
}

fn terminating(scope: &Scope<'_>, claim: &Claim) -> Finding {
    let (key, name) = (&claim.entry.key, text::name(&claim.entry.key));
    let since = Metadata::of_object(&claim.object).deletion_timestamp();
    let users = scope.visible(scope.snapshot.tied(&skein_object::kinds::POD, Some(&key.namespace), &key.name));
    let users: Vec<_> = users.into_iter().filter(|pod| pod.node.is_some() && !pod.terminating).collect();
    if let Some(first) = users.first() {
        let pods: Vec<_> = users.iter().map(|pod| text::name(&pod.key)).collect();
        let summary = format!("{name} is not deleted yet because it is still used by {}.", join_names(&pods));
        return Finding::warning("ClaimInUse", key, summary)
            .evidence("A finished pod counts too. No new pod can use the claim.")
            .evidence("Once these pods are gone the claim is deleted, and with the reclaim policy Delete its data too.")
            .command(format!("kubectl delete {}", text::arguments(&first.key)))
            .since(since);
    }
    match support::foreign_finalizer(&claim.object) {
        Some((_, finalizer)) if !support::is_overdue(scope, &claim.object) => {
            Finding::info("Deleting", key, format!("{name} is being deleted and waits for the finalizer {finalizer}."))
        }
        Some((index, finalizer)) => {
            let summary = format!("{name} is not deleted yet because it waits for the finalizer {finalizer}.");
            Finding::warning("ClaimHeldByFinalizer", key, summary)
                .evidence("Remove the finalizer only if its controller is gone, since that skips its cleanup.")
                .command(support::remove_finalizer(key, index, finalizer))
        }
        None => Finding::info("Deleting", key, format!("{name} is deleted as soon as no pod uses it.")),
    }
    .since(since)
}
