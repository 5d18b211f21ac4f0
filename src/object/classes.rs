//! The `Priority` and `RuntimeClass` admission plugins, with upstream's rules and messages. A new pod gets its priority
//! from its PriorityClass, and its overhead and scheduling constraints from its RuntimeClass.
//!
//! The values are copied at creation: changing or deleting a class later does not affect existing pods.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use skein_base::order::IntoMap as _;

use super::kinds::{PRIORITY_CLASS, RUNTIME_CLASS};
use super::validation::names;
use super::{Kind, Quantity};
use crate::cause::{Cause, Failure};

/// The built-in PriorityClasses: name, value and description.
pub const BUILT_IN: [(&str, i64, &str); 2] = [
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
    ),
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
];

/// The RuntimeClasses that k3s installs, and `runc`. While no class has such a name, it stands for the handler of the
/// same name. They are not stored, so that a chart can create its own.
pub const IMPLICIT_RUNTIMES: [&str; 11] = [
    "crun",
    "lunatic",
    "nvidia",
    "nvidia-experimental",
    "runc",
    "slight",
    "spin",
    "wasmedge",
    "wasmer",
    "wasmtime",
    "wws",
];

/// The default `preemptionPolicy`.
const DEFAULT_PREEMPTION_POLICY: &str = "PreemptLowerPriority";

/// Part of the error for a pod whose value differs from its PriorityClass.
const COMPUTED: &str = "must not be provided in pod spec; priority admission controller computed";

/// The error for a pod with an `overhead` that no RuntimeClass defines.
const UNBACKED_OVERHEAD: &str = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";

/// Lookup functions for PriorityClasses and RuntimeClasses.
pub struct Classes<'a> {
    /// Finds a class by its kind and name.
    pub named: &'a dyn Fn(&'static Kind, &str) -> Option<Value>,
    /// Lists the PriorityClasses. There are few, and this is called only for pods without a `priorityClassName`.
    pub priorities: &'a dyn Fn() -> Vec<Value>,
}

impl std::fmt::Debug for Classes<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Classes")
    }
}

/// Returns a built-in PriorityClass. It applies even if its object has not been created yet.
pub fn built_in(name: &str) -> Option<Value> {
    let (name, value, description) = BUILT_IN.into_iter().find(|(known, ..)| *known == name)?;
    Some(json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
        "value": value, "description": description, "preemptionPolicy": DEFAULT_PREEMPTION_POLICY}))
}

/// Applies the PriorityClass and RuntimeClass to a new pod.
///
/// # Errors
/// The reason the pod is forbidden: a class does not exist, or the pod's values conflict with it.
pub fn admit(pod: &mut Value, classes: &Classes<'_>) -> Result<(), Failure> {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
    priority(spec, classes)?;
    let class = runtime_class(spec, classes)?;
    runtime(spec, &class)
}

/// Applies only the checks of [`admit`] that upstream runs before it validates a pod.
///
/// # Errors
/// The reason the pod is forbidden.
pub fn check_before_validation(mut pod: Value, classes: &Classes<'_>) -> Result<(), Failure> {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
    priority(spec, classes)?;
    // Upstream answers 500 for a name that it cannot look up, so that is left to validation.
    if !names::path_segment(spec.get("runtimeClassName").and_then(Value::as_str).unwrap_or_default()).is_empty() {
        return Ok(());
    }
    let class = runtime_class(spec, classes)?;
    // An overhead that no class defines is refused only after validation.
    if spec.get("overhead").is_some_and(Value::is_object) && !class["overhead"]["podFixed"].is_object() {
        return Ok(());
    }
    runtime(spec, &class)
}

/// Returns the `globalDefault` PriorityClass. If both sides of a partition created one, the lower value wins.
pub fn default_class(classes: Vec<Value>) -> Option<Value> {
    let defaults = classes.into_iter().filter(|class| class["globalDefault"] == true);
    defaults.min_by_key(|class| class["value"].as_i64().unwrap_or_default())
}

