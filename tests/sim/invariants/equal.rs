//! Invariant: after a heal, all hosts serve the same objects, apart from Events, projections and resourceVersions.

use std::collections::BTreeMap;

use serde_json::Value;

use skein_object::{Key, kinds};
use skein_state::store::class::{is_projection, manager};

use crate::host::Host;

pub const NAME: &str = "all hosts show the same";

pub fn check(hosts: &[Host]) -> Result<(), String> {
    let Some((first, others)) = hosts.split_first() else { return Ok(()) };
    let known = served_objects(first);
    for other in others {
        let found = served_objects(other);
        let names = (first.name(), other.name());
        if let Some((key, value)) = known.iter().find(|(key, value)| found.get(*key) != Some(*value)) {
            let found = found.get(key).map_or("nothing".into(), ToString::to_string);
            return Err(format!("{NAME}: {key} is on {}: {value}\non {}: {found}", names.0, names.1));
        }
        if let Some(key) = found.keys().find(|key| !known.contains_key(*key)) {
            return Err(format!("{NAME}: {key} is on {} and not on {}", names.1, names.0));
        }
    }
    Ok(())
}

fn served_objects(host: &Host) -> BTreeMap<&Key, Value> {
    let entries = host.view.all().filter(|entry| {
        let managed_by = manager(|label| entry.labels.get(label).map(String::as_str));
        *entry.key.kind != kinds::EVENT && !is_projection(&entry.key, managed_by)
    });
    let value = |entry: &std::sync::Arc<skein_state::store::Entry>| {
        let mut value = entry.value();
        value["metadata"]["resourceVersion"] = Value::Null;
        value
    };
    entries.map(|entry| (&entry.key, value(entry))).collect()
}
