//! The ports of the host that also answer on IPv6.
//!
//! A host behind NAT may be public there. So a port opens only if `agent compose up` has chosen that, or by the setting
//! `ipv6-ports`. IPv6 adds no port: whatever closes one on IPv4, such as a public node's rules, closes it here too.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Service, ServicePort};
use serde::{Deserialize, Serialize};

use skein_object::{keys, kinds};
use skein_state::reader::Reader;
use skein_topology::listen::{Endpoint, Listen};
use skein_topology::settings::{self, Setting};

use crate::routes::{Backends, Routes};

/// The value of the setting `ipv6-ports`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// No port answers on IPv6.
    Off,
    /// Those that are [`Choice::Open`].
    #[default]
    New,
    /// Also those that are [`Choice::BySetting`], and the gateway's.
    All,
}

impl Scope {
    /// Reads the setting. A value that is not understood closes all ports.
    pub(crate) fn of(reader: &Reader) -> Self {
        let namespace = reader.get(&kinds::NAMESPACE, "", settings::NAMESPACE).map(|entry| entry.value());
        match namespace.as_ref().map(|it| Setting::Ipv6Ports.stored(it).unwrap_or_default()) {
            Some("" | "new") => Self::New,
            Some("all") => Self::All,
            _ => Self::Off,
        }
    }
}

/// A Service's choice of whether one of its ports on the nodes answers on IPv6.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Choice {
    /// It is bound to IPv4, or is no published port of a Compose project.
    #[default]
    Closed,
    /// It was published before ports answered on IPv6.
    BySetting,
    /// It answers on IPv6.
    Open,
}

impl Choice {
    /// Reads the choice for `port` from [`keys::IPV6`].
    pub(crate) fn of(service: &Service, port: &ServicePort) -> Self {
        let metadata = &service.metadata;
        let annotation = |key: &str| metadata.annotations.as_ref()?.get(key).map(String::as_str);
        let is_composed = metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(keys::COMPOSE_SERVICE));
        let is_node_port = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("NodePort");
        let is_on_nodes = is_node_port || annotation(keys::NODE_ADDRESSES) == Some("true");
        if !is_composed || !is_on_nodes || annotation(keys::PROXY_PROTOCOL).is_some() {
            return Self::Closed;
        }
        let choices = serde_json::from_str::<BTreeMap<String, bool>>(annotation(keys::IPV6).unwrap_or("{}"));
        match choices.map(|all| all.get(port.name.as_deref().unwrap_or_default()).copied()) {
            Ok(Some(true)) => Self::Open,
            Ok(None) => Self::BySetting,
            Ok(Some(false)) | Err(_) => Self::Closed,
        }
    }
}

impl Routes {
    /// Returns whether `listen`, if it is open on IPv4, answers on IPv6 too.
    pub fn is_on_ipv6(&self, listen: Listen) -> bool {
        let scope = self.machine.ipv6;
        if !matches!(listen, Listen::Node { .. }) || scope == Scope::Off {
            return false;
        }
        let Some(backends) = self.backends(listen) else { return scope == Scope::All };
        let is_wanted = backends.ipv6 == Choice::Open || backends.ipv6 == Choice::BySetting && scope == Scope::All;
        is_wanted && !hides_clients(backends, &self.machine.hiding_clients)
    }
}

/// Returns whether a client from the internet could appear to one of the pods under a private address.
fn hides_clients(backends: &Backends, nodes: &BTreeSet<String>) -> bool {
    backends.endpoints.iter().any(|Endpoint { node, .. }| node.as_ref().is_none_or(|node| nodes.contains(node)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use skein_base::transport::Protocol;

    use crate::fixtures::{namespace, view};
    use crate::machine::Machine;

    use super::*;

    fn choice(labels: &Value, annotation: Option<&str>) -> Choice {
        let annotations = annotation.map(|it| json!({keys::IPV6: it}));
        let service = json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": {"type": "NodePort"}});
        let port = ServicePort { name: Some("tcp-80".into()), ..ServicePort::default() };
        Choice::of(&serde_json::from_value(service).unwrap(), &port)
    }

    #[test]
    fn only_a_compose_port_can_be_chosen() {
        let annotations =
            [None, Some(r#"{"udp-80":true}"#), Some(r#"{"tcp-80":true}"#), Some(r#"{"tcp-80":false}"#), Some("yes")];
        let expected = [Choice::BySetting, Choice::BySetting, Choice::Open, Choice::Closed, Choice::Closed];
        assert_eq!(annotations.map(|it| choice(&json!({keys::COMPOSE_SERVICE: "web"}), it)), expected);
        assert_eq!(annotations.map(|it| choice(&json!({}), it)), [Choice::Closed; 5]);
    }

    /// Lists which of the gateway, the three choices, and an open port with a pod on an older node answer on IPv6.
    fn open_ports(setting: &str) -> Vec<u16> {
        let mut system = namespace(settings::NAMESPACE);
        system["metadata"]["annotations"] = json!({keys::IPV6_PORTS: setting});
        let ipv6 = Reader::track(&view([system]), Scope::of).0;
        let machine = Machine { ipv6, hiding_clients: ["old".to_owned()].into(), ..Machine::default() };
        let mut routes = Routes { machine: Arc::new(machine), ..Routes::default() };
        let listen = |port| Listen::Node { protocol: Protocol::Tcp, port };
        let ports = [(Choice::Closed, "n1"), (Choice::BySetting, "n1"), (Choice::Open, "n1"), (Choice::Open, "old")];
        for (port, (ipv6, node)) in (1..).zip(ports) {
            let endpoints = vec![Endpoint { address: "10.240.1.2:80".parse().unwrap(), node: Some(node.into()) }];
            routes.listeners.insert(listen(port), Arc::new(Backends { ipv6, endpoints, ..Backends::default() }));
        }
        (0..5).filter(|port| routes.is_on_ipv6(listen(*port))).collect()
    }

    #[test]
    fn the_setting_opens_older_ports_and_the_gateway() {
        assert_eq!(
            ["", "new", "all", "off", "later"].map(open_ports),
            [vec![3], vec![3], vec![0, 2, 3], vec![], vec![]]
        );
    }
}
