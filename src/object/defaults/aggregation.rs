//! Defaults of APIServices and of `flowcontrol.apiserver.k8s.io`.

use serde_json::Value;

use crate::{Kind, kinds};

/// Applies the defaults that every build has.
pub(super) fn apply(kind: &Kind, object: &mut Value) {
    if *kind == kinds::API_SERVICE {
        fill(object, "/spec/service", &[("port", 443)]);
    } else if *kind == kinds::FLOW_SCHEMA {
        fill(object, "/spec", &[("matchingPrecedence", 1000)]);
    } else if *kind == kinds::PRIORITY_LEVEL_CONFIGURATION {
        fill(object, "/spec/exempt", &[("nominalConcurrencyShares", 0), ("lendablePercent", 0)]);
        fill(object, "/spec/limited", &[("nominalConcurrencyShares", 30), ("lendablePercent", 0)]);
        let queuing = [("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)];
        fill(object, "/spec/limited/limitResponse/queuing", &queuing);
    }
}

/// Applies the defaults that merge repair skips.
pub(super) fn on_client_write(_kind: &Kind, _object: &mut Value) {}

/// Sets the missing members of the struct at `pointer`, if there is one.
fn fill(object: &mut Value, pointer: &str, defaults: &[(&str, u32)]) {
    if let Some(members) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        for (name, value) in defaults {
            members.entry(*name).or_insert((*value).into());
        }
    }
}
