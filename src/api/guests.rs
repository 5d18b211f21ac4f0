//! Closes connections whose credentials have expired or been revoked. A watch or session would otherwise continue for
//! hours.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use rustls::pki_types::CertificateDer;

use skein_auth::trust::Roll;
use skein_handle::Handle;
use skein_node::Order;

use super::auth::Verifier;
use super::authenticate::Shown;
use super::clock::now;
use super::places::Place;

/// Interval between checks without a trust state change, since expiry produces no event.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

type Chain = Vec<CertificateDer<'static>>;

/// The open connections and their client certificate chains.
pub(super) struct Guests {
    verifier: Arc<Verifier>,
    handle: Handle,
    all: Mutex<Vec<(Weak<Place>, Chain)>>,
}

impl Guests {
    pub fn new(verifier: Arc<Verifier>, handle: Handle) -> Self {
        Self { verifier, handle, all: Mutex::default() }
    }

    /// Registers a new connection and verifies its certificate chain.
    pub fn greet(&self, place: &Arc<Place>, chain: Chain) -> Shown {
        // Hold the lock while verifying, so that a concurrent revocation is seen either here or by `watch`.
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        let shown = self.judge(&chain, &self.handle.roll());
        if all.len() == all.capacity() {
            all.retain(|(place, _)| place.strong_count() > 0);
        }
        all.push((Arc::downgrade(place), if shown == Shown::Worthless { Chain::new() } else { chain }));
        shown
    }

    fn judge(&self, chain: &Chain, roll: &Roll) -> Shown {
        let (shown, credential) = self.verifier.shown(chain, roll, now());
        if let Some(credential) = credential.filter(|credential| roll.credentials.is_news(credential, now())) {
            self.handle.suggest(Order::Seen(credential));
        }
        shown
    }

    /// Rechecks all connections whenever the trust state changes, until the node's event loop exits.
    pub async fn watch(&self) {
        let (mut rolls, mut removed) = (self.handle.rolls(), self.handle.roll().members.removed().count());
        while !matches!(tokio::time::timeout(RECHECK_INTERVAL, rolls.changed()).await, Ok(Err(_))) {
            let roll = self.handle.roll();
            // It is unknown which connections use tokens signed by a removed member, so close all without a
            // certificate. Clients reconnect.
            let tokens_end = std::mem::replace(&mut removed, roll.members.removed().count()) != removed;
            let all = self.all.lock().unwrap_or_else(PoisonError::into_inner).clone();
            for (place, chain) in all.iter().filter_map(|(place, chain)| Some((place.upgrade()?, chain))) {
                if if chain.is_empty() { tokens_end } else { self.judge(chain, &roll) == Shown::Worthless } {
                    place.ended.cancel();
                }
            }
        }
        std::future::pending::<()>().await;
    }
}
