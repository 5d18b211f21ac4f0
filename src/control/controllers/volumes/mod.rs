//! What the controllers of claims and volumes share. What those mean, and what nodes do for them, says `storage`.

pub mod wakes;

use std::time::Duration;

use skein_object::NoteType;
use skein_state::store::{Change, Entry};

use super::{Plan, note};

/// Who says what these controllers have to say.
const COMPONENT: &str = "persistentvolume-controller";
/// How often what waits is told why, since Events do not last.
const REMINDER: Duration = Duration::from_secs(300);

/// Plans changes.
pub fn doing(changes: impl IntoIterator<Item = Change>) -> Plan {
    Plan { changes: changes.into_iter().collect(), ..Plan::default() }
}

/// Plans to say something, and to say it again while it holds.
pub fn telling(about: &Entry, kind: NoteType, reason: &'static str, message: impl Into<String>) -> Plan {
    Plan { notes: vec![note(about, kind, COMPONENT, reason, message.into())], again: Some(REMINDER), ..Plan::default() }
}
