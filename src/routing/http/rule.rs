//! Compiled rules: the filters, backends and timeouts applied to a matched request.

use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::listen::Listen;

/// The nginx variables that the gateway substitutes in URLs.
pub const VARIABLES: [&str; 6] =
    ["scheme", "host", "http_host", "request_method", "request_uri", "escaped_request_uri"];

/// A rule of a route, or a path of an Ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The object that defines the rule, for logging.
    pub source: String,
    /// Filters, applied in order.
    pub filters: Vec<Filter>,
    /// The backends among which requests are split.
    #[serde(rename = "shares")]
    pub backends: Vec<WeightedBackend>,
    /// Timeout for the whole request, until the response is complete.
    #[serde(rename = "whole")]
    pub request_timeout: Option<Duration>,
    /// Timeout for a single attempt.
    #[serde(rename = "attempt")]
    pub attempt_timeout: Option<Duration>,
    /// Maximum time for which a backend may send nothing.
    #[serde(rename = "silence")]
    pub idle_timeout: Option<Duration>,
    /// Timeout for connecting to a backend.
    #[serde(rename = "connect")]
    pub connect_timeout: Option<Duration>,
    /// Maximum number of retries, if the route sets one.
    pub retries: Option<u32>,
    /// Response status codes that also trigger a retry.
    pub retry_codes: Vec<u16>,
    /// Delay before a retry.
    pub backoff: Option<Duration>,
}

/// A backend of a rule, with its share of the requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightedBackend {
    /// Weight relative to the sum of all weights in the rule.
    pub weight: u32,
    /// The upstream, or the status code to respond with instead.
    pub to: Result<Upstream, u16>,
    /// Filters applied after those of the rule.
    pub filters: Vec<Filter>,
}

/// Picks a backend by weight, using the random number `random`.
pub fn pick_weighted(backends: &[WeightedBackend], random: u64) -> Option<&WeightedBackend> {
    let mut left = random.checked_rem(backends.iter().map(|backend| u64::from(backend.weight)).sum())?;
    backends.iter().find(|backend| left.checked_sub(backend.weight.into()).map(|rest| left = rest).is_none())
}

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
}

/// The CAs trusted for a backend's certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Roots {
    /// No verification.
    Any,
    /// The host's trust store.
    System,
    /// A key into [`GatewayConfig::authorities`](super::GatewayConfig).
    Given(String),
}

/// A processing step applied to a request or its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// Modifies request headers.
    Request(HeaderEdit),
    /// Modifies response headers.
    Response(HeaderEdit),
    /// Redirects to a modified request URL.
    Redirect(Redirect),
    /// Redirects to a fixed URL with this status code.
    Location(String, u16),
    /// Redirects plaintext requests to HTTPS.
    Secure,
    /// Rewrites the host.
    Host(String),
    /// Rewrites the path.
    Path(PathRewrite),
    /// Mirrors a fraction (numerator, denominator) of the requests to an upstream.
    Mirror(Upstream, u32, u32),
    /// Handles CORS requests.
    Cors(Cors),
    /// Rejects clients outside these ranges.
    Allow(Vec<Ipv4Net>),
    /// Rejects clients within these ranges.
    Deny(Vec<Ipv4Net>),
    /// Rejects bodies larger than this many bytes.
    BodyLimit(u64),
    /// Asks an external auth server first.
    Auth(Auth),
    /// Responds with this status code.
    Fail(u16),
}

impl Filter {
    /// Returns whether the filter restricts access.
    pub(super) fn is_guard(&self) -> bool {
        matches!(self, Self::Allow(_) | Self::Deny(_) | Self::Auth(_) | Self::Fail(_))
    }
}

/// Header modifications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderEdit {
    /// Headers that replace any existing values.
    pub set: Vec<(String, String)>,
    /// Headers appended to existing values.
    pub add: Vec<(String, String)>,
    /// Names of headers to remove.
    pub remove: Vec<String>,
}

/// A redirect, given as the parts that differ from the request URL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// `http` or `https`. Implies that scheme's default port.
    pub scheme: Option<String>,
    /// The new host.
    pub host: Option<String>,
    /// The new port.
    pub port: Option<u16>,
    /// The path rewrite.
    pub path: Option<PathRewrite>,
    /// The response status code.
    pub status: u16,
}

/// A path rewrite.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathRewrite {
    /// Replaces the whole path.
    Whole(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// Replaces the whole path with a template in which `$1` to `$9` are capture groups.
    Groups(String),
}

/// Cross-origin resource sharing settings. Lists are formatted as in the headers; `*` allows whatever is requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    /// Allowed origins. A `*` matches any number of labels.
    pub origins: Vec<String>,
    /// `Access-Control-Allow-Methods`.
    pub methods: String,
    /// `Access-Control-Allow-Headers`.
    pub headers: String,
    /// `Access-Control-Expose-Headers`.
    pub exposed: String,
    /// `Access-Control-Allow-Credentials`.
    pub credentials: bool,
    /// `Access-Control-Max-Age`.
    pub seconds: u32,
}

impl Cors {
    /// Returns whether `origin` is allowed.
    pub fn allows(&self, origin: &str) -> bool {
        self.origins.iter().any(|allowed| match allowed.split_once('*') {
            Some((before, after)) => origin.strip_prefix(before).is_some_and(|rest| rest.ends_with(after)),
            None => allowed.eq_ignore_ascii_case(origin),
        })
    }
}

/// External authentication, as configured by `auth-url`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// The auth server.
    pub to: Upstream,
    /// The `Host` header sent to the auth server.
    pub host: String,
    /// Path and query, which may contain nginx variables.
    pub path: String,
    /// Redirect target when the auth server responds with 401. May contain nginx variables.
    pub sign_in: Option<String>,
    /// Headers copied from the auth response to the backend request.
    pub headers: Vec<String>,
}
