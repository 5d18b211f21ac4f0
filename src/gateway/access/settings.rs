//! The settings of the filters that restrict access: logins, client certificates and limits.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::matching::Pattern;
use crate::variables::Template;

/// HTTP basic authentication (RFC 7617).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicAuth {
    /// The realm that the challenge names.
    pub realm: String,
    /// A key into [`GatewayConfig::password_files`](crate::GatewayConfig).
    pub users: String,
    /// Whether to keep the `Authorization` header from the backend.
    pub remove_header: bool,
    /// A request header that is set to the user's name.
    pub user_header: Option<String>,
}

/// The subrequest to an auth server, and the use of its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// The subrequest's method.
    pub method: String,
    /// The subrequest's path and query.
    pub path: Template,
    /// Headers that replace the client's, in order. An empty value removes the header.
    pub request_headers: Vec<(String, Template)>,
    /// Redirect target for clients that would get a 401.
    pub sign_in: Option<Template>,
    /// Headers copied from the auth response to the backend request.
    pub headers: Vec<String>,
    /// Whether error responses also carry the auth server's cookies.
    pub always_set_cookie: bool,
    /// Caching of the auth server's responses.
    pub cache: Option<AuthCache>,
}

/// Caching of an auth server's responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthCache {
    /// A hash of the path and its settings, so that no entry serves another path or outlives a change.
    pub scope: String,
    /// Requests with the same value share a response.
    pub key: Template,
    /// Lifetimes by status code. `None` stands for any status, and the first match counts.
    pub lifetimes: Vec<(Option<u16>, Duration)>,
}

/// Authentication by client certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCert {
    /// The CAs and their revocation lists: a key into [`GatewayConfig::authorities`](crate::GatewayConfig).
    pub authorities: String,
    /// The requirement.
    pub verify: VerifyClient,
    /// Maximum number of intermediate CAs.
    pub depth: u8,
    /// Redirect target for clients whose certificate is missing or invalid.
    pub error_page: Option<String>,
    /// Whether the backend receives the certificate itself.
    pub pass_certificate: bool,
    /// An expression that the subject's distinguished name must contain a match of.
    pub subject: Option<Pattern>,
}

impl ClientCert {
    /// Returns whether a subject, written as in RFC 2253, is admitted.
    pub fn admits(&self, subject: &str) -> bool {
        self.subject.as_ref().is_none_or(|pattern| pattern.0.is_match(subject.as_bytes()))
    }
}

/// The values of nginx's `ssl_verify_client`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifyClient {
    /// A valid certificate is required.
    On,
    /// A certificate must be valid if there is one.
    Optional,
    /// Like [`VerifyClient::Optional`], but it may be from any CA.
    OptionalNoCa,
    /// No certificate is requested.
    Off,
}

/// The handshake settings of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Handshake {
    /// Keys of the CA bundles from which a client certificate is requested. Each rule verifies it for itself.
    pub client_authorities: Vec<String>,
    /// IANA numbers of the TLS 1.2 cipher suites, best first. If empty, all are enabled.
    pub ciphers: Vec<u16>,
    /// Whether the server's order of cipher suites counts rather than the client's.
    pub prefer_server_ciphers: bool,
    /// The Ingress that chose the cipher settings, or an empty string.
    pub cipher_source: String,
}

/// Limits on the requests of each client address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The name of the counters. Rules with the same name share them.
    pub zone: String,
    /// Request rates, all of which must hold.
    pub rates: Vec<Rate>,
    /// Maximum number of requests in flight.
    pub connections: Option<u32>,
    /// A request header whose values are counted in place of client addresses.
    pub header: Option<String>,
    /// Clients without limits.
    pub exempt: Vec<IpNet>,
    /// The status code for requests over a limit.
    pub status: u16,
}

/// A leaky bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// Number of requests in each `period`.
    pub requests: u32,
    /// The time in which that many requests drain.
    pub period: Duration,
    /// Number of requests by which a client may be ahead of the rate.
    pub burst: u32,
}

/// Parses a comma-separated list of addresses and CIDR ranges.
pub fn ranges(text: &str) -> Option<Vec<IpNet>> {
    let range = |text: &str| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(range).collect()
}
