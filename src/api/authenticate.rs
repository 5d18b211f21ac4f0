//! Authentication: by the connection's client certificate, by a bearer token, or as anonymous.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::{HeaderMap, header};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;

use skein_auth::trust::service_account::{self, BoundObject, Claims, ISSUER};
use skein_auth::trust::{Issuer, Role, TrustState, User};
use skein_base::ids::NodeId;
use skein_base::time::Wall;
use skein_object::Key;
use skein_object::kinds::{NODE, POD, SECRET, SERVICE_ACCOUNT};
use skein_state::store::Snapshot;

use super::status::Status;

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
        let claims = service_account::read(token, is_member, now).map_err(|bad| bad.to_string())?;
        check_bound_objects(view, &claims)?;
        let signer = service_account::signer_of(token).and_then(|id| trust_state.members.get(&id));
        if signer.is_some_and(|signer| signer.role == Role::Worker && !is_of_pod_on(view, &claims, &signer.name, now)) {
            return Err("the token is signed by a worker, but no pod on that worker mounts such a token".into());
        }
        Ok(claims)
    }

    /// Returns the IDs of all trusted members, including this one. Workers are excluded, because an external verifier
    /// would accept any claim that they sign.
    pub fn signers(&self) -> BTreeSet<NodeId> {
        self.trust_state.borrow().members.trusted().map(|member| member.id).chain([self.issuer.id()]).collect()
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
    let is = |key: Key, bound: &BoundObject| match view.get(&key) {
        Some(entry) if entry.uid.to_string() == bound.uid => Ok(()),
        Some(entry) => Err(format!("{key} UID ({}) does not match claim ({})", entry.uid, bound.uid)),
        None => Err(format!("service account token has been invalidated: {key} is gone")),
    };
    let namespace = kubernetes.namespace.as_str();
    let within = |kind, bound: &BoundObject| Key::new(kind, namespace, bound.name.as_str());
    is(within(&SERVICE_ACCOUNT, &kubernetes.serviceaccount), &kubernetes.serviceaccount)?;
    if let Some(pod) = &kubernetes.pod {
        is(within(&POD, pod), pod)?;
    }
    if let Some(secret) = &kubernetes.secret {
        is(within(&SECRET, secret), secret)?;
    }
    if let (Some(node), None) = (&kubernetes.node, &kubernetes.pod) {
        is(Key::cluster(&NODE, node.name.as_str()), node)?;
    }
    Ok(())
}

/// Authenticates a request. A valid certificate takes precedence over a token, and a request with neither is
/// `system:anonymous`.
///
/// # Errors
/// 401 if the credentials are invalid.
pub fn user(
    client_cert: &ClientCert,
    headers: &HeaderMap,
    tokens: Option<&Tokens>,
    view: &Snapshot,
    now: Wall,
) -> Result<User, Status> {
    if let ClientCert::Valid(user) = client_cert {
        return Ok(user.clone().authenticated());
    }
    if let Some(token) = bearer(headers) {
        let checked = tokens.ok_or_else(|| "token authentication is not enabled".to_owned());
        let claims = checked.and_then(|tokens| tokens.check(token, view, now)).map_err(|why| {
            tracing::debug!(why, "token rejected");
            Status::unauthorized()
        })?;
        if !claims.is_for(&[ISSUER.to_owned()]) {
            return Err(Status::unauthorized());
        }
        return Ok(claims.user());
    }
    if *client_cert == ClientCert::Invalid { Err(Status::unauthorized()) } else { Ok(User::anonymous()) }
}

/// Reads `Authorization: Bearer ...`. Other schemes are ignored, as upstream.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}
