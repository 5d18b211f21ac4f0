//! Tests of networks, names and published ports.

#![allow(clippy::needless_pass_by_value, reason = "lets tests pass json!(...) directly")]

use std::collections::BTreeMap;

use serde_json::json;

use super::*;
use crate::convert::value::text;
use crate::convert::{Conversion, Node, Target, convert};
use crate::{Position, Project};

fn project(mut services: Value) -> Project {
    services.as_object_mut().unwrap().values_mut().for_each(|service| service["image"] = "i".into());
    let networks = json!({
        "default": {"name": "shop_default"},
        "inner": {"name": "shop_inner", "internal": true},
        "outer": {"name": "proxy", "external": true},
    });
    let line = ["services", "web", "ports", "0"].map(str::to_owned).to_vec();
    let positions = BTreeMap::from([(line, Position { file: "compose.yaml".into(), line: 7 })]);
    let model = json!({"name": "shop", "services": services, "networks": networks});
    Project { name: "shop".into(), model, positions, ..Project::default() }
}

fn cluster(local_node: Option<&str>) -> Target {
    let node = |n: u8| Node { name: format!("n{n}"), addresses: vec![[192, 0, 2, n].into()], schedulable: true };
    Target { local_node: local_node.map(str::to_owned), nodes: vec![node(1), node(2)], ..Target::default() }
}

fn try_convert(services: Value) -> Result<Conversion, String> {
    convert(&project(services), &cluster(None), &BTreeMap::new()).map_err(|error| error.to_string())
}

fn object<'a>(all: &'a Conversion, kind: &str, name: &str) -> &'a Value {
    let found = all.objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
    found.unwrap_or(&Value::Null)
}

fn template<'a>(all: &'a Conversion, name: &str) -> &'a Value {
    &object(all, "Deployment", name)["spec"]["template"]
}

fn annotation(object: &Value, name: &str) -> Value {
    serde_json::from_str(text(&object["metadata"]["annotations"][name])).unwrap_or_default()
}

fn port(address: &str, published: &str, target: u16) -> Value {
    json!({"host_ip": address, "published": published, "target": target, "protocol": "tcp"})
}

/// Returns the Service with the published `ports`, and the notes, if `earlier` is that Service before.
fn on_ipv6(ports: Value, earlier: &Value, is_supported: bool) -> (Value, String) {
    let mut known = super::Ipv6Ports::default();
    known.is_supported = is_supported;
    known.observe(earlier);
    let target = Target { ipv6: Some(known), ..cluster(None) };
    let all = convert(&project(json!({"web": {"ports": ports}})), &target, &BTreeMap::new()).unwrap();
    (object(&all, "Service", "web-published").clone(), all.warnings.iter().map(|it| it.message.as_str()).collect())
}

#[test]
fn only_a_new_port_without_an_ipv4_address_opens_on_ipv6() {
    let (old, said) = on_ipv6(json!([port("", "80", 80)]), &Value::Null, false);
    assert!(annotation(&old, "skein.dev/ipv6").is_null() && said.contains("only on IPv4"), "{said}");
    let ports = [("", "80"), ("", "81"), ("0.0.0.0", "82"), ("0.0.0.0", "83"), ("::", "83")];
    let ports = json!(ports.map(|(address, published)| port(address, published, 80)));
    let (new, said) = on_ipv6(ports.clone(), &old, true);
    assert_eq!(annotation(&new, "skein.dev/ipv6"), json!({"tcp-81": true, "tcp-82": false, "tcp-83": true}));
    assert!(said.contains("port 81, 83 also answers on IPv6"), "{said}");
    assert_eq!(on_ipv6(ports, &new, true), (new, String::new()));
}

#[test]
fn a_port_that_is_bound_to_ipv6_says_how_it_differs() {
    for (address, difference) in [("::1", "not on ::1"), ("::", "on IPv4 too"), ("2001:db8::1", "does not publish")] {
        let said = on_ipv6(json!([port(address, "80", 80)]), &Value::Null, true).1;
        assert!(said.contains(difference), "{said}");
    }
}

