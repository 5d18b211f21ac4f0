//! Runs one order to its end: obtains the certificate and stores it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skein_auth::trust::Ca;
use skein_gateway::certificates::{self, Failure, NameFailure, Order};
use skein_object::typed::Data;
use skein_object::{Note, NoteType};
use skein_topology::events::warning;

use super::acme;
use super::ari::Polled;
use super::signing::{self, Issued};
use super::store::Store;

/// Attempts to store a certificate. Ordering it again would count against the server's rate limits.
const MAX_STORE_ATTEMPTS: u32 = 10;
const STORE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The result of a job, which the issuer records before it plans again.
pub(super) enum Outcome {
    Order(Box<Attempt>),
    RenewalInfo(Vec<Polled>),
    Nothing,
}

/// An order that has ended.
pub(super) struct Attempt {
    pub order: Order,
    /// The names of the new certificate; empty if there is none.
    pub issued: Vec<String>,
    /// The names that could not be proved.
    pub failed: BTreeMap<String, NameFailure>,
    /// An error that concerns the whole order.
    pub failure: Option<Failure>,
}

pub(super) async fn run_order(store: Arc<Store>, ca: Option<Arc<Ca>>, order: Order) -> Outcome {
    let mut failed = BTreeMap::new();
    let obtained = match (&order.acme, ca) {
        (Some(server), _) => {
            let obtained = acme::obtain(&store, server, &order, &mut failed).await;
            obtained.map(|found| found.map(|(names, pair)| (names, (pair, None))))
        }
        (None, ca) => sign(&store, ca.as_deref(), &order).await.map(|issued| Some((order.hosts.clone(), issued))),
    };
    let (issued, failure) = match obtained {
        Ok(Some((names, issued))) => match deliver(&store, &order, &names, &issued).await {
            Ok(()) => (names, None),
            Err(why) => (Vec::new(), Some(Failure { why, reached: true, not_before: None })),
        },
        other => (Vec::new(), other.err()),
    };
    Outcome::Order(Box::new(Attempt { order, issued, failed, failure }))
}

async fn sign(store: &Store, ca: Option<&Ca>, order: &Order) -> Result<Issued, Failure> {
    // No server's rate limit is at stake, so it can be retried soon.
    let failure = |why| Failure { why, reached: false, not_before: None };
    let ca = ca.ok_or_else(|| failure("this node has no CA key".to_owned()))?;
    signing::issue(store, ca, order).await.map_err(failure)
}

async fn deliver(store: &Store, order: &Order, names: &[String], issued: &Issued) -> Result<(), String> {
    // Otherwise it would be reordered immediately, forever.
    certificates::renewal(&issued.0)
        .filter(|due| *due > store.now())
        .ok_or("the issued certificate is unusable, or a clock is wrong")?;
    if !save(store, order, names, issued).await? {
        return Ok(());
    }
    let message = format!("Secret {} has a new certificate for {}", order.secret.name, names.join(", "));
    store.handle.note(Note { kind: NoteType::Normal, ..warning(&order.by, "CertificateIssued", message) });
    if let Some(name) = &order.exposes {
        let why = format!(
            "its previous certificate is valid for {name}, a name of the API, until it expires; to end that, run \
             `agent access rotate`"
        );
        store.handle.note(warning(&order.by, "CertificateReplaced", why));
    }
    Ok(())
}

/// Writes the Secret, and retries through an election or a conflict. Returns `false` if a user has supplied their own.
async fn save(store: &Store, order: &Order, names: &[String], (pair, gateway_ca): &Issued) -> Result<bool, String> {
    let (mut attempts, mut is_free) = (1, true);
    loop {
        let fill = |secret: &mut serde_json::Value| {
            is_free = Data::of(secret).metadata().json().is_null() || certificates::is_ours(secret);
            match order.acme {
                _ if !is_free => {}
                Some(_) => order.fill_for(names, secret, pair, store.now()),
                None => order.fill(secret, pair, gateway_ca.as_deref()),
            }
        };
        match store.edit(order.secret.clone(), fill).await {
            Ok(()) => return Ok(is_free),
            Err(why) if attempts == MAX_STORE_ATTEMPTS => return Err(format!("failed to write the Secret: {why}")),
            Err(_) => attempts += 1,
        }
        tokio::time::sleep(STORE_RETRY_DELAY).await;
    }
}
