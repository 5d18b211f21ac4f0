//! Preserves cluster-allocated values across updates, since a client's manifest does not contain them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use skein_base::order::IntoMap as _;

use crate::{Kind, kinds};

use super::core::spec_of;
use super::frozen::fill::{Members, each, ensure_object, fill, fill_text, text_of};

/// Copies cluster-assigned values that `new` omits from `old`, like upstream's `patchAllocatedValues`: a Service's IPs
/// and node ports, a pod's priority and service account, and a namespace's finalizers. Call it for whole-object
/// updates, before [`super::apply`].
pub fn carry_over(kind: &'static Kind, new: &mut Value, old: &Value) {
    match kind {
        k if *k == kinds::SERVICE => service(new, &old["spec"]),
        k if *k == kinds::POD => pod(new, &old["spec"]),
        k if *k == kinds::NAMESPACE => namespace(new, &old["spec"]),
        k if *k == kinds::CERTIFICATE_SIGNING_REQUEST => {
            // As upstream, a change of the spec is ignored: it names the user who asked.
            if let Some(members) = new.as_object_mut() {
                members.insert("spec".into(), old["spec"].clone());
            }
        }
        _ => {}
    }
}

/// Keeps a namespace's finalizers, which only namespace deletion removes.
fn namespace(new: &mut Value, old: &Value) {
    let Some(spec) = new.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    match old.get("finalizers") {
        Some(finalizers) => spec.insert("finalizers".into(), finalizers.clone()),
        None => spec.remove("finalizers"),
    };
}

fn pod(new: &mut Value, old: &Value) {
    let Some(spec) = spec_of(new) else { return };
    for name in ["priority", "preemptionPolicy", "serviceAccountName"] {
        if let Some(value) = old.get(name) {
            fill(spec, name, value.clone());
        }
    }
}

fn service(new: &mut Value, old: &Value) {
    let Some(spec) = spec_of(new) else { return };
    let kind = Some(text_of(spec, "type")).filter(|t| !t.is_empty()).unwrap_or("ClusterIP").to_owned();
    let old_kind = old["type"].as_str().unwrap_or("ClusterIP");
    if kind != "ExternalName" && old_kind != "ExternalName" {
        addresses(spec, old);
    }
    if has_node_ports(&kind) && has_node_ports(old_kind) {
        node_ports(spec, old);
    }
    if kind == "LoadBalancer"
        && let Some(port) = old.get("healthCheckNodePort")
    {
        fill(spec, "healthCheckNodePort", port.clone());
    }
    drop_type_dependent_fields(spec, &kind, old, old_kind);
}

fn has_node_ports(kind: &str) -> bool {
    kind == "NodePort" || kind == "LoadBalancer"
}

fn addresses(spec: &mut Members, old: &Value) {
    let requested = text_of(spec, "clusterIP").to_owned();
    let list_is_repeated = spec.get("clusterIPs") == Some(&old["clusterIPs"]);
    if !requested.is_empty() && list_is_repeated && old["clusterIPs"][0] != *requested {
        // `clusterIP` changed but `clusterIPs` did not. As upstream, update the list to match.
        spec.insert("clusterIPs".into(), json!([requested]));
    }
    fill_text(spec, "clusterIP", old["clusterIP"].as_str().unwrap_or_default());
    for name in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        if let Some(value) = old.get(name) {
            fill(spec, name, value.clone());
        }
    }
}

/// Removes fields that only the previous Service type used, unless the update also changed them (upstream's
/// `dropTypeDependentFields`), so that patching only `type` works.
fn drop_type_dependent_fields(spec: &mut Members, kind: &str, old: &Value, old_kind: &str) {
    if has_node_ports(old_kind)
        && !has_node_ports(kind)
        && node_ports_of(spec.get("ports")).is_subset(&node_ports_of(old.get("ports")))
    {
        each(spec, "ports").for_each(|port| drop(port.remove("nodePort")));
    }
    let mut dropped: Vec<&str> = Vec::new();
    if old_kind != "ExternalName" && kind == "ExternalName" {
        dropped.extend(["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"]);
    }
    if old_kind == "LoadBalancer" && kind != "LoadBalancer" {
        dropped.extend(["allocateLoadBalancerNodePorts", "loadBalancerClass", "healthCheckNodePort"]);
    }
    if spec.get("externalTrafficPolicy").is_none_or(|policy| policy != "Local") {
        dropped.push("healthCheckNodePort");
    }
    let is_external = |kind: &str, ips: Option<&Value>| {
        has_node_ports(kind)
            || (kind == "ClusterIP" && ips.and_then(Value::as_array).is_some_and(|ips| !ips.is_empty()))
    };
    if is_external(old_kind, old.get("externalIPs")) && !is_external(kind, spec.get("externalIPs")) {
        dropped.push("externalTrafficPolicy");
    }
    for name in dropped {
        if spec.get(name) == old.get(name) {
            spec.remove(name);
        }
    }
}

fn node_ports_of(ports: Option<&Value>) -> BTreeSet<i64> {
    let ports = ports.and_then(Value::as_array).into_iter().flatten();
    ports.filter_map(|p| p["nodePort"].as_i64()).collect()
}

/// Keeps the node port of each port that has the same name as before, or else the same number and protocol, unless
/// another port asks for it.
fn node_ports(spec: &mut Members, old: &Value) {
    let identities = |port: &Members| {
        let protocol = Some(text_of(port, "protocol")).filter(|text| !text.is_empty()).unwrap_or("TCP");
        let number = port.get("port").and_then(Value::as_i64).unwrap_or_default();
        [text_of(port, "name").to_owned(), format!("{number}/{protocol}")]
    };
    let before = old["ports"].as_array().into_iter().flatten().filter_map(Value::as_object);
    let before = before.filter_map(|port| Some((identities(port), port.get("nodePort")?.as_i64()?)));
    let known: BTreeMap<_, _> = before.flat_map(|(ids, node_port)| ids.map(|id| (id, node_port))).into_map();
    let requested = node_ports_of(spec.get("ports"));
    let mut kept = BTreeSet::new();
    for by in 0..2 {
        for port in
            each(spec, "ports").filter(|port| port.get("nodePort").and_then(Value::as_i64).unwrap_or_default() == 0)
        {
            let ids = identities(port);
            let protocol = ids[1].split('/').next_back().unwrap_or_default().to_owned();
            if let Some(node_port) = known.get(&ids[by]).filter(|number| !requested.contains(*number))
                && kept.insert((*node_port, protocol))
            {
                port.insert("nodePort".into(), (*node_port).into());
            }
        }
    }
}
