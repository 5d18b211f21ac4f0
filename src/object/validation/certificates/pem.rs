//! Reading of PEM blocks, certificates and signing requests.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use x509_parser::certificate::X509Certificate;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;

use crate::validation::field::Field;

/// Minimum size of an RSA key whose signatures can be verified here, in bits.
const MIN_VERIFIABLE_RSA_BITS: usize = 2_048;

/// Returns the bytes of a base64 field.
pub(super) fn bytes(field: &Field<'_>) -> Vec<u8> {
    BASE64.decode(field.text()).unwrap_or_default()
}

/// Returns the PEM blocks in `text`, up to the first malformed one.
pub(super) fn blocks(text: &[u8]) -> Vec<Pem> {
    Pem::iter_from_buffer(text).map_while(Result::ok).collect()
}

/// Parses a DER certificate.
pub(super) fn certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Parses a DER signing request.
pub(super) fn request(der: &[u8]) -> Option<X509CertificationRequest<'_>> {
    X509CertificationRequest::from_der(der).ok().map(|(_, request)| request)
}

/// Returns whether a request's signature is known to be wrong. One that cannot be verified here is left to the signer,
/// which must verify it anyway.
pub(super) fn is_forged(request: &X509CertificationRequest<'_>) -> bool {
    let key = request.certification_request_info.subject_pki.parsed();
    let is_weak = matches!(key, Ok(PublicKey::RSA(rsa)) if rsa.modulus.len() * 8 < MIN_VERIFIABLE_RSA_BITS);
    !is_weak && request.verify_signature() == Err(X509Error::SignatureVerificationError)
}

/// Returns why a TLS Secret's certificate and key cannot be loaded, in the words of Go's `crypto/tls`.
pub(in crate::validation) fn key_pair_fault(chain: &Field<'_>, key: &Field<'_>) -> Option<String> {
    let (chain, keys) = (blocks(&bytes(chain)), blocks(&bytes(key)));
    let is_key = |block: &Pem| block.label.ends_with("PRIVATE KEY");
    let labels = |blocks: &[Pem]| blocks.iter().map(|block| block.label.as_str()).collect::<Vec<_>>().join(" ");
    let leaf = chain.iter().find(|block| block.label == "CERTIFICATE");
    let fault = match (leaf, keys.iter().find(|block| is_key(block))) {
        (None, _) if chain.is_empty() => "failed to find any PEM data in certificate input".into(),
        (None, _) if chain.len() == 1 && is_key(&chain[0]) => "failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been switched".into(),
        (None, _) => format!("failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following types: [{}]", labels(&chain)),
        (_, None) if keys.is_empty() => "failed to find any PEM data in key input".into(),
        (_, None) if labels(&keys) == "CERTIFICATE" => "found a certificate rather than a key in the PEM for the private key".into(),
        (_, None) => format!("failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the following types: [{}]", labels(&keys)),
        (Some(leaf), Some(key)) => return mismatch(&leaf.contents, &key.contents).map(Into::into),
    };
    Some(format!("tls: {fault}"))
}

/// Compares an RSA certificate with its key, whose encodings both contain the modulus.
fn mismatch(leaf: &[u8], key: &[u8]) -> Option<&'static str> {
    const DER_SEQUENCE: u8 = 0x30;
    const COMPARED_BYTES: usize = 32;
    let Some(leaf) = certificate(leaf) else { return Some("x509: malformed certificate") };
    if key.first() != Some(&DER_SEQUENCE) {
        return Some("tls: failed to parse private key");
    }
    let Ok(PublicKey::RSA(public)) = leaf.public_key().parsed() else { return None };
    let start = public.modulus.get(..COMPARED_BYTES)?;
    key.windows(COMPARED_BYTES).all(|part| part != start).then_some("tls: private key does not match public key")
}
