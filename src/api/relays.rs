//! Attribution of the connections that this agent opens to its own API for a worker's clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The worker that relays a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relay {
    /// The worker's node name.
    pub worker: String,
    /// The address of the worker's mesh connection. Only the worker knows the client's address, and it is not trusted.
    pub address: Option<IpAddr>,
}

/// Relayed connections by their local source address. Clones share one table.
#[derive(Clone, Debug, Default)]
pub struct Relays(Arc<Mutex<BTreeMap<SocketAddr, Relay>>>);

impl Relays {
    /// Attributes the connection from `source` to `relay` until the guard is dropped. Call it before connecting.
    pub fn register(&self, source: SocketAddr, relay: Relay) -> RelayGuard {
        self.table().insert(source, relay);
        RelayGuard { relays: self.clone(), source }
    }

    /// Looks up the connection from `source`.
    pub fn get(&self, source: &SocketAddr) -> Option<Relay> {
        self.table().get(source).cloned()
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Relay>> {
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
