//! Client-only validation of resource requests and limits.

use crate::validation::field::{Causes, Field};
use crate::validation::frozen::pod::resources::{amounts, resource_name};
use crate::{Quantity, fit};

/// Checks the pod-level `resources` of a pod spec, which must cover those of its containers.
pub(in crate::validation) fn of_pod(spec: &Field<'_>, causes: &mut Causes) {
    let resources = spec.child("resources");
    if !resources.is_set() {
        return;
    } else if super::is_windows(spec) {
        return causes.forbidden(&resources, "may not be set for a windows pod");
    }
    if resources.has("claims") {
        causes.forbidden(&resources.child("claims"), "claims may not be set for Resources at pod-level");
    }
    amounts(&resources, pod_resource, causes);
    for part in ["requests", "limits"] {
        let totals = fit::container_totals(spec.value, part);
        for (name, total) in totals.iter().filter(|(name, _)| part == "requests" || name.starts_with("hugepages-")) {
            let own = resources.child(part).key(name);
            if Quantity::of(own.value).is_ok_and(|own| own < *total) {
                causes
                    .invalid(&own, &format!("must be greater than or equal to aggregate container {part} of {total}"));
            }
        }
    }
    limits_within_pod(spec, causes);
}

fn limits_within_pod(spec: &Field<'_>, causes: &mut Causes) {
    let resources = spec.child("resources");
    for (i, container) in spec.child("containers").items().enumerate() {
        for (name, limit) in container.child("resources").child("limits").entries() {
            if let (Ok(own), Ok(max)) = (Quantity::of(limit.value), Quantity::of(&resources.value["limits"][name]))
                && own > max
            {
                let field = limit.named(format!("{}.containers[{i}][{name}].limits", resources.path));
                causes.invalid(&field, &format!("must be less than or equal to pod limits of {max}"));
            }
        }
    }
}

fn pod_resource(name: &str, amount: &Field<'_>, causes: &mut Causes) {
    if resource_name(name, amount, causes) && !fit::is_pod_level(name) {
        let field = Field { value: &name.into(), path: amount.path.clone() };
        causes.not_supported(&field, &["cpu", "hugepages-", "memory"]);
    }
}

pub(in crate::validation) fn whole_pages(name: &str, amount: &Field<'_>, causes: &mut Causes) {
    let (Some(size), Ok(bytes)) = (name.strip_prefix("hugepages-"), Quantity::of(amount.value)) else { return };
    let size = size.parse::<Quantity>().ok().filter(|size| size.is_integer() && size.value() > 0);
    if size.is_none_or(|size| bytes.value() % size.value() != 0) {
        causes.invalid(amount, &format!("{bytes} is not positive integer multiple of {name}"));
    }
}
