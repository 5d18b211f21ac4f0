//! Validation of ResourceSlices.

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::pod;
use crate::validation::{names, storage};

use super::capacity::capacity;
use super::{
    MAX_ITEMS, MAX_TAINTS, binding_conditions, fully_qualified_name, list, pool_name, qualified_keys, set, taint,
};

/// Maximum number of devices in a slice, and the lower one for devices with taints or counters.
const MAX_DEVICES: usize = 128;
const MAX_ADVANCED_DEVICES: usize = 64;
/// Maximum numbers of counter sets in a slice, and of those that one device consumes.
const MAX_COUNTER_SETS: usize = 8;
const MAX_CONSUMED_SETS: usize = 2;
/// Maximum length of an attribute's value, in bytes.
const MAX_VALUE_BYTES: usize = 64;

/// Checks a ResourceSlice.
pub(in crate::validation) fn slice(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    storage::driver_name(&spec.child("driver"), causes);
    pool(&spec.child("pool"), causes);
    let one = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    node_selection(&spec, one, &format!("{one}, but multiple fields are set"), causes);
    let (devices, counters) = (spec.child("devices"), spec.child("sharedCounters"));
    if devices.len() > 0 && counters.len() > 0 {
        causes.invalid_as(&spec, &quoted(""), "only one of `sharedCounters` or `devices` is allowed");
    }
    let is_advanced = devices.items().any(|device| device.has("taints") || device.has("consumesCounters"));
    let selects_nodes = spec.child("perDeviceNodeSelection").is_true();
    let max = if is_advanced { MAX_ADVANCED_DEVICES } else { MAX_DEVICES };
    set(&devices, max, "name", &|item, causes| device(item, selects_nodes, causes), causes);
    set(&counters, MAX_COUNTER_SETS, "name", &|item, causes| counter_set(item, "name", causes), causes);
    if spec.has("partitionTypeAttribute") {
        fully_qualified_name(&spec.child("partitionTypeAttribute"), causes);
    }
}

fn pool(pool: &Field<'_>, causes: &mut Causes) {
    pool_name(&pool.child("name"), causes);
    let (count, generation) = (pool.child("resourceSliceCount"), pool.child("generation"));
    if count.number().unwrap_or_default() <= 0 {
        causes.invalid_number(&count, "must be greater than zero");
    }
    if generation.number().is_some_and(|n| n < 0) {
        causes.invalid(&generation, "must be greater than or equal to zero");
    }
}

/// Checks that a slice or a device says in exactly one way which nodes reach it.
fn node_selection(parent: &Field<'_>, none: &str, several: &str, causes: &mut Causes) {
    let mut ways = Vec::new();
    for name in
        ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"].into_iter().filter(|name| parent.has(name))
    {
        let field = parent.child(name);
        if *field.value == "" {
            causes.invalid(&field, "must be either unset or set to a non-empty string");
        } else if *field.value == false {
            causes.invalid(&field, "must be either unset or set to true");
        } else {
            ways.push(format!("`{name}`"));
        }
    }
    causes.optional(&parent.child("nodeName"), names::dns_subdomain);
    let selector = parent.child("nodeSelector");
    if selector.is_set() {
        pod::node_selector(&selector, causes);
        if selector.child("nodeSelectorTerms").len() != 1 {
            causes.invalid(&selector.child("nodeSelectorTerms"), "must have exactly one node selector term");
        }
    }
    match ways.len() {
        0 => causes.required(parent, none),
        1 => {}
        _ => causes.invalid_as(parent, &quoted(&format!("{{{}}}", ways.join(", "))), several),
    }
}

fn device(device: &Field<'_>, selects_nodes: bool, causes: &mut Causes) {
    const SELECTS: &str = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    causes.each(&device.child("name"), names::dns_label);
    let (attributes, capacities) = (device.child("attributes"), device.child("capacity"));
    let total = attributes.len() + capacities.len();
    if total > MAX_ITEMS {
        causes.invalid_as(
            device,
            &total.to_string(),
            &format!("the total number of attributes and capacities must not exceed {MAX_ITEMS}"),
        );
    }
    qualified_keys(&attributes, causes);
    attributes.entries().for_each(|(_, item)| attribute(&item, causes));
    qualified_keys(&capacities, causes);
    capacities
        .entries()
        .for_each(|(_, item)| capacity(&item, device.child("allowMultipleAllocations").is_true(), causes));
    list(&device.child("taints"), MAX_TAINTS, &taint, causes);
    set(
        &device.child("consumesCounters"),
        MAX_CONSUMED_SETS,
        "counterSet",
        &|item, causes| counter_set(item, "counterSet", causes),
        causes,
    );
    binding_conditions(device, causes);
    if selects_nodes {
        let one = format!("exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {SELECTS}");
        node_selection(device, &one, &one, causes);
    } else if ["nodeName", "nodeSelector", "allNodes"].iter().any(|name| device.has(name)) {
        causes.invalid_as(
            device,
            "null",
            &format!("`nodeName`, `nodeSelector` and `allNodes` can only be set if {SELECTS}"),
        );
    }
}

fn counter_set(set: &Field<'_>, name: &str, causes: &mut Causes) {
    causes.named(&set.child(name), names::dns_label);
    let counters = set.child("counters");
    if counters.len() == 0 {
        causes.required(&counters, "");
    } else if causes.max_items(&counters, MAX_ITEMS) {
        for (name, _) in counters.entries() {
            names::dns_label(name).iter().for_each(|error| causes.invalid_as(&counters, &quoted(name), error));
        }
    }
}

fn attribute(attribute: &Field<'_>, causes: &mut Causes) {
    for text in [attribute.child("string")].into_iter().chain(attribute.child("strings").items()) {
        causes.max_bytes(&text, MAX_VALUE_BYTES);
    }
    for version in
        [attribute.child("version")].into_iter().chain(attribute.child("versions").items()).filter(Field::is_set)
    {
        if !is_semantic_version(version.text()) {
            causes.invalid(&version, "must be a string compatible with semver.org spec 2.0.0");
        }
        causes.max_bytes(&version, MAX_VALUE_BYTES);
    }
    match attribute.entries().filter(|(_, value)| value.is_set()).count() {
        0 => causes.required(attribute, "exactly one value must be specified"),
        1 => {}
        _ => causes.invalid(attribute, "exactly one value must be specified"),
    }
}

fn is_semantic_version(text: &str) -> bool {
    let is_word = |part: &str| !part.is_empty() && part.bytes().all(|b| b == b'-' || b.is_ascii_alphanumeric());
    let is_digits = |part: &str| part.bytes().all(|b| b.is_ascii_digit());
    let is_unpadded = |part: &str| is_word(part) && !(part.len() > 1 && part.starts_with('0') && is_digits(part));
    let (rest, build) = text.split_once('+').unwrap_or((text, "0"));
    let (core, release) = rest.split_once('-').unwrap_or((rest, "0"));
    core.split('.').count() == 3
        && core.split('.').all(|part| is_digits(part) && is_unpadded(part))
        && release.split('.').all(is_unpadded)
        && build.split('.').all(is_word)
}
