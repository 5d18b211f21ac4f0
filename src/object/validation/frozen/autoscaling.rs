//! Frozen validation of HorizontalPodAutoscalers, in their stored form.

use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::names;

/// Each metric type with the field that describes it, in the order in which upstream looks for them.
const SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];

/// Checks a HorizontalPodAutoscaler.
pub(super) fn autoscaler(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    replicas(&spec, causes);
    let target = spec.child("scaleTargetRef");
    reference(&target, causes);
    causes.strict(|causes| {
        client::autoscaling::api_version(&target, target.child("kind").text() != "ReplicationController", causes);
    });
    spec.child("metrics").items().for_each(|item| metric(&item, causes));
    for direction in ["scaleUp", "scaleDown"].map(|name| spec.child("behavior").child(name)) {
        if direction.is_set() {
            causes.strict(|causes| client::autoscaling::scaling_rules(&direction, causes));
        }
    }
}

fn replicas(spec: &Field<'_>, causes: &mut Causes) {
    let (min, max) = (spec.child("minReplicas"), spec.child("maxReplicas"));
    causes.not_negative(&min);
    let needs_no_pod = |metric: Field<'_>| ["Object", "External"].contains(&metric.child("type").text());
    if min.number() == Some(0) && !spec.child("metrics").items().any(needs_no_pod) {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        causes.forbidden(&spec.child("metrics"), why);
    }
    let most = max.number().unwrap_or_default();
    if most < 1 {
        causes.invalid_number(&max, "must be greater than 0");
    }
    if min.number().is_some_and(|least| most < least) {
        causes.invalid_number(&max, "must be greater than or equal to `minReplicas`");
    }
}

pub(crate) fn reference(reference: &Field<'_>, causes: &mut Causes) {
    causes.named(&reference.child("kind"), names::path_segment);
    causes.named(&reference.child("name"), names::path_segment);
}

fn metric(metric: &Field<'_>, causes: &mut Causes) {
    let kind = metric.child("type");
    let expected = SOURCES.iter().find(|(name, _)| *name == kind.text()).map(|(_, member)| *member);
    if kind.text().is_empty() {
        causes.required(&kind, "must specify a metric source type");
    }
    match expected {
        None => causes.not_supported(&kind, &["ContainerResource", "External", "Object", "Pods", "Resource"]),
        Some(member) if !metric.has(member) => {
            causes.required(&metric.child(member), "must populate information for the given metric source");
        }
        Some(_) => {}
    }
    causes.strict(|causes| {
        let present: Vec<_> = SOURCES.iter().map(|(_, member)| *member).filter(|member| metric.has(member)).collect();
        if let Some(first) = present.first() {
            client::autoscaling::source(first, &metric.child(first), causes);
        }
        for member in present.iter().filter(|member| present.len() > 1 && Some(**member) != expected) {
            causes.forbidden(&metric.child(member), "must populate the given metric source only");
        }
    });
}
