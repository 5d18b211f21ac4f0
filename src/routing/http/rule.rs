//! What is done with a request that has found its route.

use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::routes::Listen;

/// The nginx variables that the gateway fills into URLs.
pub const VARIABLES: [&str; 6] =
    ["scheme", "host", "http_host", "request_method", "request_uri", "escaped_request_uri"];

/// A rule of a route, or a path of an Ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The object that it is of, for the log.
    pub source: String,
    /// In order.
    pub filters: Vec<Filter>,
    /// Where requests go.
    pub shares: Vec<Share>,
    /// How long it may take until the answer is whole.
    pub whole: Option<Duration>,
    /// The same for one try.
    pub attempt: Option<Duration>,
    /// How long a pod may be silent.
    pub silence: Option<Duration>,
    /// How long it may take to connect to one.
    pub connect: Option<Duration>,
    /// How often a request is tried again, if the route says.
    pub retries: Option<u32>,
    /// After which answers it is too.
    pub retry_codes: Vec<u16>,
    /// After how long.
    pub backoff: Option<Duration>,
}

/// A backend's part of a rule's requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Of the sum of all.
    pub weight: u32,
    /// Whom they go to, or the status that they are answered with.
    pub to: Result<Upstream, u16>,
    /// After the rule's.
    pub filters: Vec<Filter>,
}

/// Picks a share by its weight and a random number.
pub fn draw(shares: &[Share], lot: u64) -> Option<&Share> {
    let mut left = lot.checked_rem(shares.iter().map(|share| u64::from(share.weight)).sum())?;
    shares.iter().find(|share| left.checked_sub(share.weight.into()).map(|rest| left = rest).is_none())
}

/// A backend, and how it is spoken to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Upstream {
    /// Where it is.
    pub place: Place,
    /// By HTTP/2.
    pub h2: bool,
    /// By TLS.
    pub tls: Option<Box<Trust>>,
}

/// Where a backend is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// At the endpoints that the routes have for this.
    Service(Listen),
    /// At a host and port outside the cluster. The data path refuses addresses of pods, Services and nodes.
    Named(String, u16),
    /// As [`Place::Named`], or at one of the gateway's own ports.
    Published(String, u16),
    /// At a full name in the cluster's DNS, which the rule's namespace is allowed to use, and a port.
    Cluster(String, u16),
}

/// Whom a backend has to prove to be.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Trust {
    /// The name that is asked for.
    pub name: String,
    /// Hosts and URIs of which its certificate must have one; if empty, the name.
    pub others: Vec<String>,
    /// Who must have signed.
    pub roots: Roots,
}

/// Who is believed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Roots {
    /// Anybody.
    Any,
    /// Whom the host believes.
    System,
    /// Which of [`Web::authorities`](super::Web).
    Given(String),
}

/// One step on a request's way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// Changes the request's headers.
    Request(Edit),
    /// Changes the answer's.
    Response(Edit),
    /// Sends the client elsewhere.
    Redirect(Redirect),
    /// Sends the client to a URL, with this status.
    Location(String, u16),
    /// Sends a client without TLS to HTTPS.
    Secure,
    /// Changes the host.
    Host(String),
    /// Changes the path.
    Path(NewPath),
    /// Sends a copy of so many in so many requests.
    Mirror(Upstream, u32, u32),
    /// Answers browsers' questions about other origins.
    Cors(Cors),
    /// Refuses all other clients.
    Allow(Vec<Ipv4Net>),
    /// Refuses these.
    Deny(Vec<Ipv4Net>),
    /// Refuses bodies of more bytes.
    BodyLimit(u64),
    /// Asks another server first.
    Auth(Auth),
    /// Answers with this status.
    Fail(u16),
}

impl Filter {
    /// Tells whether it decides who may pass.
    pub(super) fn is_guard(&self) -> bool {
        matches!(self, Self::Allow(_) | Self::Deny(_) | Self::Auth(_) | Self::Fail(_))
    }
}

/// Changes of headers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// In the place of any there are.
    pub set: Vec<(String, String)>,
    /// Beside them.
    pub add: Vec<(String, String)>,
    /// Names.
    pub remove: Vec<String>,
}

/// What differs from the URL that was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// `http` or `https`; brings its own port.
    pub scheme: Option<String>,
    /// The host.
    pub host: Option<String>,
    /// The port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<NewPath>,
    /// The answer's status.
    pub status: u16,
}

/// How a path is changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewPath {
    /// All of it.
    Whole(String),
    /// The prefix that has matched.
    Prefix(String),
    /// All of it, with `$1` for what the expression's first group has matched.
    Groups(String),
}

/// Cross-origin resource sharing. Lists are as in the headers; `*` allows what is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    /// A star in one stands for any labels.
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
    /// Tells whether pages of an origin may ask.
    pub fn allows(&self, origin: &str) -> bool {
        self.origins.iter().any(|allowed| match allowed.split_once('*') {
            Some((before, after)) => origin.strip_prefix(before).is_some_and(|rest| rest.ends_with(after)),
            None => allowed.eq_ignore_ascii_case(origin),
        })
    }
}

/// Who says whether a request may pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// The server.
    pub to: Upstream,
    /// The `Host` that it is asked for.
    pub host: String,
    /// Path and query, which may name variables of nginx.
    pub path: String,
    /// Where clients are sent whom it answers 401; may name them too.
    pub sign_in: Option<String>,
    /// Headers of its answer that go to the backend.
    pub headers: Vec<String>,
}
