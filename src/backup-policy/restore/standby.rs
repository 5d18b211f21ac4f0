//! Chooses the node that gets the synchronous replica of restored data while the app still runs.
//!
//! Without one, the data is converted while the app is stopped, and replicated after it has started.

use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Revision;
use skein_object::typed::{Claim, Metadata};
use skein_object::{Key, keys, kinds};
use skein_state::storage::conversion::Report;
use skein_state::storage::disk::StorageNode;
use skein_state::storage::synchronous::SYNC;
use skein_state::storage::{bytes, limits, replicas};
use skein_state::store::Entry;
use skein_update_policy::annotation;

use super::{Item, Objects, volume_of};

/// The synchronous replica of a staged volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standby {
    /// Its node.
    pub node: String,
    /// The size that the volume must keep to, in bytes.
    pub limit: Option<i64>,
}

impl Standby {
    /// Returns the `copies-on` that selects its node.
    pub fn selector(&self) -> String {
        format!("kubernetes.io/hostname={}", self.node)
    }
}

/// The state of a staged volume's replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It is on its way.
    Pending,
    /// It is in sync.
    Ready,
    /// It will not come soon, for this reason.
    Failed(String),
}

/// Plans the replica for `item`, whose data goes to `node`. `None` unless it replaces a synchronous volume and is one
/// itself. The error says why it can have none.
pub fn plan(live: &Objects, item: &Item, node: Option<&str>) -> Option<Result<Standby, String>> {
    let present = live.get(&item.key).filter(|present| stays_synchronous(present, &item.manifest))?;
    let known = Vec::from_iter(replicas::from_json(present).into_iter().filter(|it| it.is_synchronous));
    let primary = Metadata::of_object(volume_of(live, &item.key)?).label(keys::PRIMARY_NODE)?;
    if known.is_empty() {
        return None;
    }
    // A promoted replica keeps its condition until the volume is in use again, which a damaged one never is.
    let Some(replica) = known.iter().find(|it| it.is_healthy && it.node != primary) else {
        return Some(Err("it has no replica in sync".into()));
    };
    let other = if node == Some(&replica.node) { primary } else { &replica.node };
    if node.is_none() || !host(live, other).is_some_and(|it| it.is_eligible()) {
        return Some(Err(format!("node {other} takes no new replica now")));
    }
    let size = || bytes(&Claim::of(&item.manifest).requested_size().into());
    let limit = limits::is_used_to_its_size(&item.manifest).then(size);
    Some(Ok(Standby { node: other.to_owned(), limit }))
}

/// Returns the sentence that tells the user what it means that `claim` gets no standby.
pub fn fallback(claim: &Key, why: &str) -> String {
    format!(
        "{claim} cannot get its replica beforehand, since {why}. The app may stay stopped while that data is copied once \
         more, and cannot fail over until the replica has it"
    )
}

/// Judges a staging claim that was created for `standby`. `node` is the Node of that.
pub fn readiness(staged: &Value, standby: &Standby, node: Option<&Value>) -> Readiness {
    let name = &standby.node;
    let nodes = Objects::from_iter(node.map(|it| (Key::cluster(&kinds::NODE, name), it.clone())));
    let replica = replicas::from_json(staged).into_iter().find(|it| it.node == *name && it.is_synchronous);
    if annotation::get(staged, keys::COPIES_ON) != Some(&standby.selector()) {
        Readiness::Failed("an earlier attempt has copied it without that one".into())
    } else if let Some(report) = Report::of(staged).filter(|it| it.stage.is_failure()) {
        Readiness::Failed(format!("its conversion has failed ({})", report.message))
    } else if !host(&nodes, name).is_some_and(|it| it.is_eligible()) {
        Readiness::Failed(format!("node {name} takes no new replica now"))
    } else if replica.as_ref().is_some_and(|it| it.is_failing) {
        Readiness::Failed(format!("node {name} cannot keep it"))
    } else if replica.is_some_and(|it| it.is_healthy) {
        Readiness::Ready
    } else {
        Readiness::Pending
    }
}

/// Returns whether a restored claim asks for what has given the present one a synchronous replica.
fn stays_synchronous(present: &Value, restored: &Value) -> bool {
    let setting = |key| annotation::get(restored, key);
    let is_explicit = setting(keys::COPY_MODE) == Some(SYNC) && setting(keys::COPIES).is_some_and(|it| it != "0");
    let [own, other] = [present, restored].map(|it| Claim::of(it).spec().storage_class_name());
    let is_same = [keys::COPY_MODE, keys::COPIES].into_iter().all(|key| setting(key) == annotation::get(present, key));
    is_explicit || is_same && own == other
}

