//! Attribution of the connections that this agent opens to its own API for a worker's clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use skein_io::conn_limits::ConnPermit;

/// The worker that relays a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relay {
    /// The worker's node name.
    pub worker: String,
    /// The address of the worker's mesh connection. Only the worker knows the client's address, and it is not trusted.
    pub address: Option<IpAddr>,
}

type Table = BTreeMap<SocketAddr, (Relay, Option<Arc<ConnPermit>>)>;

/// Relayed connections by their local source address. Clones share one table.
#[derive(Clone, Debug, Default)]
pub struct Relays(Arc<Mutex<Table>>);

impl Relays {
    /// Attributes the connection from `source` to `relay` until the guard is dropped. Call it before connecting.
    pub fn register(&self, source: SocketAddr, relay: Relay) -> RelayGuard {
        self.register_admitted(source, relay, None)
    }

    /// Like [`Self::register`], for a forwarder with a limiter of its own. The server uses `permit` in place of a new
    /// one, so that limiter learns whether the client has authenticated.
    pub fn register_admitted(&self, source: SocketAddr, relay: Relay, permit: Option<Arc<ConnPermit>>) -> RelayGuard {
        self.table().insert(source, (relay, permit));
        RelayGuard { relays: self.clone(), source }
    }

    /// Looks up the connection from `source`.
    pub fn get(&self, source: &SocketAddr) -> Option<Relay> {
        self.table().get(source).map(|(relay, _)| relay.clone())
    }

    /// Returns the permit with which the connection from `source` was registered.
    pub fn permit(&self, source: &SocketAddr) -> Option<Arc<ConnPermit>> {
        self.table().get(source)?.1.clone()
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes an entry of [`Relays`] when dropped.
#[derive(Debug)]
pub struct RelayGuard {
    relays: Relays,
    source: SocketAddr,
}

impl Drop for RelayGuard {
    fn drop(&mut self) {
        self.relays.table().remove(&self.source);
    }
}
