//! The fate of the blocks that a synchronous replica has saved before a resync overwrote them.
//!
//! After a crash the copies differ by writes that were not synced, which looks the same as damage on the primary. Only
//! using the volume tells the two apart.

use std::time::Duration;

use skein_base::time::Wall;
use skein_object::kinds;
use skein_object::typed::Pod;

use crate::store::Snapshot;

use super::damage::{self, Cause};
use super::{Claim, VolumeBinding};

/// Time in which damage on the primary may show.
pub const PROBATION: Duration = Duration::from_secs(3_600);
/// Time for which a pod must have been ready. One that crashes is ready for a moment after each start.
const MIN_READY_TIME: Duration = Duration::from_secs(60);
/// Time in which a new pod may be unready without that counting against the data.
const START_TIME: Duration = Duration::from_secs(120);

/// What to do with saved blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The primary has not proved anything yet.
    Wait,
    /// The primary has proved sound.
    Drop,
    /// The primary is damaged, so they may be the only good version.
    Keep,
}

/// Decides on the blocks of a volume that were saved `age` ago.
pub fn fate(view: &Snapshot, volume: &str, age: Duration, now: Wall) -> Fate {
    let Some(binding) = VolumeBinding::of(view, volume) else { return Fate::Wait };
    let Some(claim) = binding.claim.and_then(|uid| Claim::by_uid(view, uid)) else { return Fate::Wait };
    match damage::reported(&claim, &binding.primary) {
        Some(damage) if matches!(damage.cause, Cause::Volume | Cause::FileSystem) => Fate::Keep,
        None if age >= PROBATION && has_proved_sound(view, &claim, age, now) => Fate::Drop,
        _ => Fate::Wait,
    }
}

/// Returns whether the primary has proved sound so far, for blocks that cannot wait until their probation ends.
///
/// `None` if nothing shows it now, since the pods are stopped or being replaced, as they are in a move or a restore.
pub fn is_sound(view: &Snapshot, volume: &str, age: Duration, now: Wall) -> Option<bool> {
    let binding = VolumeBinding::of(view, volume)?;
    let claim = Claim::by_uid(view, binding.claim?)?;
    if damage::reported(&claim, &binding.primary).is_some() { Some(false) } else { judge(view, &claim, age, now) }
}

fn judge(view: &Snapshot, claim: &Claim, age: Duration, now: Wall) -> Option<bool> {
    if has_proved_sound(view, claim, age, now) {
        return Some(true);
    }
    let key = &claim.entry.key;
    let is_failing = view.tied(&kinds::POD, Some(&key.namespace), &key.name).into_iter().any(|entry| {
        let object = entry.value();
        let pod = Pod::of(&object);
        let has_restarted = pod.status().container_statuses().any(|it| it.restart_count() > 0);
        let is_new = pod.metadata().creation_timestamp().is_some_and(|created| now < created + START_TIME);
        let is_starting = !has_restarted && (is_new || pod.is_ready());
        !entry.terminating && !entry.is_finished() && !is_starting
    });
    is_failing.then_some(false)
}

/// Returns whether a pod has worked with the data in the last `age`, and none fails on it.
fn has_proved_sound(view: &Snapshot, claim: &Claim, age: Duration, now: Wall) -> bool {
    let key = &claim.entry.key;
    let mut has_worked = false;
    for entry in view.tied(&kinds::POD, Some(&key.namespace), &key.name) {
        let object = entry.value();
        let pod = Pod::of(&object);
        if entry.is_finished() {
            let is_recent = pod.metadata().creation_timestamp().is_some_and(|created| created + age >= now);
            has_worked |= is_recent && pod.status().phase() == "Succeeded";
            continue;
        }
        let since = pod.condition("Ready").and_then(|it| it.last_transition_time());
        let has_lasted = since.is_some_and(|since| since + MIN_READY_TIME <= now);
        if !(pod.is_ready() && has_lasted) {
            return false;
        }
        has_worked = true;
    }
    has_worked
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use skein_base::ids::{Revision, Uid};
    use skein_object::Key;

    use super::*;
    use crate::store::Entry;

    fn pod(phase: &str, is_ready: bool, since: i64) -> Value {
        let since = Wall::from_secs(since).to_string();
        let ready = if is_ready { "True" } else { "False" };
        json!({
            "metadata": {"creationTimestamp": since},
            "spec": {"nodeName": "n1", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": since}]},
        })
    }

    /// Judges blocks that were saved at second 6,400, at second 10,000.
    fn verdict(pods: &[Value]) -> Option<bool> {
        let mut view = Snapshot::default();
        let claim = (Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "shop", "data"), json!({}));
        let pods =
            pods.iter().enumerate().map(|(n, pod)| (Key::new(&kinds::POD, "shop", format!("p{n}")), pod.clone()));
        for (key, mut object) in pods.chain([claim]) {
            object["metadata"]["uid"] = json!(Uid::derived(&[key.name.as_bytes()]));
            let revision = Revision(view.revision().0 + 1);
            view.publish(&key, Some(Arc::new(Entry::of(key.clone(), revision, &object))), revision);
        }
        judge(&view, &Claim::named(&view, "shop", "data").unwrap(), PROBATION, Wall::from_secs(10_000))
    }

    fn is_sound(pods: &[Value]) -> bool {
        verdict(pods) == Some(true)
    }

    #[test]
    fn pods_that_are_being_replaced_show_nothing() {
        let mut stopping = pod("Running", false, 7_000);
        stopping["metadata"]["deletionTimestamp"] = json!(Wall::from_secs(9_999).to_string());
        for pods in [&[][..], &[stopping], &[pod("Pending", false, 9_990)], &[pod("Running", true, 9_990)]] {
            assert_eq!(verdict(pods), None);
        }
        let mut restarted = pod("Running", true, 9_990);
        restarted["status"]["containerStatuses"] = json!([{"restartCount": 1}]);
        for failing in [restarted, pod("Running", false, 7_000)] {
            assert_eq!(verdict(&[failing]), Some(false));
        }
    }

    #[test]
    fn only_work_since_the_crash_proves_the_primary_sound() {
        let ready = pod("Running", true, 7_000);
        let old_job = pod("Succeeded", false, 1_000);
        let new_job = pod("Succeeded", false, 7_000);
        assert!(is_sound(&[ready.clone(), old_job.clone()]) && is_sound(std::slice::from_ref(&new_job)));
        assert!(!is_sound(&[]) && !is_sound(&[old_job]));
        for crashing in [pod("Running", false, 7_000), pod("Running", true, 9_990)] {
            assert!(!is_sound(&[crashing.clone(), ready.clone()]) && !is_sound(&[crashing, new_job.clone()]));
        }
    }
}
