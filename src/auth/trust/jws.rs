//! The compact serialization of a JSON Web Signature (RFC 7515).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// A decoded token. Nothing in it is verified.
pub(super) struct Jws<'a> {
    pub header: Header,
    pub payload: Vec<u8>,
    pub signature: Vec<u8>,
    /// The bytes that the signature covers.
    pub signed: &'a [u8],
}

/// The header parameters that verification reads.
#[derive(Deserialize)]
pub(super) struct Header {
    pub alg: String,
    pub kid: Option<String>,
    crit: Option<IgnoredAny>,
}

impl<'a> Jws<'a> {
    /// Decodes a token of at most `max_bytes`. No extension is supported, so a token with critical ones is refused.
    pub fn parse(token: &'a str, max_bytes: usize) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.').filter(|_| token.len() <= max_bytes)?;
        let (header, payload) = signed.split_once('.')?;
        let bytes = |text: &str| URL_SAFE_NO_PAD.decode(text).ok();
        let header = serde_json::from_slice(&bytes(header)?).ok().filter(|header: &Header| header.crit.is_none())?;
        Some(Self { header, payload: bytes(payload)?, signature: bytes(signature)?, signed: signed.as_bytes() })
    }
}
