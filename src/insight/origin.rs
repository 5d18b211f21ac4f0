//! The tool that made an object, and would undo a change that bypasses it.

use skein_app::{App, Scope, Source};
use skein_object::keys;
use skein_object::typed::{Metadata, Workload};
use skein_state::store::Entry;

const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const COMPOSE_MANAGER: &str = "skein-compose";

/// Returns whether `agent compose` has generated an object.
pub fn is_composed(entry: &Entry) -> bool {
    entry.labels.get(MANAGED_BY).is_some_and(|manager| manager == COMPOSE_MANAGER)
}

/// Like [`is_composed`], for an object outside the store.
pub fn is_composed_object(object: Metadata<'_>) -> bool {
    object.label(MANAGED_BY) == Some(COMPOSE_MANAGER)
}

/// Returns the Compose project of a namespace.
pub fn project(scope: &Scope<'_>, namespace: &str) -> Option<App> {
    skein_app::find(scope, namespace, Some(namespace)).ok().filter(|app| app.source == Source::Compose)
}

/// Returns the node that a Compose service is pinned to, and the host paths that it mounts there.
pub fn pin(workload: &Entry) -> Option<(String, Vec<String>)> {
    let object = is_composed(workload).then(|| workload.value())?;
    let node = Metadata::of_object(&object).annotation(keys::COMPOSE_NODE)?.to_owned();
    let volumes = Workload::of(&object).pod_spec().volumes();
    let paths = Vec::from_iter(volumes.filter_map(|volume| Some(volume.host_path()?.path().to_owned())));
    (!paths.is_empty()).then_some((node, paths))
}
