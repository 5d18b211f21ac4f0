//! TLS 1.3 between members, as specified by libp2p: each side presents one certificate signed by its node key.
//!
//! libp2p's own upgrade always picks ChaCha20. Most machines have AES instructions, which make bulk transfers a third
//! faster, so this upgrade picks the cipher by CPU.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use libp2p::PeerId;
use libp2p::futures::{AsyncRead, AsyncWrite};
use libp2p::identity::Keypair;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
};
use rustls::crypto::{ring, verify_tls13_signature_with_raw_key};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme, SupportedCipherSuite,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use skein_base::crypto::has_aes;
use skein_base::ids::NodeId;

use super::{certificate, identity};

/// The protocol name that libp2p negotiates.
pub(super) const PROTOCOL: &str = "/tls/1.0.0";
/// The ALPN protocol name.
const ALPN: &[u8] = b"libp2p";

/// The TLS configurations for both sides of a connection.
#[derive(Clone)]
pub struct Tls {
    /// The settings for dialing.
    pub client: Arc<ClientConfig>,
    /// The settings for accepting.
    pub server: Arc<ServerConfig>,
}

impl Tls {
    /// Creates the settings for connections outside libp2p. Fails if a certificate cannot be generated for the key.
    pub fn for_node(key: &ed25519_dalek::SigningKey) -> io::Result<Self> {
        Self::new(&identity::keypair(key))
    }

    /// Returns the node whose key has signed a certificate.
    pub fn node_of(certificate: &CertificateDer<'_>) -> Option<NodeId> {
        identity::node_of(&peer_of(certificate).ok()?)
    }

    /// Creates configurations that authenticate with `key`.
    ///
    /// # Errors
    /// Fails if a certificate cannot be generated for the key.
    pub(super) fn new(key: &Keypair) -> io::Result<Self> {
        let (certificate, secret) = certificate::generate(key)?;
        Self::with_certificate(certificate, secret)
    }

    fn with_certificate(certificate: CertificateDer<'static>, secret: PrivateKeyDer<'static>) -> io::Result<Self> {
        let mut provider = ring::default_provider();
        provider.cipher_suites = ciphers();
        let provider = Arc::new(provider);
        let signer = provider.key_provider.load_private_key(secret).map_err(io::Error::other)?;
        let own = Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![certificate], signer)));
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13]);
        let client =
            client.map_err(io::Error::other)?.dangerous().with_custom_certificate_verifier(Arc::new(PeerCertVerifier));
        let mut client = client.with_client_cert_resolver(own.clone());
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let server = server.map_err(io::Error::other)?.with_client_cert_verifier(Arc::new(PeerCertVerifier));
        let mut server = server.with_cert_resolver(own);
        (client.alpn_protocols, server.alpn_protocols) = (vec![ALPN.to_vec()], vec![ALPN.to_vec()]);
        // No session resumption: connections are long-lived, and each one must prove its keys.
        (client.resumption, server.send_tls13_tickets) = (Resumption::disabled(), 0);
        Ok(Self { client: Arc::new(client), server: Arc::new(server) })
    }

    /// Performs the handshake on an outbound connection and returns the authenticated peer.
    pub(super) async fn connect<C>(self, io: C) -> io::Result<(PeerId, TlsStream<C>)>
    where
        C: AsyncRead + AsyncWrite + Unpin,
    {
        // An IP address is never sent as SNI, which libp2p forbids.
        let server_name = ServerName::from(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        with_peer_id(TlsConnector::from(self.client).connect(server_name, io).await?.into())
    }

    /// Performs the handshake on an inbound connection and returns the authenticated peer.
    pub(super) async fn accept<C>(self, io: C) -> io::Result<(PeerId, TlsStream<C>)>
    where
        C: AsyncRead + AsyncWrite + Unpin,
    {
        with_peer_id(TlsAcceptor::from(self.server).accept(io).await?.into())
    }
}

fn with_peer_id<C>(stream: TlsStream<C>) -> io::Result<(PeerId, TlsStream<C>)> {
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let peer = peer_of(certificate.ok_or(io::ErrorKind::InvalidData)?).map_err(io::Error::other)?;
    Ok((peer, stream))
}

pub(super) fn peer_of(certificate: &CertificateDer<'_>) -> Result<PeerId, Error> {
    Ok(certificate::verify(certificate)?.peer)
}

/// Returns the cipher suites, fastest on this machine first. The dialer's order decides.
fn ciphers() -> Vec<SupportedCipherSuite> {
    let mut ciphers = vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    if !has_aes() {
        ciphers.reverse();
    }
    ciphers
}

/// Accepts any certificate signed by the node key that it contains. The gate decides which nodes may stay.
#[derive(Debug)]
struct PeerCertVerifier;

impl PeerCertVerifier {
    fn verify_certificate(certificate: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Error> {
        if !others.is_empty() {
            return Err(Error::General("a member must present exactly one certificate".into()));
        }
        peer_of(certificate).map(drop)
    }

    fn verify_signature(
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = ring::default_provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &certificate::verify(certificate)?.key, signed, &algorithms)
    }

    fn schemes() -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::ECDSA_NISTP384_SHA384, SignatureScheme::ED25519]
    }
}

impl ServerCertVerifier for PeerCertVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Self::verify_certificate(certificate, others).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("members must use TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        Self::schemes()
    }
}

impl ClientCertVerifier for PeerCertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Self::verify_certificate(certificate, others).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("members must use TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        Self::schemes()
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;

    /// Returns the peers that the dialer and the listener have authenticated.
    async fn handshake(dialer: &Tls, listener: &Tls) -> [Option<PeerId>; 2] {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (dialed, accepted) =
            tokio::join!(dialer.clone().connect(near.compat()), listener.clone().accept(far.compat()));
        [dialed, accepted].map(|result| result.ok().map(|(peer, _)| peer))
    }

    #[tokio::test]
    async fn a_certificate_without_its_secret_key_authenticates_nobody() {
        let keys = [1, 2].map(|seed| Keypair::ed25519_from_bytes([seed; 32]).unwrap());
        let [a, b] = keys.each_ref().map(|key| Tls::new(key).unwrap());
        assert_eq!(handshake(&b, &a).await, keys.each_ref().map(|key| Some(key.public().to_peer_id())));
        let [(_, other_secret), (copied, _)] = keys.each_ref().map(|key| certificate::generate(key).unwrap());
        let impostor = Tls::with_certificate(copied, other_secret).unwrap();
        assert_eq!(handshake(&a, &impostor).await[0], None);
        assert_eq!(handshake(&impostor, &a).await[1], None);
    }
}
