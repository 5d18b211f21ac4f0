//! Changes to pods and pod templates that depend on the previous object (upstream's `PrepareForCreate` and
//! `PrepareForUpdate`).

use serde_json::{Value, json};

use crate::decode::zeros::normalized_template;
use crate::{Kind, Quantity, fit};

use super::frozen::fill::{Members, each, ensure_object, fill, object_mut, resources};

/// The annotation that counts the changes to a DaemonSet's template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
const GRACE: &str = "terminationGracePeriodSeconds";
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

const STOP_SIGNAL: (&str, &str) = ("lifecycle", "stopSignal");

/// Fields of a pod spec behind feature gates that are off by default, as the field that holds them and their name. An
/// item of a list is held by the list.
const GATED: [(&str, &str); 15] = [
    ("spec", "evictionResponders"),
    ("spec", "schedulingGroup"),
    STOP_SIGNAL,
    ("httpGet", "protocol"),
    ("grpc", "mode"),
    ("volumeMounts", "bindMountOptions"),
    ("emptyDir", "mode"),
    ("configMap", "defaultUser"),
    ("downwardAPI", "defaultUser"),
    ("projected", "defaultUser"),
    ("secret", "defaultUser"),
    ("items", "user"),
    ("clusterTrustBundle", "user"),
    ("podCertificate", "user"),
    ("serviceAccountToken", "user"),
];

/// Prepares a defaulted Pod or workload for validation. `old` is `None` on create. Other kinds are unchanged. A second
/// call changes nothing.
pub fn prepare_workload(kind: &Kind, new: &mut Value, old: Option<&Value>) {
    let spec = match (kind.group, kind.plural) {
        ("", "pods") => "/spec",
        ("", "podtemplates") => "/template/spec",
        ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets")
        | ("", "replicationcontrollers")
        | ("batch", "jobs") => "/spec/template/spec",
        ("batch", "cronjobs") => "/spec/jobTemplate/spec/template/spec",
        _ => return,
    };
    if let Some(own) = new.pointer_mut(spec) {
        drop_gated(own, old.and_then(|old| old.pointer(spec)));
    }
    match kind.plural {
        "pods" => pod(new, old),
        "statefulsets" => claim_templates(new, old),
        "daemonsets" => template_generation(new, old),
        "cronjobs" | "jobs" => {
            let job = new.pointer_mut(spec.trim_end_matches("/template/spec")).and_then(Value::as_object_mut);
            job.and_then(|job| job.remove("scheduling"));
        }
        _ => {}
    }
}

/// Removes each gated field from `spec` unless `old` uses it, since its removal would roll a stored workload.
fn drop_gated(spec: &mut Value, old: Option<&Value>) {
    let mut in_use = Vec::new();
    if let Some(old) = old {
        find_gated("spec", old, &mut in_use);
    }
    remove_gated("spec", spec, &in_use);
}

fn find_gated(holder: &str, value: &Value, found: &mut Vec<(&'static str, &'static str)>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| find_gated(holder, item, found)),
        Value::Object(members) => {
            found.extend(GATED.iter().filter(|(own, name)| *own == holder && members.contains_key(*name)));
            members.iter().for_each(|(name, member)| find_gated(name, member, found));
        }
        _ => {}
    }
}

fn remove_gated(holder: &str, value: &mut Value, in_use: &[(&str, &str)]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| remove_gated(holder, item, in_use)),
        Value::Object(members) => {
            let is_only_signal = |hooks: &Value| hooks.as_object().is_some_and(|all| all.keys().eq(["stopSignal"]));
            if !in_use.contains(&STOP_SIGNAL) && members.get("lifecycle").is_some_and(is_only_signal) {
                members.remove("lifecycle");
            }
            for (_, name) in GATED.iter().filter(|field| field.0 == holder && !in_use.contains(field)) {
                members.remove(*name);
            }
            members.iter_mut().for_each(|(name, member)| remove_gated(name, member, in_use));
        }
        _ => {}
    }
}

