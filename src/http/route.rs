//! Decides how a server is reached: directly or through a proxy, and at which addresses.

use std::io;
use std::net::{IpAddr, SocketAddr};

use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use crate::Error;

/// The variables that configure proxies. A child process that sends requests must inherit them.
pub const PROXY_VARIABLES: [&str; 6] =
    ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy"];
/// The domains that exist only inside a network. `local` covers `cluster.local`.
const PRIVATE_DOMAINS: [&str; 6] = [".localhost", ".local", ".svc", ".internal", ".lan", ".home.arpa"];

/// Refuses an address, with the reason.
pub type AddressRule<'a> = &'a (dyn Fn(SocketAddr) -> Result<(), String> + Sync);

/// The way to a server.
#[derive(Debug)]
pub(crate) enum Route {
    Direct(Vec<SocketAddr>),
    /// Through a proxy, which resolves the name.
    ByName(Intercept),
    /// Through a proxy, to addresses that a rule has allowed. Given the name, the proxy could find others.
    ByAddress(Intercept, Vec<SocketAddr>),
}

pub(crate) fn proxies_from_environment() -> Matcher {
    let [https, https_lower, http, http_lower, no, no_lower] =
        PROXY_VARIABLES.map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()));
    let [https, http, no] =
        [https.or(https_lower), http.or(http_lower), no.or(no_lower)].map(Option::unwrap_or_default);
    Matcher::builder().https(https).http(http).no(no).build()
}

/// Returns the proxy for a URL, as far as that can be told without its addresses.
pub(crate) fn proxy_for(proxies: &Matcher, uri: &Uri) -> Option<Intercept> {
    let host = uri.host()?.trim_end_matches('.').to_ascii_lowercase();
    let is_private = !host.contains(['.', ':']) || PRIVATE_DOMAINS.iter().any(|domain| host.ends_with(domain));
    proxies.intercept(uri).filter(|_| !is_private)
}

/// Chooses the route to a host whose lookup gave `found`.
pub(crate) fn choose(
    proxy: Option<Intercept>,
    found: io::Result<Vec<SocketAddr>>,
    rule: Option<AddressRule<'_>>,
) -> Result<Route, Error> {
    // One private address is enough: a machine on the LAN often has a global IPv6 address too.
    let proxy = proxy.filter(|_| !found.iter().flatten().any(|address| is_private(address.ip())));
    if let (Some(proxy), None) = (&proxy, rule) {
        // A failed lookup does not matter here: behind a proxy, a host may be unable to resolve outside names.
        return Ok(Route::ByName(proxy.clone()));
    }
    let (mut allowed, mut refusal) = (Vec::new(), None);
    for address in found.map_err(Error::Connect)? {
        match rule.map_or(Ok(()), |rule| rule(address)) {
            Ok(()) => allowed.push(address),
            Err(why) => refusal = Some(why),
        }
    }
    if allowed.is_empty() {
        return Err(
            refusal.map_or_else(|| Error::Connect(io::Error::other("the host has no address")), Error::Forbidden)
        );
    }
    Ok(match proxy {
        Some(proxy) => Route::ByAddress(proxy, allowed),
        None => Route::Direct(allowed),
    })
}

fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            // RFC 6598, which Tailscale and some pod networks use.
            let is_shared = matches!(v4.octets(), [100, 64..=127, ..]);
            v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_shared
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}
