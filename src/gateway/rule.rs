//! Compiled rules: the filters, backends and timeouts applied to a matched request.

use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::access::{Auth, BasicAuth, ClientCert, Limits};

use super::traefik_middleware::{ForwardAuth, Middleware};
use super::upstream::options::ProxyOptions;
pub use super::upstream::{BackendAddress, BackendTls, Roots, Upstream};

use super::rewrite::RewriteTarget;
use super::variables::Template;

/// A rule of a route, or a path of an Ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The object that defines the rule, as `Kind namespace/name`.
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
    /// Further settings for proxying.
    pub options: Option<Box<ProxyOptions>>,
}

impl Rule {
    /// Returns whether an Ingress defines the rule.
    pub fn is_ingress(&self) -> bool {
        self.source.starts_with("Ingress ")
    }

    /// Returns whether `other` has a guard that this rule does not.
    pub(crate) fn lacks_guard_of(&self, other: &Self) -> bool {
        other.filters.iter().any(|filter| filter.is_guard() && !self.filters.contains(filter))
    }
}

/// Returns the namespace in a [`Rule::source`].
pub(crate) fn namespace_of(source: &str) -> &str {
    source.split([' ', '/']).nth(1).unwrap_or_default()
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

/// A processing step applied to a request or its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// Modifies request headers.
    Request(HeaderEdit),
    /// Modifies response headers.
    Response(HeaderEdit),
    /// Redirects to a modified request URL.
    Redirect(Redirect),
    /// Redirects to a URL with this status code.
    Location(Template, u16),
    /// Redirects plaintext requests to HTTPS.
    Secure,
    /// Redirects plaintext requests to this URL.
    SecureAt(Template),
    /// Sets a request header, or removes it if the value is empty.
    Header(String, Template),
    /// Keeps the request out of the access log.
    Unlogged,
    /// Rewrites the host.
    Host(String),
    /// Rewrites the path.
    Path(PathRewrite),
    /// Mirrors a fraction (numerator, denominator) of the requests to an upstream.
    Mirror(Upstream, u32, u32),
    /// Handles CORS requests.
    Cors(Cors),
    /// Handles CORS requests as ingress-nginx does.
    IngressCors(Cors),
    /// Rejects clients outside these ranges.
    Allow(Vec<IpNet>),
    /// Rejects clients within these ranges.
    Deny(Vec<IpNet>),
    /// Rejects bodies larger than this many bytes.
    BodyLimit(u64),
    /// Authenticates the client.
    Login(Box<Login>),
    /// Checks the client's certificate.
    ClientCert(Box<ClientCert>),
    /// Limits each client's requests.
    Limit(Box<Limits>),
    /// A step of a Traefik Middleware.
    Middleware(Box<Middleware>),
    /// Asks an auth server first, as Traefik does.
    ForwardAuth(Box<(Upstream, ForwardAuth)>),
    /// Responds with this status code.
    Fail(u16),
}

impl Filter {
    /// Returns whether the filter restricts access.
    pub(super) fn is_guard(&self) -> bool {
        matches!(self, Self::Allow(_) | Self::Deny(_) | Self::Login(_) | Self::ClientCert(_) | Self::Fail(_))
            || matches!(self, Self::ForwardAuth(_))
            || matches!(self, Self::Middleware(step) if step.is_guard())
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
    /// Replaces the whole path with a template that may use its capture groups.
    Groups(RewriteTarget),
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

/// Authentication by password, by an auth server, or by both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The password check, which comes first.
    pub basic: Option<BasicAuth>,
    /// The subrequest to `server`.
    pub external: Option<Auth>,
    /// The auth server. Without one, requests that need it get 503.
    pub server: Option<Upstream>,
    /// If set, one successful check is enough, and these address filters count as one. Otherwise all must succeed.
    pub any_of: Option<Vec<Filter>>,
}
