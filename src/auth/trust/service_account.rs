//! Service account tokens: JSON Web Tokens that identify a ServiceAccount, signed by the member that issued them.
//!
//! Every member signs with its own key. No secret is shared, and any node can verify a token on its own. There are two
//! algorithms, and the header's `kid` fits only one of them, so a token cannot choose how it is verified:
//!
//! - `ES256`, which every JWT library knows, with the member's [`TokenKey`].
//! - `EdDSA` with the member's identity key, below [`Feature::Kubernetes137`]. The `kid` is the member's id. The signed
//!   bytes start with `eyJ`, unlike anything else that a member signs, which provides domain separation.
//!
//! Callers must check that the ServiceAccount and any bound pod still exist, since that needs the cluster state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use k8s_openapi::api::core::v1::ServiceAccountTokenProjection;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_base::features::Feature;
use skein_base::ids::{NodeId, Uid};
use skein_base::time::Wall;

use super::User;
use super::jws::{Header, Jws};
use super::token_key::{TokenKey, TokenKeyPair};
use super::user::AUTHENTICATED;

/// The token issuer, and the default audience: the API server.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// The API path of the JSON Web Key Set.
pub const KEYS_PATH: &str = "/openid/v1/jwks";
/// Minimum lifetime of a token.
pub const MIN_LIFETIME: Duration = Duration::from_secs(600);
/// Default lifetime of a token.
pub const DEFAULT_LIFETIME: Duration = Duration::from_secs(3600);
/// Maximum lifetime of a token: one year, as in Kubernetes' default for its own tokens.
pub const MAX_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Allowed clock skew.
const LEEWAY: Duration = Duration::from_secs(60);
/// Maximum length of a token.
const MAX_TOKEN_BYTES: usize = 16 * 1024;
const EDDSA: &str = "EdDSA";
const ES256: &str = "ES256";

/// An object that a token is bound to. The token is invalid once the object is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundObject {
    /// The object's name.
    pub name: String,
    /// The object's uid.
    pub uid: String,
}

/// The claims of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The intended audiences.
    #[serde(rename = "aud")]
    pub audiences: Vec<String>,
    /// The expiry in Unix seconds; `None` for a token that lives as long as its Secret.
    #[serde(rename = "exp", skip_serializing_if = "Option::is_none")]
    pub expires: Option<i64>,
    /// The time of issue, in Unix seconds.
    #[serde(rename = "iat")]
    pub issued: i64,
    #[serde(rename = "iss")]
    issuer: String,
    /// The token's unique id.
    #[serde(rename = "jti")]
    pub id: String,
    /// The Kubernetes-specific claims.
    #[serde(rename = "kubernetes.io")]
    pub kubernetes: KubernetesClaims,
    #[serde(rename = "nbf")]
    not_before: i64,
    #[serde(rename = "sub")]
    subject: String,
}

/// The `kubernetes.io` claims of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesClaims {
    /// The ServiceAccount's namespace.
    pub namespace: String,
    /// The node that the token is bound to, directly or through its pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<BoundObject>,
    /// The pod that the token is bound to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<BoundObject>,
    /// The Secret that the token is bound to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<BoundObject>,
    /// The ServiceAccount.
    pub serviceaccount: BoundObject,
}

/// An error verifying a service account token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadJwt {
    /// The token is malformed or uses another algorithm.
    #[error("not a token of this cluster")]
    Foreign,
    /// The signer is not an accepted member.
    #[error("the token is signed by no member of this cluster")]
    UnknownSigner,
    /// The signature is not that of the named signer.
    #[error("the token's signature is wrong")]
    Forged,
    /// The token has expired.
    #[error("service account token has expired")]
    Expired,
    /// The token is not valid yet.
    #[error("service account token is not valid yet")]
    Early,
}

