//! Preserves cluster-allocated values across updates, since a client's manifest does not contain them.

use serde_json::{Value, json};

use crate::{Kind, kinds};

use super::core::spec_of;
use super::fill::{Members, each, ensure_object, fill, fill_text, text_of};

/// Copies cluster-assigned values that `new` omits from `old`, like upstream's `patchAllocatedValues`: a Service's IPs
/// and node ports, a pod's priority and service account, and a namespace's finalizers. Call it for whole-object
/// updates, before [`super::apply`].
pub fn carry_over(kind: &'static Kind, new: &mut Value, old: &Value) {
    match kind {
        k if *k == kinds::SERVICE => service(new, &old["spec"]),
        k if *k == kinds::POD => pod(new, &old["spec"]),
        k if *k == kinds::NAMESPACE => namespace(new, &old["spec"]),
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
        && node_ports_of(spec.get("ports")) == node_ports_of(old.get("ports"))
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
    if has_node_ports(old_kind) && !has_node_ports(kind) {
        dropped.push("externalTrafficPolicy");
    }
    for name in dropped {
        if spec.get(name) == old.get(name) {
            spec.remove(name);
        }
    }
}

fn node_ports_of(ports: Option<&Value>) -> Vec<i64> {
    let ports = ports.and_then(Value::as_array).into_iter().flatten();
    ports.filter_map(|p| p["nodePort"].as_i64()).collect()
}

/// Keeps each port's node port while its protocol and port number are unchanged.
fn node_ports(spec: &mut Members, old: &Value) {
    let protocol = |v: Option<&Value>| v.and_then(Value::as_str).filter(|p| !p.is_empty()).unwrap_or("TCP").to_owned();
    for port in each(spec, "ports") {
        let number = port.get("port");
        let same =
            |o: &&Value| o.get("port") == number && protocol(o.get("protocol")) == protocol(port.get("protocol"));
        let before = old["ports"].as_array().into_iter().flatten().find(same);
        if let Some(node_port) = before.and_then(|o| o["nodePort"].as_i64())
            && port.get("nodePort").and_then(Value::as_i64).unwrap_or_default() == 0
        {
            port.insert("nodePort".into(), node_port.into());
        }
    }
}
