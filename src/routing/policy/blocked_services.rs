//! Computes which Services are unreachable for which local pods because of NetworkPolicies.
//!
//! The proxy accepts a connection before it knows that policies deny the client every endpoint, so the port would look
//! open to `nc -z`. The firewall drops the first packets of such clients instead.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use skein_base::transport::Protocol;
use skein_topology::listen::Listen;

use crate::routes::{Backends, Routes};

use super::{AllowRule, Policy};

/// Maps a set of pods to the virtual TCP addresses that are blocked for exactly those pods.
pub type BlockedServices = BTreeMap<Arc<[Ipv4Addr]>, Vec<SocketAddrV4>>;

/// Caches the blocked pods of each Service, so that a change to one Service recomputes only that one.
#[derive(Default)]
pub struct ServiceBlocker {
    policy: Arc<Policy>,
    known: BTreeMap<SocketAddrV4, (Arc<Backends>, Arc<[Ipv4Addr]>)>,
}

impl ServiceBlocker {
    /// Returns the blocked Services for `routes`.
    pub fn update(&mut self, routes: &Routes) -> BlockedServices {
        let (mut before, mut blocked) = (std::mem::take(&mut self.known), BlockedServices::new());
        if self.policy != routes.policy {
            before.clear();
        }
        self.policy = Arc::clone(&routes.policy);
        for (listen, backends) in &routes.listeners {
            let Listen::Virtual { protocol: Protocol::Tcp, address } = *listen else { continue };
            let pods = match before.remove(&address) {
                Some((same, pods)) if same == *backends => pods,
                _ => blocked_pods(&self.policy, backends),
            };
            if !pods.is_empty() {
                blocked.entry(Arc::clone(&pods)).or_default().push(address);
            }
            self.known.insert(address, (Arc::clone(backends), pods));
        }
        blocked
    }
}

/// Returns the pods that may reach no endpoint. A Service without endpoints blocks nobody: it refuses at once or scales
/// up.
fn blocked_pods(policy: &Policy, Backends { endpoints, .. }: &Backends) -> Arc<[Ipv4Addr]> {
    let reaches = |pod: Ipv4Addr, to: SocketAddrV4| {
        let fits = |rule: &AllowRule| rule.matches(&policy.remote.peers, Protocol::Tcp, pod, to.port());
        policy.remote.pods.get(to.ip()).is_none_or(|rules| rules.iter().any(fits))
            && policy.allows(Protocol::Tcp, pod, to)
    };
    let is_blocked = |pod: &Ipv4Addr| !endpoints.is_empty() && endpoints.iter().all(|to| !reaches(*pod, to.address));
    policy.pods.keys().copied().filter(is_blocked).collect()
}
