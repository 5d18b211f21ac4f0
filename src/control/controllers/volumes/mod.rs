//! Helpers shared by the claim and volume controllers. The data model and the per-node actions are in `storage`.

pub mod watches;

use std::time::Duration;

use skein_object::NoteType;
use skein_state::store::{Change, Entry};

use super::{Plan, note};

/// Source component of these controllers' Events.
const COMPONENT: &str = "persistentvolume-controller";
/// Interval at which an Event is repeated while its cause persists, since Events expire.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(300);

/// Returns a plan with only these changes.
pub fn plan_changes(changes: impl IntoIterator<Item = Change>) -> Plan {
    Plan { changes: changes.into_iter().collect(), ..Plan::default() }
}

/// Returns a plan that records an Event and requeues, so that it repeats while its cause persists.
pub fn plan_event(about: &Entry, kind: NoteType, reason: &'static str, message: impl Into<String>) -> Plan {
    Plan {
        notes: vec![note(about, kind, COMPONENT, reason, message.into())],
        requeue: Some(EVENT_REPEAT_INTERVAL),
        ..Plan::default()
    }
}
