//! Frozen defaults of APIServices and of `flowcontrol.apiserver.k8s.io`.

use serde_json::Value;

use crate::{Kind, kinds};

/// Applies the defaults that every build has.
pub(super) fn apply(kind: &Kind, object: &mut Value) {
    if *kind == kinds::API_SERVICE {
        fill(object, "/spec/service", &[("port", 443)]);
    } else if *kind == kinds::FLOW_SCHEMA {
        fill_zeros(object, "/spec", &[("matchingPrecedence", 1000)]);
    } else if *kind == kinds::PRIORITY_LEVEL_CONFIGURATION {
        fill(object, "/spec/exempt", &[("nominalConcurrencyShares", 0), ("lendablePercent", 0)]);
        fill(object, "/spec/limited", &[("nominalConcurrencyShares", 30), ("lendablePercent", 0)]);
        let queuing = [("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)];
        fill_zeros(object, "/spec/limited/limitResponse/queuing", &queuing);
    }
}

/// Sets the missing members of the struct at `pointer`, if there is one.
fn fill(object: &mut Value, pointer: &str, defaults: &[(&str, u32)]) {
    fill_where(object, pointer, defaults, Value::is_null);
}

/// Like [`fill`], for members in which upstream's types cannot tell zero from missing.
fn fill_zeros(object: &mut Value, pointer: &str, defaults: &[(&str, u32)]) {
    fill_where(object, pointer, defaults, |value| value.is_null() || value == 0);
}

fn fill_where(object: &mut Value, pointer: &str, defaults: &[(&str, u32)], is_missing: fn(&Value) -> bool) {
    if let Some(members) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        for (name, value) in defaults {
            if members.get(*name).is_none_or(is_missing) {
                members.insert((*name).to_owned(), (*value).into());
            }
        }
    }
}
