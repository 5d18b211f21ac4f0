//! The volume data on each node with its sizes. Measuring visits every file, so pages share the result.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use skein_api::Caller;
use skein_base::ids::Revision;
use skein_io::task;
use skein_object::kinds::PERSISTENT_VOLUME;

use super::backend::{Backend, Failure, lock};

/// The API path that lists and erases volume data.
pub const PATH: &str = "/skein.dev/admin/volumes";
/// A node rests this many times as long as it took to measure.
const REST_FACTOR: u32 = 100;
/// Minimum length of that rest, unless a volume comes, goes or moves.
const MIN_REST: Duration = Duration::from_secs(25);

/// A directory or file of volume data.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Item {
    pub name: String,
    pub state: Role,
    pub claim: ClaimName,
    pub bytes: Option<u64>,
    pub since: Option<i64>,
    /// Set for a replica.
    pub synced: Option<i64>,
    pub seconds_left: Option<u64>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct ClaimName {
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Live,
    Deleting,
    Deleted,
    Kept,
    Retained,
    #[serde(other)]
    Other,
}

/// A node's answer.
pub type Inventory = Arc<Result<Vec<Item>, Failure>>;

/// The last answer of a node.
#[derive(Default)]
pub struct Cached {
    last: Option<Inventory>,
    is_asked: bool,
    /// The end of the rest, and the last change of a volume before the question.
    fresh: Option<(Instant, Revision)>,
}

impl Backend {
    /// Returns a node's last answer, and asks again in the background if that is old. `caller` is an administrator.
    pub(crate) fn inventory(self: &Arc<Self>, caller: &Caller, node: &str) -> Option<Inventory> {
        let (mut all, changed) = (lock(&self.inventories), self.handle.snapshot().last_change(&PERSISTENT_VOLUME));
        let cached = all.entry(node.to_owned()).or_default();
        if !cached.is_asked && cached.fresh.is_none_or(|(until, seen)| until <= Instant::now() || seen != changed) {
            cached.is_asked = true;
            task::spawn(Arc::clone(self).ask_inventory(caller.clone(), node.to_owned(), changed));
        }
        cached.last.clone()
    }

    /// Has the open pages ask a node again.
    pub(crate) fn forget_inventory(&self, node: &str) {
        lock(&self.inventories).remove(node);
        self.measurements.send_modify(|count| *count += 1);
    }

    async fn ask_inventory(self: Arc<Self>, caller: Caller, node: String, changed: Revision) {
        let (started, request) = (Instant::now(), json!({"node": node, "request": "measure"}));
        let answer = self.request(&caller, Method::POST, PATH, Some(&request)).await;
        let answer = answer.and_then(|it| serde_json::from_value(it).map_err(Failure::internal));
        let rest = if answer.is_ok() { MIN_REST.max(started.elapsed() * REST_FACTOR) } else { MIN_REST };
        let cached =
            Cached { last: Some(Arc::new(answer)), is_asked: false, fresh: Some((Instant::now() + rest, changed)) };
        lock(&self.inventories).insert(node, cached);
        self.measurements.send_modify(|count| *count += 1);
    }
}
