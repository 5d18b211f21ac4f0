//! Optional settings of a rule for the way to its backend and back.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backend::Upstream;
use crate::matching::Pattern;
use crate::variables::Template;

/// Settings for proxying a request. Most rules have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyOptions {
    /// The choice among a Service's endpoints.
    pub balance: Balance,
    /// The choice among the endpoints of a canary, if it has its own.
    pub canary_balance: Option<Balance>,
    /// Conditions for trying another endpoint. Replaces the gateway's default retries.
    pub next_upstream: Option<NextUpstream>,
    /// Maximum time for which a backend may accept no more of a request body.
    pub send_timeout: Option<Duration>,
    /// Whether the `Host` header names the endpoint's address.
    pub endpoint_as_host: bool,
    /// The `Connection` header for the backend.
    pub connection: Option<String>,
    /// Whether to speak HTTP/1.0 to the backend.
    pub http_10: bool,
    /// Whether to use TLS only if the client does.
    pub follows_scheme: bool,
    /// Whether to read a request body before sending it, so that the backend gets a `Content-Length`.
    pub buffers_request: bool,
    /// Maximum size of a response head in bytes, if larger than the gateway's default.
    pub max_head_bytes: usize,
    /// Receives a copy of each request.
    pub mirror: Option<MirrorTarget>,
    /// Serves the requests while the rule's Service has no endpoints.
    pub fallback: Option<Upstream>,
    /// Replacements for error responses. The first that lists a status applies.
    pub error_pages: Vec<ErrorPages>,
    /// The statuses with which a backend's response gives way to the gateway's plain page.
    pub hidden_errors: Vec<u16>,
    /// The headers, such as `X-Namespace`, that describe the rule to `fallback` and `error_pages`.
    pub origin: Vec<(String, String)>,
    /// Rewrites the `Location` and `Refresh` headers of a response.
    pub redirect: Option<Replacement>,
    /// Rewrites the `Domain` of a response's cookies.
    pub cookie_domain: Option<Replacement>,
    /// Rewrites the `Path` of a response's cookies.
    pub cookie_path: Option<Replacement>,
    /// Headers set on every response, errors included. An empty value removes the header.
    pub response_headers: Vec<(String, String)>,
    /// Limits the speed of each response.
    pub bandwidth: Option<Bandwidth>,
    /// Compresses responses with gzip.
    pub compression: Option<Compression>,
}

/// A method of choosing an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Balance {
    /// The less busy of two random endpoints.
    #[default]
    LeastRequests,
    /// Each endpoint in turn.
    RoundRobin,
    /// Consistent hashing of a key to a subset of this many endpoints.
    Hash(Template, usize),
    /// Session affinity by cookie.
    Cookie(Affinity),
}

/// Session affinity by cookie.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// The cookie's name.
    pub name: String,
    /// A value that clients do not know, such as the Service's UID. Without it, hashes would reveal pod addresses.
    pub salt: String,
    /// Whether sessions stay where they are when endpoints are added.
    pub persistent: bool,
    /// Whether a session moves when its endpoint fails. Otherwise its requests fail until the endpoint is unready.
    pub change_on_failure: bool,
    /// Seconds from now for the `Expires` attribute.
    pub expires: Option<u32>,
    /// The other attributes but `SameSite`, as in `; Path=/; HttpOnly`.
    pub attributes: String,
    /// The `SameSite` attribute.
    pub same_site: Option<String>,
    /// Whether to omit `SameSite=None` for browsers that reject it.
    pub conditional_same_site: bool,
    /// Whether to add `Secure` for clients that use HTTPS.
    pub secure_on_https: bool,
    /// A canary backend whose clients get no cookie.
    pub except: Option<Upstream>,
}

/// The failures after which a request is sent to another endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextUpstream {
    /// Whether to retry after a refused or broken connection.
    pub errors: bool,
    /// Whether to retry after a timeout.
    pub timeouts: bool,
    /// The response statuses to retry.
    pub statuses: BTreeSet<u16>,
    /// Whether to repeat a `POST` or `PATCH` that a backend has received.
    pub non_idempotent: bool,
    /// Maximum number of attempts, the first included.
    pub tries: u32,
    /// Time after which no further attempt starts.
    pub timeout: Option<Duration>,
}

/// A server that receives copies of requests. Its responses are discarded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorTarget {
    /// The server.
    pub to: Upstream,
    /// The `Host` header.
    pub host: String,
    /// Path and query.
    pub path: Template,
    /// Whether the copy includes the request body.
    pub with_body: bool,
}

/// A backend whose pages replace error responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorPages {
    /// Inclusive ranges of the statuses to replace.
    pub statuses: Vec<(u16, u16)>,
    /// The backend.
    pub to: Upstream,
    /// Whether the errors of the rule's backend are replaced too, besides the gateway's own.
    pub intercepts: bool,
    /// Traefik's form: the path to `GET`, with `{status}` and `{url}` filled in; the error's status is kept. Without
    /// it, `/` is requested with `X-Code`, and the page's status is used.
    pub query: Option<String>,
    /// With a `query`: inclusive ranges of statuses, each with the status that the client gets instead.
    pub rewrites: Vec<((u16, u16), u16)>,
}

/// A rewrite of part of a response header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replacement {
    /// Replaces the first text with the second.
    Text(Template, Template),
    /// Replaces a value that matches with the text, in which `$1` to `$9` are capture groups.
    Pattern(Pattern, Template),
}

impl Pattern {
    /// Returns the capture groups of the first match in `value`, the whole match first.
    pub fn captured<'a>(&self, value: &'a str) -> Option<Vec<&'a str>> {
        let groups = self.0.captures(value.as_bytes())?;
        Some(groups.iter().map(|group| group.and_then(|group| value.get(group.range())).unwrap_or_default()).collect())
    }
}

/// A limit on the speed of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bandwidth {
    /// Bytes per second. Not zero.
    pub rate: u64,
    /// Number of bytes sent at full speed first.
    pub after: u64,
}

/// The responses to compress. The default is that of ingress-nginx.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compression {
    /// Media types in lower case, or `*` for all. If empty, the usual text, script and font types.
    pub types: Vec<String>,
    /// Media types in lower case that are never compressed.
    pub excluded: Vec<String>,
    /// Minimum `Content-Length`.
    pub min_bytes: u64,
}

impl Default for Compression {
    fn default() -> Self {
        Self { types: Vec::new(), excluded: Vec::new(), min_bytes: 256 }
    }
}
