//! Backends, and the protocols used to reach them.

use serde::{Deserialize, Serialize};

use skein_topology::listen::Listen;

/// A backend and the protocol used to reach it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Upstream {
    /// The backend's address.
    #[serde(rename = "place")]
    pub destination: BackendAddress,
    /// Whether to use HTTP/2.
    pub h2: bool,
    /// TLS settings, or `None` for plaintext.
    pub tls: Option<Box<BackendTls>>,
}

/// The address of a backend.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackendAddress {
    /// The endpoints that the routes list for this Service port.
    Service(Listen),
    /// A host and port outside the cluster. The data path rejects addresses of pods, Services and nodes.
    Named(String, u16),
    /// Like [`BackendAddress::Named`], but the gateway's own ports are allowed too.
    Published(String, u16),
    /// A fully qualified cluster DNS name that the rule's namespace may use, and a port.
    Cluster(String, u16),
}

/// Requirements for a backend's TLS certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendTls {
    /// The server name sent with SNI.
    pub name: String,
    /// Subject alternative names (hosts or URIs) of which the certificate must have one. If empty, `name` is required.
    #[serde(rename = "others")]
    pub alt_names: Vec<String>,
    /// The trusted CAs.
    pub roots: Roots,
    /// The client certificate and further limits.
    pub options: BackendTlsOptions,
}

impl BackendTls {
    /// Requires a certificate for `name` from one of `roots`.
    pub fn new(name: String, roots: Roots) -> Self {
        Self { name, alt_names: Vec::new(), roots, options: BackendTlsOptions::default() }
    }
}

/// The CAs trusted for a backend's certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Roots {
    /// No verification.
    Any,
    /// The host's trust store.
    System,
    /// A key into [`GatewayConfig::authorities`](crate::GatewayConfig).
    Given(String),
}

/// Further TLS settings for a backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendTlsOptions {
    /// The client certificate, as a key into [`GatewayConfig::certificates`](crate::GatewayConfig).
    pub certificate: Option<String>,
    /// Maximum number of intermediate certificates.
    pub depth: Option<usize>,
    /// The TLS 1.2 cipher suites to offer, by number. If empty, all are offered.
    pub ciphers: Vec<u16>,
    /// Whether TLS 1.2 is disabled.
    pub no_tls12: bool,
    /// Whether TLS 1.3 is disabled.
    pub no_tls13: bool,
}
