//! Which Services are shut to which of this node's pods.
//!
//! The proxy has accepted a connection before it knows that policies keep the client from every endpoint, so to `nc -z` the port
//! would look open. The firewall drops those clients' first packets instead.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use skein_base::transport::Protocol;

use crate::routes::{Backends, Listen, Routes};

use super::{Gap, Policy};

/// Some pods, and the virtual addresses of TCP that are shut to just those.
pub type Shut = BTreeMap<Arc<[Ipv4Addr]>, Vec<SocketAddrV4>>;

/// Remembers who is kept out of each Service, so that a change of one has only that one looked at.
#[derive(Default)]
pub struct Doors {
    policy: Arc<Policy>,
    known: BTreeMap<SocketAddrV4, (Arc<Backends>, Arc<[Ipv4Addr]>)>,
}

impl Doors {
    /// Returns what is shut by these routes.
    pub fn follow(&mut self, routes: &Routes) -> Shut {
        let (mut before, mut shut) = (std::mem::take(&mut self.known), Shut::new());
        if self.policy != routes.policy {
            before.clear();
        }
        self.policy = Arc::clone(&routes.policy);
        for (listen, backends) in &routes.listeners {
            let Listen::Virtual { protocol: Protocol::Tcp, address } = *listen else { continue };
            let pods = match before.remove(&address) {
                Some((same, pods)) if same == *backends => pods,
                _ => kept_out(&self.policy, backends),
            };
            if !pods.is_empty() {
                shut.entry(Arc::clone(&pods)).or_default().push(address);
            }
            self.known.insert(address, (Arc::clone(backends), pods));
        }
        shut
    }
}

/// Nobody is kept out of a Service without endpoints: it refuses at once, or wakes its pods.
fn kept_out(policy: &Policy, Backends { endpoints, .. }: &Backends) -> Arc<[Ipv4Addr]> {
    let reaches = |pod: Ipv4Addr, to: SocketAddrV4| {
        let fits = |gap: &Gap| gap.fits(&policy.far.peers, Protocol::Tcp, pod, to.port());
        policy.far.pods.get(to.ip()).is_none_or(|gaps| gaps.iter().any(fits)) && policy.allows(Protocol::Tcp, pod, to)
    };
    let is_out = |pod: &Ipv4Addr| !endpoints.is_empty() && endpoints.iter().all(|to| !reaches(*pod, to.address));
    policy.pods.keys().copied().filter(is_out).collect()
}