#[test]
fn names_are_listed_by_network() {
    let networks = json!({"inner": {"aliases": ["SQL", "db.v1"]}, "outer": null});
    let all = try_convert(json!({"My_DB": {"container_name": "pg", "networks": networks}, "web": {}})).unwrap();
    let names = json!({"proxy": ["my_db", "pg"], "shop_inner": ["db.v1", "my_db", "pg", "sql"]});
    assert_eq!(annotation(object(&all, "Service", "my-db-names"), "skein.dev/names"), names);
    for name in ["my-db", "pg", "sql", "web"] {
        assert_eq!(object(&all, "Service", name)["spec"]["clusterIP"], "None", "{name}");
    }
    for labelled in [object(&all, "Namespace", "shop"), template(&all, "my-db")] {
        assert_eq!(labelled["metadata"]["labels"]["network.skein.dev/proxy"], "true");
    }
    assert!(template(&all, "web")["metadata"]["labels"]["network.skein.dev/proxy"].is_null());
}

#[test]
fn policies_fail_closed() {
    let all = try_convert(json!({
        "db": {"networks": {"inner": null}, "ports": [port("", "5432", 5432)]},
        "off": {"network_mode": "none"},
        "torrent": {"network_mode": "container:vpn"},
        "node": {"network_mode": "host"},
    }))
    .unwrap();
    let db = &object(&all, "NetworkPolicy", "db")["spec"];
    assert_eq!([&db["ingress"], &db["egress"]].map(|rules| rules.as_array().unwrap().len()), [1, 2]);
    assert!(object(&all, "Service", "db-published").is_null());
    assert_eq!(annotation(template(&all, "db"), "skein.dev/dns"), json!({"forward": false}));
    for name in ["off", "torrent"] {
        let selector = json!({"matchLabels": {"skein.dev/compose-service": name}});
        let closed = json!({"podSelector": selector, "policyTypes": ["Ingress", "Egress"]});
        assert_eq!(object(&all, "NetworkPolicy", name)["spec"], closed);
    }
    assert_eq!(template(&all, "node")["spec"]["hostNetwork"], true);
    assert_eq!(all.warnings.iter().filter(|warning| warning.loses_meaning).count(), 1, "{:?}", all.warnings);
}

#[test]
fn ports_become_services_and_host_ports() {
    let ports = [
        port("0.0.0.0", "8080", 80),
        port("::", "8080", 80),
        port("", "9000-9010", 81),
        port("", "", 82),
        port("192.0.2.2", "5432", 5432),
        port("127.0.0.1", "5432", 5432),
        port("::1", "6379", 6379),
    ];
    let all = try_convert(json!({"web": {"ports": ports}})).unwrap();
    let numbers =
        |list: &Value, key: &str| list.as_array().unwrap().iter().map(|it| it[key].clone()).collect::<Value>();
    let spec = |name| &object(&all, "Service", name)["spec"];
    assert_eq!(numbers(&spec("web-published")["ports"], "port"), json!([8080, 9000]));
    assert_eq!(numbers(&spec("web-random")["ports"], "targetPort"), json!([82]));
    assert_eq!(spec("web-192-0-2-2")["externalIPs"], json!(["192.0.2.2"]));
    let pod = &template(&all, "web")["spec"];
    assert_eq!(numbers(&pod["containers"][0]["ports"], "hostIP"), json!(["127.0.0.1", "127.0.0.1"]));
    assert!(pod.to_string().contains("\"n2\""), "{pod}");
    let open = json!([{"protocol": "TCP", "port": 80, "endPort": 82}, {"protocol": "TCP", "port": 5432}]);
    assert_eq!(object(&all, "NetworkPolicy", "web")["spec"]["ingress"][1], json!({"ports": open}));
}

