//! The steps of Traefik's Middlewares that no other filter expresses, and the decisions that they make per request.

use std::net::IpAddr;

use ipnet::IpNet;
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::encoding::decode;

/// Maximum compiled size of an expression, in bytes.
pub(super) const MAX_EXPRESSION_BYTES: usize = 64 << 10;
/// Maximum length of a URL or path that an expression rewrites, before and after.
const MAX_TEXT_BYTES: usize = 16 << 10;
/// Maximum number of matches replaced in one text. Each search may scan the whole text.
const MAX_REPLACEMENTS: usize = 64;

/// A step of a Traefik Middleware.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Middleware {
    /// Redirects a request if the URL changes. The flag makes the redirect permanent.
    Redirect(UrlChange, bool),
    /// Changes the path that the backend gets.
    Path(PathChange),
    /// Admits clients by address.
    Allow(AllowList),
    /// Answers 500 unless the host, or else the first of these headers that is set, is one of these names.
    Hosts {
        /// The allowed hosts.
        names: Vec<String>,
        /// Headers that carry the original host.
        headers: Vec<String>,
    },
    /// Sets request headers. An empty value removes the header.
    Request(Vec<(String, String)>),
    /// Sets response headers. An empty value removes the header.
    Response(Vec<(String, String)>),
    /// Sets response headers if the client uses TLS, or the request has one of the second list's headers.
    SecureResponse(Vec<(String, String)>, Vec<(String, String)>),
    /// Answers preflight requests and names the allowed origin.
    Cors(CorsHeaders),
}

impl Middleware {
    /// Returns whether the step restricts access.
    pub fn is_guard(&self) -> bool {
        matches!(self, Self::Allow(_) | Self::Hosts { .. })
    }
}

/// A regular expression with linear-time matching, as in Go.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Expression(Regex);

impl TryFrom<String> for Expression {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let mut builder = RegexBuilder::new(&text);
        builder.unicode(false).size_limit(MAX_EXPRESSION_BYTES).dfa_size_limit(MAX_EXPRESSION_BYTES);
        builder.build().map(Self).map_err(|error| error.to_string().lines().last().unwrap_or_default().to_owned())
    }
}

impl From<Expression> for String {
    fn from(expression: Expression) -> Self {
        expression.0.as_str().to_owned()
    }
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for Expression {}

impl Expression {
    /// Replaces all matches, or returns `None` if there is none. Fails with 414 beyond the limits.
    fn replace(&self, text: &str, replacement: &str) -> Result<Option<String>, u16> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(414);
        }
        let (text, mut new, mut end) = (text.as_bytes(), Vec::new(), None);
        for (count, groups) in self.0.captures_iter(text).enumerate() {
            let found = groups.get(0).ok_or(500_u16)?;
            new.extend(&text[end.unwrap_or(0)..found.start()]);
            groups.expand(replacement.as_bytes(), &mut new);
            end = Some(found.end());
            if count == MAX_REPLACEMENTS || new.len() > MAX_TEXT_BYTES {
                return Err(414);
            }
        }
        Ok(end.map(|end| String::from_utf8_lossy(&[&new, &text[end..]].concat()).into_owned()))
    }
}

/// The target of a redirect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UrlChange {
    /// Another scheme, and a port unless it is that scheme's default.
    Scheme(String, Option<u16>),
    /// A replacement of the matches in the whole URL.
    Replace(Expression, String),
}

impl UrlChange {
    /// Returns the new URL, or `None` if it is the same. `target` is the path with the query.
    ///
    /// # Errors
    /// Returns the status code to respond with.
    pub fn apply(&self, scheme: &str, authority: &str, target: &str) -> Result<Option<String>, u16> {
        match self {
            Self::Scheme(new_scheme, new_port) => {
                let split = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
                let (host, port) = split.map_or((authority, None), |(host, port)| (host, port.parse().ok()));
                let is_same = (scheme, explicit_port(scheme, port)) == (new_scheme, *new_port);
                let port = new_port.map(|port| format!(":{port}")).unwrap_or_default();
                Ok((!is_same).then(|| format!("{new_scheme}://{host}{port}{target}")))
            }
            Self::Replace(expression, replacement) => {
                let url = format!("{scheme}://{authority}{target}");
                Ok(expression.replace(&url, replacement)?.filter(|new| *new != url))
            }
        }
    }
}