/// Sets the `apiVersion` and `kind` of a StatefulSet's claim templates, whatever the client sent, and rounds the
/// quantities in their status. The templates are immutable, so an update keeps the stored values.
fn claim_templates(new: &mut Value, old: Option<&Value>) {
    let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for (i, claim) in each(spec, "volumeClaimTemplates").enumerate() {
        for (name, value) in [("apiVersion", "v1"), ("kind", "PersistentVolumeClaim")] {
            let stored = old.and_then(|old| old["spec"]["volumeClaimTemplates"][i][name].as_str());
            claim.insert(name.into(), stored.unwrap_or(value).into());
        }
        let Some(status) = object_mut(claim, "status") else { continue };
        for list in ["allocatedResources", "capacity"] {
            if status.get(list) != old.and_then(|old| old["spec"]["volumeClaimTemplates"][i]["status"].get(list)) {
                resources(status, list);
            }
        }
    }
}

fn template_generation(new: &mut Value, old: Option<&Value>) {
    let of = |set: &Value| set["metadata"]["annotations"][TEMPLATE_GENERATION].as_str()?.parse::<i64>().ok();
    // A stored template may spell out zeros that a client's write leaves out.
    let template = |set: &Value| normalized_template(set["spec"]["template"].clone());
    let generation = match old {
        None => Some(of(new).unwrap_or(1).max(1)),
        Some(old) if template(old) == template(new) => of(old),
        Some(old) => Some(of(old).unwrap_or(1).saturating_add(1)),
    };
    let metadata = new.as_object_mut().and_then(|set| object_mut(set, "metadata"));
    if let Some(generation) = generation
        && let Some(annotations) = metadata.and_then(|metadata| ensure_object(metadata, "annotations"))
    {
        annotations.insert(TEMPLATE_GENERATION.into(), generation.to_string().into());
    }
}

fn pod(new: &mut Value, old: Option<&Value>) {
    let Some(pod) = new.as_object_mut() else { return };
    let metadata =
        pod.get("metadata").map(|metadata| [&metadata["labels"], &metadata["annotations"]].map(Value::clone));
    let [labels, annotations] = metadata.unwrap_or_default();
    if let Some(old) = old {
        object_mut(pod, "status").into_iter().for_each(|status| pod_status(status, &old["status"]));
    }
    let Some(spec) = pod.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    let grace = spec[GRACE].as_i64();
    if grace.is_some_and(|seconds| seconds < 0) && old.is_none_or(|old| old["spec"][GRACE].as_i64() != grace) {
        spec[GRACE] = 1.into();
    }
    if let Some(old) = old.map(|old| &old["spec"]) {
        // A client that does not know pod-level resources drops them.
        if spec["resources"].is_null() && !old["resources"].is_null() {
            spec["resources"] = old["resources"].clone();
        }
        // The decoder keeps an empty `overhead` only for the admission of a new pod.
        if let Some(spec) =
            spec.as_object_mut().filter(|spec| spec.get("overhead").is_some_and(|all| *all == json!({})))
        {
            spec.remove("overhead");
        }
        // A pod that was stored without these defaults must stay equal to itself.
        ephemeral_sizes(spec, old);
        if spec["resources"] != old["resources"] {
            pod_resources(spec);
        }
        return;
    }
    pod_resources(spec);
    ephemeral_sizes(spec, &Value::Null);
    let Some(spec) = spec.as_object_mut() else { return };
    merge_label_keys(spec, &labels);
    app_armor(spec, &annotations);
}

/// Rounds the sizes of a pod's ephemeral volumes up to thousandths, except those that the spec `old` has already.
fn ephemeral_sizes(spec: &mut Value, old: &Value) {
    const SIZES: &str = "/ephemeral/volumeClaimTemplate/spec/resources";
    for (i, volume) in spec.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten().enumerate() {
        if volume.pointer(SIZES) != old["volumes"][i].pointer(SIZES)
            && let Some(sizes) = volume.pointer_mut(SIZES).and_then(Value::as_object_mut)
        {
            resources(sizes, "requests");
            resources(sizes, "limits");
        }
    }
}

/// Keeps the QoS class, and makes `podIP` and `podIPs` agree. If they differ, `podIP` wins.
fn pod_status(status: &mut Members, old: &Value) {
    if let Some(class) = old.get("qosClass") {
        fill(status, "qosClass", class.clone());
    }
    let first = status.get("podIPs").map(|list| list[0]["ip"].clone()).filter(|ip| !ip.is_null());
    match (status.get("podIP").cloned().filter(|ip| ip != ""), first) {
        (Some(ip), first) if first.as_ref() != Some(&ip) => drop(status.insert("podIPs".into(), json!([{"ip": ip}]))),
        (None, Some(first)) => drop(status.insert("podIP".into(), first)),
        _ => {}
    }
}

