//! One request for a TCP port mapping, by PCP (RFC 6887), NAT-PMP (RFC 6886) or UPnP IGD.

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{anyhow, bail};
use crab_nat::InternetProtocol::Tcp;
use crab_nat::{PortMappingOptions, PortMappingType, TimeoutConfig, natpmp, pcp};
use ed25519_dalek::SigningKey;
use igd_next::PortMappingProtocol::TCP;
use igd_next::aio::Gateway;
use igd_next::aio::tokio::{Tokio, search_gateway};
use igd_next::{AddPortError, GetExternalIpError, SearchOptions};

use skein_insight::text::printable;

use skein_config::PortMapping;

/// The requested lifetime. A mapping outlasts a crashed agent by this long.
const LIFETIME_SECS: u32 = 600;
/// The outside ports that are requested: below both NodePorts and the ephemeral ports that NAT preserves.
const OUTSIDE_PORTS: std::ops::Range<u16> = 20_000..29_900;
const RETRANSMISSION: TimeoutConfig =
    TimeoutConfig { initial_timeout: Duration::from_millis(250), max_retries: 2, max_retry_timeout: None };
/// Timeouts for a UPnP search that is sent to the router, and for a multicast one, whose answer may be delayed by 3 s.
const SEARCH_TIMEOUTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];
/// Timeout for all exchanges of one protocol.
const PROTOCOL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of UPnP requests with other ports or lifetimes.
const MAX_UPNP_ATTEMPTS: usize = 5;
/// Maximum length of an error, which may quote the router.
const MAX_ERROR_CHARS: usize = 160;
const NO_OUTSIDE_ADDRESS: &str = "it has no public address, so it is offline or itself behind NAT";
const NO_ANSWER: &str = "no answer";

/// A request to forward a port of `router` to `port` of `host`.
#[derive(Clone, Copy)]
pub struct Request {
    router: Ipv4Addr,
    host: Ipv4Addr,
    port: NonZeroU16,
    outside_port: u16,
    nonce: pcp::Nonce,
}

/// A mapping that the router has granted.
pub struct Lease {
    /// The address that leads to the host.
    pub outside: SocketAddr,
    /// The time after which the mapping expires.
    pub lifetime: Duration,
    request: Request,
    grant: Grant,
}

enum Grant {
    Pcp(crab_nat::PortMapping),
    NatPmp(crab_nat::PortMapping),
    Upnp(Gateway<Tokio>),
}

impl Request {
    /// Creates the request. Derived from `key`, it is the same after a crash, so tokens stay valid and the router
    /// recognizes its client. Nodes behind one router ask for different ports.
    pub fn new(router: Ipv4Addr, host: Ipv4Addr, port: NonZeroU16, key: &SigningKey) -> Self {
        let secret = blake3::derive_key("skein port mapping", key.as_bytes());
        let offset = u16::from_be_bytes([secret[30], secret[31]]) % (OUTSIDE_PORTS.end - OUTSIDE_PORTS.start);
        let nonce = std::array::from_fn(|index| u32::from_be_bytes(secret.as_chunks().0[index]));
        Self { router, host, port, outside_port: OUTSIDE_PORTS.start + offset, nonce }
    }

    /// Tries the `wanted` protocols in turn, starting with that of the `last` lease.
    ///
    /// # Errors
    /// Returns a message with the failure of each protocol.
    pub async fn send(mut self, wanted: PortMapping, last: Option<&Lease>) -> Result<Lease, String> {
        let last = last.filter(|last| (last.request.router, last.request.host) == (self.router, self.host));
        self.outside_port = last.map_or(self.outside_port, |last| last.outside.port());
        let (mut protocols, mut failures) = ([PortMapping::Pcp, PortMapping::NatPmp, PortMapping::Upnp], Vec::new());
        let first = protocols.iter().position(|protocol| Some(*protocol) == last.map(Lease::protocol));
        protocols.swap(0, first.unwrap_or_default());
        for protocol in protocols.into_iter().filter(|protocol| [PortMapping::Auto, *protocol].contains(&wanted)) {
            let attempt = async {
                match protocol {
                    PortMapping::Pcp => self.pcp().await,
                    PortMapping::NatPmp => self.nat_pmp().await,
                    _ => self.upnp(last).await,
                }
            };
            let why = match tokio::time::timeout(PROTOCOL_TIMEOUT, attempt).await {
                Ok(Ok(lease)) if lease.outside.ip().is_unspecified() => NO_OUTSIDE_ADDRESS.into(),
                Ok(Ok(lease)) => return Ok(lease),
                Ok(Err(error)) => error.to_string().chars().take(MAX_ERROR_CHARS).collect::<String>(),
                Err(_) => NO_ANSWER.into(),
            };
            failures.push(format!("{protocol}: {}", printable(&why)));
        }
        Err(format!("router {} grants no mapping ({})", self.router, failures.join("; ")))
    }

