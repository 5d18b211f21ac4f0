use std::sync::Arc;

use serde_json::json;

use skein_state::reader::Reader;
use skein_topology::listen::{Endpoint, Listen};

use crate::fixtures::{namespace, node, pod, upsert, view, yaml_object};
use crate::routes::{Backends, Routes};

use super::*;

/// Builds the policy of n1. `web` and `db` run on n1; `far` and `other` run on n2, `other` in another namespace.
fn policy(specs: &[&str]) -> Policy {
    policy_of(1, specs)
}

fn policy_of(number: u8, specs: &[&str]) -> Policy {
    let pod = |name, address, node, namespace_name| {
        let mut pod = pod(name, address);
        pod["metadata"] = json!({"name": name, "namespace": namespace_name, "labels": {"app": name}});
        pod["spec"]["nodeName"] = json!(node);
        pod
    };
    let mut view = view([
        namespace("shop"),
        namespace("bank"),
        node(2, json!({})),
        pod("web", "10.240.1.2", "n1", "shop"),
        pod("db", "10.240.1.3", "n1", "shop"),
        pod("far", "10.240.2.2", "n2", "shop"),
        pod("other", "10.240.2.3", "n2", "bank"),
    ]);
    for (n, spec) in specs.iter().enumerate() {
        upsert(
            &mut view,
            yaml_object("NetworkPolicy", &n.to_string(), &format!("podSelector: {{matchLabels: {{app: db}}}}, {spec}")),
        );
    }
    let (node, own) = (format!("n{number}"), format!("10.240.{number}.0/24").parse().unwrap());
    Reader::track(&view, |reader| Policy::of(reader, &node, own, [10, 96, 0, 10].into())).0
}

/// Returns the pods for which a Service with these endpoints is blocked.
fn blocked_pods(blocker: &mut ServiceBlocker, policy: Policy, endpoints: &[&str]) -> Vec<String> {
    let endpoints = endpoints.iter().map(|to| Endpoint { address: to.parse().unwrap(), node: None }).collect();
    let mut routes = Routes { policy: Arc::new(policy), ..Routes::default() };
    let listen = Listen::Virtual { protocol: Protocol::Tcp, address: "10.96.7.7:80".parse().unwrap() };
    routes.listeners.insert(listen, Arc::new(Backends { endpoints, ..Backends::default() }));
    blocker.update(&routes).keys().flat_map(|pods| pods.iter()).map(ToString::to_string).collect()
}

fn allows(policy: &Policy, from: &str, to: &str) -> bool {
    policy.allows(Protocol::Tcp, from.parse().unwrap(), to.parse().unwrap())
}

#[test]
fn ingress_rules_admit_expected_clients() {
    let clients = [
        ("web", "10.240.1.2"),
        ("far", "10.240.2.2"),
        ("other", "10.240.2.3"),
        ("n2", "10.240.2.0"),
        ("lan", "192.0.2.200"),
    ];
    let mut blocker = ServiceBlocker::default();
    for (rules, expected) in [
        ("", ""),
        ("{}", "web far other n2 lan"),
        ("{from: [{podSelector: {}}]}", "web far"),
        ("{from: [{namespaceSelector: {}}]}", "web far other"),
        ("{from: [{podSelector: {matchLabels: {app: other}}}]}", ""),
        ("{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: other}}}]}", "other"),
        ("{from: [{ipBlock: {cidr: 192.0.2.0/24}}]}", "n2 lan"),
        ("{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.240.2.0/24, 192.0.2.0/25, 0.0.0.0/8]}}]}", "web lan"),
        ("{from: [{ipBlock: {cidr: '::/0'}}]}", ""),
        ("{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [192.0.2.200]}}]}", ""),
        ("{from: [{ipBlock: {cidr: 10.240.2.3/32}}], ports: [{port: http}]}", "other"),
        (
            "{from: [{namespaceSelector: {matchExpressions: [{key: a, operator: Exists}]}}, {podSelector: {}}]}",
            "web far",
        ),
        ("{ports: [{port: 8080, protocol: UDP}, {port: 8081, endPort: 9000}, {port: unknown}]}", ""),
        ("{ports: [{port: 8000, endPort: 8080}], from: [{podSelector: {}}]}", "web far"),
    ] {
        let spec = format!("policyTypes: [Ingress], ingress: [{rules}]");
        let specs = [spec.as_str(), "policyTypes: [Ingress]"];
        // The node of `far` and `other` must predict the verdict of `db`'s node.
        let refused: Vec<_> = clients[1..3].iter().filter(|(name, _)| !expected.contains(name)).map(|c| c.1).collect();
        assert_eq!(blocked_pods(&mut blocker, policy_of(2, &specs), &["10.240.1.3:8080"]), refused, "{rules}");
        let policy = policy(&specs);
        let found: Vec<_> =
            clients.iter().filter(|(_, from)| allows(&policy, from, "10.240.1.3:8080")).map(|c| c.0).collect();
        assert_eq!(found.join(" "), expected, "{rules}");
        assert!(allows(&policy, "10.240.1.0", "10.240.1.3:1") && allows(&policy, "10.240.1.3", "10.240.1.2:1"));
    }
}

#[test]
fn named_egress_port_resolves_on_destination_pod() {
    let policy = policy(&["policyTypes: [Egress], egress: [{ports: [{port: http}]}]"]);
    let found = ["10.240.2.3:8080", "10.240.2.3:80", "192.0.2.9:8080"].map(|to| allows(&policy, "10.240.1.3", to));
    assert_eq!(found, [true, false, false]);
}

#[test]
fn service_is_blocked_only_if_no_endpoint_is_allowed() {
    let (mut blocker, policy) =
        (ServiceBlocker::default(), policy(&["policyTypes: [Ingress, Egress], egress: [{ports: [{port: 1}]}]"]));
    for (endpoints, expected) in [
        (&["10.240.2.2:2"][..], &["10.240.1.3"][..]),
        (&["10.240.2.2:2", "10.240.2.3:1"], &[]),
        (&["10.240.1.3:1"], &["10.240.1.2"]),
        (&[], &[]),
    ] {
        assert_eq!(blocked_pods(&mut blocker, policy.clone(), endpoints), expected, "{endpoints:?}");
    }
}

#[test]
fn unknown_pod_is_blocked_while_any_policy_exists() {
    for (policy, open) in [(policy(&[]), true), (policy(&["policyTypes: [Ingress]"]), false)] {
        assert_eq!(
            [allows(&policy, "10.240.1.9", "192.0.2.9:80"), allows(&policy, "10.240.2.2", "10.240.1.9:80")],
            [open; 2]
        );
    }
}