/// Completes the pod-level resources, if the pod has any, from those of its containers.
fn pod_resources(spec: &mut Value) {
    let own = |part: &str| spec["resources"][part].as_object().cloned().unwrap_or_default();
    let (mut requests, mut limits) = (own("requests"), own("limits"));
    if requests.is_empty() && limits.is_empty() {
        return;
    }
    let [requested, limited] = ["requests", "limits"].map(|part| fit::container_totals(spec, part));
    for (name, total) in limited.iter().filter(|(name, _)| name.starts_with("hugepages-")) {
        if !requests.contains_key(name) {
            fill(&mut limits, name, total.to_string());
        }
    }
    for (name, total) in requested.iter().filter(|(name, _)| ["cpu", "memory"].contains(&name.as_str())) {
        fill(&mut requests, name, total.to_string());
    }
    for (name, limit) in limits.iter().filter(|(name, _)| fit::is_pod_level(name)) {
        fill(&mut requests, name, limit.clone());
    }
    for (name, request) in requests.iter().filter(|(name, _)| fit::is_pod_level(name) && all_limit(spec, name)) {
        if let (Some(total), Ok(request)) = (limited.get(name), Quantity::of(request)) {
            fill(&mut limits, name, request.max(*total).to_string());
        }
    }
    let Some(own) = spec["resources"].as_object_mut() else { return };
    for (part, amounts) in [("requests", requests), ("limits", limits)].into_iter().filter(|(_, all)| !all.is_empty()) {
        own.insert(part.into(), amounts.into());
        resources(own, part);
    }
}

/// Returns whether every container has a limit for `resource`.
fn all_limit(spec: &Value, resource: &str) -> bool {
    let lists = ["containers", "initContainers"].into_iter().filter_map(|list| spec[list].as_array());
    lists.flatten().all(|container| !container["resources"]["limits"][resource].is_null())
}

/// Adds the pod's own values of `matchLabelKeys` and `mismatchLabelKeys` to the selectors that have them.
fn merge_label_keys(spec: &mut Members, labels: &Value) {
    each(spec, "topologySpreadConstraints").for_each(|constraint| merge_term(constraint, labels));
    for name in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = object_mut(spec, "affinity").and_then(|all| object_mut(all, name)) else { continue };
        each(affinity, "requiredDuringSchedulingIgnoredDuringExecution").for_each(|term| merge_term(term, labels));
        each(affinity, "preferredDuringSchedulingIgnoredDuringExecution")
            .filter_map(|weighted| object_mut(weighted, "podAffinityTerm"))
            .for_each(|term| merge_term(term, labels));
    }
}

fn merge_term(term: &mut Members, labels: &Value) {
    let mut added = Vec::new();
    for (list, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in term.get(list).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str) {
            added.extend(labels.get(key).map(|value| json!({"key": key, "operator": operator, "values": [value]})));
        }
    }
    let Some(selector) = object_mut(term, "labelSelector").filter(|_| !added.is_empty()) else { return };
    if let Value::Array(expressions) = selector.entry("matchExpressions").or_insert_with(|| json!([]))
        && !expressions.ends_with(&added)
    {
        expressions.extend(added);
    }
}

/// Copies each container's AppArmor annotation to its security context, unless the pod has the same profile.
fn app_armor(spec: &mut Members, annotations: &Value) {
    if annotations.is_null() || spec.get("os").is_some_and(|os| os["name"] == "windows") {
        return;
    }
    let of_pod = spec.get("securityContext").map(|context| context["appArmorProfile"].clone());
    for list in ["initContainers", "containers"] {
        for container in each(spec, list) {
            let name = container.get("name").and_then(Value::as_str).unwrap_or_default();
            let profile = annotations[format!("{APP_ARMOR}{name}")].as_str().and_then(app_armor_profile);
            if let Some(profile) = profile.filter(|profile| of_pod.as_ref() != Some(profile))
                && let Some(context) = ensure_object(container, "securityContext")
            {
                fill(context, "appArmorProfile", profile);
            }
        }
    }
}

fn app_armor_profile(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        _ => {
            let name = annotation.strip_prefix("localhost/").filter(|name| !name.is_empty() && name.trim() == *name)?;
            Some(json!({"type": "Localhost", "localhostProfile": name}))
        }
    }
}
