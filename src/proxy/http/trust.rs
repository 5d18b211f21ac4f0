//! TLS towards backends.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms, ring};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::TlsConnector;
use x509_parser::extensions::GeneralName;

use crate::handle::Stream;
use crate::proxy::shared::lock;
use crate::routing::http::{Roots, Trust, Upstream};

use super::tls::is_for;

const HANDSHAKE: Duration = Duration::from_secs(10);

/// Reads whom the host believes; `SSL_CERT_FILE` says otherwise.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

#[derive(Default)]
pub(super) struct Connectors(Mutex<BTreeMap<Upstream, Arc<ClientConfig>>>);

impl Connectors {
    /// Begins TLS on a stream, if the backend wants it.
    pub async fn secure(&self, stream: Stream, upstream: &Upstream) -> io::Result<Stream> {
        let Some(trust) = &upstream.tls else { return Ok(stream) };
        let config = Arc::clone(lock(&self.0).entry(upstream.clone()).or_insert_with(|| config(trust, upstream.h2)));
        // An address is not sent as a name.
        let name = ServerName::try_from(trust.name.clone()).unwrap_or_else(|_| Ipv4Addr::UNSPECIFIED.into());
        Ok(Box::new(tokio::time::timeout(HANDSHAKE, TlsConnector::from(config).connect(name, stream)).await??))
    }

    pub fn tidy(&self) {
        lock(&self.0).clear();
    }
}

fn config(trust: &Trust, h2: bool) -> Arc<ClientConfig> {
    let roots = match &trust.roots {
        Roots::Any => None,
        Roots::System => Some(system_roots()),
        Roots::Given(pem) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
            Some(roots)
        }
    };
    let provider = ring::default_provider();
    let names = if trust.others.is_empty() { vec![trust.name.clone()] } else { trust.others.clone() };
    let judge = Arc::new(Judge { roots, names, algorithms: provider.signature_verification_algorithms });
    let builder = ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
    let mut config =
        builder.expect("ring has both").dangerous().with_custom_certificate_verifier(judge).with_no_client_auth();
    config.alpn_protocols.extend(h2.then(|| b"h2".to_vec()));
    Arc::new(config)
}

/// rustls's own wants the name that was asked for; a policy may want others.
#[derive(Debug)]
struct Judge {
    roots: Option<RootCertStore>,
    names: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

fn has_uri(certificate: &CertificateDer, uri: &str) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    matches!(parsed.subject_alternative_name(), Ok(Some(names)) if names.value.general_names.contains(&GeneralName::URI(uri)))
}

impl ServerCertVerifier for Judge {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer,
        others: &[CertificateDer],
        _: &ServerName,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(roots) = &self.roots {
            rustls::client::verify_server_cert_signed_by_trust_anchor(
                &leaf.try_into()?,
                roots,
                others,
                now,
                self.algorithms.all,
            )?;
            if !self.names.iter().any(|name| is_for(leaf, name) || has_uri(leaf, name)) {
                return Err(CertificateError::NotValidForName.into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
