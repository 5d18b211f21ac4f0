//! Connection limits.
//!
//! Authenticated clients have a pool of their own. All other connections, including authenticated ones that do not fit,
//! share a second pool in which the oldest is evicted for the newest. A new client is therefore always served, however
//! many idle connections unauthenticated clients hold, and one address cannot evict another's connections.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Default limit on the total number of connections.
pub const MAX_CONNECTIONS: usize = 4_096;
/// Maximum number of connections in the shared pool.
pub const MAX_UNAUTHENTICATED: usize = 1_024;
/// Maximum number of evicted connections that may still be closing while new ones are accepted.
const MAX_CLOSING: usize = 16;

/// The connection limiter of a server.
#[derive(Debug)]
pub struct ConnLimiter {
    max_authenticated: usize,
    max_unauthenticated: usize,
    state: Mutex<LimiterState>,
    /// Notified when an evicted connection has closed.
    closed: Notify,
}

#[derive(Debug, Default)]
struct LimiterState {
    authenticated: usize,
    /// The shared pool by address, then by sequence number (oldest first). The token closes the connection.
    unauthenticated: BTreeMap<IpAddr, BTreeMap<u64, CancellationToken>>,
    last_seq: u64,
    /// Number of evicted connections that have not closed yet.
    closing: usize,
}

impl LimiterState {
    fn remove(&mut self, from: IpAddr, seq: u64) -> Option<CancellationToken> {
        let of_address = self.unauthenticated.get_mut(&from)?;
        let left = of_address.remove(&seq);
        if of_address.is_empty() {
            self.unauthenticated.remove(&from);
        }
        left
    }

    /// Returns the oldest connection of the address that has the most, or of all that have as many.
    fn next_to_evict(&self) -> Option<(IpAddr, u64)> {
        let (from, of_address) = self
            .unauthenticated
            .iter()
            .max_by_key(|(_, of_address)| (of_address.len(), Reverse(of_address.keys().next())))?;
        Some((*from, *of_address.keys().next()?))
    }
}

impl ConnLimiter {
    /// Creates a limiter for `connections` connections. Half of them form the shared pool, up to
    /// `MAX_UNAUTHENTICATED`.
    pub fn new(connections: usize) -> Arc<Self> {
        let shared = (connections / 2).clamp(1, MAX_UNAUTHENTICATED);
        let max_authenticated = connections.saturating_sub(shared);
        Arc::new(Self {
            max_authenticated,
            max_unauthenticated: shared,
            state: Mutex::default(),
            closed: Notify::new(),
        })
    }

    /// Admits a new, unauthenticated connection. One address may use at most half of the shared pool.
    pub fn admit(self: &Arc<Self>, from: IpAddr) -> Arc<ConnPermit> {
        let (from, evicted) = (host(from), CancellationToken::new());
        let mut state = self.lock_state();
        state.last_seq += 1;
        let seq = state.last_seq;
        let of_address = state.unauthenticated.entry(from).or_default();
        of_address.insert(seq, evicted.clone());
        let oldest =
            of_address.keys().next().filter(|_| of_address.len() > self.max_unauthenticated.div_ceil(2)).copied();
        let full = state.unauthenticated.values().map(BTreeMap::len).sum::<usize>() > self.max_unauthenticated;
        let victim = oldest.map(|seq| (from, seq)).or_else(|| state.next_to_evict().filter(|_| full));
        if let Some(gone) = victim.and_then(|(from, seq)| state.remove(from, seq)) {
            gone.cancel();
            state.closing += 1;
        }
        drop(state);
        Arc::new(ConnPermit { limiter: Arc::clone(self), from, seq, ended: evicted.child_token(), evicted })
    }