/// Returns `port` unless it is the default of `scheme`.
pub(super) fn explicit_port(scheme: &str, port: Option<u16>) -> Option<u16> {
    port.filter(|port| !matches!((scheme, port), ("http", 80) | ("https", 443)))
}

/// A change of a request's path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathChange {
    /// Removes the first of these prefixes that the decoded path starts with.
    Strip(Vec<String>),
    /// Removes the first match at the start of the decoded path.
    StripMatch(Vec<Expression>),
    /// Prepends a text.
    Prepend(String),
    /// Replaces the whole path.
    Set(String),
    /// Replaces the matches in the encoded path.
    Replace(Expression, String),
}

/// A changed path, and the header that tells the backend about the change.
pub type ChangedPath = (String, Option<(&'static str, String)>);

impl PathChange {
    /// Applies the change to a path as the client encoded it. Returns `None` if it does not apply.
    ///
    /// # Errors
    /// Returns the status code to respond with.
    pub fn apply(&self, path: &str) -> Result<Option<ChangedPath>, u16> {
        let replaced = |new: String| (new, Some(("x-replaced-path", path.to_owned())));
        let changed = match self {
            Self::Strip(prefixes) => {
                let decoded = decode(path);
                prefixes.iter().find(|it| decoded.starts_with(it.as_bytes())).map(|it| strip(path, it.len()))
            }
            Self::StripMatch(expressions) => {
                let decoded = decode(path);
                let mut matches = expressions.iter().filter_map(|it| it.0.find(&decoded));
                matches.find(|it| !it.is_empty() && decoded.starts_with(it.as_bytes())).map(|it| strip(path, it.len()))
            }
            Self::Prepend(prefix) => Some((format!("{prefix}{path}"), None)),
            Self::Set(new) => Some(replaced(new.clone())),
            Self::Replace(expression, replacement) => expression.replace(path, replacement)?.map(replaced),
        };
        Ok(changed.map(|(new, header)| {
            // The result is only ever a path: the query stays the client's.
            let new = new.replace('?', "%3F").replace('#', "%23").replace(' ', "%20");
            (if new.starts_with('/') { new } else { format!("/{new}") }, header)
        }))
    }
}

/// Removes the first `count` decoded bytes from an encoded path.
fn strip(path: &str, count: usize) -> ChangedPath {
    let (bytes, mut end) = (path.as_bytes(), 0);
    for _ in 0..count {
        let is_escape =
            matches!(bytes.get(end..end + 3), Some([b'%', a, b]) if a.is_ascii_hexdigit() && b.is_ascii_hexdigit());
        end += if is_escape { 3 } else { 1 };
    }
    let (prefix, rest) = bytes.split_at(end.min(bytes.len()));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(rest), Some(("x-forwarded-prefix", text(prefix))))
}

/// The clients that may pass, and the place where their address is found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowList {
    /// The allowed addresses.
    pub ranges: Vec<IpNet>,
    /// The position of the address in `X-Forwarded-For`, counted from its end and from 1. Zero if unused.
    pub depth: usize,
    /// Without a depth, the address is the last in `X-Forwarded-For` that is outside these ranges, if any are given.
    pub excluded: Vec<IpNet>,
    /// The status code of a refusal.
    pub status: u16,
}

