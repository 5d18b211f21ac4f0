//! Bytes followed by a member's Ed25519 signature. A context string is prepended before signing, so that a signature
//! for one purpose cannot be used for another.

use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};

use skein_base::ids::NodeId;

/// Maximum size of a signed record.
pub const MAX_MEMBER_BYTES: usize = 1024;
pub(super) const SIGNATURE_BYTES: usize = 64;

pub(super) fn sign(context: &[u8], mut body: Vec<u8>, key: &SigningKey) -> Vec<u8> {
    let signature = key.sign(&[context, &body].concat());
    body.extend(signature.to_bytes());
    body
}

/// Returns the signed bytes without the signature.
pub(super) fn body(raw: &[u8]) -> Option<&[u8]> {
    Some(raw.split_last_chunk::<SIGNATURE_BYTES>()?.0)
}

pub(super) fn is_by(context: &[u8], raw: &[u8], signer: &NodeId) -> bool {
    let (Some((body, signature)), Ok(key)) = (raw.split_last_chunk(), VerifyingKey::from_bytes(&signer.0)) else {
        return false;
    };
    key.verify_strict(&[context, body].concat(), &Signature::from_bytes(signature)).is_ok()
}
