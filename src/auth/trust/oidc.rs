//! Verification of OpenID Connect ID tokens, with the rules of upstream's `--oidc-*` flags.
//!
//! The caller fetches the issuer's [`KeySet`].

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

use skein_base::time::Wall;

use super::User;
use super::jws::Jws;

/// Maximum length of an ID token. Tokens that list many groups are long.
const MAX_TOKEN_BYTES: usize = 64 * 1024;
/// Maximum number of an issuer's keys. A token without a key ID is checked against each.
const MAX_KEYS: usize = 100;
/// Allowed clock skew for `nbf`, in seconds, as upstream.
const NOT_BEFORE_LEEWAY_SECS: f64 = 300.0;

/// The accepted issuer, and the mapping of its claims to a [`User`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provider {
    /// The issuer's URL, which `iss` must equal.
    pub issuer_url: String,
    /// The audience that tokens must have.
    pub client_id: String,
    /// The claim that holds the user name.
    pub username_claim: String,
    /// The prefix of user names.
    pub username_prefix: String,
    /// The claim that holds the groups.
    pub groups_claim: Option<String>,
    /// The prefix of group names.
    pub groups_prefix: String,
    /// Claims that must be present, with their values.
    pub required_claims: Vec<(String, String)>,
    /// The accepted signature algorithms.
    pub algorithms: Vec<Algorithm>,
}

/// An asymmetric JOSE signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Algorithm(&'static str);

enum Scheme {
    Rsa(&'static RsaParameters),
    Ecdsa(&'static EcdsaVerificationAlgorithm),
}

static SCHEMES: [(&str, Scheme); 8] = [
    ("RS256", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Scheme::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED)),
    ("ES384", Scheme::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED)),
];

impl FromStr for Algorithm {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = SCHEMES.iter().find(|(name, _)| *name == text);
        known.map(|(name, _)| Self(name)).ok_or("expected RS256, RS384, RS512, PS256, PS384, PS512, ES256 or ES384")
    }
}

/// An issuer's signing keys.
#[derive(Debug)]
pub struct KeySet(Vec<(Option<String>, PublicKey)>);

#[derive(Debug)]
enum PublicKey {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    Point(Vec<u8>),
}

impl KeySet {
    /// Reads a JSON Web Key Set. Keys of other types, or for encryption, are skipped.
    ///
    /// # Errors
    /// A message if the document is no key set or has too many keys.
    pub fn of(document: &Value) -> Result<Self, String> {
        let keys = document["keys"].as_array().ok_or("the document is not a JSON Web Key Set")?;
        if keys.len() > MAX_KEYS {
            return Err(format!("the key set has more than {MAX_KEYS} keys"));
        }
        let keys = keys.iter().filter_map(|jwk| Some((jwk["kid"].as_str().map(str::to_owned), PublicKey::of(jwk)?)));
        Ok(Self(keys.collect()))
    }
}

impl PublicKey {
    fn of(jwk: &Value) -> Option<Self> {
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=')).ok();
        // Some issuers write a sign byte, which ring refuses.
        let number = |name: &str| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
        match jwk["kty"].as_str()? {
            _ if jwk["use"] == "enc" => None,
            "RSA" => Some(Self::Rsa { n: number("n")?, e: number("e")? }),
            "EC" => Some(Self::Point([vec![4], bytes("x")?, bytes("y")?].concat())),
            _ => None,
        }
    }

    fn has_signed(&self, jws: &Jws<'_>) -> bool {
        match (self, SCHEMES.iter().find(|(name, _)| *name == jws.header.alg)) {
            (Self::Rsa { n, e }, Some((_, Scheme::Rsa(parameters)))) => {
                RsaPublicKeyComponents { n, e }.verify(parameters, jws.signed, &jws.signature).is_ok()
            }
            (Self::Point(point), Some((_, Scheme::Ecdsa(algorithm)))) => {
                UnparsedPublicKey::new(*algorithm, point).verify(jws.signed, &jws.signature).is_ok()
            }
            _ => false,
        }
    }
}

/// A token that names a [`Provider`] as its issuer. It is not verified yet.
pub struct IdToken<'a> {
    provider: &'a Provider,
    jws: Jws<'a>,
    claims: Value,
}

