//! Node helpers for controllers: a node's taints and their effect on its pods.
//!
//! An unreachable node gets two projected taints (`store::view`). The first keeps new pods away. After the second, each
//! of its pods is *lost* once its own toleration expires. A lost pod stays bound and is not deleted, but it no longer
//! counts as a replica, so a replacement is created.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PodSpec, Taint};
use serde::Deserialize;

use skein_base::time::Wall;
use skein_object::time::KubeTime;
use skein_object::{Key, fit, keys, kinds};
use skein_state::store::{Derived, Entry, Snapshot, UNREACHABLE};

/// The taint effect that evicts pods.
pub const NO_EXECUTE: &str = "NoExecute";

/// The taint by which a user declares a node's machine down (upstream's non-graceful node shutdown).
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A cache of node states, so that each node is parsed only once per reconcile.
#[derive(Debug)]
pub struct Nodes<'a> {
    view: &'a Snapshot,
    now: Wall,
    known: BTreeMap<String, CachedNode>,
}

/// The reliability of what is known about a node's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeCertainty {
    /// The node is reachable or its pods are known to be lost, so no further information is expected.
    Settled,
    /// The node is unreachable but may return at any moment, or its Node object is gone.
    Doubtful,
    /// The node is reachable again and may hold state that the snapshot does not show yet.
    Returning,
}

#[derive(Debug)]
struct CachedNode {
    certainty: NodeCertainty,
    /// The taint that makes its pods lost.
    lost: Option<Taint>,
}

impl<'a> Nodes<'a> {
    /// Creates an empty cache for the nodes of `view` at time `now`.
    pub fn new(view: &'a Snapshot, now: Wall) -> Self {
        Self { view, now, known: BTreeMap::new() }
    }

    /// Returns the time until the pod is lost: zero if it already is, `None` if it is not on course to be.
    pub fn until_lost(&mut self, pod: &Entry) -> Option<Duration> {
        let now = self.now;
        let taint = self.known(pod)?.lost.as_ref()?;
        time_left(&pod.derived::<PartialPod>().unwrap_or_default().spec, taint, now)
    }

    /// Returns whether the pod is lost.
    pub fn is_lost(&mut self, pod: &Entry) -> bool {
        self.until_lost(pod) == Some(Duration::ZERO)
    }

    /// Returns the state of the pod's node. An unscheduled pod is `Settled`.
    pub fn certainty(&mut self, pod: &Entry) -> NodeCertainty {
        self.known(pod).map_or(NodeCertainty::Settled, |known| known.certainty)
    }

    /// Returns whether any node is rejoining and may hold state that the snapshot does not show yet.
    pub fn is_any_returning(&self) -> bool {
        let is_returning = |node: &std::sync::Arc<Entry>| taints(node).iter().any(|taint| taint.key == keys::RETURNING);
        self.view.list(&kinds::NODE, None).any(is_returning)
    }

    fn known(&mut self, pod: &Entry) -> Option<&CachedNode> {
        let name = pod.node.as_ref()?;
        if !self.known.contains_key(name) {
            let node = self.view.get(&Key::cluster(&kinds::NODE, name.clone()));
            self.known.insert(name.clone(), CachedNode::of(node.map(|e| taints(e)).as_deref()));
        }
        self.known.get(name)
    }
}

impl CachedNode {
    fn of(taints: Option<&[Taint]>) -> Self {
        let Some(taints) = taints else { return Self { certainty: NodeCertainty::Doubtful, lost: None } };
        let has = |key: &str| taints.iter().any(|t| t.key == key);
        let lost = taints.iter().find(|t| t.key == UNREACHABLE && t.effect == NO_EXECUTE).cloned();
        let certainty = match () {
            () if has(keys::RETURNING) => NodeCertainty::Returning,
            () if has(UNREACHABLE) && lost.is_none() => NodeCertainty::Doubtful,
            () => NodeCertainty::Settled,
        };
        Self { certainty, lost }
    }
}

/// Lists a node's taints, including projected ones.
pub fn taints(node: &Entry) -> Vec<Taint> {
    // Most nodes have none, and parsing costs far more than this search.
    if !node.mentions(r#""taints""#) {
        return Vec::new();
    }
    node.derived::<PartialNode>().map(|it| it.spec.taints.clone()).unwrap_or_default()
}

/// Returns whether the node is both tainted `out-of-service` and unreachable, so that nothing runs on it.
pub fn is_down(node: &Entry) -> bool {
    let taints = taints(node);
    [OUT_OF_SERVICE, UNREACHABLE].iter().all(|key| taints.iter().any(|taint| taint.key == *key))
}

/// Returns whether `taint` is projected from this node's view of reachability rather than set by a user.
pub fn is_projected(taint: &Taint) -> bool {
    [UNREACHABLE, keys::RETURNING].contains(&taint.key.as_str())
}

/// Returns how long a pod still tolerates a `NoExecute` taint: zero if its time is up, `None` if forever. As upstream,
/// the first matching toleration counts.
pub fn time_left(spec: &PodSpec, taint: &Taint, now: Wall) -> Option<Duration> {
    let Some(toleration) = spec.tolerations.iter().flatten().find(|t| fit::tolerates(t, taint)) else {
        return Some(Duration::ZERO);
    };
    let seconds = Duration::from_secs(u64::try_from(toleration.toleration_seconds?).unwrap_or(0));
    let end = taint.time_added.as_ref().map_or(now, Wall::of) + seconds;
    Some(Duration::from_micros(u64::try_from(end.0.saturating_sub(now.0)).unwrap_or(0)))
}

/// Partial pod for deserializing only `spec`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PartialPod {
    spec: PodSpec,
}

/// Partial node for deserializing only `spec.taints`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PartialNode {
    spec: Taints,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Taints {
    taints: Vec<Taint>,
}

impl Derived for PartialPod {
    fn derive(entry: &Entry) -> Option<Self> {
        entry.typed()
    }
}

impl Derived for PartialNode {
    fn derive(entry: &Entry) -> Option<Self> {
        entry.typed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn left(tolerations: &Value, now: i64) -> Option<u64> {
        let spec: PodSpec = serde_json::from_value(json!({"containers": [], "tolerations": tolerations})).unwrap();
        let taint: Taint = serde_json::from_value(
            json!({"key": UNREACHABLE, "effect": NO_EXECUTE, "timeAdded": "1970-01-01T00:01:40Z"}),
        )
        .unwrap();
        time_left(&spec, &taint, Wall::from_secs(now)).map(|d| d.as_secs())
    }

    #[test]
    fn toleration_determines_time_left() {
        let table = [
            (json!([]), Some(0)),
            (json!([{"key": "other", "operator": "Exists"}]), Some(0)),
            (json!([{"key": UNREACHABLE, "operator": "Exists", "effect": "NoSchedule"}]), Some(0)),
            (json!([{"key": UNREACHABLE, "operator": "Exists"}]), None),
            (json!([{"operator": "Exists"}]), None),
            (json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 30}]), Some(20)),
            (json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 10}]), Some(0)),
            (json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": -1}]), Some(0)),
            (
                json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 30}, {"operator": "Exists"}]),
                Some(20),
            ),
        ];
        for (tolerations, expected) in table {
            assert_eq!(left(&tolerations, 110), expected, "{tolerations}");
        }
    }
}
