//! The front-proxy CA, whose certificates let the API server speak for any user to an extension server.
//!
//! It is separate from the cluster CA, so no signing request can yield such a certificate. Its key derives from the
//! cluster CA's: exactly the members that hold that key compute the same CA, and a rotation replaces both.

use rcgen::{KeyPair, PKCS_ED25519};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::parse_x509_certificate;

use skein_base::time::Wall;

use super::{Ca, TrustError, VALIDITY_BACKDATE, certificate_error};

/// The common name of the front proxy's client certificate.
pub const FRONT_PROXY_CLIENT: &str = "front-proxy-client";

/// The PKCS #8 header before the seed of an Ed25519 key (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

impl Ca {
    /// Derives the front-proxy CA. Ed25519 signatures are deterministic, so every member gets the same certificate.
    ///
    /// # Errors
    /// Fails if this CA's certificate is unreadable.
    pub fn front_proxy(&self) -> Result<Self, TrustError> {
        let seed = Sha256::new_with_prefix(b"skein front-proxy CA\0").chain_update(self.issuer.key().serialized_der());
        let pkcs8 = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &seed.finalize()].concat());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &PKCS_ED25519)
            .map_err(certificate_error(|| "the front-proxy CA's key".into()))?;
        let der = CertificateDer::from_pem_slice(self.pem.as_bytes());
        let der = der.map_err(|e| TrustError::Unreadable(e.to_string()))?;
        let parsed = parse_x509_certificate(&der).map_err(|e| TrustError::Unreadable(e.to_string()))?.1;
        let valid_from = Wall(parsed.validity().not_before.timestamp().saturating_mul(1_000_000));
        Self::new(key, "skein-front-proxy", valid_from + VALIDITY_BACKDATE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_derive_the_same_ca_and_a_rotation_replaces_it() {
        let now = Wall::from_secs(1_800_000_000);
        let ca = Ca::new(KeyPair::generate().unwrap(), "skein", now).unwrap();
        let (own, others) = (ca.front_proxy().unwrap(), Ca::of_pem(ca.pem(), &ca.key_pem()).unwrap());
        assert_eq!(own.pem(), others.front_proxy().unwrap().pem());
        let (next, _) = ca.successor(KeyPair::generate().unwrap(), now).unwrap();
        assert_ne!(own.key_pem(), next.front_proxy().unwrap().key_pem());
    }
}
