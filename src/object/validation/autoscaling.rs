//! Client-only validation of HorizontalPodAutoscalers, in their stored form.

use super::field::{Causes, Field};
use super::frozen::autoscaling::reference;
use super::frozen::pod;
use super::names;

/// Maximum lengths of a stabilization window and of a policy's period, in seconds.
const MAX_WINDOW_SECONDS: i64 = 3_600;
const MAX_PERIOD_SECONDS: i64 = 1_800;

/// Checks the status of a HorizontalPodAutoscaler.
pub(super) fn status(root: &Field<'_>, causes: &mut Causes) {
    for count in ["currentReplicas", "desiredReplicas"] {
        causes.not_negative(&root.child("status").child(count));
    }
}

pub(super) fn api_version(reference: &Field<'_>, needs_group: bool, causes: &mut Causes) {
    let version = reference.child("apiVersion");
    let text = version.text();
    if text.matches('/').count() > 1 {
        causes.invalid(&version, &format!("unexpected GroupVersion string: {text}"));
    } else if needs_group && text.split_once('/').is_none_or(|(group, _)| group.is_empty()) {
        causes.invalid_text(&version, "apiVersion must specify API group");
    }
}

pub(super) fn source(member: &str, source: &Field<'_>, causes: &mut Causes) {
    if member == "object" {
        reference(&source.child("describedObject"), causes);
        api_version(&source.child("describedObject"), false, causes);
    }
    let name = source.child("name");
    match member {
        "resource" | "containerResource" if name.text().is_empty() => {
            causes.required(&name, "must specify a resource name");
        }
        "resource" => {}
        "containerResource" => pod::container_resource(name.text(), &name, causes),
        _ => {
            described(&source.child("metric").child("name"), "must specify a metric name", names::path_segment, causes);
        }
    }
    if member == "containerResource" {
        described(&source.child("container"), "must specify a container", names::dns_label, causes);
    }
    target(&source.child("target"), causes);
    target_values(member, &source.child("target"), causes);
}

/// Like [`Causes::named`], with a detail for the missing value.
fn described(field: &Field<'_>, missing: &str, rule: super::field::NameRule, causes: &mut Causes) {
    if field.text().is_empty() { causes.required(field, missing) } else { causes.each(field, rule) }
}

fn target(target: &Field<'_>, causes: &mut Causes) {
    let kind = target.child("type");
    if kind.text().is_empty() {
        causes.required(&kind, "must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&kind.text()) {
        causes.invalid_text(&kind, "must be either Utilization, Value, or AverageValue");
    }
    for amount in ["value", "averageValue"].map(|name| target.child(name)) {
        if amount.quantity().is_some_and(|q| q.is_negative() || q.is_zero()) {
            causes.invalid(&amount, "must be positive");
        }
    }
    let utilization = target.child("averageUtilization");
    if utilization.number().is_some_and(|percent| percent < 1) {
        causes.invalid(&utilization, "must be greater than 0");
    }
}

/// Checks that the target has the values that its kind of source needs.
fn target_values(member: &str, target: &Field<'_>, causes: &mut Causes) {
    let [value, average, utilization] = ["value", "averageValue", "averageUtilization"].map(|name| target.child(name));
    match (member, value.is_set(), average.is_set(), utilization.is_set()) {
        ("object", false, false, _) => causes.required(&average, "must set either a target value or averageValue"),
        ("external", false, false, _) => {
            causes.required(&average, "must set either a target value for metric or a per-pod target");
        }
        ("external", true, true, _) => {
            causes.forbidden(&value, "may not set both a target value for metric and a per-pod target");
        }
        ("pods", _, false, _) => causes.required(&average, "must specify a positive target averageValue"),
        ("resource" | "containerResource", _, false, false) => {
            causes.required(&utilization, "must set either a target raw value or a target utilization");
        }
        ("resource" | "containerResource", _, true, true) => {
            causes.forbidden(&average, "may not set both a target raw value and a target utilization");
        }
        _ => {}
    }
}

pub(super) fn scaling_rules(rules: &Field<'_>, causes: &mut Causes) {
    let window = rules.child("stabilizationWindowSeconds");
    if window.number().is_some_and(|seconds| seconds < 0) {
        causes.invalid(&window, "must be greater than or equal to zero");
    }
    at_most(&window, MAX_WINDOW_SECONDS, causes);
    causes.supported(&rules.child("selectPolicy"), &["Disabled", "Max", "Min"]);
    let policies = rules.child("policies");
    if policies.len() == 0 {
        causes.required(&policies, "must specify at least one Policy");
    }
    for policy in policies.items() {
        if !["Percent", "Pods"].contains(&policy.child("type").text()) {
            causes.not_supported(&policy.child("type"), &["Percent", "Pods"]);
        }
        for number in ["value", "periodSeconds"].map(|name| policy.child(name)) {
            if number.number().unwrap_or_default() <= 0 {
                causes.invalid_number(&number, "must be greater than zero");
            }
        }
        at_most(&policy.child("periodSeconds"), MAX_PERIOD_SECONDS, causes);
    }
    if rules.child("tolerance").quantity().is_some_and(crate::Quantity::is_negative) {
        causes.invalid(&rules.child("tolerance"), "must be greater than or equal to 0");
    }
}

fn at_most(field: &Field<'_>, max: i64, causes: &mut Causes) {
    if field.number().is_some_and(|number| number > max) {
        causes.invalid(field, &format!("must be less than or equal to {max}"));
    }
}
