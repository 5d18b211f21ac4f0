//! Validation of pod updates. Almost all of a pod's spec is immutable.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::kinds::POD;
use crate::validation::field::{Causes, Field, same};
use crate::validation::frozen::pod::placement;
use crate::validation::{frozen, meta, names};

use super::annotations;
use super::equality::{differences, identical};

const UPDATABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,\
     `spec.tolerations` (only additions to existing tolerations),\
     `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Checks a Pod update.
pub(in crate::validation) fn on_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    meta::slot_is_immutable(new, old, causes);
    frozen::pod::pod(new, causes);
    annotations::immutable(new, old, causes);
    let (new, old) = (new.child("spec"), old.child("spec"));
    for list in ["containers", "initContainers"] {
        if new.child(list).len() != old.child(list).len() {
            return causes.forbidden(&new.child(list), "pod updates may not add or remove containers");
        }
    }
    if !deadline(&new.child("activeDeadlineSeconds"), &old.child("activeDeadlineSeconds"), causes) {
        return;
    }
    only_added_tolerations(&new.child("tolerations"), &old.child("tolerations"), causes);
    only_deleted_gates(&new.child("schedulingGates"), &old.child("schedulingGates"), causes);
    let mut munged = munged(new.value, old.value);
    if old.child("schedulingGates").len() > 0 {
        gated(&new, &old, &mut munged, causes);
    }
    if !identical(&POD, &["spec"], &munged, old.value) {
        let changed = differences(&POD, &["spec"], &munged, old.value).join("\n");
        let why = format!("pod updates may not change fields other than {UPDATABLE}\n{changed}");
        causes.forbidden(&new, &why);
    }
}

/// Checks that `activeDeadlineSeconds` is only set or lowered. Returns whether validation should continue.
fn deadline(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) -> bool {
    match (new.number(), old.number()) {
        (Some(seconds), before) => {
            let errors = names::in_range(seconds, 0, i64::from(i32::MAX));
            let increased = errors.is_empty() && before.is_some_and(|b| b < seconds);
            let valid = errors.is_empty() && !increased;
            causes.invalid_each(new, errors);
            if increased {
                causes.invalid(new, "must be less than or equal to previous value");
            }
            valid
        }
        (None, Some(_)) => {
            causes.invalid(new, "must not update from a positive integer to nil value");
            true
        }
        (None, None) => true,
    }
}

fn only_added_tolerations<'a>(new: &Field<'a>, old: &Field<'a>, causes: &mut Causes) {
    let without_seconds =
        |toleration: Field<'a>| ["key", "operator", "value", "effect"].map(|name| toleration.child(name).text());
    let kept: BTreeSet<_> = new.items().map(without_seconds).collect();
    if old.items().all(|toleration| kept.contains(&without_seconds(toleration))) {
        placement::tolerations(new, causes);
    } else {
        causes.forbidden(new, "existing toleration can not be modified except its tolerationSeconds");
    }
}

fn only_deleted_gates(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let known: BTreeSet<_> = old.items().map(|gate| gate.child("name").text()).collect();
    for gate in new.items() {
        let name = gate.child("name");
        if !known.contains(name.text()) {
            let why = format!("only deletion is allowed, but found new scheduling gate '{}'", name.text());
            causes.forbidden(&name, &why);
        }
    }
}

/// Returns the new spec with all mutable fields reset to their old values.
fn munged(new: &Value, old: &Value) -> Value {
    let mut munged = new.clone();
    let Some(spec) = munged.as_object_mut() else { return munged };
    for list in ["containers", "initContainers"] {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().enumerate();
        for (i, container) in containers {
            if let Some(container) = container.as_object_mut() {
                container.insert("image".into(), old[list][i]["image"].clone());
            }
        }
    }
    for name in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        spec.insert(name.into(), old[name].clone());
    }
    let grace = "terminationGracePeriodSeconds";
    if old[grace].as_i64().is_some_and(|s| s < 0) && spec.get(grace).and_then(Value::as_i64) == Some(1) {
        spec.insert(grace.into(), old[grace].clone());
    }
    munged
}

/// Checks the `nodeSelector` and node affinity of a pod with scheduling gates, which may still be narrowed.
fn gated(new: &Field<'_>, old: &Field<'_>, munged: &mut Value, causes: &mut Causes) {
    let (selector, before) = (new.child("nodeSelector"), old.child("nodeSelector"));
    if before.entries().any(|(key, value)| selector.value[key] != *value.value) {
        causes.invalid(&selector, "only additions to spec.nodeSelector are allowed (no mutations or deletions)");
    }
    let [terms, old_terms] = [new, old].map(|spec| {
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        spec.child("affinity").child("nodeAffinity").child(required).child("nodeSelectorTerms")
    });
    only_narrowed_terms(&terms, &old_terms, causes);
    let Some(spec) = munged.as_object_mut() else { return };
    spec.insert("nodeSelector".into(), before.value.clone());
    let keeps = |name: &str| {
        let (now, before) = (&new.value["affinity"][name], &old.value["affinity"][name]);
        now.is_null() == before.is_null() && identical(&POD, &["spec", "affinity", name], now, before)
    };
    if keeps("podAffinity") && keeps("podAntiAffinity") {
        spec.insert("affinity".into(), old.value["affinity"].clone());
    }
}

/// Checks that requirements are only appended to the existing node selector terms. Without any, all are allowed.
fn only_narrowed_terms(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    if old.len() > 0 && new.len() != old.len() {
        return causes.invalid(new, "no additions/deletions to non-empty NodeSelectorTerms list are allowed");
    }
    for (term, before) in new.items().zip(old.items()) {
        let lists = ["matchExpressions", "matchFields"].map(|name| (term.child(name), before.child(name)));
        let is_extended = |(now, was): &(Field<'_>, Field<'_>)| {
            now.len() >= was.len() && now.items().zip(was.items()).all(|(a, b)| same(a.value, b.value))
        };
        // An empty term matches no node, so adding to it would widen the selector.
        let is_widened = lists.iter().all(|(_, was)| was.len() == 0) && lists.iter().any(|(now, _)| now.len() > 0);
        if is_widened || !lists.iter().all(is_extended) {
            causes.invalid(&term, "only additions are allowed (no mutations or deletions)");
        }
    }
}
