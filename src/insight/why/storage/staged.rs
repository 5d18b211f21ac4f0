//! Data that a restore has copied, and has not given to its claim yet.

use skein_app::Scope;
use skein_object::kinds::PERSISTENT_VOLUME_CLAIM;
use skein_object::{keys, text};
use skein_state::store::Entry;

use crate::finding::Finding;

/// Reminds of the staging claims for one namespace, or (with `None`) for all. They are part of no app, and the app that
/// they are for may not exist.
pub fn notes(scope: &Scope<'_>, wanted: Option<&str>) -> Vec<Finding> {
    let claims = scope.list(&PERSISTENT_VOLUME_CLAIM, Some("kube-system"));
    claims.into_iter().filter_map(|claim| note(claim, wanted)).collect()
}

fn note(claim: &Entry, wanted: Option<&str>) -> Option<Finding> {
    let target = claim.labels.get(keys::RESTORING)?.as_str();
    if claim.terminating || wanted.is_some_and(|it| it != target && it != claim.key.namespace) {
        return None;
    }
    let summary = format!("{} is where a restore stages data for the namespace {target}.", text::name(&claim.key));
    let advice = format!(
        "If the restore was interrupted, run it again, or give it up with `kubectl delete pvc -n kube-system -l \
         {}={target}`.",
        keys::RESTORING
    );
    Some(Finding::info("RestoreStaged", &claim.key, summary).evidence(advice))
}
