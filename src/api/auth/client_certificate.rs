//! Client certificate authentication against the cluster CA.
//!
//! As upstream, a client with a foreign or expired certificate completes the handshake and then gets a 401, so the user
//! sees a message instead of a TLS alert.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};

use skein_auth::trust::{Credential, TrustState, User};
use skein_base::time::Wall;

use crate::auth::credentials::ClientCert;
use crate::serving::tls::{ApiError, certificates, tls_error};

/// Accepts any certificate in the handshake if the client has its key, and verifies it afterwards.
#[derive(Debug)]
pub struct Verifier {
    /// Verifier for the initial CA, used while the trust state names none.
    first: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    /// Creates a verifier for client certificates signed by the PEM CA certificate `ca`.
    ///
    /// # Errors
    /// [`ApiError::Tls`] if `ca` is not a certificate.
    pub fn new(ca: &str, provider: Arc<CryptoProvider>) -> Result<Self, ApiError> {
        Ok(Self { first: verifier_for(ca, &provider)?, provider })
    }

    /// Verifies the chain of a completed handshake. Returns the result and, if it is valid, the credential.
    pub fn authenticate(
        &self,
        chain: &[CertificateDer<'_>],
        trust_state: &TrustState,
        now: Wall,
    ) -> (ClientCert, Option<Credential>) {
        if chain.is_empty() {
            return (ClientCert::Absent, None);
        }
        match self.check(chain, trust_state, now) {
            Ok((user, credential)) => (ClientCert::Valid(user), Some(credential)),
            Err(why) => {
                tracing::debug!(why, "client certificate rejected");
                (ClientCert::Invalid, None)
            }
        }
    }

    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        trust_state: &TrustState,
        now: Wall,
    ) -> Result<(User, Credential), String> {
        let credential = Credential::of_der(&chain[0]).ok_or("the certificate names no user")?;
        if !trust_state.is_valid(&credential, now) {
            return Err("the certificate has expired or is revoked".into());
        }
        let trusted = trust_state.ca_bundle().map(|all| verifier_for(&all.trusted_pem(now), &self.provider));
        let verifier = trusted.transpose().map_err(|e| e.to_string())?.unwrap_or_else(|| Arc::clone(&self.first));
        // The trust state has already checked validity, which may extend past the certificate's expiry.
        let at = UnixTime::since_unix_epoch(now.min(credential.expires).since(Wall(0)));
        verifier.verify_client_cert(&chain[0], &chain[1..], at).map_err(|e| e.to_string())?;
        Ok((User::of_der(&chain[0]).map_err(|e| e.to_string())?, credential))
    }
}

fn verifier_for(ca_bundle: &str, provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, ApiError> {
    let mut roots = RootCertStore::empty();
    for ca in certificates(ca_bundle)? {
        roots.add(ca).map_err(tls_error)?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    verifier.allow_unauthenticated().build().map_err(tls_error)
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // No hints, because the CAs can change at any time.
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.first.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.first.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.first.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::KeyPair;

    use skein_auth::trust::credential::CredentialEntry;
    use skein_auth::trust::fixtures::{cluster, id, key, signed_member};
    use skein_auth::trust::{Ca, CaBundle, Members, Removal};

    use super::*;

    fn day(number: u64) -> Wall {
        Wall::from_secs(1_800_000_000) + Duration::from_secs(number * 86_400)
    }

    /// Returns a CA and the admin certificate of member 2.
    fn issued() -> (Ca, String) {
        let ca = Ca::new(KeyPair::generate().unwrap(), "skein", day(0)).unwrap();
        let admin = ca.administrator(&KeyPair::generate().unwrap(), &id(2), day(0)).unwrap();
        (ca, admin)
    }

    fn is_accepted((ca, certificate): &(Ca, String), trust_state: &TrustState, on: u64) -> bool {
        let verifier = Verifier::new(ca.pem(), Arc::new(rustls::crypto::ring::default_provider())).unwrap();
        matches!(
            verifier.authenticate(&certificates(certificate).unwrap(), trust_state, day(on)).0,
            ClientCert::Valid(_)
        )
    }

    fn trust_state_with(entry: CredentialEntry) -> TrustState {
        let mut trust_state = TrustState::default();
        trust_state.credentials.0.insert(entry.register(), entry);
        trust_state
    }

    #[test]
    fn admin_certificate_is_valid_for_thirty_days_after_last_use() {
        let admin = issued();
        assert_eq!([29, 31].map(|on| is_accepted(&admin, &TrustState::default(), on)), [true, false]);
        let seen = |revoked| CredentialEntry::Seen {
            credential: Credential::of_pem(&admin.1).unwrap(),
            used: day(100),
            revoked,
        };
        assert_eq!([129, 131].map(|on| is_accepted(&admin, &trust_state_with(seen(false)), on)), [true, false]);
        assert!(!is_accepted(&admin, &trust_state_with(seen(true)), 1));
        assert!(
            !is_accepted(&(issued().0, admin.1.clone()), &trust_state_with(seen(false)), 101),
            "it is still verified"
        );
    }

    #[test]
    fn certificate_is_revoked_with_its_user_or_member() {
        let (admin, user) = (issued(), skein_auth::trust::ca::ADMIN);
        assert!(!is_accepted(
            &admin,
            &trust_state_with(CredentialEntry::UserRevoked { user: user.into(), at: day(0) }),
            1
        ));
        assert!(is_accepted(
            &admin,
            &trust_state_with(CredentialEntry::UserRevoked { user: user.into(), at: Wall(0) }),
            1
        ));
        let removal = Removal { at: day(0), by: id(1), lost: None, manifest: None }.sign(&signed_member(2, 1), &key(1));
        let members = Members::of(cluster(), [&signed_member(1, 1)[..], &removal]);
        assert!(!is_accepted(&admin, &TrustState { members, ..TrustState::default() }, 1));
    }

    #[test]
    fn previous_ca_is_trusted_during_overlap() {
        let (admin, mut trust_state) = (issued(), TrustState::default());
        let (next, bridge) = admin.0.successor(KeyPair::generate().unwrap(), day(1)).unwrap();
        let first = CaBundle::first(admin.0.pem().into());
        trust_state.summary.ca_bundle = Some(first.rotated(next.pem().into(), bridge, day(5), day(1)));
        assert_eq!([4, 6].map(|on| is_accepted(&admin, &trust_state, on)), [true, false]);
    }
}
