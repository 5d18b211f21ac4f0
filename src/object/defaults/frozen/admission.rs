//! Frozen defaults of `admissionregistration.k8s.io`. All these fields are pointers upstream, so an empty string stays,
//! and validation refuses it.

use serde_json::{Map, Value};

use crate::Kind;

use super::fill::{Members, each, ensure_object, fill, object_mut};

/// Applies the defaults that every build has.
pub(super) fn apply(kind: &Kind, object: &mut Value) {
    match kind.plural {
        "mutatingwebhookconfigurations" => webhooks(object, true),
        "validatingwebhookconfigurations" => webhooks(object, false),
        "mutatingadmissionpolicies" | "validatingadmissionpolicies" => admission_policy(object),
        "mutatingadmissionpolicybindings" | "validatingadmissionpolicybindings" => admission(object),
        _ => {}
    }
}

/// Sets the defaults of a MutatingWebhookConfiguration or ValidatingWebhookConfiguration.
fn webhooks(object: &mut Value, mutating: bool) {
    for hook in object.as_object_mut().into_iter().flat_map(|o| each(o, "webhooks")) {
        fill(hook, "failurePolicy", "Fail");
        fill(hook, "timeoutSeconds", 10);
        matching(hook);
        if mutating {
            fill(hook, "reinvocationPolicy", "Never");
        }
        if let Some(service) = object_mut(hook, "clientConfig").and_then(|config| object_mut(config, "service")) {
            fill(service, "port", 443);
        }
        each(hook, "rules").for_each(|rule| fill(rule, "scope", "*"));
    }
}

/// Sets the matching defaults of an admission policy or its binding.
fn admission(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| object_mut(o, "spec")) else { return };
    for name in ["matchConstraints", "matchResources"] {
        if let Some(resources) = object_mut(spec, name) {
            matching(resources);
            for list in ["resourceRules", "excludeResourceRules"] {
                each(resources, list).for_each(|rule| fill(rule, "scope", "*"));
            }
        }
    }
}

/// Sets the defaults of an admission policy, which unlike its binding has a `failurePolicy`.
fn admission_policy(object: &mut Value) {
    if let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) {
        fill(spec, "failurePolicy", "Fail");
    }
    admission(object);
}

fn matching(of: &mut Members) {
    fill(of, "matchPolicy", "Equivalent");
    fill(of, "namespaceSelector", Map::new());
    fill(of, "objectSelector", Map::new());
}
