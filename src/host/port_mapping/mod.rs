//! Port mapping: asks the default gateway to forward a port to the mesh port.
//!
//! The request is idempotent and repeated every minute. That renews the lease, restores it after the router's reboot,
//! and reveals a new outside address. It is repeated sooner when the router announces either, or a link changes.

mod protocols;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::num::NonZeroU16;
use std::time::Duration;

use ed25519_dalek::SigningKey;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use skein_config::PortMapping;
use skein_mesh::Surroundings;
use skein_node::DiscoveredAddresses;

use crate::{address, dialable, routes};

use protocols::{Lease, Request};

/// Longest interval between requests.
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest interval between requests, and the first one after a failure.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for releasing the mapping at exit. Otherwise it expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of consecutive failures at which the address is withdrawn.
const MAX_FAILURES: u32 = 2;
/// The multicast address of announcements (RFC 6886, section 3.2.1, and RFC 6887, section 14.1.3).
const ANNOUNCEMENTS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 1), 5350);

/// Maintains the mapping.
pub struct PortMapper {
    /// The protocols to try.
    pub protocol: PortMapping,
    /// The address that the mesh listens on.
    pub listen: SocketAddrV4,
    /// This node's key, from which the outside port and PCP's nonce are derived.
    pub key: SigningKey,
    /// The members' view of this node.
    pub surroundings: watch::Receiver<Surroundings>,
    /// Receives the mapped address.
    pub discovered: watch::Sender<DiscoveredAddresses>,
    /// Receives a sentence about the state of the mapping.
    pub status: watch::Sender<String>,
}

impl PortMapper {
    /// Runs until `shutdown`, then releases the mapping.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut lease = None;
        shutdown.run_until_cancelled(self.maintain(&mut lease)).await;
        if let Some(lease) = lease {
            timeout(RELEASE_TIMEOUT, lease.release()).await.ok();
        }
    }

    async fn maintain(&mut self, lease: &mut Option<Lease>) {
        // Another program may have the port. The next renewal then notices what was announced.
        let (announcements, mut failures) = (UdpSocket::bind(ANNOUNCEMENTS).await.ok(), 0);
        loop {
            let pause = match self.request(lease.as_ref()).await {
                Ok(granted) => {
                    failures = 0;
                    self.publish(&granted);
                    lease.insert(granted).lifetime / 2
                }
                Err(why) => {
                    failures += 1;
                    let kept = self.discovered.borrow().mapped.filter(|_| failures < MAX_FAILURES);
                    self.report(kept, format!("failed to map port {}: {why}", self.listen.port()));
                    MIN_INTERVAL * 2_u32.saturating_pow(failures - 1)
                }
            };
            sleep(MIN_INTERVAL).await;
            tokio::select! {
                () = sleep(pause.min(RENEW_INTERVAL).saturating_sub(MIN_INTERVAL)) => {}
                Some(_) = async { announcements.as_ref()?.recv(&mut [0; 1]).await.ok() } => {}
                Ok(()) = self.surroundings.changed() => {}
            }
        }
    }

    async fn request(&self, last: Option<&Lease>) -> Result<Lease, String> {
        let router = routes::default_gateway().await.ok_or("this host has no IPv4 default gateway")?;
        let host = address::source(SocketAddrV4::new(router, 9)).ok_or("this host has no route to its gateway")?;
        if ![Ipv4Addr::UNSPECIFIED, host].contains(self.listen.ip()) {
            return Err(format!("router {router} reaches this host at {host}, but --listen is {}", self.listen.ip()));
        }
        let port = NonZeroU16::new(self.listen.port()).ok_or("the mesh needs a fixed port")?;
        Request::new(router, host, port, &self.key).send(self.protocol, last).await
    }

    fn publish(&self, lease: &Lease) {
        let (router, outside) = (lease.router(), lease.outside);
        if is_behind_nat(outside.ip(), &self.surroundings.borrow().observed) {
            let why = format!("router {router} is itself behind NAT (its outside address is {})", outside.ip());
            return self.report(None, format!("{why}, so other sites cannot reach the mapped port"));
        }
        let (port, protocol) = (self.listen.port(), lease.protocol());
        self.report(Some(outside), format!("router {router} forwards {outside} to port {port} ({protocol})"));
    }

    fn report(&self, mapped: Option<SocketAddr>, status: String) {
        self.discovered.send_if_modified(|all| std::mem::replace(&mut all.mapped, mapped) != mapped);
        if *self.status.borrow() != status {
            match mapped {
                Some(_) => tracing::info!("{status}"),
                None => tracing::warn!("{status}"),
            }
            self.status.send_replace(status);
        }
    }
}

/// Returns whether the router's `outside` address is of no use to members. A private one is if they see this node there.
fn is_behind_nat(outside: IpAddr, observed: &[SocketAddr]) -> bool {
    !dialable::is_public(outside) && !observed.iter().any(|seen| seen.ip() == outside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_outside_address_counts_only_if_members_see_it() {
        let observed = ["10.0.0.2:7443".parse().unwrap()];
        let outside = ["100.64.0.2", "192.168.0.2", "192.0.0.2", "10.0.0.2", "203.0.113.2"];
        assert_eq!(outside.map(|at| is_behind_nat(at.parse().unwrap(), &observed)), [true, true, true, false, false]);
    }
}
