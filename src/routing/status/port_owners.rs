//! Decides which ports a Service that waits for an address may not inherit.

use std::collections::BTreeMap;

use skein_object::cause::Failure;
use skein_topology::listen::Listen;
use skein_topology::pool::Pool;

use crate::addresses::{AddressRequest, Allocation};

/// The namespace that has each port of each address.
pub struct PortOwners<'a> {
    /// The name is empty for a port that is not one namespace's.
    owners: BTreeMap<Listen, &'a str>,
    pool: Pool,
}

/// The ports of other namespaces that a Service asks for.
#[derive(Default)]
pub struct ForeignPorts {
    /// Those that it has only waited for.
    pub refused: Vec<Listen>,
    /// Those that it was serving.
    pub lost: Vec<Listen>,
}

impl<'a> PortOwners<'a> {
    /// Reads the `results` of an allocation from `pool`.
    pub fn of(requests: &'a [AddressRequest], results: &[Result<Allocation, Failure>], pool: Pool) -> Self {
        let (mut owners, mut services) = (BTreeMap::new(), BTreeMap::new());
        for (request, result) in requests.iter().zip(results) {
            let (all, namespace) = (if request.is_web { &mut owners } else { &mut services }, &*request.namespace);
            // The Ingresses are served on the nodes even if they have an address.
            for place in result.iter().copied().chain(namespace.is_empty().then_some(Allocation::Nodes)) {
                for port in &request.ports {
                    add_owner(all, place.listen(*port), namespace);
                }
            }
        }
        // A Service displaces the gateway.
        owners.extend(services);
        Self { owners, pool }
    }

    /// Adds the owners of NodePorts and host ports. A load balancer that is already served there stays the owner.
    pub fn add_host_ports(&mut self, ports: Vec<(Listen, &'a str)>) {
        let mut owners = BTreeMap::new();
        for (port, namespace) in ports {
            add_owner(&mut owners, port, namespace);
        }
        owners.append(&mut self.owners);
        self.owners = owners;
    }

    /// Sorts the ports of a request that has got no allocation.
    pub fn foreign(&self, request: &AddressRequest) -> ForeignPorts {
        let mut found = ForeignPorts::default();
        for place in self.places(request) {
            for port in request.ports.iter().map(|port| place.listen(*port)) {
                let is_foreign = self.owners.get(&port).map(|owner| *owner != request.namespace);
                if is_foreign == Some(true) && (request.current == Some(place) || request.lost.contains(&port)) {
                    found.lost.push(port);
                } else if is_foreign.unwrap_or_else(|| request.refused.contains(&port)) {
                    found.refused.push(port);
                }
            }
        }
        found
    }

    /// Lists where a request may come to be served without an edit, except at a free address.
    fn places(&self, request: &AddressRequest) -> Vec<Allocation> {
        match request.requested.as_ref().and_then(|address| address.parse().ok()) {
            Some(address) => vec![Allocation::Lan(address), Allocation::Nodes],
            None if request.stays_on_nodes || self.pool == Pool::default() => vec![Allocation::Nodes],
            None => Vec::new(),
        }
    }
}

fn add_owner<'a>(owners: &mut BTreeMap<Listen, &'a str>, port: Listen, namespace: &'a str) {
    let owner = owners.entry(port).or_insert(namespace);
    *owner = if *owner == namespace { namespace } else { "" };
}
