//! Client-only validation of NetworkPolicies, IPAddresses and ServiceCIDRs.

use ipnet::IpNet;

use super::field::{Causes, Field};
use super::{cluster, names};

pub(super) fn end_port(port: &Field<'_>, causes: &mut Causes) {
    let (first, end) = (port.child("port"), port.child("endPort"));
    let Some(last) = end.number() else { return };
    match first.number() {
        Some(number) => {
            if last < number {
                causes.invalid_as(&end, &number.to_string(), "must be greater than or equal to `port`");
            }
            causes.invalid_each(&end, names::port_number(last));
        }
        None if first.is_set() => causes.invalid(&end, "may not be specified when `port` is non-numeric"),
        None => causes.invalid(&end, "may not be specified when `port` is not specified"),
    }
}

pub(super) fn exceptions(block: &Field<'_>, causes: &mut Causes) {
    let Ok(whole) = block.child("cidr").text().parse::<IpNet>() else { return };
    for except in block.child("except").items() {
        match except.text().parse::<IpNet>() {
            Ok(part) if whole.contains(&part) && whole.prefix_len() < part.prefix_len() => {}
            Ok(_) => causes.invalid(&except, "must be a strict subset of `cidr`"),
            Err(_) => causes.invalid_each(&except, names::cidr(except.text())),
        }
    }
}

/// Checks an IPAddress.
pub(super) fn ip_address(root: &Field<'_>, causes: &mut Causes) {
    let parent = root.child("spec").child("parentRef");
    if !parent.is_set() {
        return causes.required(&parent, "");
    }
    causes.optional(&parent.child("group"), names::dns_subdomain);
    causes.named(&parent.child("resource"), names::path_segment);
    causes.named(&parent.child("name"), names::path_segment);
    causes.optional(&parent.child("namespace"), names::path_segment);
}

/// Checks a ServiceCIDR.
pub(super) fn service_cidr(root: &Field<'_>, causes: &mut Causes) {
    let ranges = root.child("spec").child("cidrs");
    match ranges.len() {
        0 => return causes.required(&ranges, "at least one CIDR required"),
        3.. => return causes.invalid(&ranges, "may only hold up to 2 values"),
        2 if !cluster::is_dual_stack(&ranges) => {
            let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
            causes.invalid(&ranges, why);
        }
        _ => {}
    }
    ranges.items().for_each(|range| causes.each(&range, names::canonical_cidr));
}

/// Checks a ServiceCIDR update, which may only add a second range.
pub(super) fn service_cidr_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let [new, old] = [new, old].map(|root| root.child("spec").child("cidrs"));
    if new.len() == old.len() || (new.len(), old.len()) == (2, 1) {
        new.items().zip(old.items()).for_each(|(now, was)| causes.immutable(&now, &was));
    } else {
        causes.invalid(&new, "field is immutable");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_create, on_stored};
    use crate::{Kind, kinds};

    fn check(kind: &'static Kind, spec: &str, expected: &str) {
        let object = json!({"metadata": {"name": "x", "namespace": "shop"}, "spec": serde_yaml_ng::from_str::<Value>(spec).unwrap()});
        let errors: String = on_create(kind, &object).iter().map(ToString::to_string).collect();
        assert!(errors.contains(expected) && errors.is_empty() == expected.is_empty(), "{spec}: {errors}");
        assert_eq!(on_stored(kind, &object), [], "stored objects need not satisfy these rules");
    }

    #[test]
    fn invalid_network_policy_is_rejected() {
        let except = |cidr: &str| format!("to: [{{ipBlock: {{cidr: 10.0.0.0/8, except: [{cidr}]}}}}]");
        for (rule, expected) in [
            (except("10.1.0.0/16"), ""),
            (
                except("10.0.0.0/8"),
                "spec.egress[0].to[0].ipBlock.except[0]: Invalid value: \"10.0.0.0/8\": must be a strict subset",
            ),
            (except("192.0.2.0/24"), "must be a strict subset of `cidr`"),
            (except("10.0.0.1"), "must be a valid CIDR value"),
            ("ports: [{port: 80, endPort: 80}]".into(), ""),
            (
                "ports: [{port: 80, endPort: 79}]".into(),
                "ports[0].endPort: Invalid value: 80: must be greater than or equal",
            ),
            ("ports: [{port: 80, endPort: 65536}]".into(), "must be between 1 and 65535"),
            ("ports: [{port: http, endPort: 90}]".into(), "when `port` is non-numeric"),
            ("ports: [{endPort: 90}]".into(), "when `port` is not specified"),
        ] {
            check(&kinds::NETWORK_POLICY, &format!("egress: [{{{rule}}}]"), expected);
        }
    }

    #[test]
    fn invalid_ingress_is_rejected() {
        const BACKEND: &str = "{service: {name: web, port: {number: 80}}}";
        let path = |kind: &str, path: &str| {
            format!("rules: [{{http: {{paths: [{{pathType: {kind}, path: '{path}', backend: {BACKEND}}}]}}}}]")
        };
        for (spec, expected) in [
            (path("Prefix", "/.well-known/"), ""),
            (path("Prefix", "/a//b"), "must not contain '//'"),
            (path("Exact", "/a/.."), "cannot end with '/..'"),
            (path("ImplementationSpecific", "/a/."), ""),
            (path("ImplementationSpecific", "a"), "must be an absolute path"),
            ("tls: [{hosts: ['*.a.test'], secretName: s}]".into(), ""),
            ("tls: [{hosts: ['a.test:443']}]".into(), "spec.tls[0].hosts[0]: Invalid value"),
            ("tls: [{secretName: other/s}]".into(), "spec.tls[0].secretName: Invalid value"),
        ] {
            check(&kinds::INGRESS, &format!("{spec}\ndefaultBackend: {BACKEND}"), expected);
        }
    }
}
