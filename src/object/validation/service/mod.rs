//! Client-only validation of Services.

use std::net::IpAddr;

use super::field::{Causes, Field, quoted};
use super::frozen::service::{addresses, is_headless};
use super::{ingress, names};

/// Checks that a Service asks for nothing but IPv4, the one family of the cluster. A headless Service without a
/// selector may have any, since the cluster provides none of its addresses.
pub(super) fn single_stack(spec: &Field<'_>, causes: &mut Causes) {
    let (policy, families, ips) = (spec.child("ipFamilyPolicy"), spec.child("ipFamilies"), spec.child("clusterIPs"));
    if spec.child("type").text() == "ExternalName" {
        return;
    }
    let before = causes.0.len();
    addresses(spec, is_headless(spec), causes);
    if causes.0.len() > before {
        return;
    }
    for (list, what) in [(&ips, "cluster IPs"), (&families, "IP families")] {
        if policy.text() == "SingleStack" && list.len() == 2 {
            let why = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
            causes.invalid(&policy, &why);
        }
    }
    if is_headless(spec) && spec.child("selector").len() == 0 {
        return;
    }
    for ip in ips.items().filter(|ip| ip.text().parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6())) {
        causes.invalid_as(&ip, &ips.value.to_string(), "IPv6 is not configured on this cluster");
    }
    if policy.text() == "RequireDualStack" {
        causes.invalid(&policy, "this cluster is not configured for dual-stack services");
    }
    for family in families.items().filter(|family| family.text() == "IPv6") {
        causes.invalid(&family, "not configured on this cluster");
    }
}

pub(super) fn annotations(root: &Field<'_>, causes: &mut Causes) {
    let (annotations, spec) = (root.child("metadata").child("annotations"), root.child("spec"));
    let mode = annotations.key("service.kubernetes.io/topology-mode");
    let hints = annotations.key("service.kubernetes.io/topology-aware-hints");
    if mode.is_set() && hints.is_set() && mode.value != hints.value {
        causes.invalid(
            &mode,
            "must match the value of service.kubernetes.io/topology-aware-hints when both are specified",
        );
    }
    let ranges = annotations.key("service.beta.kubernetes.io/load-balancer-source-ranges");
    if !ranges.is_set() || spec.child("loadBalancerSourceRanges").len() > 0 {
        return;
    }
    if spec.child("type").text() != "LoadBalancer" {
        causes.forbidden(&ranges, "may only be used when `type` is 'LoadBalancer'");
    }
    for range in ranges.text().split(',').map(str::trim).filter(|_| !ranges.text().trim().is_empty()) {
        names::cidr(range).iter().for_each(|error| causes.invalid_as(&ranges, &quoted(range), error));
    }
}

/// Checks a Service update.
pub(super) fn on_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("spec"), old.child("spec"));
    let is_refused = |spec: &Field<'_>| {
        let mut found = Causes::default();
        single_stack(spec, &mut found);
        !found.0.is_empty()
    };
    // Upstream checks the addresses first, and reports nothing else if they are wrong.
    if is_refused(&new) && !is_refused(&old) {
        return;
    }
    let (kind, was) = (new.child("type").text(), old.child("type").text());
    if kind != "ExternalName" && was != "ExternalName" {
        let (headless, was_headless) = (is_headless(&new), is_headless(&old));
        if !(headless && was_headless) {
            primary_is_immutable(&new, &old, "clusterIPs", "primary clusterIP can not be unset", causes);
        }
        if !headless && !was_headless {
            primary_is_immutable(&new, &old, "ipFamilies", "primary ipFamily can not be unset", causes);
        }
    }
    let (class, before) = (new.child("loadBalancerClass"), old.child("loadBalancerClass"));
    if kind == "LoadBalancer" && was == "LoadBalancer" && class.value != before.value {
        causes.invalid(&class, "may not change once set");
    }
    let (health, before) = (new.child("healthCheckNodePort"), old.child("healthCheckNodePort"));
    if health.is_set() && before.is_set() && health.value != before.value {
        causes.forbidden(&health, "field is immutable");
    }
}

/// Checks that the first element of the list `name` is unchanged once set.
fn primary_is_immutable(new: &Field<'_>, old: &Field<'_>, name: &str, unset: &str, causes: &mut Causes) {
    let (now, was) = (new.child(name), old.child(name));
    let Some(first) = was.items().next() else { return };
    let path = now.named(format!("{}[0]", now.path));
    match now.items().next() {
        None => causes.invalid_as(&path, &now.value.to_string(), unset),
        Some(other) if other.value != first.value => {
            causes.invalid_as(&path, &now.value.to_string(), "may not change once set");
        }
        Some(_) => {}
    }
}

/// Checks the status of a Service.
pub(super) fn on_status(new: &Field<'_>, causes: &mut Causes) {
    let points = new.child("status").child("loadBalancer").child("ingress");
    if points.len() > 0 && new.child("spec").child("type").text() != "LoadBalancer" {
        return causes.forbidden(&points, "may only be used when `spec.type` is 'LoadBalancer'");
    }
    ingress::load_balancer_status(new, causes);
    for point in points.items() {
        let mode = point.child("ipMode");
        if mode.is_set() && point.child("ip").text().is_empty() {
            causes.forbidden(&mode, "may not be specified when `ip` is not set");
        } else {
            causes.supported(&mode, &["Proxy", "VIP"]);
        }
    }
}

#[cfg(test)]
mod tests;