fn priority(spec: &mut Map<String, Value>, classes: &Classes<'_>) -> Result<(), Failure> {
    let named = spec.get("priorityClassName").and_then(Value::as_str).filter(|name| !name.is_empty());
    let class = match named {
        Some(name) => {
            let found = built_in(name).or_else(|| (classes.named)(&PRIORITY_CLASS, name));
            found.ok_or_else(|| {
                Cause::PriorityClassMissing(name.into()).saying(format!("no PriorityClass with name {name} was found"))
            })?
        }
        None => default_class((classes.priorities)()).unwrap_or_default(),
    };
    let value = class["value"].as_i64().unwrap_or_default();
    let policy = class["preemptionPolicy"].as_str().unwrap_or(DEFAULT_PREEMPTION_POLICY);
    if let Some(given) = spec.get("priority").and_then(Value::as_i64).filter(|given| *given != value) {
        return Err(format!(
            "the integer value of priority ({given}) {COMPUTED} {value} from the given PriorityClass name"
        )
        .into());
    }
    if let Some(given) = spec.get("preemptionPolicy").and_then(Value::as_str).filter(|given| *given != policy) {
        return Err(format!(
            "the string value of PreemptionPolicy ({given}) {COMPUTED} {policy} from the given PriorityClass name"
        )
        .into());
    }
    match class["metadata"]["name"].as_str() {
        Some(name) => spec.insert("priorityClassName".into(), name.into()),
        None => spec.remove("priorityClassName"),
    };
    spec.insert("priority".into(), value.into());
    spec.insert("preemptionPolicy".into(), policy.into());
    Ok(())
}

fn runtime_class(spec: &Map<String, Value>, classes: &Classes<'_>) -> Result<Value, Failure> {
    let named = spec.get("runtimeClassName").and_then(Value::as_str).filter(|name| !name.is_empty());
    let Some(name) = named else { return Ok(Value::Null) };
    let missing =
        || Cause::RuntimeClassMissing(name.into()).saying(format!("pod rejected: RuntimeClass {name:?} not found"));
    let implicit = IMPLICIT_RUNTIMES.contains(&name).then_some(Value::Null);
    (classes.named)(&RUNTIME_CLASS, name).or(implicit).ok_or_else(missing)
}

fn runtime(spec: &mut Map<String, Value>, class: &Value) -> Result<(), Failure> {
    overhead(spec, &class["overhead"]["podFixed"])?;
    select_nodes(spec, &class["scheduling"]["nodeSelector"])?;
    tolerate(spec, &class["scheduling"]["tolerations"]);
    Ok(())
}

fn overhead(spec: &mut Map<String, Value>, fixed: &Value) -> Result<(), String> {
    let given = spec.get("overhead").filter(|given| given.is_object());
    match (given, fixed.is_object()) {
        (None, false) => Ok(()),
        (Some(_), false) => Err(UNBACKED_OVERHEAD.into()),
        (Some(given), true) if !amounts(given).is_empty() && amounts(given) != amounts(fixed) => {
            Err("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead".into())
        }
        (_, true) => {
            spec.insert("overhead".into(), fixed.clone());
            Ok(())
        }
    }
}

fn amounts(resources: &Value) -> BTreeMap<&str, Option<Quantity>> {
    resources.as_object().into_iter().flatten().map(|(name, amount)| (&**name, Quantity::of(amount).ok())).into_map()
}

fn select_nodes(spec: &mut Map<String, Value>, selector: &Value) -> Result<(), String> {
    let Some(selector) = selector.as_object().filter(|selector| !selector.is_empty()) else { return Ok(()) };
    let own = spec.entry("nodeSelector").or_insert_with(|| Map::new().into());
    for (key, value) in selector {
        let (given, wanted) = (own[key].as_str(), value.as_str().unwrap_or_default());
        if let Some(given) = given.filter(|given| *given != wanted) {
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; pod.spec.nodeSelector[{key}] = {given}"
            ));
        }
        own[key] = value.clone();
    }
    Ok(())
}

