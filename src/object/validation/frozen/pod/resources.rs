//! Frozen validation of resource requests and limits.

use crate::Quantity;
use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::names;

/// Checks a container's `resources`.
pub(crate) fn requirements(resources: &Field<'_>, causes: &mut Causes) {
    amounts(resources, container_resource, causes);
}

/// Checks a pod's `overhead`, which upstream treats as limits.
pub(super) fn overhead(overhead: &Field<'_>, causes: &mut Causes) {
    let resources = serde_json::json!({"limits": overhead.value});
    let resources = Field { value: &resources, path: overhead.path.clone() };
    causes.strict(|causes| requirements(&resources, causes));
    for (name, amount) in resources.child("limits").entries() {
        container_resource(name, &amount, causes);
        value(name, &amount, causes);
    }
}

/// Checks requests and limits. `check_name` checks the name of each resource.
pub(crate) fn amounts(resources: &Field<'_>, check_name: fn(&str, &Field<'_>, &mut Causes), causes: &mut Causes) {
    let (limits, requests) = (resources.child("limits"), resources.child("requests"));
    for (name, amount) in limits.entries().chain(requests.entries()) {
        check_name(name, &amount, causes);
        value(name, &amount, causes);
        causes.strict(|causes| client::pod::resources::whole_pages(name, &amount, causes));
    }
    for (name, request) in requests.entries() {
        let (amount, limit) = (Quantity::of(request.value), Quantity::of(&limits.value[name]));
        let overcommit = may_be_overcommitted(name);
        match (amount, limit) {
            (Ok(amount), Ok(limit)) if amount != limit && !overcommit => {
                let why = format!("must be equal to {name} limit of {limit}");
                causes.invalid_as(&requests, &quoted(&amount.to_string()), &why);
            }
            (Ok(amount), Ok(limit)) if amount > limit => {
                let why = format!("must be less than or equal to {name} limit of {limit}");
                causes.invalid_as(&requests, &quoted(&amount.to_string()), &why);
            }
            (Ok(_), Err(_)) if !overcommit => {
                causes.required(&limits, "Limit must be set for non overcommitable resources");
            }
            _ => {}
        }
    }
    let has_huge_pages = |list: &Field<'_>| list.entries().any(|(name, _)| name.starts_with("hugepages-"));
    let has_compute = |list: &Field<'_>| list.entries().any(|(name, _)| name == "cpu" || name == "memory");
    let lists = [limits, requests];
    if lists.iter().any(has_huge_pages) && !lists.iter().any(has_compute) {
        causes.forbidden(resources, "HugePages require cpu or memory");
    }
}

/// Checks the name of any resource, and returns whether it is valid.
pub(crate) fn resource_name(name: &str, amount: &Field<'_>, causes: &mut Causes) -> bool {
    let mut errors = names::qualified_name(name);
    if errors.is_empty() && !name.contains('/') && !is_standard(name) {
        errors.push("must be a standard resource type or fully qualified".into());
    }
    errors.iter().for_each(|error| causes.invalid_as(amount, &quoted(name), error));
    errors.is_empty()
}

/// Checks the name of a container resource. Errors are reported on the field `amount`.
pub(crate) fn container_resource(name: &str, amount: &Field<'_>, causes: &mut Causes) {
    let shown = quoted(name);
    resource_name(name, amount, causes);
    if !name.contains('/') {
        if !is_container_resource(name) {
            causes.invalid_as(amount, &shown, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !names::is_extended_resource(name) {
        causes.invalid_as(amount, &shown, "doesn't follow extended resource name standard");
    }
}

/// Checks a quantity: it must not be negative, and must be an integer for countable resources.
pub(crate) fn value(name: &str, amount: &Field<'_>, causes: &mut Causes) {
    match Quantity::of(amount.value) {
        Err(why) => causes.invalid(amount, &why.to_string()),
        Ok(quantity) if quantity.is_negative() => {
            causes.invalid_as(amount, &quoted(&quantity.to_string()), "must be greater than or equal to 0");
        }
        Ok(quantity) if is_integer_resource(name) && !quantity.rounded_to_millis().is_integer() => {
            causes.invalid_as(amount, &quoted(&quantity.to_string()), "must be an integer");
        }
        Ok(_) => {}
    }
}

fn is_container_resource(name: &str) -> bool {
    ["cpu", "memory", "ephemeral-storage"].contains(&name) || name.starts_with("hugepages-")
}

fn is_standard(name: &str) -> bool {
    is_container_resource(name) || ["storage", "pods"].contains(&name)
}

/// Returns whether `name` is a native resource: unprefixed, or in the `kubernetes.io` domain.
fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Returns whether the resource's limit may exceed its request.
pub(crate) fn may_be_overcommitted(name: &str) -> bool {
    is_native(name) && !name.starts_with("hugepages-")
}

fn is_integer_resource(name: &str) -> bool {
    name == "pods" || names::is_extended_resource(name)
}
