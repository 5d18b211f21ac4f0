//! Decides how to handle a client that has connected to a listener.

use std::sync::Arc;

use skein_gateway::{BackendAddress, Mode, Rule, Upstream, pick_weighted};
use skein_routing::policy::GATEWAY;
use skein_routing::routes::Backends;
use skein_topology::listen::Listen;

use super::access::Client;
use super::shared::{Shared, lock};
use super::target::Target;

pub(super) enum Disposition {
    /// Forward to an endpoint on behalf of this client.
    Service(Arc<Target>, Client),
    /// Report the number of local endpoints.
    Health(Arc<Backends>),
    /// Hand over to the gateway. The flag indicates TLS.
    Web(bool),
}

/// Returns the handling of `client` on `listen`, or `None` to reject it.
pub(super) fn dispatch(shared: &Shared, listen: Listen, client: Client) -> Option<Disposition> {
    let (routes, own) = (shared.access.routes(), shared.config.own_pods);
    // The socket closes a moment after the routes change.
    if client.ipv6.is_some() && !routes.is_on_ipv6(listen) {
        return None;
    }
    if let Some(backends) = routes.backends(listen) {
        let is_admitted = |ranges: &Vec<ipnet::Ipv4Net>| match client.ipv6 {
            Some(ipv6) => backends.ipv6_sources.iter().any(|range| range.contains(ipv6.from.ip())),
            None => ranges.iter().any(|range| range.contains(&client.identity)),
        };
        if client.identity != own.network() && !backends.sources.as_ref().is_none_or(is_admitted) {
            return None;
        }
        if backends.health {
            return Some(Disposition::Health(Arc::clone(backends)));
        }
        // Only the kernel keeps the client's address, which `externalTrafficPolicy: Local` promises.
        let keeps_address = backends.inside.is_some() && !own.contains(&client.identity) && backends.suits_kernel(own);
        if keeps_address && lock(&shared.in_kernel).as_ref().is_some_and(|forwarded| !forwarded.contains(&listen)) {
            return None;
        }
        let listen = backends.inside.filter(|_| own.contains(&client.identity)).unwrap_or(listen);
        return Some(Disposition::Service(shared.target(listen)?, client));
    }
    let (gateway_port, protocol) = (routes.web.port(listen)?, listen.parts().0);
    let gateway = std::net::SocketAddrV4::new(GATEWAY, client.to.port());
    shared
        .access
        .check(protocol, client.identity, gateway)
        .or_else(|_| shared.access.check(protocol, client.identity, client.to))
        .ok()?;
    if gateway_port.tls || gateway_port.sites("").all(|site| site.mode == Mode::Http) {
        return Some(Disposition::Web(gateway_port.tls));
    }
    Some(Disposition::Service(
        target_for_rule(shared, routes.web.stream(listen, "")?)?.0,
        Client { identity: GATEWAY, ..client },
    ))
}

/// Picks the Service for a stream from the rule's weighted backends.
pub(super) fn target_for_rule<'a>(shared: &Shared, rule: &'a Rule) -> Option<(Arc<Target>, &'a Upstream)> {
    let upstream = pick_weighted(&rule.backends, rand::random())?.to.as_ref().ok()?;
    let BackendAddress::Service(listen) = upstream.destination else { return None };
    Some((shared.target(listen)?, upstream))
}
