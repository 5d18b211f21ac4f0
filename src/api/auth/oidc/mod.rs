//! Authentication by OpenID Connect ID tokens.
//!
//! The issuer's keys are fetched when the first of its tokens arrives, and again when they are old or fit no token. One
//! download runs at a time, in a task of its own, and only requests that the cached keys cannot verify wait for it.

mod fetch;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use skein_auth::trust::User;
use skein_auth::trust::oidc::{IdToken, KeySet, Provider};
use skein_io::task;

use crate::serving::clock::now;

/// Minimum time between the end of a download and the next, which any client can trigger.
pub(crate) const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);
/// Age at which keys are downloaded again in the background, so that withdrawn ones stop working.
pub(crate) const REFRESH_AGE: Duration = Duration::from_mins(10);
/// Age at which keys are no longer trusted, if the issuer stays unreachable.
pub(crate) const MAX_KEY_AGE: Duration = Duration::from_hours(24);
/// Timeout for downloading the discovery document and the keys.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// An OIDC issuer and its cached keys. Clones share the cache.
#[derive(Clone)]
pub struct Oidc(Arc<Shared>);

struct Shared {
    provider: Provider,
    ca_file: Option<PathBuf>,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    keys: Option<(Arc<KeySet>, Instant)>,
    /// The end of the last download, successful or not.
    attempted: Option<Instant>,
    /// Cancelled when the running download ends.
    running: Option<CancellationToken>,
}

impl Oidc {
    /// Creates the authenticator, without contacting the issuer. Its certificate is verified against the PEM file
    /// `ca_file`, or else the host's CAs.
    pub fn new(provider: Provider, ca_file: Option<PathBuf>) -> Self {
        Self(Arc::new(Shared { provider, ca_file, cache: Mutex::default() }))
    }

    /// Returns the user of a token, or why it is refused. Returns `None` if the token is not from this issuer.
    pub(crate) async fn authenticate(&self, token: &str) -> Option<Result<User, String>> {
        Some(self.verify(&self.0.provider.recognize(token)?).await)
    }

    async fn verify(&self, token: &IdToken<'_>) -> Result<User, String> {
        token.precheck(now())?;
        if let Some((keys, age)) = self.cached_keys() {
            if age >= REFRESH_AGE {
                self.refresh();
            }
            if let Some(user) = token.user(&keys, now())? {
                return Ok(user);
            }
        }
        if let Some(download) = self.refresh() {
            download.cancelled().await;
        }
        let (keys, _) = self.cached_keys().ok_or("oidc: authenticator not initialized")?;
        token.user(&keys, now())?.ok_or_else(|| "oidc: verify token: failed to verify id token signature".into())
    }

    /// Returns the keys and their age, unless they are too old.
    fn cached_keys(&self) -> Option<(Arc<KeySet>, Duration)> {
        let (keys, fetched) = self.cache().keys.clone()?;
        Some((keys, fetched.elapsed())).filter(|(_, age)| *age < MAX_KEY_AGE)
    }

    /// Starts a download if one is allowed. Returns the end of the download that is running, if any.
    fn refresh(&self) -> Option<CancellationToken> {
        let mut cache = self.cache();
        if cache.running.is_none() && cache.attempted.is_none_or(|at| at.elapsed() >= MIN_FETCH_INTERVAL) {
            cache.running = Some(CancellationToken::new());
            task::spawn(self.clone().download());
        }
        cache.running.clone()
    }

    async fn download(self) {
        let issuer = &self.0.provider.issuer_url;
        let fetched = tokio::time::timeout(FETCH_TIMEOUT, fetch::keys(issuer, self.0.ca_file.clone())).await;
        let mut cache = self.cache();
        match fetched.unwrap_or_else(|_| Err("timed out".into())) {
            Ok(keys) => cache.keys = Some((Arc::new(keys), Instant::now())),
            Err(error) => tracing::warn!(issuer, error, "failed to fetch the OIDC issuer's keys"),
        }
        cache.attempted = Some(Instant::now());
        if let Some(done) = cache.running.take() {
            done.cancel();
        }
    }

    /// Ages the cache as if `time` had passed.
    #[cfg(test)]
    pub(crate) fn advance(&self, time: Duration) {
        let Cache { keys, attempted, .. } = &mut *self.cache();
        keys.iter_mut().map(|(_, fetched)| fetched).chain(attempted).for_each(|instant| *instant -= time);
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.0.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