impl Claims {
    /// Creates the claims of a token issued by `issuer` at `now`. A `lifetime` of `None` means no expiry, which only a
    /// token bound to a Secret may have.
    pub fn new(
        issuer: NodeId,
        kubernetes: KubernetesClaims,
        audiences: Vec<String>,
        now: Wall,
        lifetime: Option<Duration>,
    ) -> Self {
        let issued = now.0.div_euclid(1_000_000);
        let seconds = |lifetime: Duration| i64::try_from(lifetime.as_secs()).unwrap_or(i64::MAX);
        let subject = format!("system:serviceaccount:{}:{}", kubernetes.namespace, kubernetes.serviceaccount.name);
        let bound = [&kubernetes.pod, &kubernetes.secret, &kubernetes.node].into_iter().flatten();
        let bound: String = bound.map(|bound| bound.uid.as_str()).collect();
        let timestamp = now.0.to_be_bytes();
        let seed =
            [&issuer.0, &timestamp[..], subject.as_bytes(), bound.as_bytes(), audiences.join(" ").as_bytes()].concat();
        Self {
            expires: lifetime.map(|lifetime| issued.saturating_add(seconds(lifetime))),
            issued,
            issuer: ISSUER.to_owned(),
            id: Uid::derived(&[b"token", &seed]).to_string(),
            not_before: issued,
            subject,
            audiences,
            kubernetes,
        }
    }

    /// Returns the user that the token authenticates.
    pub fn user(&self) -> User {
        let KubernetesClaims { namespace, node, pod, serviceaccount, .. } = &self.kubernetes;
        let mut extra = BTreeMap::new();
        let mut add = |name: &str, value: String| {
            extra.insert(format!("authentication.kubernetes.io/{name}"), vec![value]);
        };
        add("credential-id", format!("JTI={}", self.id));
        for (what, bound) in [("node", node), ("pod", pod)] {
            if let Some(bound) = bound {
                add(&format!("{what}-name"), bound.name.clone());
                add(&format!("{what}-uid"), bound.uid.clone());
            }
        }
        User {
            name: self.subject.clone(),
            uid: serviceaccount.uid.clone(),
            groups: vec![
                "system:serviceaccounts".into(),
                format!("system:serviceaccounts:{namespace}"),
                AUTHENTICATED.into(),
            ],
            extra,
        }
    }

    /// Returns whether a kubelet could have issued this token for `projection`, at `now` or before.
    pub fn is_within(&self, projection: &ServiceAccountTokenProjection, now: Wall) -> bool {
        let (audience, lifetime) = audience_and_lifetime(projection);
        // Counted from now, since the signer chooses `iat`.
        let latest = (now + lifetime + LEEWAY).0.div_euclid(1_000_000);
        self.audiences == [audience] && self.expires.is_some_and(|expires| expires <= latest)
    }

    /// Returns whether the token is for one of `audiences`.
    pub fn is_for(&self, audiences: &[String]) -> bool {
        self.audiences.iter().any(|own| audiences.contains(own))
    }
}

/// Returns the audience and lifetime that a projected volume requests.
pub fn audience_and_lifetime(projection: &ServiceAccountTokenProjection) -> (String, Duration) {
    let audience = projection.audience.clone().filter(|a| !a.is_empty()).unwrap_or_else(|| ISSUER.to_owned());
    let lifetime =
        projection.expiration_seconds.and_then(|s| u64::try_from(s).ok()).map_or(DEFAULT_LIFETIME, Duration::from_secs);
    (audience, lifetime.max(MIN_LIFETIME))
}

/// Signs tokens with a member's key. Cheap to clone.
#[derive(Clone)]
pub struct Issuer {
    keys: Arc<(SigningKey, TokenKeyPair)>,
    signs_es256: bool,
}

impl Issuer {
    /// Creates an issuer for the member with this key. It signs tokens that every build accepts, until
    /// [`Self::at_level`] says otherwise.
    pub fn new(key: SigningKey) -> Self {
        let pair = TokenKeyPair::derive(&key);
        Self { keys: Arc::new((key, pair)), signs_es256: false }
    }

    /// Returns the issuer for a cluster at this feature level.
    #[must_use]
    pub fn at_level(&self, level: u32) -> Self {
        Self { keys: Arc::clone(&self.keys), signs_es256: Feature::Kubernetes137.is_enabled(level) }
    }

