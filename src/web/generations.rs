//! The generations of each backup schedule. Listing them opens the repository, so pages share the result.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use skein_api::Caller;
use skein_backup_policy::backups::Schedule;
use skein_base::time::Wall;
use skein_io::task;

use super::backend::{Backend, Failure, lock};

/// Age at which a list is read again although no run has ended, and the same for a failure.
const MAX_AGE: Duration = Duration::from_mins(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(25);

/// One backup, as `agent backup ls -o json` has it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Generation {
    pub id: String,
    pub time: Timestamp,
    volumes: Vec<Saved>,
    other_data: Vec<Saved>,
    failed: Vec<Claim>,
    provisional: bool,
}

#[derive(Deserialize)]
struct Saved {
    claim: Claim,
}

#[derive(Deserialize)]
struct Claim {
    namespace: String,
}

#[derive(Deserialize)]
struct Described {
    generations: Option<Vec<Generation>>,
    error: Option<String>,
}

skein_object::views! {
    /// The answer of a node about a schedule.
    struct Transcript {
        "output" => output: &'a str,
    }
}

/// A schedule's generations, the oldest first. `None` if they are in a directory of another node.
pub type Listing = Arc<Result<Option<Vec<Generation>>, Failure>>;

/// The last list of a schedule.
#[derive(Default)]
pub struct Cached {
    last: Option<Listing>,
    is_asked: bool,
    /// The time until which it is used, and the [`version`] of the schedule.
    fresh: Option<(Instant, Version)>,
}

type Version = (String, Option<Wall>);

/// Returns what changes when a schedule gets other generations.
fn version(schedule: &Schedule) -> Version {
    (schedule.settings.access.location.to_string(), schedule.status.last.as_ref().map(|it| it.ended))
}

impl Generation {
    /// Returns whether it has any data of a namespace.
    pub fn has_data_of(&self, namespace: &str) -> bool {
        self.volumes.iter().chain(&self.other_data).any(|it| it.claim.namespace == namespace)
    }

    /// Returns whether it may lack data of a namespace, or of any if that is empty.
    pub fn is_incomplete(&self, namespace: &str) -> bool {
        self.provisional || self.failed.iter().any(|it| namespace.is_empty() || it.namespace == namespace)
    }
}

impl Backend {
    /// Returns a schedule's last list, and reads it again in the background if that is old. `caller` is an administrator.
    pub(crate) fn generations(self: &Arc<Self>, caller: &Caller, schedule: &Schedule) -> Option<Listing> {
        let version = version(schedule);
        let mut all = lock(&self.generations);
        let cached = all.entry(schedule.name.clone()).or_default();
        // An earlier list lacks the newest backup, which a user would take for lost.
        if cached.fresh.as_ref().is_some_and(|(_, seen)| *seen != version) {
            cached.last = None;
            cached.fresh = None;
        }
        if !cached.is_asked && cached.fresh.as_ref().is_none_or(|(until, _)| *until <= Instant::now()) {
            cached.is_asked = true;
            task::spawn(Arc::clone(self).ask_generations(caller.clone(), schedule.name.clone(), version));
        }
        cached.last.clone()
    }

    async fn ask_generations(self: Arc<Self>, caller: Caller, schedule: String, version: Version) {
        let answer = self.list_generations(&caller, &schedule).await;
        let until = Instant::now() + if answer.is_ok() { MAX_AGE } else { RETRY_INTERVAL };
        let cached = Cached { last: Some(Arc::new(answer)), is_asked: false, fresh: Some((until, version)) };
        lock(&self.generations).insert(schedule, cached);
        self.measurements.send_modify(|count| *count += 1);
    }

    async fn list_generations(&self, caller: &Caller, schedule: &str) -> Result<Option<Vec<Generation>>, Failure> {
        let request = json!({"schedule": schedule, "json": true});
        let answer = self.request(caller, Method::POST, "/skein.dev/admin/backups", Some(&request)).await;
        let answer = answer.map_err(with_plain_cause)?;
        let mut described: Vec<Described> =
            serde_json::from_str(Transcript::of(&answer).output()).map_err(Failure::internal)?;
        Ok(described.pop().and_then(|it| it.generations))
    }
}

/// Replaces a failure that starts with the description of its schedule by the error in that description.
fn with_plain_cause(failure: Failure) -> Failure {
    let first = serde_json::Deserializer::from_str(&failure.message).into_iter::<Vec<Described>>().next();
    let cause = first.and_then(|described| described.ok()?.pop()?.error);
    Failure { message: cause.unwrap_or(failure.message), status: failure.status }
}
