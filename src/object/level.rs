//! The parts of an object that builds below feature level 9 would ignore or refuse.

use serde_json::Value;

use super::{Kind, kinds};

/// The places where built-in kinds keep a pod spec.
const POD_SPECS: [&str; 4] = ["/spec", "/template/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"];

/// Names a field of `object` that needs [`Feature::Kubernetes137`](skein_base::features::Feature::Kubernetes137).
pub fn new_field(kind: &Kind, object: &Value) -> Option<&'static str> {
    if *kind == kinds::CUSTOM_RESOURCE_DEFINITION {
        return (object["spec"]["conversion"]["strategy"] == "Webhook").then_some("conversion by webhook");
    }
    if *kind == kinds::NAMESPACE {
        let mut finalizers = object["spec"]["finalizers"].as_array().into_iter().flatten();
        return finalizers.any(|name| name != "kubernetes").then_some("a namespace's own finalizer");
    }
    POD_SPECS.iter().filter(|_| !kind.is_custom()).find_map(|path| new_pod_field(object.pointer(path)?))
}

fn new_pod_field(spec: &Value) -> Option<&'static str> {
    let (regular, init) = (items(&spec["containers"]), items(&spec["initContainers"]));
    let all = || regular.iter().chain(init);
    let is_restarted_alone = regular.iter().any(|container| container["restartPolicy"].is_string())
        || init.iter().any(|container| container["restartPolicy"].as_str().is_some_and(|policy| policy != "Always"));
    let reads_file =
        all().flat_map(|c| items(&c["env"])).any(|variable| variable["valueFrom"]["fileKeyRef"].is_object());
    [
        ("hostnameOverride", spec["hostnameOverride"].is_string()),
        ("a container's restartPolicy", is_restarted_alone),
        ("restartPolicyRules", all().any(|container| container["restartPolicyRules"].is_array())),
        ("fileKeyRef", reads_file),
    ]
    .into_iter()
    .find_map(|(name, is_used)| is_used.then_some(name))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_fields_are_found_in_templates_but_sidecars_are_old() {
        let job = |list: &str| json!({"spec": {"template": {"spec": {list: [{"restartPolicy": "Always"}]}}}});
        assert_eq!(new_field(&kinds::JOB, &job("containers")), Some("a container's restartPolicy"));
        assert_eq!(new_field(&kinds::JOB, &job("initContainers")), None);
        let definition = json!({"spec": {"conversion": {"strategy": "Webhook"}}});
        assert_eq!(new_field(&kinds::CUSTOM_RESOURCE_DEFINITION, &definition), Some("conversion by webhook"));
    }
}
