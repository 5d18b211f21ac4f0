//! Chooses the published ports that answer on IPv6: the new ones, unless the files bind them to IPv4.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use skein_object::keys;
use skein_object::typed::{Service, ServicePort};

use super::ports::Port;
use crate::convert::context::Context;
use crate::convert::names::{MANAGED_BY, MANAGER};

/// The history of a project's published ports. They are known by protocol and number, so that a port keeps
/// its state when its service is renamed.
#[derive(Clone, Debug, Default)]
pub struct Ipv6Ports {
    /// Whether every node knows ports on IPv6. Until then none is chosen, since an upgrade would open it.
    pub is_supported: bool,
    /// Whether the cluster's setting closes them all.
    pub is_off: bool,
    /// The ports that only the setting opens.
    pub withheld: BTreeSet<String>,
    /// The ports that are chosen already.
    open: BTreeSet<String>,
}

impl Ipv6Ports {
    /// Records the ports of one of the project's Services.
    pub fn observe(&mut self, service: &Value) {
        let service = Service::of(service);
        if !is_on_nodes(service) || service.metadata().label(MANAGED_BY) != Some(MANAGER) {
            return;
        }
        let choices = service.metadata().annotation(keys::IPV6).unwrap_or_default();
        let choices: Map<String, Value> = serde_json::from_str(choices).unwrap_or_default();
        for port in service.spec().ports() {
            match choices.get(port.name()).and_then(Value::as_bool) {
                Some(true) => drop(self.open.insert(key_in(service, port))),
                Some(false) => {}
                None => drop(self.withheld.insert(key_in(service, port))),
            }
        }
    }

    /// Keeps a port closed. `protocol` is in lower case. Without a `published` number, its `target` names it.
    pub fn withhold(&mut self, protocol: &str, published: Option<u16>, target: u16) {
        self.withheld.insert(key(protocol, published, target));
    }
}

/// Annotates the Services from the index `first` on, which carry `ports`. Returns the ports that are new on IPv6.
pub(super) fn choose<'a>(cx: &mut Context<'_>, first: usize, ports: &[Port<'a>]) -> Vec<Port<'a>> {
    let (known, mut new) = (cx.target.ipv6.as_ref(), Vec::new());
    for object in cx.objects[first..].iter_mut().filter(|it| is_on_nodes(Service::of(it))) {
        let (service, mut choices) = (Service::of(object), Map::new());
        for entry in service.spec().ports() {
            let wanted = key_in(service, entry);
            let is_it =
                |port: &&Port<'a>| key(&port.protocol.to_ascii_lowercase(), port.published, port.target) == wanted;
            let Some(port) = ports.iter().filter(|port| port.address.is_none()).find(is_it) else { continue };
            if port.is_ipv4_only {
                choices.insert(entry.name().to_owned(), false.into());
            } else if let Some(known) = known.filter(|known| !known.withheld.contains(&wanted)) {
                new.extend((!known.open.contains(&wanted)).then_some(*port));
                choices.extend(known.is_supported.then(|| (entry.name().to_owned(), true.into())));
            }
        }
        if !choices.is_empty() {
            object["metadata"]["annotations"][keys::IPV6] = Value::Object(choices).to_string().into();
        }
    }
    new
}

/// Says what IPv6 clients get from the `new` ports.
pub(super) fn report(cx: &mut Context<'_>, new: &[Port<'_>]) {
    let Some((known, first)) = cx.target.ipv6.as_ref().zip(new.first()) else { return };
    let numbers = BTreeSet::from_iter(new.iter().map(|port| port.published.unwrap_or(port.target)));
    let numbers = Vec::from_iter(numbers.iter().map(u16::to_string)).join(", ");
    let numbers = skein_object::text::shorten(&numbers, 100);
    let message = if known.is_off {
        format!("port {numbers} answers only on IPv4, since the cluster's setting ipv6-ports is off")
    } else if known.is_supported {
        format!(
            "port {numbers} also answers on IPv6, where this machine may be public. Each IPv6 client appears as an \
             address from 240.0.0.0/4; bind the port to 0.0.0.0 to keep it on IPv4"
        )
    } else {
        format!("port {numbers} answers only on IPv4, since not all nodes of this cluster know ports on IPv6")
    };
    cx.note(&["services", first.service, "ports", &first.index.to_string()], message);
}

fn is_on_nodes(service: Service<'_>) -> bool {
    service.spec().kind() == "NodePort" || service.metadata().annotation(keys::NODE_ADDRESSES) == Some("true")
}

fn key_in(service: Service<'_>, port: ServicePort<'_>) -> String {
    let number = port.port().and_then(|number| u16::try_from(number).ok()).unwrap_or_default();
    key(&port.protocol().to_ascii_lowercase(), (service.spec().kind() != "NodePort").then_some(number), number)
}

fn key(protocol: &str, published: Option<u16>, target: u16) -> String {
    published.map_or_else(|| format!(":{target}/{protocol}"), |number| format!("{number}/{protocol}"))
}
