//! The names of the Service `kube-system/kube-dns`, which programs use to find the cluster's resolver. They lead to
//! the built-in one unless such a Service exists.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skein_object::{Key, kinds};

use super::config::Config;
use super::project::reverse;
use super::routes::Name;

/// Position of the resolver's address in the ClusterIP range.
pub const ADDRESS_INDEX: u32 = 10;

pub(super) fn key() -> Key {
    Key::new(&kinds::SERVICE, "kube-system", "kube-dns")
}

pub(super) fn names(config: &Config) -> Vec<(String, Arc<Name>)> {
    let address = Ipv4Addr::from_bits(config.service_range.network().to_bits() + ADDRESS_INDEX);
    let name = format!("kube-dns.kube-system.svc.{}", config.cluster_domain);
    let port = |label| (format!("{label}.{name}"), Arc::new(Name::Service(vec![(name.clone(), 53)])));
    vec![
        port("_dns._udp"),
        port("_dns-tcp._tcp"),
        (reverse(address), Arc::new(Name::Pointer(name.clone()))),
        (name.clone(), Arc::new(Name::Addresses(vec![address]))),
    ]
}
