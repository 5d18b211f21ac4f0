//! Validation of `resource.k8s.io`, the kinds of dynamic resource allocation: classes, taint rules and shared syntax.

mod capacity;
mod claim;
mod slice;

use std::collections::BTreeSet;

use crate::cel::{CompileError, Program, StaticType};
use crate::custom::Type;

use super::field::{Causes, Field, quoted};
use super::{meta, names, storage};

pub(super) use claim::{claim_spec, claim_status, claim_template};
pub(super) use slice::slice;

/// Maximum number of items in most lists: requests, selectors, constraints, configurations, counters and results.
const MAX_ITEMS: usize = 32;
/// Maximum numbers of status conditions, of binding conditions, and of taints or tolerations.
const MAX_CONDITIONS: usize = 8;
const MAX_BINDING_CONDITIONS: usize = 4;
const MAX_TAINTS: usize = 16;
/// Maximum sizes of an expression or of opaque data, of a pool's name and of an identifier, in bytes.
const MAX_TEXT_BYTES: usize = 10 << 10;
const MAX_POOL_BYTES: usize = 253;
const MAX_ID_BYTES: usize = 32;

const EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];

/// A check of one item of a list.
type ItemCheck<'c> = &'c dyn Fn(&Field<'_>, &mut Causes);

/// Checks a DeviceClass.
pub(super) fn class(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    list(&spec.child("selectors"), MAX_ITEMS, &selector, causes);
    list(&spec.child("config"), MAX_ITEMS, &configuration, causes);
    let name = spec.child("extendedResourceName");
    let text = name.text();
    if name.is_set() && !names::is_extended_resource(text) {
        causes.invalid(&name, "must be a valid extended resource name");
    }
}

/// Checks a DeviceTaintRule.
pub(super) fn taint_rule(root: &Field<'_>, causes: &mut Causes) {
    let selector = root.child("spec").child("deviceSelector");
    if selector.has("driver") {
        storage::driver_name(&selector.child("driver"), causes);
    }
    if selector.has("pool") {
        pool_name(&selector.child("pool"), causes);
    }
    causes.if_set(&selector.child("device"), names::dns_label);
    taint(&root.child("spec").child("taint"), causes);
}

/// Checks the status of a DeviceTaintRule.
pub(super) fn taint_rule_status(root: &Field<'_>, causes: &mut Causes) {
    conditions(&root.child("status").child("conditions"), causes);
}

fn conditions(list: &Field<'_>, causes: &mut Causes) {
    causes.max_items(list, MAX_CONDITIONS);
    meta::conditions(list, causes);
}

/// Checks each item of a list, unless it has more than `max`.
fn list(items: &Field<'_>, max: usize, check: ItemCheck<'_>, causes: &mut Causes) {
    if causes.max_items(items, max) {
        items.items().for_each(|item| check(&item, causes));
    }
}

/// Like [`list`], for items that must differ in the field `key`, or as a whole if `key` is empty.
fn set(items: &Field<'_>, max: usize, key: &str, check: ItemCheck<'_>, causes: &mut Causes) {
    list(items, max, check, causes);
    let mut seen = BTreeSet::new();
    for item in items.items().filter(|_| items.len() <= max) {
        let name = if key.is_empty() { item.text() } else { item.child(key).text() };
        if !seen.insert(name) {
            causes.duplicate_as(&item, &quoted(name), "");
        }
    }
}

fn selector(selector: &Field<'_>, causes: &mut Causes) {
    let cel = selector.child("cel");
    if cel.is_set() {
        expression(&cel.child("expression"), Some(Type::Boolean), causes);
    } else {
        causes.required(&cel, "");
    }
}

/// Compiles an expression about a device. Nothing here evaluates it, so unimplemented functions are accepted.
fn expression(field: &Field<'_>, wanted: Option<Type>, causes: &mut Causes) {
    if causes.max_bytes(field, MAX_TEXT_BYTES)
        && let Err(CompileError::Invalid(why)) = Program::compile(field.text(), &[("device", StaticType::Any)], wanted)
    {
        causes.invalid_text(field, &format!("compilation failed: {why}"));
    }
}

fn configuration(config: &Field<'_>, causes: &mut Causes) {
    let opaque = config.child("opaque");
    if !opaque.is_set() {
        return causes.required(&opaque, "");
    }
    storage::driver_name(&opaque.child("driver"), causes);
    opaque_data(&opaque.child("parameters"), causes);
}

fn opaque_data(data: &Field<'_>, causes: &mut Causes) {
    if !data.is_set() {
        causes.required(data, "");
    } else if data.value.to_string().len() > MAX_TEXT_BYTES {
        causes.too_long(data, MAX_TEXT_BYTES);
    } else if !data.value.is_object() {
        causes.invalid_as(data, &quoted("<value omitted>"), "must be a valid JSON object");
    }
}

fn pool_name(name: &Field<'_>, causes: &mut Causes) {
    if causes.present(name) {
        causes.max_bytes(name, MAX_POOL_BYTES);
        for part in name.text().split('/') {
            names::dns_subdomain(part).iter().for_each(|error| causes.invalid_as(name, &quoted(part), error));
        }
    }
}

/// Checks the name of an attribute or capacity, `id` or `domain/id`, and reports on `field`.
fn qualified_name(field: &Field<'_>, name: &str, causes: &mut Causes) {
    let (domain, id) = name.split_once('/').map_or((None, name), |(domain, id)| (Some(domain), id));
    if id.contains('/') {
        return causes.invalid_as(field, &quoted(name), "must not contain more than one slash");
    }
    match domain {
        Some("") => causes.invalid_as(field, &quoted(""), "the domain must not be empty"),
        Some(domain) => storage::driver_name(&Field::root(&domain.into()).named(&field.path), causes),
        None => {}
    }
    if domain.is_some() && id.is_empty() {
        return causes.invalid_as(field, &quoted(""), "the name must not be empty");
    }
    if id.len() > MAX_ID_BYTES {
        causes.too_long(field, MAX_ID_BYTES);
    }
    names::c_identifier(id).iter().for_each(|error| causes.invalid_as(field, &quoted(id), error));
}

fn fully_qualified_name(field: &Field<'_>, causes: &mut Causes) {
    qualified_name(field, field.text(), causes);
    if !field.text().contains('/') {
        causes.invalid_text(field, "a fully qualified name must be a domain and a name separated by a slash");
    }
}

fn qualified_keys(map: &Field<'_>, causes: &mut Causes) {
    map.entries().for_each(|(name, _)| qualified_name(map, name, causes));
}

fn taint(taint: &Field<'_>, causes: &mut Causes) {
    causes.each(&taint.child("key"), names::qualified_name);
    causes.optional(&taint.child("value"), names::label_value);
    causes.one_of(&taint.child("effect"), EFFECTS);
}

fn toleration(toleration: &Field<'_>, causes: &mut Causes) {
    let (operator, value) = (toleration.child("operator"), toleration.child("value"));
    causes.optional(&toleration.child("key"), names::qualified_name);
    causes.one_of(&operator, &["Equal", "Exists"]);
    match operator.text() {
        "Exists" if !value.text().is_empty() => causes.invalid(&value, "must be empty for operator `Exists`"),
        "Equal" => causes.each(&value, names::label_value),
        _ => {}
    }
    if !toleration.child("effect").text().is_empty() {
        causes.supported(&toleration.child("effect"), EFFECTS);
    }
}

/// Checks the conditions that a device waits for, and those that mean that it has failed.
fn binding_conditions(device: &Field<'_>, causes: &mut Causes) {
    let (wanted, failures) = (device.child("bindingConditions"), device.child("bindingFailureConditions"));
    for conditions in [&wanted, &failures] {
        set(conditions, MAX_BINDING_CONDITIONS, "", &|name, causes| causes.each(name, names::qualified_name), causes);
    }
    let known: BTreeSet<_> = wanted.texts().collect();
    for failure in failures.items().filter(|failure| known.contains(failure.text())) {
        causes.invalid(&failure, "bindingFailureConditions must not overlap with bindingConditions");
    }
    match (wanted.len(), failures.len()) {
        (0, 1..) => causes.invalid(&wanted, "bindingConditions are required to use bindingFailureConditions"),
        (1.., 0) => causes.invalid(&failures, "bindingFailureConditions are required to use bindingConditions"),
        _ => {}
    }
}
