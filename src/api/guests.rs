//! Ends connections whose credentials have ended: a watch or a session would else go on for hours.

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

/// How often all are looked at without a reason: dates pass unannounced.
const LOOK: Duration = Duration::from_secs(600);

type Chain = Vec<CertificateDer<'static>>;

/// Who is connected, with what.
pub(super) struct Guests {
    verifier: Arc<Verifier>,
    handle: Handle,
    all: Mutex<Vec<(Weak<Place>, Chain)>>,
}

impl Guests {
    pub fn new(verifier: Arc<Verifier>, handle: Handle) -> Self {
        Self { verifier, handle, all: Mutex::default() }
    }

    /// Tells what a new connection has proven.
    pub fn greet(&self, place: &Arc<Place>, chain: Chain) -> Shown {
        // Held meanwhile, so that a revocation finds the connection if the connection has not found that.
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

    /// Looks after them until the node's loop has ended.
    pub async fn watch(&self) {
        let (mut rolls, mut removed) = (self.handle.rolls(), self.handle.roll().members.removed().count());
        while !matches!(tokio::time::timeout(LOOK, rolls.changed()).await, Ok(Err(_))) {
            let roll = self.handle.roll();
            // Which connection carries tokens of a member that is removed is not known. Clients come again.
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
