//! Authenticates a request: by the connection's client certificate, by a bearer token (a service account's or an OIDC ID
//! token), or as anonymous.

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use skein_auth::trust::User;
use skein_auth::trust::service_account::{self, ISSUER};

use crate::auth::credentials::{ClientCert, INVALID_TOKEN};
use crate::serving::clock::now;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::sessions::websocket;

impl Api {
    /// Authenticates a request. A valid certificate takes precedence over a token, and a request with neither is
    /// `system:anonymous`.
    ///
    /// # Errors
    /// 401 if the credentials are invalid.
    pub(crate) async fn authenticate(&self, client_cert: &ClientCert, headers: &HeaderMap) -> Result<User, Status> {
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
    pub(crate) async fn review_token(&self, token: &str, audiences: &[String]) -> Result<(User, Vec<String>), String> {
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
    pub(crate) fn key_set(&self) -> Value {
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
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}