impl Provider {
    /// Decodes `token` if it claims to be from this issuer.
    pub fn recognize<'a>(&'a self, token: &'a str) -> Option<IdToken<'a>> {
        let jws = Jws::parse(token, MAX_TOKEN_BYTES)?;
        let claims: Value = serde_json::from_slice(&jws.payload).ok()?;
        (claims["iss"] == self.issuer_url.as_str()).then_some(IdToken { provider: self, jws, claims })
    }
}

impl IdToken<'_> {
    /// Checks what needs no key: the algorithm, the audience and the validity period.
    ///
    /// # Errors
    /// A message that never includes the token.
    pub fn precheck(&self, now: Wall) -> Result<(), String> {
        let (Provider { algorithms, client_id, .. }, claims) = (self.provider, &self.claims);
        if !algorithms.iter().any(|algorithm| algorithm.0 == self.jws.header.alg) {
            return Err("oidc: verify token: oidc: id token signed with unsupported algorithm".into());
        }
        if !strings(&claims["aud"]).is_some_and(|audiences| audiences.contains(&client_id.as_str())) {
            return Err(format!("oidc: verify token: oidc: expected audience {client_id:?} got {}", claims["aud"]));
        }
        #[allow(clippy::cast_precision_loss, reason = "a Unix time in seconds fits")]
        let now = now.0.div_euclid(1_000_000) as f64;
        if claims["exp"].as_f64().is_none_or(|expires| expires < now) {
            return Err("oidc: verify token: oidc: token is expired".into());
        }
        if claims.get("nbf").is_some_and(|nbf| nbf.as_f64().is_none_or(|nbf| nbf > now + NOT_BEFORE_LEEWAY_SECS)) {
            return Err("oidc: verify token: oidc: current time is before the nbf (not before) time".into());
        }
        Ok(())
    }

    /// Returns the token's user, or `None` if none of `keys` has signed it.
    ///
    /// # Errors
    /// As [`Self::precheck`], or if the claims do not describe an acceptable user.
    pub fn user(&self, keys: &KeySet, now: Wall) -> Result<Option<User>, String> {
        self.precheck(now)?;
        let wanted = self.jws.header.kid.as_ref().filter(|id| !id.is_empty());
        let mut candidates = keys.0.iter().filter(|(id, _)| wanted.is_none() || id.as_ref() == wanted);
        if !candidates.any(|(_, key)| key.has_signed(&self.jws)) {
            return Ok(None);
        }
        self.check_required_claims()?;
        let mut user = User { name: self.username()?, groups: self.groups()?, ..User::default() };
        if let Some(id) = self.claims["jti"].as_str().filter(|id| !id.is_empty()) {
            user.extra.insert("authentication.kubernetes.io/credential-id".into(), vec![format!("JTI={id}")]);
        }
        Ok(Some(user.authenticated()))
    }

    fn username(&self) -> Result<String, String> {
        let Provider { username_claim: claim, username_prefix: prefix, .. } = self.provider;
        let name = self.claims[claim].as_str().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| format!("oidc: parse username claims {claim:?}: claim not present"))?;
        if claim == "email" && self.claims.get("email_verified").is_some_and(|verified| *verified != true) {
            return Err("oidc: email not verified".into());
        }
        Ok(format!("{prefix}{name}"))
    }

    fn groups(&self) -> Result<Vec<String>, String> {
        let Provider { groups_claim: Some(claim), groups_prefix: prefix, .. } = self.provider else {
            return Ok(Vec::new());
        };
        let groups = strings(&self.claims[claim]);
        let groups = groups.ok_or_else(|| format!("oidc: parse groups claim {claim:?}: not a list of strings"))?;
        Ok(groups.into_iter().map(|group| format!("{prefix}{group}")).collect())
    }

    fn check_required_claims(&self) -> Result<(), String> {
        self.provider.required_claims.iter().try_for_each(|(claim, wanted)| match self.claims.get(claim) {
            None => Err(format!("oidc: required claim {claim} not present in ID token")),
            Some(found) if found == wanted.as_str() => Ok(()),
            Some(found) => {
                let found = found.as_str().map_or_else(|| found.to_string(), str::to_owned);
                Err(format!("oidc: required claim {claim} value does not match. Got = {found}, want = {wanted}"))
            }
        })
    }
}

