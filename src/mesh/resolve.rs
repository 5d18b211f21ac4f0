//! Looks up advertised addresses with the host's resolver.

use std::net::SocketAddr;

use futures_util::future::join_all;

use super::{interfaces, limits};

/// Returns the socket addresses of `names`, each `HOST:PORT`, and a message for each name that failed.
pub async fn resolve(names: &[String]) -> (Vec<SocketAddr>, Vec<String>) {
    let lookups = names.iter().take(limits::MAX_ADVERTISED).map(|name| tokio::net::lookup_host(name.clone()));
    let (mut addresses, mut failures) = (Vec::new(), Vec::new());
    for (found, name) in join_all(lookups.collect::<Vec<_>>()).await.into_iter().zip(names) {
        match found.map(Vec::from_iter) {
            // One of each family, so that a name with many records does not crowd out the others.
            Ok(mut all) => {
                // Loopback stays, for the end of an SSH tunnel.
                all.retain(|at| interfaces::is_routable(at.ip()) || at.ip().is_loopback());
                addresses.extend([true, false].into_iter().filter_map(|v4| all.iter().find(|it| it.is_ipv4() == v4)));
            }
            Err(error) => failures.push(format!("{}: {error}", name.escape_debug())),
        }
    }
    (addresses, failures)
}
