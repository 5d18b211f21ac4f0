//! Tells the runtime's log archive what the cluster's state says about the owners of logs.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_insight::apps::log_owners::{has_dropped, holder, workload_of};
use skein_node_handle::Handle;
use skein_object::{Key, kinds};
use skein_runtime::docker::{LogOwner, LogOwners, Standing};
use skein_state::store::Snapshot;

/// The owners of logs, by this node's copy of the state.
pub struct StateOwners {
    handle: Handle,
    /// The owners of the pods that this node had when the agent started. An earlier release has not labelled their
    /// containers, and after a reboot the pods may be deleted before the containers are.
    at_start: BTreeMap<Uid, LogOwner>,
}

impl StateOwners {
    /// Must be called before the node hears from other members.
    pub fn new(handle: Handle, node: &str) -> Self {
        let view = handle.snapshot();
        let at_start = view.on_node(node).filter_map(|pod| Some((pod.uid, owner_of(&view, pod.uid)?))).into_map();
        Self { handle, at_start }
    }
}

impl LogOwners for StateOwners {
    fn of_pod(&self, pod: Uid) -> Option<LogOwner> {
        owner_of(&self.handle.snapshot(), pod).or_else(|| self.at_start.get(&pod).copied())
    }

    fn standing(&self, owner: LogOwner, container: &str) -> Standing {
        let view = self.handle.snapshot();
        // An object that is absent may not have arrived yet.
        let is_gone = |uid| view.is_gone(uid) || view.is_complete() && view.by_uid(uid).is_none();
        match holder(&view, owner.namespace, owner.workload) {
            Some(workload) if has_dropped(workload, container) => Standing::Gone,
            Some(_) => Standing::Present,
            None if is_gone(owner.namespace) => Standing::Gone,
            None if !is_gone(owner.workload) => Standing::Present,
            None if owner.is_job => Standing::MayBeReplaced,
            None => Standing::Gone,
        }
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let mut changes = self.handle.changes();
        changes.mark_unchanged();
        Box::pin(async move {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }
}

fn owner_of(view: &Snapshot, pod: Uid) -> Option<LogOwner> {
    let pod = view.by_uid_of(&kinds::POD, pod)?;
    let namespace = view.get(&Key::cluster(&kinds::NAMESPACE, pod.key.namespace.as_str()))?;
    let workload = workload_of(view, pod)?;
    Some(LogOwner { namespace: namespace.uid, workload: workload.uid, is_job: *workload.key.kind == kinds::JOB })
}
