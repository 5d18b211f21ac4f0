//! Frozen defaults of Services (`SetDefaults_Service`, and the address families that upstream's allocator fills in).

use serde_json::{Map, Value, json};

use super::fill::{Members, each, ensure_object, fill, fill_text, object_mut, text_of};

/// Default `ClientIP` session affinity timeout: three hours.
const AFFINITY_SECONDS: i64 = 10_800;

/// Sets the defaults of a Service. The store allocates its IPs and node ports.
pub(super) fn service(object: &mut Value) {
    let Some(object) = object.as_object_mut() else { return };
    let Some(spec) = ensure_object(object, "spec") else { return };
    fill_text(spec, "type", "ClusterIP");
    fill_text(spec, "sessionAffinity", "None");
    affinity(spec);
    each(spec, "ports").for_each(port);
    let kind = text_of(spec, "type").to_owned();
    let external = kind == "NodePort" || kind == "LoadBalancer";
    let has_external_ips = spec.get("externalIPs").and_then(Value::as_array).is_some_and(|ips| !ips.is_empty());
    if external || (kind == "ClusterIP" && has_external_ips) {
        fill_text(spec, "externalTrafficPolicy", "Cluster");
    }
    if external || kind == "ClusterIP" {
        fill(spec, "internalTrafficPolicy", "Cluster");
    }
    if kind != "ExternalName" {
        cluster_ips(spec);
        if !has_manual_addresses(spec) {
            families(spec, "SingleStack");
        }
    }
    if kind == "LoadBalancer" {
        fill(spec, "allocateLoadBalancerNodePorts", true);
        let status = object_mut(object, "status").and_then(|s| object_mut(s, "loadBalancer"));
        for ingress in status.into_iter().flat_map(|s| each(s, "ingress")) {
            if !text_of(ingress, "ip").is_empty() {
                fill(ingress, "ipMode", "VIP");
            }
        }
    }
}

fn affinity(spec: &mut Members) {
    match text_of(spec, "sessionAffinity") {
        "None" => {
            spec.remove("sessionAffinityConfig");
        }
        "ClientIP" => {
            fill(spec, "sessionAffinityConfig", Map::new());
            let client = object_mut(spec, "sessionAffinityConfig").and_then(|c| ensure_object(c, "clientIP"));
            client.into_iter().for_each(|c| fill(c, "timeoutSeconds", AFFINITY_SECONDS));
        }
        _ => {}
    }
}

fn port(port: &mut Members) {
    fill_text(port, "protocol", "TCP");
    let is_unset = match port.get("targetPort") {
        None | Some(Value::Null) => true,
        Some(Value::String(name)) => name.is_empty(),
        Some(number) => number.as_i64() == Some(0),
    };
    if is_unset && let Some(number) = port.get("port").cloned() {
        port.insert("targetPort".into(), number);
    }
}

/// Returns whether a Service is headless and has no selector, so that the cluster provides none of its addresses.
pub(crate) fn has_manual_addresses(spec: &Members) -> bool {
    text_of(spec, "clusterIP") == "None" && spec.get("selector").and_then(Value::as_object).is_none_or(Map::is_empty)
}

/// Defaults the IP families to IPv4, the cluster's only one.
pub(crate) fn families(spec: &mut Members, policy: &str) {
    if spec.get("ipFamilies").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        spec.insert("ipFamilies".into(), json!(["IPv4"]));
    }
    fill(spec, "ipFamilyPolicy", policy);
}

fn cluster_ips(spec: &mut Members) {
    let address = text_of(spec, "clusterIP").to_owned();
    if !address.is_empty() && spec.get("clusterIPs").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        spec.insert("clusterIPs".into(), json!([address]));
    }
}
