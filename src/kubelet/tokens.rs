//! Service account tokens for projected volumes. The node signs them with its own key and renews them before they
//! expire.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, ServiceAccountTokenProjection};

use skein_auth::trust::Issuer;
use skein_auth::trust::service_account::{BoundObject, Claims, KubernetesClaims, audience_and_lifetime};
use skein_base::time::{Mono, Now};
use skein_object::{Key, kinds};
use skein_state::store::{Entry, Snapshot};

/// Maximum age of a token before renewal, regardless of its lifetime.
const MAX_TOKEN_AGE: Duration = Duration::from_secs(24 * 3600);

/// A token's audience and lifetime in seconds. Sources with the same key share a token.
type TokenKey = (String, u64);

/// The tokens of one pod.
#[derive(Debug, Default)]
pub(super) struct Tokens(BTreeMap<TokenKey, Token>);

#[derive(Debug)]
struct Token {
    text: String,
    /// The UID of the token's ServiceAccount.
    account: String,
    renew: Mono,
}

impl Tokens {
    /// Returns the earliest renewal time.
    pub fn due(&self) -> Option<Mono> {
        self.0.values().map(|token| token.renew).min()
    }
}

/// Issues and caches the tokens of one pod.
pub(super) struct TokenMinter<'a> {
    pub issuer: Option<&'a Issuer>,
    pub node: &'a str,
    pub now: Now,
    pub tokens: &'a mut Tokens,
}

impl TokenMinter<'_> {
    /// Returns the token for a projection: the cached one, or a new one if renewal is due.
    ///
    /// # Errors
    /// Fails if the pod's ServiceAccount is missing or this node has no token issuer.
    pub fn token(
        &mut self,
        view: &Snapshot,
        pod: &Pod,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<String, String> {
        let issuer = self.issuer.ok_or("this node does not issue service account tokens")?;
        let account = account(view, pod)?;
        let uid = account.uid.to_string();
        let (audience, lifetime) = audience_and_lifetime(projection);
        let key = (audience.clone(), lifetime.as_secs());
        if let Some(known) = self.tokens.0.get(&key)
            && known.account == uid
            && self.now.mono < known.renew
        {
            return Ok(known.text.clone());
        }
        let of = |entry: &Entry| BoundObject { name: entry.key.name.clone(), uid: entry.uid.to_string() };
        let meta = &pod.metadata;
        let kubernetes = KubernetesClaims {
            namespace: account.key.namespace.clone(),
            node: view.get(&Key::cluster(&kinds::NODE, self.node)).map(|node| of(node)),
            pod: Some(BoundObject {
                name: meta.name.clone().unwrap_or_default(),
                uid: meta.uid.clone().unwrap_or_default(),
            }),
            secret: None,
            serviceaccount: of(account),
        };
        let claims = Claims::new(issuer.id(), kubernetes, vec![audience], self.now.wall, Some(lifetime));
        let text = issuer.sign(&claims);
        let renew = self.now.mono + (lifetime * 4 / 5).min(MAX_TOKEN_AGE);
        self.tokens.0.insert(key, Token { text: text.clone(), account: uid, renew });
        Ok(text)
    }
}

/// Returns the key of a pod's ServiceAccount.
pub(super) fn account_key(pod: &Pod) -> Key {
    let spec = pod.spec.as_ref();
    let name = spec.and_then(|spec| spec.service_account_name.as_deref()).filter(|name| !name.is_empty());
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    Key::new(&kinds::SERVICE_ACCOUNT, namespace, name.unwrap_or("default"))
}

fn account<'a>(view: &'a Snapshot, pod: &Pod) -> Result<&'a Entry, String> {
    let key = account_key(pod);
    let found = view.get(&key).map(|entry| &**entry);
    found.ok_or_else(|| format!("failed to fetch token: serviceaccounts {:?} not found", key.name))
}