    async fn pcp(self) -> anyhow::Result<Lease> {
        let base = pcp::BaseMapRequest::new(self.router.into(), self.host.into(), Tcp, self.port);
        let mapping =
            pcp::port_mapping(base, Some(self.nonce), None, self.options()).await.map_err(|error| match error {
                pcp::Failure::Socket(_) | pcp::Failure::Timeout => anyhow!(NO_ANSWER),
                pcp::Failure::NetworkFailure(_) => anyhow!(NO_OUTSIDE_ADDRESS),
                other => anyhow!("{other}"),
            })?;
        let PortMappingType::Pcp { external_ip, .. } = mapping.mapping_type() else { bail!(NO_OUTSIDE_ADDRESS) };
        let outside = (external_ip.to_canonical(), mapping.external_port().get());
        Ok(self.lease(outside.into(), mapping.lifetime(), Grant::Pcp(mapping)))
    }

    async fn nat_pmp(self) -> anyhow::Result<Lease> {
        let explain = |error| match error {
            natpmp::Failure::Socket(_) | natpmp::Failure::Timeout => anyhow!(NO_ANSWER),
            natpmp::Failure::NetworkFailure => anyhow!(NO_OUTSIDE_ADDRESS),
            other => anyhow!("{other}"),
        };
        let address = natpmp::external_address(self.router.into(), Some(RETRANSMISSION)).await.map_err(explain)?;
        let mapping =
            natpmp::port_mapping(self.router.into(), Tcp, self.port, self.options()).await.map_err(explain)?;
        Ok(self.lease((address, mapping.external_port().get()).into(), mapping.lifetime(), Grant::NatPmp(mapping)))
    }

    async fn upnp(self, last: Option<&Lease>) -> anyhow::Result<Lease> {
        // After a reboot the router may serve another URL.
        if let Some(Lease { grant: Grant::Upnp(gateway), .. }) = last
            && let Ok(lease) = self.add_port(gateway.clone()).await
        {
            return Ok(lease);
        }
        let multicast = SearchOptions::default().broadcast_address;
        for (to, timeout) in [(self.router, multicast.port()).into(), multicast].into_iter().zip(SEARCH_TIMEOUTS) {
            let mut options = SearchOptions::default();
            (options.bind_addr, options.broadcast_address, options.timeout) =
                ((self.host, 0).into(), to, Some(timeout));
            match search_gateway(options).await {
                Ok(gateway) if gateway.addr.ip() == self.router => return self.add_port(gateway).await,
                Ok(other) => bail!("{} answers instead", other.addr.ip()),
                Err(_) => {}
            }
        }
        bail!(NO_ANSWER)
    }

    async fn add_port(self, gateway: Gateway<Tokio>) -> anyhow::Result<Lease> {
        let address = gateway.get_external_ip().await.map_err(|error| match error {
            GetExternalIpError::RequestError(igd_next::RequestError::InvalidResponse(_)) => anyhow!(NO_OUTSIDE_ADDRESS),
            other => anyhow!("{other}"),
        })?;
        let (mut port, mut lifetime) = (self.outside_port, LIFETIME_SECS);
        for _ in 0..MAX_UPNP_ATTEMPTS {
            match gateway.add_port(TCP, port, (self.host, self.port.get()).into(), lifetime, "skein").await {
                Ok(()) => return Ok(self.lease((address, port).into(), LIFETIME_SECS, Grant::Upnp(gateway))),
                Err(AddPortError::PortInUse) => port = port.saturating_add(1),
                Err(AddPortError::SamePortValuesRequired) => port = self.port.get(),
                Err(AddPortError::OnlyPermanentLeasesSupported) => lifetime = 0,
                Err(other) => bail!("{other}"),
            }
        }
        bail!("port {} and those after it are taken or forbidden", self.outside_port)
    }

    fn options(self) -> PortMappingOptions {
        PortMappingOptions {
            external_port: NonZeroU16::new(self.outside_port),
            lifetime_seconds: Some(LIFETIME_SECS),
            timeout_config: Some(RETRANSMISSION),
        }
    }

    fn lease(self, outside: SocketAddr, seconds: u32, grant: Grant) -> Lease {
        Lease { outside, lifetime: Duration::from_secs(seconds.into()), request: self, grant }
    }
}

impl Lease {
    /// Returns the router's address on the LAN.
    pub fn router(&self) -> Ipv4Addr {
        self.request.router
    }

    /// Returns the protocol that granted the mapping.
    pub fn protocol(&self) -> PortMapping {
        match self.grant {
            Grant::Pcp(_) => PortMapping::Pcp,
            Grant::NatPmp(_) => PortMapping::NatPmp,
            Grant::Upnp(_) => PortMapping::Upnp,
        }
    }

    /// Deletes the mapping. If that fails, it is left to expire.
    pub async fn release(self) {
        match self.grant {
            Grant::Pcp(mapping) | Grant::NatPmp(mapping) => drop(mapping.try_drop().await),
            Grant::Upnp(gateway) => drop(gateway.remove_port(TCP, self.outside.port()).await),
        }
    }
}