fn tolerate(spec: &mut Map<String, Value>, tolerations: &Value) {
    let Some(more) = tolerations.as_array().filter(|list| !list.is_empty()) else { return };
    let own = spec.entry("tolerations").or_insert_with(|| Vec::<Value>::new().into());
    if let Some(own) = own.as_array_mut() {
        for toleration in more {
            if !own.contains(toleration) {
                own.push(toleration.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(spec: &Value) -> Result<Value, String> {
        let high = json!({"metadata": {"name": "high"}, "value": 9, "preemptionPolicy": "Never"});
        let global_default =
            |name: &str, value: i64| json!({"metadata": {"name": name}, "value": value, "globalDefault": true});
        let sandboxed = json!({"metadata": {"name": "sandboxed"}, "handler": "x", "overhead": {"podFixed": {"cpu": "10m"}},
            "scheduling": {"nodeSelector": {"kvm": "yes"}, "tolerations": [{"key": "kvm", "operator": "Exists"}]}});
        let all = [high, global_default("b", 5), global_default("a", 4)];
        let named = |kind: &'static Kind, name: &str| {
            let classes = if *kind == PRIORITY_CLASS { &all[..] } else { std::slice::from_ref(&sandboxed) };
            classes.iter().find(|class| class["metadata"]["name"] == name).cloned()
        };
        let priorities = || all.to_vec();
        let mut pod = json!({ "spec": spec });
        admit(&mut pod, &Classes { named: &named, priorities: &priorities }).map_err(|why| why.message)?;
        let again = admit(&mut pod.clone(), &Classes { named: &named, priorities: &priorities });
        assert_eq!(again, Ok(()), "an admitted pod must pass admission again");
        Ok(pod["spec"].take())
    }

    #[test]
    fn priority_comes_from_the_priority_class() {
        let preempts = "PreemptLowerPriority";
        for (class, name, value, policy) in [
            (json!("high"), "high", 9, "Never"),
            (json!("system-node-critical"), "system-node-critical", 2_000_001_000, preempts),
            (json!(""), "a", 4, preempts),
            (Value::Null, "a", 4, preempts),
        ] {
            let spec = filled(&json!({ "priorityClassName": class })).unwrap();
            assert_eq!(spec, json!({"priorityClassName": name, "priority": value, "preemptionPolicy": policy}));
        }
        for (spec, why) in [
            (json!({"priorityClassName": "low"}), "no PriorityClass with name low was found"),
            (
                json!({"priorityClassName": "high", "priority": 8}),
                "the integer value of priority (8) must not be provided in pod spec; priority admission controller \
                 computed 9 from the given PriorityClass name",
            ),
            (
                json!({"preemptionPolicy": "Never"}),
                "the string value of PreemptionPolicy (Never) must not be provided in pod spec; priority admission \
                 controller computed PreemptLowerPriority from the given PriorityClass name",
            ),
        ] {
            assert_eq!(filled(&spec), Err(why.into()));
        }
    }

    #[test]
    fn missing_classes_are_reported_before_validation() {
        let classes = Classes { named: &|_, _| None, priorities: &Vec::new };
        for (spec, why) in [
            (json!({"priorityClassName": "a/b"}), Some("no PriorityClass with name a/b was found")),
            (json!({"runtimeClassName": "A"}), Some("pod rejected: RuntimeClass \"A\" not found")),
            (json!({"runtimeClassName": "a/b"}), None),
            (json!({"runtimeClassName": "nvidia"}), None),
            (json!({"overhead": {"a": "1"}}), None),
        ] {
            assert_eq!(
                check_before_validation(json!({ "spec": spec }), &classes).err().map(|why| why.message).as_deref(),
                why
            );
        }
    }

    #[test]
    fn an_empty_overhead_needs_a_runtime_class() {
        assert_eq!(filled(&json!({"overhead": {}})), Err(UNBACKED_OVERHEAD.into()));
        let spec = filled(&json!({"runtimeClassName": "sandboxed", "overhead": {}})).unwrap();
        assert_eq!(spec["overhead"], json!({"cpu": "10m"}));
    }

    #[test]
    fn runtime_class_sets_overhead_and_scheduling() {
        let own = json!({"key": "a", "operator": "Exists"});
        let spec =
            filled(&json!({"runtimeClassName": "sandboxed", "nodeSelector": {"disk": "ssd"}, "tolerations": [own]}));
        let spec = spec.unwrap();
        assert_eq!(spec["overhead"], json!({"cpu": "10m"}));
        assert_eq!(spec["nodeSelector"], json!({"disk": "ssd", "kvm": "yes"}));
        assert_eq!(spec["tolerations"], json!([own, {"key": "kvm", "operator": "Exists"}]));
        assert!(filled(&json!({"runtimeClassName": "sandboxed", "overhead": {"cpu": "0.01"}})).is_ok());
        for (spec, why) in [
            (json!({"runtimeClassName": "none"}), "pod rejected: RuntimeClass \"none\" not found"),
            (
                json!({"overhead": {"cpu": "1"}}),
                "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
            ),
            (
                json!({"runtimeClassName": "sandboxed", "overhead": {"cpu": "1"}}),
                "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead",
            ),
            (
                json!({"runtimeClassName": "sandboxed", "nodeSelector": {"kvm": "no"}}),
                "conflict: runtimeClass.scheduling.nodeSelector[kvm] = yes; pod.spec.nodeSelector[kvm] = no",
            ),
        ] {
            assert_eq!(filled(&spec), Err(why.into()));
        }
    }
}
