//! Client-only validation of Ingresses and NetworkPolicies (`pkg/apis/networking/validation`). Older agents stored
//! objects without these rules, and those objects must still merge.

use ipnet::IpNet;

use super::field::{Causes, Field};
use super::names;

/// Checks the paths and TLS settings of an Ingress.
pub(super) fn ingress(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    for rule in spec.child("rules").items() {
        for http_path in rule.child("http").child("paths").items() {
            path(&http_path, causes);
        }
    }
    for tls in spec.child("tls").items() {
        for host in tls.child("hosts").items() {
            causes.invalid_each(&host, names::dns_subdomain(host.text().strip_prefix("*.").unwrap_or(host.text())));
        }
        let secret = tls.child("secretName");
        if !secret.text().is_empty() {
            causes.invalid_each(&secret, names::dns_subdomain(secret.text()));
        }
    }
}

fn path(http_path: &Field<'_>, causes: &mut Causes) {
    let path = http_path.child("path");
    let text = path.text();
    if http_path.child("pathType").text() == "ImplementationSpecific" {
        if !text.is_empty() && !text.starts_with('/') {
            causes.invalid(&path, "must be an absolute path");
        }
        return;
    }
    for part in ["//", "/./", "/../", "%2f", "%2F"].into_iter().filter(|part| text.contains(part)) {
        causes.invalid(&path, &format!("must not contain '{part}'"));
    }
    for end in ["/..", "/."].into_iter().filter(|end| text.ends_with(end)) {
        causes.invalid(&path, &format!("cannot end with '{end}'"));
    }
}

/// Checks the port ranges and `except` CIDRs of a NetworkPolicy. A mistake in them would admit unintended traffic.
pub(super) fn policy(root: &Field<'_>, causes: &mut Causes) {
    for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in root.child("spec").child(rules).items() {
            rule.child("ports").items().for_each(|port| end_port(&port, causes));
            rule.child(peers).items().for_each(|peer| exceptions(&peer.child("ipBlock"), causes));
        }
    }
}

fn end_port(port: &Field<'_>, causes: &mut Causes) {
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

fn exceptions(block: &Field<'_>, causes: &mut Causes) {
    let Ok(whole) = block.child("cidr").text().parse::<IpNet>() else { return };
    for except in block.child("except").items() {
        match except.text().parse::<IpNet>() {
            Ok(part) if whole.contains(&part) && whole.prefix_len() < part.prefix_len() => {}
            Ok(_) => causes.invalid(&except, "must be a strict subset of `cidr`"),
            Err(_) => causes.invalid_each(&except, names::cidr(except.text())),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_client_create, on_client_update};
    use crate::{Kind, kinds};

    fn check(kind: &'static Kind, spec: &str, expected: &str) {
        let object = json!({"spec": serde_yaml_ng::from_str::<Value>(spec).unwrap()});
        let errors: String = on_client_create(kind, &object).iter().map(ToString::to_string).collect();
        assert!(errors.contains(expected) && errors.is_empty() == expected.is_empty(), "{spec}: {errors}");
        assert_eq!(on_client_update(kind, &object, &object), [], "existing errors are tolerated on update");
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
        let path =
            |kind: &str, path: &str| format!("rules: [{{http: {{paths: [{{pathType: {kind}, path: '{path}'}}]}}}}]");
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
            check(&kinds::INGRESS, &spec, expected);
        }
    }
}
