//! Objects whose deletion waits for finalizers.

use std::time::Duration;

use serde_json::{Value, json};

use skein_object::Key;
use skein_state::store::Entry;

use super::cause::{ask, kubectl, some_of};
use crate::finding::Finding;
use crate::scope::Scope;
use crate::text::{self, items, string};

/// Time that controllers get to remove their finalizers.
pub const FINALIZER_GRACE: Duration = Duration::from_secs(30);
/// The finalizer with which the garbage collector waits for an object's dependents.
const FOREGROUND: &str = "foregroundDeletion";

/// Explains an object that is being deleted. Returns `None` for any other.
pub fn explain(scope: &Scope<'_>, entry: &Entry, object: &Value) -> Option<Finding> {
    let since = text::time(&object["metadata"]["deletionTimestamp"])?;
    let (key, name, waited) = (&entry.key, text::name(&entry.key), scope.now.since(since));
    let names = some_of(finalizers(object));
    let finding = if names.is_empty() {
        Finding::info("Terminating", key, format!("{name} is being deleted."))
    } else if waited < FINALIZER_GRACE {
        Finding::info("Terminating", key, format!("{name} is being deleted and waits for the finalizer {names}."))
    } else if let Some(dependent) = dependent(scope, entry, object) {
        let summary = format!("{name} is stuck terminating because {} is not gone yet.", text::name(dependent));
        Finding::problem("DependentsRemain", key, summary).command(ask(dependent))
    } else {
        let summary = format!("{name} is stuck terminating because nothing has removed the finalizer {names}.");
        Finding::problem("FinalizerPending", key, summary).evidence(FINALIZER_ADVICE).command(release(key, object))
    };
    Some(finding.evidence(format!("Its deletion was requested {} ago.", text::duration(waited))).since(Some(since)))
}

/// The warning that goes with [`release`].
pub const FINALIZER_ADVICE: &str = "The controller that set a finalizer removes it after cleaning up. Check that it \
                                    runs: removing the finalizer by hand skips the cleanup.";

/// Lists an object's finalizers.
pub fn finalizers(object: &Value) -> impl Iterator<Item = &str> {
    items(&object["metadata"]["finalizers"]).iter().map(string)
}

/// Builds the command that removes an object's first finalizer, and fails if that has changed.
pub fn release(key: &Key, object: &Value) -> String {
    let (path, first) = ("/metadata/finalizers/0", finalizers(object).next());
    let patch = json!([{"op": "test", "path": path, "value": first}, {"op": "remove", "path": path}]);
    format!("{} --type=json -p {}", kubectl("patch", key), text::quote(&patch.to_string()))
}

fn dependent<'a>(scope: &Scope<'a>, entry: &Entry, object: &Value) -> Option<&'a Key> {
    finalizers(object).find(|name| *name == FOREGROUND)?;
    scope.snapshot.owned_by(entry.uid).map(|dependent| &dependent.key).find(|key| scope.may_get(key))
}