fn host(objects: &Objects, name: &str) -> Option<StorageNode> {
    let (key, node) = objects.get_key_value(&Key::cluster(&kinds::NODE, name))?;
    StorageNode::read(&Arc::new(Entry::of(key.clone(), Revision(0), node)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::select::Policy;
    use super::*;

    fn claim(annotations: &Value, replica: &str) -> Value {
        let condition = json!({"type": "CopyOn-n2", "status": "True", "reason": replica});
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "db", "namespace": "shop", "uid": "u", "annotations": annotations},
            "spec": {"volumeName": "v", "resources": {"requests": {"storage": "1Gi"}}},
            "status": {"conditions": [condition]},
        })
    }

    fn node(name: &str, is_cordoned: bool) -> Value {
        let uid = "7c9e6679-7425-40de-944b-e07fc1f90ae7";
        let metadata = json!({"name": name, "uid": uid, "annotations": {keys::VOLUME_CAPACITY: "10Gi"}});
        json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"unschedulable": is_cordoned}})
    }

    fn synchronous() -> Value {
        json!({keys::COPY_MODE: "sync", keys::COPIES: "1", keys::COPIES_ON: "kubernetes.io/hostname=n2"})
    }

    fn planned(saved: &Value, replica: &str, to: &str, is_cordoned: bool) -> Option<Result<Standby, String>> {
        planned_on("n1", saved, replica, to, is_cordoned)
    }

    fn planned_on(
        primary: &str,
        saved: &Value,
        replica: &str,
        to: &str,
        is_cordoned: bool,
    ) -> Option<Result<Standby, String>> {
        let key = Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "shop", "db");
        let labels = json!({keys::PRIMARY_NODE: primary});
        let volume = json!({"metadata": {"labels": labels}, "spec": {"claimRef": {"uid": "u"}}});
        let live = Objects::from([
            (key.clone(), claim(&synchronous(), replica)),
            (Key::cluster(&kinds::PERSISTENT_VOLUME, "v"), volume),
            (Key::cluster(&kinds::NODE, "n1"), node("n1", false)),
            (Key::cluster(&kinds::NODE, "n2"), node("n2", is_cordoned)),
        ]);
        plan(&live, &Item::new(&key, &claim(saved, replica), Policy::Always), Some(to))
    }

    #[test]
    fn the_restored_data_gets_the_present_pair_of_nodes_and_keeps_its_limit() {
        let on = |node: &str, limit| Some(Ok(Standby { node: node.into(), limit }));
        assert_eq!(planned(&synchronous(), "InSync", "n1", false), on("n2", None));
        assert_eq!(planned(&synchronous(), "InSync", "n2", false), on("n1", None));
        let limited = json!({keys::COPY_MODE: "sync", keys::COPIES: "1", keys::ENFORCE_SIZE: "true"});
        assert_eq!(planned(&limited, "InSync", "n1", false), on("n2", Some(1 << 30)));
    }

    #[test]
    fn only_a_volume_that_should_have_one_is_told_why_it_has_none() {
        assert_eq!(planned(&json!({}), "InSync", "n1", false), None);
        assert_eq!(planned(&synchronous(), "Copied", "n1", false), None);
        assert!(matches!(planned(&synchronous(), "Stale", "n1", false), Some(Err(_))));
        assert!(matches!(planned(&synchronous(), "InSync", "n1", true), Some(Err(_))));
    }

    #[test]
    fn a_promoted_replica_is_not_its_own_standby() {
        assert!(matches!(planned_on("n2", &synchronous(), "InSync", "n2", false), Some(Err(_))));
    }

    #[test]
    fn a_restore_waits_only_for_a_replica_that_is_on_its_way() {
        let standby = Standby { node: "n2".into(), limit: None };
        let judge = |annotations: &Value, replica, is_cordoned| {
            readiness(&claim(annotations, replica), &standby, Some(&node("n2", is_cordoned)))
        };
        assert_eq!(judge(&synchronous(), "InSync", false), Readiness::Ready);
        assert_eq!(judge(&synchronous(), "CatchingUp", false), Readiness::Pending);
        assert_eq!(judge(&synchronous(), "Copied", false), Readiness::Pending);
        let failed = [
            judge(&synchronous(), "LinkFailed", false),
            judge(&synchronous(), "CatchingUp", true),
            judge(&json!({}), "InSync", false),
        ];
        assert!(failed.iter().all(|it| matches!(it, Readiness::Failed(_))), "{failed:?}");
    }
}
