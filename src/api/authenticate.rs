//! Authentication: by the connection's client certificate, by a bearer token (a service account's or an OIDC ID
//! token), or as anonymous.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use tokio::sync::watch;

use skein_auth::trust::service_account::{self, BadJwt, BoundObject, Claims, ISSUER};
use skein_auth::trust::token_key::{self, TokenKey};
use skein_auth::trust::{Issuer, Role, TrustState, User};
use skein_base::ids::NodeId;
use skein_base::time::Wall;
use skein_object::Key;
use skein_object::kinds::{NODE, POD, SECRET, SERVICE_ACCOUNT};
use skein_state::store::Snapshot;

use super::clock::now;
use super::state::Api;
use super::status::Status;
use super::websocket;

/// The error for a token that no authenticator recognizes.
const INVALID_TOKEN: &str = "invalid bearer token";
/// The error for a token whose bound object is gone.
const INVALIDATED: &str = "service account token has been invalidated";

/// The result of verifying a connection's client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCert {
    /// No certificate.
    Absent,
    /// An invalid certificate.
    Invalid,
    /// A valid certificate of this user.
    Valid(User),
}

/// Signs and verifies service account tokens. Cheap to clone.
#[derive(Clone)]
pub struct Tokens {
    /// This member's token issuer.
    pub issuer: Issuer,
    /// The trust state, which lists the other members.
    pub trust_state: watch::Receiver<Arc<TrustState>>,
}

impl Tokens {
    /// Verifies a token and checks that the objects it is bound to still exist.
    ///
    /// # Errors
    /// A message for the log and for `TokenReview`.
    pub fn check(&self, token: &str, view: &Snapshot, now: Wall) -> Result<Claims, String> {
        let trust_state = Arc::clone(&self.trust_state.borrow());
        let is_member = |id: &NodeId| *id == self.issuer.id() || trust_state.members.get(id).is_some();
        let claims = service_account::read(token, is_member, now).map_err(|bad| match bad {
            BadJwt::Foreign => INVALID_TOKEN.to_owned(),
            other => other.to_string(),
        })?;
        check_bound_objects(view, &claims)?;
        let has_workers = trust_state.members.workers().next().is_some();
        let signer = has_workers.then(|| service_account::signer_of(token)).flatten();
        let signer = signer.and_then(|id| trust_state.members.get(&id));
        if signer.is_some_and(|signer| signer.role == Role::Worker && !is_of_pod_on(view, &claims, &signer.name, now)) {
            return Err("the token is signed by a worker, but no pod on that worker mounts such a token".into());
        }
        Ok(claims)
    }

    /// Signs a token with the algorithm of the cluster's feature level.
    pub fn sign(&self, claims: &Claims) -> String {
        let level = self.trust_state.borrow().level;
        self.issuer.at_level(level).sign(claims)
    }

    /// Returns the keys of all trusted members, including this one. Workers are excluded, because an external verifier
    /// would accept any claim that they sign.
    fn key_set(&self, view: &Snapshot) -> Value {
        let (trust_state, own) = (Arc::clone(&self.trust_state.borrow()), self.issuer.id());
        let published = trust_state.members.trusted().filter(|member| member.id != own).filter_map(|member| {
            let node = view.get(&Key::cluster(&NODE, member.name.as_str()))?.value();
            let key = TokenKey::parse(node["metadata"]["annotations"][token_key::ANNOTATION].as_str()?)?;
            (key.member == member.id).then_some(key)
        });
        let mut token_keys: Vec<TokenKey> = published.chain([self.issuer.token_key().clone()]).collect();
        token_keys.sort_by_key(|key| key.member);
        let members: BTreeSet<NodeId> = trust_state.members.trusted().map(|member| member.id).chain([own]).collect();
        service_account::key_set(&token_keys, members.iter())
    }
}

/// Returns whether the kubelet of `node` would issue this token for one of its pods.
fn is_of_pod_on(view: &Snapshot, claims: &Claims, node: &str, now: Wall) -> bool {
    let kubernetes = &claims.kubernetes;
    let pod = kubernetes
        .pod
        .as_ref()
        .and_then(|pod| view.get(&Key::new(&POD, kubernetes.namespace.as_str(), pod.name.as_str())));
    let Some(pod) = pod.filter(|pod| pod.node.as_deref() == Some(node)) else { return false };
    let Some(spec) = pod.typed::<Pod>().and_then(|pod| pod.spec) else { return false };
    let projected = spec.volumes.iter().flatten().filter_map(|volume| volume.projected.as_ref()?.sources.as_ref());
    let mut mounted = projected.flatten().filter_map(|source| source.service_account_token.as_ref());
    spec.service_account_name.as_deref().unwrap_or("default") == kubernetes.serviceaccount.name
        && mounted.any(|projection| claims.is_within(projection, now))
        && kubernetes.node.as_ref().is_none_or(|named| named.name == node)
}

