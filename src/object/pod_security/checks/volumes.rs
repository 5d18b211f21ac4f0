//! Checks on volume types.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Pod, Violation, plural, quoted, text};

const ALLOWED: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

fn volumes<'a>(pod: &Pod<'a>) -> impl Iterator<Item = &'a Value> + use<'a> {
    pod.spec["volumes"].as_array().into_iter().flatten()
}

pub(super) fn host_paths(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let bad = volumes(pod).filter(|volume| volume["hostPath"].is_object());
    let bad: Vec<_> = bad.map(|volume| text(&volume["name"])).collect();
    (!bad.is_empty()).then(|| {
        let detail = format!("{} {}", plural("volume", "volumes", bad.len()), quoted(&bad));
        Violation { reason: "hostPath volumes", detail }
    })
}

/// Returns the type of a volume, if it is forbidden.
fn bad_kind(volume: &Value) -> Option<&str> {
    let mut kinds = volume.as_object().into_iter().flatten().filter(|(_, value)| value.is_object()).peekable();
    let is_none = kinds.peek().is_none();
    kinds.map(|(kind, _)| kind.as_str()).find(|kind| !ALLOWED.contains(kind)).or(is_none.then_some("unknown"))
}

pub(super) fn restricted(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let bad = volumes(pod).filter_map(|volume| Some((text(&volume["name"]), bad_kind(volume)?)));
    let (names, kinds): (Vec<&str>, BTreeSet<&str>) = bad.unzip();
    (!names.is_empty()).then(|| {
        let (volumes, uses) = (plural("volume", "volumes", names.len()), plural("uses", "use", names.len()));
        let types = plural("restricted volume type", "restricted volume types", kinds.len());
        let detail = format!("{volumes} {} {uses} {types} {}", quoted(&names), quoted(&kinds));
        Violation { reason: "restricted volume types", detail }
    })
}