impl AllowList {
    /// Returns whether a request may pass. `forwarded_for` is the header of a trusted proxy, or empty.
    pub fn admits(&self, client: IpAddr, forwarded_for: &str) -> bool {
        let is_within = |ranges: &[IpNet], address: &IpAddr| ranges.iter().any(|range| range.contains(address));
        let mut hops = forwarded_for.rsplit(',').map(|hop| hop.trim().parse::<IpAddr>().ok());
        let address = match self.depth.checked_sub(1) {
            Some(skipped) => hops.nth(skipped).flatten(),
            None if self.excluded.is_empty() => Some(client),
            None => hops.find(|hop| hop.is_none_or(|hop| !is_within(&self.excluded, &hop))).flatten(),
        };
        address.is_some_and(|address| is_within(&self.ranges, &address.to_canonical()))
    }
}

/// The `accessControl` fields of a `headers` Middleware. Lists are formatted as in the headers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsHeaders {
    /// Allowed origins, or `*`.
    pub origins: Vec<String>,
    /// Expressions for further origins.
    pub origin_expressions: Vec<Expression>,
    /// `Access-Control-Allow-Credentials`.
    pub credentials: bool,
    /// `Access-Control-Allow-Methods`.
    pub methods: String,
    /// `Access-Control-Allow-Headers`.
    pub headers: String,
    /// `Access-Control-Expose-Headers`.
    pub exposed: String,
    /// `Access-Control-Max-Age`, or empty.
    pub max_age: String,
    /// Whether to add `Vary: Origin`.
    pub varies: bool,
}

impl CorsHeaders {
    /// Returns the value of `Access-Control-Allow-Origin` for a request from `origin`; empty if it is not allowed.
    pub fn allowed<'a>(&'a self, origin: &'a str) -> &'a str {
        let listed = self.origins.iter().find(|listed| *listed == origin || *listed == "*").map(String::as_str);
        let matched = || self.origin_expressions.iter().any(|it| it.0.is_match(origin.as_bytes())).then_some(origin);
        listed.or_else(matched).unwrap_or_default()
    }
}

/// The settings of a `forwardAuth` Middleware. Header names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// The auth server's host, with its port unless that is the scheme's default.
    pub authority: String,
    /// The path and query to request.
    pub target: String,
    /// The URL against which a relative redirect is resolved. Without it, redirects are relayed as they are.
    pub base: Option<String>,
    /// Whether to use the client's method instead of `GET`.
    pub keeps_method: bool,
    /// Whether `X-Forwarded` headers that an earlier Middleware has set are kept.
    pub keeps_forwarded: bool,
    /// The client's headers that the auth server gets. If empty, it gets all.
    pub request_headers: Vec<String>,
    /// The headers of an approval that replace the client's.
    pub response_headers: Vec<String>,
    /// An expression for more of those.
    pub response_expression: Option<Expression>,
    /// The URL to which the client is redirected if the auth server answers 401.
    pub sign_in: Option<String>,
    /// The cookies of an approval that the client gets.
    pub cookies: Vec<String>,
}

/// Returns whether a request header frames or routes the request, so that no login may replace it.
pub(super) fn is_structural(name: &str) -> bool {
    matches!(name, "connection" | "content-length" | "host" | "transfer-encoding" | "upgrade" | "x-skein-hops")
}

impl ForwardAuth {
    /// Returns whether only the auth server may set a request header. Many servers treat underscores as dashes.
    pub fn owns_header(&self, name: &str) -> bool {
        let dashed = name.replace('_', "-");
        let is_match = |it: &Expression| it.0.is_match(name.as_bytes()) || it.0.is_match(dashed.as_bytes());
        let is_listed = self.response_headers.iter().any(|listed| listed.replace('_', "-") == dashed);
        !is_structural(name) && (is_listed || self.response_expression.as_ref().is_some_and(is_match))
    }

    /// Returns the absolute form of a redirect's target, if it is to be changed.
    pub fn resolve(&self, location: &str) -> Option<String> {
        let is_relative = url::Url::parse(location) == Err(url::ParseError::RelativeUrlWithoutBase);
        Some(url::Url::parse(self.base.as_ref().filter(|_| is_relative)?).ok()?.join(location).ok()?.into())
    }
}
