//! Frozen validation of Events.

use crate::validation as client;
use crate::validation::field::{Causes, Field};

/// Checks the rules that both groups share.
pub(super) fn event(root: &Field<'_>, is_view: bool, causes: &mut Causes) {
    let namespace = root.child("metadata").child("namespace").text();
    let involved = root.child("involvedObject").child("namespace");
    let fits = match (root.has("eventTime"), involved.text()) {
        (false, "") => ["", "default"].contains(&namespace),
        (false, other) => ["", other].contains(&namespace),
        (true, "") => ["default", "kube-system"].contains(&namespace),
        (true, _) => true,
    };
    if !fits {
        causes.invalid_text(&involved, "does not match event.namespace");
    }
    if root.has("eventTime") {
        causes.strict(|causes| client::events::reporter(root, is_view, causes));
    }
}
