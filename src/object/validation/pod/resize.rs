//! Client-only validation of in-place pod resizes. Only CPU and memory may change, and the QoS class must stay the
//! same.

use crate::defaults;
use crate::validation::field::{Causes, Field, quoted, same};
use crate::validation::frozen;
use crate::validation::frozen::pod::resize::RESIZABLE;

use super::annotations::MIRROR;

/// Checks that no resize restarts an init container that runs to completion.
pub(in crate::validation) fn never_restarts(container: &Field<'_>, causes: &mut Causes) {
    for restart in container.child("resizePolicy").items().map(|policy| policy.child("restartPolicy")) {
        if restart.text() == "RestartContainer" {
            causes.invalid(&restart, "must not be set to 'RestartContainer' for non-sidecar initContainers");
        }
    }
}

/// Checks a resize.
pub(in crate::validation) fn on_resize(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (spec, before) = (new.child("spec"), old.child("spec"));
    let is_static = old.value["metadata"]["annotations"][MIRROR].is_string();
    if (is_static || super::is_windows(&before)) && spec.value != before.value {
        let pods = if is_static { "static" } else { "windows" };
        return causes.forbidden(&new.named("[]"), &format!("{pods} pods cannot be resized"));
    }
    frozen::pod::pod(new, causes);
    let class = defaults::qos_class(old.value);
    if defaults::qos_class(new.value) != class {
        causes.invalid_as(&spec, &quoted(class), "Pod QOS Class may not change as a result of resizing");
    }
    if !resizes(&spec, &before, "pod-level ", causes) {
        causes.forbidden(&spec, "only cpu and memory resources are mutable at pod-level");
    }
    for list in ["containers", "initContainers"] {
        containers(&spec, &before, list, causes);
    }
}

fn containers(spec: &Field<'_>, old: &Field<'_>, list: &str, causes: &mut Causes) {
    let (now, before) = (spec.child(list), old.child(list));
    if now.len() != before.len() {
        return causes.forbidden(&now, &format!("{list} may not be added or removed on resize"));
    }
    for (now, before) in now.items().zip(before.items()) {
        if now.value["name"] != before.value["name"] {
            causes.forbidden(&now.child("name"), &format!("{list} may not be renamed or reordered on resize"));
        } else if !resizes(&now, &before, "", causes) {
            match list {
                "containers" => causes.forbidden(spec, "only cpu and memory resources are mutable"),
                _ => causes.forbidden(&now, "only cpu and memory resources for init or sidecar containers are mutable"),
            }
        }
    }
}

/// Checks that a pod or container keeps its requests and limits. Returns whether only CPU and memory change.
fn resizes(new: &Field<'_>, old: &Field<'_>, level: &str, causes: &mut Causes) -> bool {
    let mut is_resize = same(&new.value["resources"]["claims"], &old.value["resources"]["claims"]);
    for part in ["requests", "limits"] {
        let [now, before] = [new, old].map(|owner| owner.child("resources").child(part));
        if before.entries().any(|(name, _)| !now.has(name)) {
            causes.forbidden(&now, &format!("{level}resource {part} cannot be removed"));
        }
        let mut names = now.entries().chain(before.entries()).map(|(name, _)| name);
        is_resize &= names.all(|name| RESIZABLE.contains(&name) || now.value[name] == before.value[name]);
    }
    is_resize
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
            (json!({"cpu": "1"}), json!({"memory": "1Gi"}), None),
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