    /// Returns the member's id.
    pub fn id(&self) -> NodeId {
        self.token_key().member
    }

    /// Returns the public key of this member's ES256 tokens.
    pub fn token_key(&self) -> &TokenKey {
        &self.keys.1.public
    }

    /// Encodes and signs a token.
    pub fn sign(&self, claims: &Claims) -> String {
        let (identity, pair) = &*self.keys;
        let (alg, kid) =
            if self.signs_es256 { (ES256, pair.public.to_string()) } else { (EDDSA, self.id().to_string()) };
        let header = json!({"alg": alg, "kid": kid, "typ": "JWT"});
        let payload = serde_json::to_vec(claims).expect("claims are plain data");
        let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(header.to_string()), URL_SAFE_NO_PAD.encode(payload));
        let signature = if self.signs_es256 {
            pair.sign(text.as_bytes())
        } else {
            identity.sign(text.as_bytes()).to_bytes().to_vec()
        };
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

impl PartialEq for Issuer {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl Eq for Issuer {}

impl std::fmt::Debug for Issuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Issuer").field(&self.id()).finish()
    }
}

/// Verifies that a token is valid at `now` and signed by a node that `is_member` accepts, and returns its claims.
///
/// # Errors
/// Returns a [`BadJwt`], which never includes the token's text.
pub fn read(token: &str, is_member: impl Fn(&NodeId) -> bool, now: Wall) -> Result<Claims, BadJwt> {
    let (_, claims) = verify(token, &is_member)?;
    check_lifetime(&claims, now).map(|()| claims)
}

/// Verifies a token's signature, and returns its signer and claims. The caller must also [`check_lifetime`].
///
/// # Errors
/// Same as [`read`].
pub fn verify(token: &str, is_member: &dyn Fn(&NodeId) -> bool) -> Result<(NodeId, Claims), BadJwt> {
    let jws = Jws::parse(token, MAX_TOKEN_BYTES).ok_or(BadJwt::Foreign)?;
    let key = NamedKey::of(&jws.header).ok_or(BadJwt::Foreign)?;
    if !is_member(&key.member()) {
        return Err(BadJwt::UnknownSigner);
    }
    if !key.has_signed(&jws) {
        return Err(BadJwt::Forged);
    }
    let claims: Claims = serde_json::from_slice(&jws.payload).map_err(|_| BadJwt::Foreign)?;
    let account = &claims.kubernetes;
    // The subject becomes the user name, but only the account is checked later, so they must agree.
    if claims.issuer != ISSUER
        || claims.subject != format!("system:serviceaccount:{}:{}", account.namespace, account.serviceaccount.name)
    {
        return Err(BadJwt::Foreign);
    }
    Ok((key.member(), claims))
}

/// Checks that a token is valid at `now`.
///
/// # Errors
/// [`BadJwt::Expired`] or [`BadJwt::Early`].
pub fn check_lifetime(claims: &Claims, now: Wall) -> Result<(), BadJwt> {
    let (now, leeway) = (now.0.div_euclid(1_000_000), i64::try_from(LEEWAY.as_secs()).unwrap_or_default());
    if claims.expires.is_some_and(|expires| now > expires.saturating_add(leeway)) {
        return Err(BadJwt::Expired);
    }
    if claims.expires.is_none() && claims.kubernetes.secret.is_none() {
        return Err(BadJwt::Expired);
    }
    if claims.not_before > now.saturating_add(leeway) {
        return Err(BadJwt::Early);
    }
    Ok(())
}

/// Returns the signer that a token claims, without verifying it.
pub fn signer_of(token: &str) -> Option<NodeId> {
    Some(NamedKey::of(&Jws::parse(token, MAX_TOKEN_BYTES)?.header)?.member())
}

/// The key that a token's header names.
enum NamedKey {
    Identity(NodeId),
    Derived(TokenKey),
}