#[test]
fn bad_ports_are_refused() {
    let many: Vec<_> = (1..=1025).map(|number| port("", &number.to_string(), number)).collect();
    for (ports, words) in [
        (json!(many), "1025 ports, and at most 1024"),
        (json!([port("192.0.2.9", "80", 80)]), "compose.yaml:7: service \"web\": ports has the address 192.0.2.9"),
        (json!([port("192.0.2.1", "80", 80), port("192.0.2.2", "81", 81)]), "both node n1 and node n2"),
        (json!([port("localhost", "80", 80)]), "invalid host_ip \"localhost\""),
        (json!([port("", "80", 80), port("", "80", 81)]), "already published by service \"web\" of this project"),
    ] {
        let error = try_convert(json!({"web": {"ports": ports}})).err().unwrap();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn too_many_names_are_refused() {
    let aliases: Vec<_> = (0..1000).map(|n| format!("a{n}")).collect();
    let error = try_convert(json!({"web": {"networks": {"default": {"aliases": aliases}}}})).err().unwrap();
    assert!(error.ends_with("have 1001 entries; the limit is 1000"), "{error}");
}

#[test]
fn conflict_names_the_line_and_the_other_project() {
    let check = |address: &str, existing: &[Value]| {
        let project = project(json!({"web": {"ports": [port(address, "80", 80)]}}));
        check_ports(&project, &cluster(Some("n1")), existing).map_err(|error| error.to_string())
    };
    let mut own = try_convert(json!({"app": {"ports": [port("", "80", 8080)]}})).unwrap().objects;
    assert_eq!(check("", &own), Ok(()));
    own.iter_mut().for_each(|object| object["metadata"]["namespace"] = "blog".into());
    let taken =
        "compose.yaml:7: service \"web\": port 80/tcp is already published by service \"app\" of project \"blog\"";
    assert_eq!([check("", &own), check("127.0.0.1", &own)], [Err(taken.into()), Err(taken.into())]);

    let pod = |node: &str, protocol: &str| {
        let containers = json!([{"ports": [{"hostPort": 80, "hostIP": "127.0.0.1", "protocol": protocol}]}]);
        let spec = json!({"nodeName": node, "containers": containers});
        [json!({"kind": "Pod", "metadata": {"namespace": "a", "name": "b"}, "spec": spec})]
    };
    assert!(check("127.0.0.1", &pod("n1", "TCP")).unwrap_err().ends_with("by Pod a/b"));
    assert!(check("", &pod("n2", "TCP")).is_err());
    for (address, other) in [("127.0.0.1", pod("n2", "TCP")), ("192.0.2.1", pod("n1", "TCP")), ("", pod("n1", "UDP"))] {
        assert_eq!(check(address, &other), Ok(()));
    }
}

#[test]
fn resolver_settings_reach_the_pod() {
    let hosts = ["nas=192.0.2.5", "NAS2=192.0.2.5", "six=[::1]", "a_b=192.0.2.6", "host.docker.internal=host-gateway"];
    let web = json!({"hostname": "mail", "domainname": "example.com", "dns": ["192.0.2.53"], "dns_search": ["lan", "."],
        "extra_hosts": hosts, "links": ["db:Database", "db"]});
    let all = try_convert(json!({"web": web, "db": {}})).unwrap();
    let (pod, options) = (&template(&all, "web")["spec"], annotation(template(&all, "web"), "skein.dev/dns"));
    assert_eq!(pod["hostnameOverride"], "mail.example.com");
    let ndots = json!([{"name": "ndots", "value": "1"}]);
    assert_eq!(pod["dnsConfig"], json!({"nameservers": ["192.0.2.53"], "searches": ["lan"], "options": ndots}));
    let aliases = json!([{"ip": "192.0.2.5", "hostnames": ["nas", "nas2"]}, {"ip": "::1", "hostnames": ["six"]}]);
    assert_eq!(pod["hostAliases"], aliases);
    let links = json!({"a_b": "192.0.2.6", "database": "db", "host.docker.internal": "host-gateway"});
    assert_eq!(options, json!({"links": links, "forward": false}));
}

fn fixed(network: &str, address: &str) -> Value {
    json!({"networks": {network: {"ipv4_address": address}}})
}

#[test]
fn fixed_address_is_listed_by_network_and_unique() {
    let (first, second) = (fixed("default", "172.20.0.2"), fixed("inner", "172.20.0.2"));
    let all = try_convert(json!({"a": first, "b": second})).unwrap();
    let listed = annotation(object(&all, "Service", "b-names"), "skein.dev/addresses");
    assert_eq!(listed, json!({"shop_inner": "172.20.0.2"}));
    for (address, words) in [("172.20.0.2", "already that of service \"a\""), ("172.20.0", "not an IPv4 address")] {
        let error = try_convert(json!({"a": first, "b": fixed("default", address)})).err().unwrap();
        assert!(error.ends_with(words), "{error}");
    }
}

#[test]
fn fixed_address_warns_only_where_meaning_is_lost() {
    let (plain, mut target) = (|| fixed("default", "172.20.0.2"), cluster(None));
    target.nodes[0].addresses.push([192, 168, 1, 5].into());
    let with = |key: &str, value: &str| json!({"networks": plain()["networks"], key: [value]});
    for (holder, other, words) in [
        (plain(), json!({"environment": {"UPSTREAM": "172.20.0.2#53"}, "dns": ["172.20.0.2"]}), ""),
        (with("command", "--peer=172.20.0.20"), json!({}), ""),
        (with("dns", "172.20.0.2"), json!({}), ""),
        (with("command", "--bind=172.20.0.2:80"), json!({}), "cannot be bound"),
        (plain(), json!({"network_mode": "host", "command": ["172.20.0.2"]}), "the host's network"),
        (plain(), json!({"environment": {"TRUSTED_PROXIES": "172.20.0.2"}}), "not the source"),
        (fixed("outer", "172.20.0.2"), json!({}), "macvlan"),
        (fixed("default", "198.51.100.2"), json!({}), ""),
        (fixed("default", "224.0.0.2"), json!({}), "a reserved address"),
        (fixed("default", "10.96.0.10"), json!({}), "the cluster's own ranges"),
        (fixed("default", "192.168.1.1"), json!({}), "a node's LAN"),
    ] {
        let all = convert(&project(json!({"a": holder, "b": other})), &target, &BTreeMap::new()).unwrap();
        let lost: String = all.warnings.into_iter().filter(|it| it.loses_meaning).map(|it| it.message).collect();
        assert!(lost.contains(words) && lost.is_empty() == words.is_empty(), "{words}: {lost}");
    }
}

#[test]
fn fixed_addresses_and_other_drivers_are_reported() {
    let mut project = project(json!({"web": {"networks": {"default": {"ipv4_address": "172.20.0.2"}}}}));
    project.model["networks"]["default"]["driver"] = "macvlan".into();
    let warnings = convert(&project, &Target::default(), &BTreeMap::new()).unwrap().warnings;
    for word in ["ipv4_address", "macvlan"] {
        assert!(warnings.iter().any(|it| it.loses_meaning && it.message.contains(word)), "{warnings:?}");
    }
}

#[test]
fn hostname_that_is_no_dns_name_warns_only_about_its_domain() {
    for (domain, count) in [("", 0), ("lan", 1)] {
        let project = project(json!({"web": {"hostname": "My_DB", "domainname": domain}}));
        let warnings = convert(&project, &Target::default(), &BTreeMap::new()).unwrap().warnings;
        assert_eq!(warnings.iter().filter(|it| it.loses_meaning).count(), count, "{warnings:?}");
    }
}
