//! Validation of in-place pod resizes. Only CPU and memory may change, and the QoS class must stay the same.

use crate::validation::field::{Causes, Field, quoted, same};
use crate::{Quantity, defaults};

const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Checks each container's `resizePolicy`.
pub(super) fn policies(spec: &Field<'_>, causes: &mut Causes) {
    for container in spec.child("containers").items().chain(spec.child("initContainers").items()) {
        let list = container.child("resizePolicy");
        for policy in list.items() {
            let [resource, restart] =
                ["resourceName", "restartPolicy"].map(|name| policy.child(name).named(&list.path));
            causes.one_of(&resource, &RESIZABLE);
            causes.one_of(&restart, &["NotRequired", "RestartContainer"]);
            if spec.child("restartPolicy").text() == "Never" && restart.text() == "RestartContainer" {
                causes.invalid(&restart, "must be 'NotRequired' when `restartPolicy` is 'Never'");
            }
        }
    }
}

/// Checks a resize.
pub(in crate::validation) fn on_resize(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let spec = new.child("spec");
    super::pod(&spec, causes);
    let class = defaults::qos_class(old.value);
    if defaults::qos_class(new.value) != class {
        causes.invalid_as(&spec, &quoted(class), "Pod QOS Class may not change as a result of resizing");
    }
    for list in ["containers", "initContainers"] {
        let (now, before) = (spec.child(list), old.child("spec").child(list));
        if now.items().map(|c| c.child("name").text()).ne(before.items().map(|c| c.child("name").text())) {
            return causes.forbidden(&now, "containers may not be added, removed, renamed or reordered on resize");
        }
        for (now, before) in now.items().zip(before.items()).filter(|(now, before)| !same(now.value, before.value)) {
            if list == "initContainers" && !now.has("restartPolicy") {
                causes.forbidden(&spec, "resources for non-sidecar init containers are immutable");
            }
            container(&spec, &now, &before, causes);
        }
    }
}

fn container(spec: &Field<'_>, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    for part in ["requests", "limits"] {
        let [now, before] = [new, old].map(|container| container.child("resources").child(part));
        if before.entries().any(|(name, _)| !now.has(name)) {
            causes.forbidden(&now, &format!("resource {part} cannot be removed"));
        }
        if now.entries().any(|(name, amount)| !RESIZABLE.contains(&name) && *amount.value != before.value[name]) {
            causes.forbidden(spec, "only cpu and memory resources are mutable");
        }
    }
    let restarts = |policy: Field<'_>| {
        policy.value["resourceName"] == "memory" && policy.value["restartPolicy"] == "RestartContainer"
    };
    if new.child("resizePolicy").items().any(restarts) {
        return;
    }
    let [now, before] = [new, old].map(|container| container.child("resources").child("limits").key("memory"));
    let change = match (Quantity::of(now.value), Quantity::of(before.value)) {
        (Ok(_), _) if !before.is_set() && now.is_set() => "added",
        (Ok(now), Ok(before)) if now < before => "decreased",
        _ => return,
    };
    causes.forbidden(&now, &format!("memory limits cannot be {change} unless resizePolicy is RestartContainer"));
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{defaults, kinds, validation};

    #[test]
    fn cpu_and_memory_resize_within_the_qos_class() {
        let pod = |requests: Value, limits: Value| {
            let resources = json!({"requests": requests, "limits": limits});
            let mut pod = json!({"spec": {"containers": [{"name": "c", "image": "x", "resources": resources}]}});
            defaults::apply(&kinds::POD, &mut pod);
            pod
        };
        let old = pod(json!({"cpu": "1"}), json!({"memory": "2Gi"}));
        for (requests, limits, why) in [
            (json!({"cpu": "2"}), json!({"memory": "3Gi"}), None),
            (json!({"cpu": "1"}), json!({"memory": "1Gi"}), Some("memory limits cannot be decreased")),
            (json!({"cpu": "1"}), json!({"memory": "2Gi", "cpu": "1"}), Some("Pod QOS Class may not change")),
            (json!({}), json!({"memory": "2Gi"}), Some("resource requests cannot be removed")),
            (json!({"cpu": "1", "ephemeral-storage": "1"}), json!({"memory": "2Gi"}), Some("only cpu and memory")),
        ] {
            let causes = validation::on_resize(&pod(requests, limits), &old);
            assert_eq!(causes.len(), usize::from(why.is_some()), "{causes:?}");
            assert!(why.is_none_or(|why| causes[0].to_string().contains(why)), "{causes:?}");
        }
    }
}