impl NamedKey {
    fn of(header: &Header) -> Option<Self> {
        let id = header.kid.as_deref()?;
        match header.alg.as_str() {
            EDDSA => Some(Self::Identity(NodeId(hex::decode(id).ok()?.try_into().ok()?))),
            ES256 => TokenKey::parse(id).map(Self::Derived),
            _ => None,
        }
    }

    fn member(&self) -> NodeId {
        match self {
            Self::Identity(member) => *member,
            Self::Derived(key) => key.member,
        }
    }

    fn has_signed(&self, jws: &Jws<'_>) -> bool {
        match self {
            Self::Identity(member) => VerifyingKey::from_bytes(&member.0)
                .and_then(|key| key.verify_strict(jws.signed, &Signature::from_slice(&jws.signature)?))
                .is_ok(),
            Self::Derived(key) => key.has_signed(jws.signed, &jws.signature),
        }
    }
}

/// Returns a JSON Web Key Set of `token_keys` and the identity keys of `members`.
pub fn key_set<'a>(token_keys: &[TokenKey], members: impl Iterator<Item = &'a NodeId>) -> Value {
    let key = |id: &NodeId| {
        let (kid, x) = (id.to_string(), URL_SAFE_NO_PAD.encode(id.0));
        json!({"use": "sig", "kty": "OKP", "kid": kid, "crv": "Ed25519", "alg": EDDSA, "x": x})
    };
    json!({"keys": token_keys.iter().map(TokenKey::jwk).chain(members.map(key)).collect::<Vec<_>>()})
}

