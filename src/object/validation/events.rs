//! Client-only validation of Events. `events.k8s.io/v1` has stricter rules than the core API; both see the stored form.

use super::field::{Causes, Field, same};
use super::names;

/// Maximum lengths of an Event's short strings and of its message, in bytes.
const MAX_WORD_BYTES: usize = 128;
const MAX_MESSAGE_BYTES: usize = 1_024;

pub(super) fn reporter(root: &Field<'_>, is_view: bool, causes: &mut Causes) {
    let controller = root.child("reportingComponent");
    let controller = if is_view { controller.named("reportingController") } else { controller };
    causes.present(&controller);
    causes.each(&controller, names::qualified_name);
    for field in ["reportingInstance", "action", "reason"].map(|name| root.child(name)) {
        causes.present(&field);
        at_most(&field, MAX_WORD_BYTES, causes);
    }
    at_most(&root.child("message"), MAX_MESSAGE_BYTES, causes);
}

fn at_most(field: &Field<'_>, max: usize, causes: &mut Causes) {
    if field.text().len() > max {
        causes.invalid_as(field, "\"\"", &format!("can have at most {max} characters"));
    }
}

/// Checks a new Event of `events.k8s.io/v1`.
pub(super) fn new_view(root: &Field<'_>, causes: &mut Causes) {
    causes.optional(&root.child("metadata").child("name"), names::dns_subdomain);
    series(&root.child("series"), causes);
    if !root.has("eventTime") {
        causes.required(&root.child("eventTime"), "");
    }
    let kind = root.child("type");
    if !["Normal", "Warning"].contains(&kind.text()) {
        causes.invalid_as(&kind, "\"\"", &format!("has invalid value: {}", kind.text()));
    }
    for field in ["firstTimestamp", "lastTimestamp", "count", "source"].map(|name| root.child(name)) {
        if !same(field.value, &serde_json::Value::Null) {
            causes.invalid_as(&field, "\"\"", "needs to be unset");
        }
    }
}

/// Checks an update through `events.k8s.io/v1`, which may change only the series.
pub(super) fn view_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    const IMMUTABLE: [&str; 12] = [
        "involvedObject",
        "reason",
        "message",
        "source",
        "firstTimestamp",
        "lastTimestamp",
        "count",
        "type",
        "eventTime",
        "action",
        "related",
        "reportingInstance",
    ];
    series(&new.child("series"), causes);
    for name in IMMUTABLE {
        causes.immutable(&new.child(name), &old.child(name));
    }
    causes.immutable(&new.child("reportingComponent").named("reportingController"), &old.child("reportingComponent"));
}

fn series(series: &Field<'_>, causes: &mut Causes) {
    if !series.is_set() {
        return;
    }
    if series.child("count").number().unwrap_or_default() < 2 {
        causes.invalid_as(&series.child("count"), "\"\"", "should be at least 2");
    }
    if !series.has("lastObservedTime") {
        causes.required(&series.child("lastObservedTime"), "");
    }
}