/// Reads a claim that is absent, a string or a list of strings.
fn strings(claim: &Value) -> Option<Vec<&str>> {
    match claim {
        Value::Null => Some(Vec::new()),
        Value::Array(list) => list.iter().map(Value::as_str).collect(),
        one => Some(vec![one.as_str()?]),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// An RSA modulus, and a token that PyJWT signed with its key. The token expires at second 2000.
    const MODULUS: &str = "\
        trTY9JjejKFmfozy3TuCVdPYgd7NNyqh-gIpx8EoJ6c4R8ZkPMRWaS8uKrhwigdSI7qcOiwO2B5cw8leuIdpaUjVNG_66pchxryLT3pF_ToD\
        VrSYzRtIQeR972kvsEFCMKO-Pq_XZRk26Pg8fRIN7rGe1BUB2RA701ls_j1UCNMR2dFaATl9PZ7DcPg2TomCuV1kosaGGOG3tvYVtj7i3ODN\
        J314sw40LDy3B3y1Kz-hkNhExVzFc8iPNy4lrKW-daYH37vWyva0mVQCOm_iYePB6zPmME6mdSpNh-L8DWzDrWb5gNtCoFg98glpTq0OVSqb\
        rtB5WAKN0pHWEoPmhw";
    const TOKEN: &str = "\
        eyJhbGciOiJSUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJodHRwczovL2lkLmV4YW1wbGUiLCJhdWQiOiJza2VpbiIsInN1YiI6ImphbmU\
        iLCJleHAiOjIwMDAsImdyb3VwcyI6ImNvb2tzIiwianRpIjoiNyJ9.cvLtrZ_5rR8n85TroKYOvgkBbu0PFOo0ix7e5LOj8NBYl6mPvl_9Lt\
        X48G6G__a8z6YpjaOj6Gx1vcH0MKnQRisVx7IZ4Jqhyt0WTFYULaYiezUuaJQWdicGJVe9cVvffBe_ne9OQjG8icsRZaiopM8jhylenEUnKi\
        nFSo896Mci3sALC9_T8GjGL4kjBuADQ1yKAD3DVrlXWRrgIw4fS4BF5ADvAk1V998lwGON0eCh-wD55BEA6bwzjWlA09C4kZBrqYevWeT4FD\
        h1m8YnFt3JnXmYCiuBiIYglbri9Y-pTRZNgAWatdHJmws8Mdq51SuRl483sc299Q5lMgOJyg";

    fn user(token: &str, algorithm: &str, seconds: i64) -> Result<Option<User>, String> {
        let provider = Provider {
            issuer_url: "https://id.example".into(),
            client_id: "skein".into(),
            username_claim: "sub".into(),
            username_prefix: "id#".into(),
            groups_claim: Some("groups".into()),
            groups_prefix: String::new(),
            required_claims: Vec::new(),
            algorithms: vec![algorithm.parse().unwrap()],
        };
        let keys = json!({"keys": [{"kty": "oct", "k": "AA"}, {"kty": "RSA", "kid": "a", "n": MODULUS, "e": "AQAB"}]});
        provider.recognize(token).ok_or("foreign")?.user(&KeySet::of(&keys).unwrap(), Wall::from_secs(seconds))
    }

    #[test]
    fn rs256_token_of_another_library_verifies() {
        let jane = user(TOKEN, "RS256", 2000).unwrap().unwrap();
        assert_eq!(jane.name, "id#jane");
        assert_eq!(jane.groups, ["cooks", "system:authenticated"]);
        assert_eq!(jane.extra["authentication.kubernetes.io/credential-id"], ["JTI=7"]);
        assert!(user(TOKEN, "RS256", 2001).unwrap_err().contains("expired"));
        assert!(user(TOKEN, "ES256", 2000).unwrap_err().contains("unsupported algorithm"));
    }

    #[test]
    fn no_changed_character_is_accepted() {
        for at in 0..TOKEN.len() {
            let other = if &TOKEN[at..=at] == "A" { "B" } else { "A" };
            let token = [&TOKEN[..at], other, &TOKEN[at + 1..]].concat();
            assert!(!matches!(user(&token, "RS256", 2000), Ok(Some(_))), "byte {at}");
        }
    }
}