/// Returns the OpenID discovery document.
pub fn discovery() -> Value {
    json!({
        "issuer": ISSUER,
        "jwks_uri": format!("{ISSUER}{KEYS_PATH}"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": [ES256, EDDSA],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Wall = Wall(1_763_882_730_000_000);

    fn issuer(seed: u8) -> Issuer {
        Issuer::new(SigningKey::from_bytes(&[seed; 32]))
    }

    fn claims(lifetime: Option<Duration>) -> Claims {
        let bound = |name: &str| BoundObject { name: name.into(), uid: format!("{name}-uid") };
        let kubernetes = KubernetesClaims {
            namespace: "shop".into(),
            node: Some(bound("n1")),
            pod: Some(bound("web")),
            secret: None,
            serviceaccount: bound("robot"),
        };
        Claims::new(issuer(7).id(), kubernetes, vec![ISSUER.into()], NOW, lifetime)
    }

    fn later(seconds: u64) -> Wall {
        NOW + Duration::from_secs(seconds)
    }

    #[test]
    fn token_verifies_with_the_members_id() {
        let token = issuer(7).sign(&claims(Some(DEFAULT_LIFETIME)));
        let read = read(&token, |id| *id == issuer(7).id(), NOW).unwrap();
        assert_eq!(read, claims(Some(DEFAULT_LIFETIME)));
        let user = read.user();
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("system:serviceaccount:shop:robot", "robot-uid"));
        assert_eq!(user.groups, ["system:serviceaccounts", "system:serviceaccounts:shop", "system:authenticated"]);
        assert_eq!(user.extra["authentication.kubernetes.io/pod-name"], ["web"]);
    }

    #[test]
    fn claims_match_upstream() {
        let claims = serde_json::to_value(claims(Some(DEFAULT_LIFETIME))).unwrap();
        let seconds = NOW.0 / 1_000_000;
        assert_eq!(
            claims,
            json!({
                "aud": [ISSUER], "exp": seconds + 3600, "iat": seconds, "nbf": seconds, "iss": ISSUER,
                "jti": claims["jti"], "sub": "system:serviceaccount:shop:robot",
                "kubernetes.io": {
                    "namespace": "shop", "node": {"name": "n1", "uid": "n1-uid"},
                    "pod": {"name": "web", "uid": "web-uid"},
                    "serviceaccount": {"name": "robot", "uid": "robot-uid"},
                },
            })
        );
    }

    #[test]
    fn refuses_unknown_forged_and_expired_tokens() {
        let token = issuer(7).sign(&claims(Some(DEFAULT_LIFETIME)));
        assert_eq!(read(&token, |_| false, NOW), Err(BadJwt::UnknownSigner));
        assert_eq!(read(&token, |_| true, later(3661)), Err(BadJwt::Expired));
        assert!(read(&token, |_| true, later(3659)).is_ok());
        assert_eq!(read(&token, |_| true, Wall(NOW.0 - 61_000_000)), Err(BadJwt::Early));
        assert_eq!(read(&issuer(7).sign(&claims(None)), |_| true, NOW), Err(BadJwt::Expired));
        // Another member's signature under the first member's header.
        let other = issuer(8).sign(&claims(Some(DEFAULT_LIFETIME)));
        let (head, rest) = (token.split_once('.').unwrap().0, other.split_once('.').unwrap().1);
        assert_eq!(read(&format!("{head}.{rest}"), |_| true, NOW), Err(BadJwt::Forged));
    }

    #[test]
    fn the_header_cannot_choose_how_it_is_checked() {
        let token = issuer(7).sign(&claims(Some(DEFAULT_LIFETIME)));
        let rest = token.split_once('.').unwrap().1;
        let payload = rest.split_once('.').unwrap().0;
        for alg in ["none", "HS256", "ES256", "eddsa"] {
            let header = json!({"alg": alg, "kid": issuer(7).id().to_string()}).to_string();
            let head = URL_SAFE_NO_PAD.encode(header);
            assert_eq!(read(&format!("{head}.{rest}"), |_| true, NOW), Err(BadJwt::Foreign), "{alg}");
            assert_eq!(read(&format!("{head}.{payload}."), |_| true, NOW), Err(BadJwt::Foreign), "{alg}");
        }
    }

    #[test]
    fn es256_is_signed_from_level_nine_and_deterministic() {
        let claims = claims(Some(DEFAULT_LIFETIME));
        for (level, algorithm) in [(8, "EdDSA"), (9, "ES256")] {
            let token = issuer(7).at_level(level).sign(&claims);
            assert_eq!(Jws::parse(&token, MAX_TOKEN_BYTES).unwrap().header.alg, algorithm);
            assert_eq!(token, issuer(7).at_level(level).sign(&claims));
            assert_eq!(signer_of(&token), Some(issuer(7).id()));
            assert_eq!(read(&token, |id| *id == issuer(7).id(), NOW).as_ref(), Ok(&claims));
            assert_eq!(read(&token, |id| *id == issuer(8).id(), NOW), Err(BadJwt::UnknownSigner));
        }
    }

    #[test]
    fn token_key_needs_the_endorsement_of_the_member_it_names() {
        let own = issuer(8).token_key().to_string();
        assert_eq!(TokenKey::parse(&own).as_ref(), Some(issuer(8).token_key()));
        assert_eq!(TokenKey::parse(&own.replace(&issuer(8).id().to_string(), &issuer(7).id().to_string())), None);
    }

    #[test]
    fn no_changed_character_is_accepted() {
        for level in [8, 9] {
            let token = issuer(7).at_level(level).sign(&claims(Some(DEFAULT_LIFETIME)));
            let member = issuer(7).id();
            for at in 0..token.len() {
                let mut bytes = token.clone().into_bytes();
                bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
                let text = String::from_utf8(bytes).unwrap();
                assert!(read(&text, |id| *id == member, NOW).is_err(), "byte {at}");
            }
        }
        for text in ["", ".", "..", "a.b.c", "eyJ", &"a".repeat(MAX_TOKEN_BYTES * 2)] {
            assert!(read(text, |_| true, NOW).is_err(), "{text:.20}");
        }
    }

    #[test]
    fn keys_are_those_of_the_members() {
        let id = issuer(7).id();
        let keys = key_set(&[], [&id].into_iter());
        assert_eq!(keys["keys"][0]["kid"], id.to_string());
        assert_eq!(keys["keys"][0]["x"], URL_SAFE_NO_PAD.encode(id.0));
    }
}
