//! Conversion of Events between core/v1 and events.k8s.io/v1, which differ only in field names
//! (`pkg/apis/events/v1/conversion.go`).

use serde_json::Value;

use super::rename;

/// Field names in core/v1 and in events.k8s.io/v1.
const NAMES: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

pub(super) fn from_stored(event: &mut Value) {
    for (core, events) in NAMES {
        rename(event, core, events);
    }
    if let Some(members) = event.as_object_mut() {
        // Only core/v1 writes these when they are empty.
        members.retain(|name, value| !name.starts_with("reporting") || value != "");
    }
    // The schema requires `eventTime`, but core Events lack it. Upstream returns null, which strict clients reject.
    if event["eventTime"].is_null() {
        event["eventTime"] = fallback_event_time(event).into();
    }
}

/// Returns the `eventTime` to show for an Event that has none.
fn fallback_event_time(event: &Value) -> String {
    let times = [
        &event["deprecatedFirstTimestamp"],
        &event["deprecatedLastTimestamp"],
        &event["metadata"]["creationTimestamp"],
    ];
    times.into_iter().find_map(Value::as_str).unwrap_or("1970-01-01T00:00:00Z").replace('Z', ".000000Z")
}

pub(super) fn to_stored(event: &mut Value) {
    if event["eventTime"] == fallback_event_time(event) {
        event["eventTime"] = Value::Null;
    }
    for (core, events) in NAMES {
        rename(event, events, core);
    }
    // core/v1 requires `involvedObject`.
    if event["involvedObject"].is_null() {
        event["involvedObject"] = serde_json::json!({});
    }
}