/// Checks that the ServiceAccount and the bound objects still exist. A token is invalid once they are deleted.
fn check_bound_objects(view: &Snapshot, claims: &Claims) -> Result<(), String> {
    let kubernetes = &claims.kubernetes;
    let within = |kind, bound: &BoundObject| Key::new(kind, kubernetes.namespace.as_str(), bound.name.as_str());
    let is = |what: &str, key: Key, bound: &BoundObject| match view.get(&key) {
        Some(entry) if entry.uid.to_string() == bound.uid => Ok(()),
        Some(entry) => Err(format!("{what} UID ({}) does not match claim ({})", entry.uid, bound.uid)),
        None if *key.kind == SERVICE_ACCOUNT => Err(Status::not_found(&key).message),
        None => Err(INVALIDATED.to_owned()),
    };
    is("service account", within(&SERVICE_ACCOUNT, &kubernetes.serviceaccount), &kubernetes.serviceaccount)?;
    if let Some(secret) = &kubernetes.secret {
        is("secret", within(&SECRET, secret), secret)?;
    }
    match (&kubernetes.pod, &kubernetes.node) {
        (Some(pod), _) => is("pod", within(&POD, pod), pod),
        (None, Some(node)) => is("node", Key::cluster(&NODE, node.name.as_str()), node),
        (None, None) => Ok(()),
    }
}

impl Api {
    /// Authenticates a request. A valid certificate takes precedence over a token, and a request with neither is
    /// `system:anonymous`.
    ///
    /// # Errors
    /// 401 if the credentials are invalid.
    pub(super) async fn authenticate(&self, client_cert: &ClientCert, headers: &HeaderMap) -> Result<User, Status> {
        if let ClientCert::Valid(user) = client_cert {
            return Ok(user.clone().authenticated());
        }
        let token = match bearer(headers) {
            Some(token) => Some(token.to_owned()),
            None => protocol_token(headers)?,
        };
        match token {
            Some(token) => {
                let reviewed = self.review_token(&token, &[ISSUER.to_owned()]).await;
                let reviewed = reviewed.inspect_err(|why| tracing::debug!(why, "token rejected"));
                reviewed.map(|(user, _)| user).map_err(|_| Status::unauthorized())
            }
            None if *client_cert == ClientCert::Invalid => Err(Status::unauthorized()),
            None => Ok(User::anonymous()),
        }
    }

    /// Returns the user of a bearer token, and those of `audiences` that it is for.
    ///
    /// # Errors
    /// Upstream's message for a `TokenReview`.
    pub(super) async fn review_token(&self, token: &str, audiences: &[String]) -> Result<(User, Vec<String>), String> {
        let aggregate = |why: String| if why == INVALID_TOKEN { why } else { format!("[{INVALID_TOKEN}, {why}]") };
        let (user, own) = self.verify_token(token).await.map_err(aggregate)?;
        let both: Vec<String> = own.iter().filter(|own| audiences.contains(own)).cloned().collect();
        if both.is_empty() {
            let list = |all: &[String]| all.iter().map(|one| format!("{one:?}")).collect::<Vec<_>>().join(" ");
            let (own, wanted) = (list(&own), list(audiences));
            return Err(aggregate(format!("token audiences [{own}] is invalid for the target audiences [{wanted}]")));
        }
        Ok((user, both))
    }

    /// Returns the user and the audiences of a bearer token. An ID token is for the API server alone.
    async fn verify_token(&self, token: &str) -> Result<(User, Vec<String>), String> {
        if let Some(oidc) = &self.oidc
            && let Some(user) = oidc.authenticate(token).await
        {
            return Ok((user?, vec![ISSUER.to_owned()]));
        }
        let claims = self.tokens.as_ref().ok_or(INVALID_TOKEN)?.check(token, &self.handle.snapshot(), now())?;
        Ok((claims.user(), claims.audiences))
    }

    /// Returns the JSON Web Key Set that verifies service account tokens.
    pub(super) fn key_set(&self) -> Value {
        let tokens = self.tokens.as_ref();
        tokens.map_or_else(|| service_account::key_set(&[], [].iter()), |it| it.key_set(&self.handle.snapshot()))
    }
}

/// Reads the token from the subprotocols of a WebSocket request.
///
/// # Errors
/// 401 if it is malformed, is one of several, or comes without a subprotocol that the server could confirm.
fn protocol_token(headers: &HeaderMap) -> Result<Option<String>, Status> {
    let mut tokens = websocket::offered_tokens(headers).filter(|_| websocket::is_requested(headers));
    let Some(encoded) = tokens.next() else { return Ok(None) };
    let is_valid = tokens.next().is_none() && websocket::offered_protocols(headers).next().is_some();
    let token = URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    token.filter(|_| is_valid).map(Some).ok_or_else(Status::unauthorized)
}

/// Reads `Authorization: Bearer ...`. Other schemes are ignored, as upstream.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}