    /// Waits until at most `MAX_CLOSING` evicted connections are still open.
    pub async fn wait_for_evicted(&self) {
        while self.lock_state().closing > MAX_CLOSING {
            self.closed.notified().await;
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, LimiterState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the address by which a client is counted. IPv6 addresses are grouped by /64, since one customer gets a whole
/// network.
pub fn host(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

/// A connection's slot in the limiter, released on drop.
#[derive(Debug)]
pub struct ConnPermit {
    limiter: Arc<ConnLimiter>,
    from: IpAddr,
    seq: u64,
    /// Cancelled when the limiter has taken the slot away.
    evicted: CancellationToken,
    /// Cancelled when the connection must be closed, after an eviction or a revocation.
    pub ended: CancellationToken,
}

impl ConnPermit {
    /// Moves the connection to the authenticated pool, if that has room.
    pub fn promote(&self) {
        let mut state = self.limiter.lock_state();
        if state.authenticated < self.limiter.max_authenticated && state.remove(self.from, self.seq).is_some() {
            state.authenticated += 1;
        }
    }
}

impl Drop for ConnPermit {
    fn drop(&mut self) {
        let mut state = self.limiter.lock_state();
        if self.evicted.is_cancelled() {
            state.closing -= 1;
            self.limiter.closed.notify_one();
        } else if state.remove(self.from, self.seq).is_none() {
            state.authenticated -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> IpAddr {
        address.parse().unwrap()
    }

    fn open(limiter: &[Arc<ConnPermit>]) -> usize {
        limiter.iter().filter(|permit| !permit.ended.is_cancelled()).count()
    }

    #[test]
    fn oldest_connection_of_busiest_address_is_evicted() {
        let limiter = ConnLimiter::new(200);
        let first = limiter.admit(at("192.0.2.1"));
        let many: Vec<_> = (0..1_400).map(|_| limiter.admit(at("192.0.2.2"))).collect();
        assert_eq!((open(&many), many[1_399].ended.is_cancelled()), (50, false), "half of the shared pool");
        let others: Vec<_> = (3..100).map(|n| limiter.admit(at(&format!("192.0.2.{n}")))).collect();
        assert_eq!((open(&others), open(&many)), (97, 2), "the busiest address is evicted first");
        assert!(!first.ended.is_cancelled(), "an address with a single connection keeps it");
    }

    #[test]
    fn a_new_connection_is_served_whatever_its_address() {
        let limiter = ConnLimiter::new(8);
        let all: Vec<_> = (1..9).map(|n| limiter.admit(at(&format!("192.0.2.{n}")))).collect();
        assert_eq!((open(&all[..4]), open(&all[4..])), (0, 4));
    }

    #[test]
    fn revoked_connections_release_their_slots() {
        let limiter = ConnLimiter::new(200);
        let permits = [limiter.admit(at("192.0.2.1")), limiter.admit(at("192.0.2.1"))];
        permits[0].promote();
        permits.into_iter().for_each(|permit| permit.ended.cancel());
        let state = limiter.lock_state();
        assert_eq!((state.authenticated, state.unauthenticated.len(), state.closing), (0, 0, 0));
    }

    #[test]
    fn authenticated_connections_are_not_evicted() {
        let limiter = ConnLimiter::new(200);
        let known: Vec<_> =
            (0..100).map(|_| limiter.admit(at("192.0.2.1"))).inspect(|permit| permit.promote()).collect();
        let more: Vec<_> =
            (0..100).map(|_| limiter.admit(at("192.0.2.1"))).inspect(|permit| permit.promote()).collect();
        assert_eq!((open(&known), open(&more)), (100, 50), "the overflow stays in the shared pool");
        drop(known);
        let permit = limiter.admit(at("192.0.2.1"));
        permit.promote();
        permit.promote();
        let _unauthenticated: Vec<_> = (0..200).map(|_| limiter.admit(at("192.0.2.1"))).collect();
        assert!(!permit.ended.is_cancelled(), "released slots are reused");
        assert_eq!(limiter.lock_state().authenticated, 1);
    }

    #[test]
    fn dropped_permits_leave_no_state() {
        let limiter = ConnLimiter::new(8);
        for round in 0..100 {
            let some: Vec<_> = (0..10).map(|_| limiter.admit(at("::1"))).collect();
            some.iter().filter(|_| round % 2 == 0).for_each(|permit| permit.promote());
        }
        let state = limiter.lock_state();
        assert_eq!((state.authenticated, state.unauthenticated.len(), state.closing), (0, 0, 0));
    }

    #[test]
    fn ipv6_network_counts_as_one_address() {
        assert_eq!(host(at("2001:db8::1:2:3:4")), host(at("2001:db8::9")));
        assert_ne!(host(at("2001:db8::1")), host(at("2001:db9::1")));
        assert_eq!(host(at("::ffff:192.0.2.1")), at("192.0.2.1"));
    }
}
