//! Validation of the capacity of a device that several claims may share.

use crate::Quantity;
use crate::validation::field::{Causes, Field, quoted};

/// Maximum number of the values that a request policy lists.
const MAX_VALID_VALUES: usize = 10;

/// Checks one capacity of a device.
pub(super) fn capacity(capacity: &Field<'_>, is_shared: bool, causes: &mut Causes) {
    let policy = capacity.child("requestPolicy");
    let (values, range) = (policy.child("validValues"), policy.child("validRange"));
    let total = capacity.child("value").quantity().unwrap_or_default();
    match (values.len() > 0, range.is_set(), policy.child("default").quantity()) {
        _ if !is_shared && policy.is_set() => causes.forbidden(&policy, "allowMultipleAllocations must be true"),
        (false, false, _) => {}
        (true, true, _) => causes.forbidden(
            &policy,
            "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time",
        ),
        (true, _, None) => causes.required(&policy.child("default"), "required when validValues is defined"),
        (_, _, None) => causes.required(&policy.child("default"), "required when validRange is defined"),
        (true, _, Some(default)) => valid_values(&values, default, total, causes),
        (_, _, Some(default)) => valid_range(&range, default, total, causes),
    }
}

fn valid_values(values: &Field<'_>, default: Quantity, total: Quantity, causes: &mut Causes) {
    if !causes.max_items(values, MAX_VALID_VALUES) {
        return;
    }
    let mut previous = None;
    for value in values.items() {
        let amount = value.quantity();
        if amount < previous {
            causes.invalid(&value, "values must be sorted in ascending order");
        } else if amount == previous {
            causes.duplicate(&value);
        }
        if amount > Some(total) {
            causes.invalid(&value, &format!("option is larger than capacity value: {total}"));
        }
        previous = amount;
    }
    if values.items().all(|value| value.quantity() != Some(default)) {
        causes.invalid_as(
            values,
            &quoted(&default.to_string()),
            "default value is not valid according to the requestPolicy",
        );
    }
}

fn valid_range(range: &Field<'_>, default: Quantity, total: Quantity, causes: &mut Causes) {
    let Some(min) = range.child("min").quantity() else {
        return causes.required(&range.child("min"), "required when validRange is defined");
    };
    let max = range.child("max").quantity();
    let mut check = |is_wrong: bool, name: &str, shown: Quantity, why: String| {
        if is_wrong {
            causes.invalid_as(&range.child(name), &quoted(&shown.to_string()), &why);
        }
    };
    check(min > total, "min", min, format!("min is larger than capacity value: {total}"));
    check(default < min, "default", default, format!("default is less than min: {min}"));
    if let Some(max) = max {
        check(min > max, "max", min, format!("min is larger than max: {max}"));
        check(max > total, "max", max, format!("max is larger than capacity value: {total}"));
        check(default > max, "default", default, format!("default is more than max: {max}"));
    }
    let Some(step) = range.child("step").quantity() else { return };
    let units = |amount: Quantity| i128::from(amount.value());
    if units(step) <= 0 {
        return check(true, "step", step, "must be greater than zero".into());
    }
    let mut first = min;
    first += step;
    check(first > total, "step", step, format!("one step {first} is larger than capacity value: {total}"));
    for value in [default].into_iter().chain(max) {
        let why = format!("value is not a multiple of a given step ({step}) from ({min})");
        check((units(value) - units(min)) % units(step) != 0, "step", value, why);
    }
}
