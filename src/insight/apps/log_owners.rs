//! Decides whose the log of an ended container is.
//!
//! A log belongs to its pod's workload, by uid, and goes with that. So `down` needs no message to the nodes: one that
//! was away finds the workload gone, also if another has its name by then.

use std::sync::Arc;

use skein_base::ids::Uid;
use skein_object::typed::{Metadata, Workload};
use skein_object::{Kind, keys, kinds};
use skein_state::store::{Entry, Snapshot};

/// The kinds that run Compose services.
static SERVICE_KINDS: [&Kind; 3] = [&kinds::JOB, &kinds::DEPLOYMENT, &kinds::DAEMON_SET];

/// Returns the workload of a pod, which is the pod itself if nothing in its namespace controls it. Returns `None` if
/// the workload is gone.
pub fn workload_of<'a>(view: &'a Snapshot, pod: &'a Arc<Entry>) -> Option<&'a Arc<Entry>> {
    let controller = controller_of(view, pod)?;
    let is_revision = *controller.key.kind == kinds::REPLICA_SET || *controller.key.kind == kinds::JOB;
    if is_revision { controller_of(view, controller) } else { Some(controller) }
}

fn controller_of<'a>(view: &'a Snapshot, object: &'a Arc<Entry>) -> Option<&'a Arc<Entry>> {
    let Some(uid) = object.controller else { return Some(object) };
    let controller = view.by_uid(uid)?;
    Some(if controller.key.namespace == object.key.namespace { controller } else { object })
}

/// Returns the workload that has the logs of `workload` now: that one, or the Job that has replaced it.
pub fn holder(view: &Snapshot, namespace: Uid, workload: Uid) -> Option<&Arc<Entry>> {
    let namespace = view.by_uid_of(&kinds::NAMESPACE, namespace)?.key.name.as_str();
    if let Some(found) = view.by_uid(workload) {
        return (found.key.namespace == namespace).then_some(found);
    }
    let uid = workload.to_string();
    let replaces = |entry: &Entry| {
        let object = entry.value();
        Metadata::of_object(&object).annotation(keys::REPLACES).is_some_and(|all| all.split(',').any(|it| it == uid))
    };
    view.list(&kinds::JOB, Some(namespace)).find(|entry| entry.mentions(&uid) && replaces(entry))
}

/// Returns whether a container's service was removed from a workload that it shared with other Compose services.
pub fn has_dropped(workload: &Entry, container: &str) -> bool {
    SERVICE_KINDS.contains(&workload.key.kind)
        && workload.mentions(keys::COMPOSE_SERVICES)
        && !Workload::of(&workload.value()).pod_spec().all_containers().any(|it| it.name() == container)
}
