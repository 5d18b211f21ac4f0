//! `/skein.dev/ui-login`: exchanges a client's credentials for a one-time code with which a browser logs in to the web UI.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request, Response};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use skein_auth::trust::service_account::ISSUER;
use skein_auth::trust::{Credential, Declined, User};
use skein_base::time::Wall;
use skein_node::Order;

use crate::auth::client_certificate::Verifier;
use crate::auth::credentials::ClientCert;
use crate::auth::request::bearer;
use crate::serving::clock::now;
use crate::serving::relays::Relay;
use crate::serving::respond;
use crate::serving::state::{Api, Call};
use crate::serving::status::{Details, Status};
use crate::serving::tls::ApiError;

/// The path at which a client asks for a login code.
pub const UI_LOGIN_PATH: &str = "/skein.dev/ui-login";
/// The default lifetime of a session, and the maximum for a user who is no administrator.
pub const SESSION_LIFETIME: Duration = Duration::from_hours(7 * 24);
/// The maximum lifetime of an administrator's session.
pub const MAX_SESSION_LIFETIME: Duration = Duration::from_hours(90 * 24);
/// The parameter that asks for another lifetime, and the field of the answer that confirms it.
pub const SESSION_SECONDS: &str = "sessionSeconds";

/// The credential behind a login. It is verified again at every use, so a session ends with it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Proof {
    /// A chain of DER certificates, whose key the client has proved to hold.
    Certificate(Vec<Vec<u8>>),
    /// A bearer token.
    Token(String),
}

/// Issues login codes.
pub trait LoginCodes: Send + Sync {
    /// Returns a document with the UI's port, and a new code for a session of `user` that lasts for `lifetime`.
    ///
    /// # Errors
    /// A message that says why this node serves no UI.
    fn issue(&self, user: &User, proof: Proof, lifetime: Duration) -> Result<Value, String>;
}

/// The credentials of a request for a code, saved before dispatch strips them.
#[derive(Clone)]
pub(crate) struct LoginRequest {
    codes: Arc<dyn LoginCodes>,
    /// `None` if the request impersonates somebody.
    proof: Option<Proof>,
}

impl LoginRequest {
    /// Notes the credential that authenticates `request`: `chain` if it is not empty, or else a bearer token.
    pub(crate) fn of(codes: &Arc<dyn LoginCodes>, chain: &[CertificateDer<'_>], request: &Request<Body>) -> Self {
        let proof = match chain {
            [] => bearer(request.headers()).map(|token| Proof::Token(token.into())),
            chain => Some(Proof::Certificate(chain.iter().map(|der| der.to_vec()).collect())),
        };
        let impersonates = request.headers().keys().any(|name| name.as_str().starts_with("impersonate-"));
        Self { codes: Arc::clone(codes), proof: proof.filter(|_| !impersonates) }
    }
}

/// Handles `POST /skein.dev/ui-login`.
///
/// # Errors
/// 403 for an impersonated or anonymous user, 503 if this node serves no UI, and those of [`session_lifetime`].
pub(crate) fn issue(call: &Call) -> Result<Response<Body>, Status> {
    if call.head.method != Method::POST {
        return Err(Status::method_not_allowed());
    }
    let request = call.head.extensions.get::<LoginRequest>();
    let request = request.ok_or_else(|| Status::unavailable("this server has no web UI"))?;
    let Some(proof) = request.proof.clone().filter(|_| !call.identity.is_anonymous()) else {
        let message = "a login link needs the user's own certificate or token, without impersonation";
        return Err(Status::access_denied(message.into(), Details::default()));
    };
    let lifetime = session_lifetime(call)?;
    let mut document = request.codes.issue(&call.identity, proof, lifetime).map_err(Status::unavailable)?;
    document[SESSION_SECONDS] = lifetime.as_secs().into();
    document["relayed"] = call.head.extensions.get::<Relay>().is_some().into();
    Ok(respond::value(&document))
}

/// Returns the lifetime that a request asks for.
///
/// # Errors
/// 400 if it is out of range, 403 if only an administrator may have it.
fn session_lifetime(call: &Call) -> Result<Duration, Status> {
    let Some(seconds) = call.params.number(SESSION_SECONDS)? else { return Ok(SESSION_LIFETIME) };
    let lifetime = Duration::from_secs(seconds.try_into().unwrap_or_default());
    if lifetime.is_zero() || lifetime > MAX_SESSION_LIFETIME {
        return Err(Status::bad_request(format!("a login lasts from one second to 90 days, not {seconds} seconds")));
    }
    if lifetime > SESSION_LIFETIME && !call.identity.is_admin() {
        let message = format!("only an administrator's login can last over 7 days, and {:?} is none", call.user);
        return Err(Status::access_denied(message, Details::default()));
    }
    Ok(lifetime)
}

/// Verifies [`Proof`]s as the API verifies the credentials of a request.
pub struct ProofVerifier {
    api: Arc<Api>,
    certificates: Verifier,
}

impl ProofVerifier {
    /// Creates a verifier. `client_ca` is the PEM CA for client certificates, used until the trust state names one.
    ///
    /// # Errors
    /// [`ApiError::Tls`] if the CA certificate is invalid.
    pub fn new(api: Arc<Api>, client_ca: &str) -> Result<Self, ApiError> {
        Ok(Self { api, certificates: Verifier::new(client_ca, Arc::new(rustls::crypto::ring::default_provider()))? })
    }

    /// Returns the user, unless the credential is invalid, expired or revoked.
    pub async fn verify(&self, proof: &Proof) -> Option<User> {
        match proof {
            Proof::Token(token) => Some(self.api.review_token(token, &[ISSUER.to_owned()]).await.ok()?.0),
            Proof::Certificate(chain) => {
                let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
                match self.certificates.authenticate(&chain, &self.api.handle.trust_state(), now()).0 {
                    ClientCert::Valid(user) => Some(user.authenticated()),
                    ClientCert::Absent | ClientCert::Invalid => None,
                }
            }
        }
    }

    /// Records a use of an administrator's certificate that would otherwise lapse, as unused, before `until`.
    /// Other credentials have a fixed end, and a revoked or lapsed certificate stays so.
    ///
    /// # Errors
    /// Fails without a leader.
    pub async fn extend(&self, proof: &Proof, until: Wall) -> Result<(), Declined> {
        let Proof::Certificate(chain) = proof else { return Ok(()) };
        let Some(credential) = chain.first().and_then(|der| Credential::of_der(der)) else { return Ok(()) };
        let trust_state = self.api.handle.trust_state();
        let lapses_early = trust_state.valid_until(&credential).is_some_and(|end| (now()..until).contains(&end));
        if credential.node.is_some() && lapses_early && trust_state.credentials.should_record_use(&credential, now()) {
            let serial = credential.serial.clone();
            self.api.handle.order(Order::Seen(credential)).await?;
            tracing::info!(serial, "extended a certificate for a login to the web UI");
        }
        Ok(())
    }
}
