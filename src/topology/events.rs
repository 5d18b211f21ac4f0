//! Events about Services, Ingresses, Gateways and their settings.

use skein_object::cause::Failure;
use skein_object::{Note, NoteType};
use skein_state::store::Entry;

/// Builds a warning Event about an object.
pub fn warning(about: &Entry, reason: &'static str, why: impl Into<Failure>) -> Note {
    let Failure { message, cause } = why.into();
    let (regarding, uid) = (about.key.clone(), about.uid);
    Note {
        regarding,
        uid,
        field_path: String::new(),
        kind: NoteType::Warning,
        reason,
        message,
        component: "skein-traffic",
        cause,
    }
}
