//! Client-only validation of Endpoints and EndpointSlices.

use std::collections::BTreeSet;

use super::field::{Causes, Field, NameRule};

const MAX_HINTS: usize = 8;

pub(super) fn hints(hints: &Field<'_>, rule: NameRule, causes: &mut Causes) {
    if !causes.max_items(hints, MAX_HINTS) {
        return;
    }
    let mut seen = BTreeSet::new();
    for name in hints.items().map(|hint| hint.child("name")) {
        if !seen.insert(name.text()) {
            causes.duplicate(&name);
        }
        causes.each(&name, rule);
    }
}
