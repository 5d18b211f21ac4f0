//! Signs the tokens that the node wants for Secrets of type `kubernetes.io/service-account-token`, and writes them into these. For
//! which Secrets, and when, `controllers` decides.

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use skein_auth::trust::Issuer;
use skein_auth::trust::service_account::{Bound, Claims, ISSUER, Kubernetes};
use skein_base::time::Wall;
use skein_control::controllers::Unsigned;
use skein_handle::Handle;
use skein_state::store::Entry;

use crate::agent::host::clock;

use super::authority::Keyholder;

/// How many Secrets may wait here. What does not fit is asked for again.
pub const WAITING: usize = 256;

/// What fills them.
pub struct Filler {
    /// Where they are written.
    pub handle: Handle,
    /// Signs.
    pub issuer: Issuer,
    /// Knows the authority's certificate.
    pub keyholder: Keyholder,
}

impl Filler {
    /// Fills those that come until `shutdown`.
    pub async fn run(self, mut wanted: mpsc::Receiver<Unsigned>, shutdown: CancellationToken) {
        let filling = async {
            while let Some(unsigned) = wanted.recv().await {
                let token = self.issuer.sign(&self.claims(&unsigned, clock::now().wall));
                let change = unsigned.filled(&token, &self.keyholder.authorities().believed(clock::now().wall));
                if let Err(refused) = self.handle.commit(change, false).await {
                    // It has changed meanwhile, or the disk takes no writes: it is asked for again.
                    tracing::debug!(secret = %unsigned.secret.key, %refused, "not filled yet");
                }
            }
        };
        shutdown.run_until_cancelled(filling).await;
    }

    fn claims(&self, Unsigned { secret, account }: &Unsigned, now: Wall) -> Claims {
        let of = |entry: &Entry| Bound { name: entry.key.name.clone(), uid: entry.uid.to_string() };
        let kubernetes = Kubernetes {
            namespace: secret.key.namespace.clone(),
            node: None,
            pod: None,
            secret: Some(of(secret)),
            serviceaccount: of(account),
        };
        Claims::new(self.issuer.id(), kubernetes, vec![ISSUER.to_owned()], now, None)
    }
}
