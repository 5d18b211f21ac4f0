//! Parsing of the ingress-nginx annotations that the gateway supports.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};

use crate::reader::{Object, text};

use super::conditions::Rejection;
use super::guards::{self, NGINX as PREFIX};
use super::matching::Matcher;
use super::rule::{Auth, BackendAddress, BackendTls, Cors, Filter, PathRewrite, Roots, Rule, Upstream, VARIABLES};

/// The parsed annotations of an Ingress.
#[derive(Default)]
pub(super) struct Annotations {
    /// Template for the rule of each path, without backends.
    pub rule: Rule,
    use_regex: bool,
    target: Option<String>,
    /// An annotation that guards whole hosts but cannot be applied.
    pub host_guard: Option<String>,
    /// Whether to redirect clients to HTTPS. `None` redirects if the host has TLS.
    pub secure: Option<bool>,
    pub canary: Option<Canary>,
    pub warnings: Vec<Rejection>,
    /// Total size of the annotation values in bytes. Each path holds a copy.
    pub size: usize,
    h2: bool,
    tls: bool,
}

pub(super) struct Canary {
    pub weight: u32,
    pub total: u32,
    /// Header matches that force a request to the canary (`true`) or away from it (`false`).
    pub headers: Vec<((String, Matcher), bool)>,
}

impl Annotations {
    pub fn of(ingress: &Object) -> Self {
        let all = ingress.value["metadata"]["annotations"].as_object().into_iter().flatten();
        let remaining =
            all.filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?, text(value).trim()))).collect();
        let mut parser = AnnotationParser { remaining, invalid: Vec::new() };
        let size = parser.remaining.values().map(|value| value.len()).sum();
        let mut read = Annotations { size, ..parser.all() };
        for (name, value) in &parser.invalid {
            read.warnings.push(("InvalidAnnotation", format!("{PREFIX}{name}: {value:?} is invalid")));
        }
        if !parser.remaining.is_empty() {
            let names: Vec<_> = parser.remaining.keys().map(|name| format!("{PREFIX}{name}")).collect();
            read.warnings.push(("UnsupportedAnnotation", format!("unsupported annotations: {}", names.join(", "))));
        }
        let is_applied = |key: &str, value: &str| {
            // Charts often repeat a guard under the prefixes of several controllers.
            let name = key.rsplit('/').next().unwrap_or(key);
            ingress.annotation(&format!("{PREFIX}{name}")).is_some_and(|ours| ours.trim() == value)
                && !parser.remaining.contains_key(name)
        };
        let ignored = guards::of(&ingress.value).filter(|(key, value)| !is_applied(key, value));
        let invalid =
            parser.invalid.iter().filter(|(name, _)| name.starts_with("auth-") || name.ends_with("-source-range"));
        let failed: Vec<_> =
            invalid.map(|(name, _)| format!("{PREFIX}{name}")).chain(ignored.map(|(key, _)| key.to_owned())).collect();
        read.host_guard = failed.iter().find(|key| guards::covers_host(key)).cloned();
        if let Some(key) = failed.first() {
            read.fail_closed(guards::not_applied(key));
        }
        read
    }

    /// Makes all requests fail with 503 and records `why` as a warning.
    pub fn fail_closed(&mut self, why: String) {
        self.warnings.push(("Unguarded", why));
        self.rule.filters = vec![Filter::Fail(503)];
    }

    /// Returns whether any annotation restricts access, whether or not it is supported.
    pub fn is_guarded(&self) -> bool {
        self.rule.filters.iter().any(Filter::is_guard)
    }

    /// Returns whether `rewrite-target` applies to `path`. ingress-nginx does not rewrite a path that equals the
    /// target.
    pub fn rewrites(&self, path: Option<&str>) -> bool {
        self.target.is_some() && self.target.as_deref() != path
    }

    /// Returns whether `path` is treated as a regular expression.
    pub fn is_pattern(&self, path: &str) -> bool {
        self.use_regex || self.rewrites(Some(path))
    }

    /// Applies `backend-protocol`. Like nginx, does not verify the backend's certificate.
    pub fn with_protocol(&self, upstream: Upstream) -> Upstream {
        let name =
            if let BackendAddress::Named(host, _) = &upstream.destination { host.clone() } else { String::new() };
        let tls = self.tls.then(|| Box::new(BackendTls { name, alt_names: Vec::new(), roots: Roots::Any }));
        Upstream { h2: upstream.h2 || self.h2, tls, ..upstream }
    }
}

struct AnnotationParser<'a> {
    /// Annotations not yet consumed.
    remaining: BTreeMap<&'a str, &'a str>,
    invalid: Vec<(&'a str, &'a str)>,
}

impl<'a> AnnotationParser<'a> {
    fn read<T>(&mut self, name: &str, read: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let (name, value) = self.remaining.remove_entry(name).filter(|(_, value)| !value.is_empty())?;
        let found = read(value);
        self.invalid.extend(found.is_none().then_some((name, value)));
        found
    }

    fn parsed<T: std::str::FromStr>(&mut self, name: &str) -> Option<T> {
        self.read(name, |value| value.to_ascii_lowercase().parse().ok())
    }

    fn text(&mut self, name: &str) -> Option<String> {
        self.read(name, |value| (!value.contains(char::is_control)).then(|| value.to_owned()))
    }

    fn is_on(&mut self, name: &str) -> bool {
        self.parsed(name) == Some(true)
    }

    fn seconds(&mut self, name: &str) -> Option<Duration> {
        let seconds: u32 = self.read(name, |value| value.trim_end_matches('s').parse().ok())?;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    fn all(&mut self) -> Annotations {
        let target = self.text("rewrite-target");
        let filters = [
            self.read("denylist-source-range", ranges).map(Filter::Deny),
            self.read("whitelist-source-range", ranges).map(Filter::Allow),
            self.read("allowlist-source-range", ranges).map(Filter::Allow),
            self.text("permanent-redirect").map(|url| Filter::Location(url, 301)),
            self.text("temporal-redirect").map(|url| Filter::Location(url, 302)),
            self.read("proxy-body-size", size).filter(|size| *size > 0).map(Filter::BodyLimit),
            self.is_on("enable-cors").then(|| Filter::Cors(self.cors())),
            self.auth().map(Filter::Auth),
            self.text("upstream-vhost").map(Filter::Host),
            target.clone().map(|target| Filter::Path(PathRewrite::Groups(target))),
        ];
        let rule = Rule {
            filters: filters.into_iter().flatten().collect(),
            idle_timeout: self.seconds("proxy-read-timeout").max(self.seconds("proxy-send-timeout")),
            connect_timeout: self.seconds("proxy-connect-timeout"),
            ..Rule::default()
        };
        let protocol = |value: &str| {
            ["HTTP", "HTTPS", "GRPC", "GRPCS"].into_iter().find(|known| known.eq_ignore_ascii_case(value))
        };
        let protocol = self.read("backend-protocol", protocol).unwrap_or_default();
        Annotations {
            rule,
            use_regex: self.is_on("use-regex"),
            target,
            host_guard: None,
            secure: self
                .is_on("force-ssl-redirect")
                .then_some(true)
                .or(self.parsed("ssl-redirect").filter(|on: &bool| !on)),
            canary: self.is_on("canary").then(|| self.canary()),
            warnings: Vec::new(),
            size: 0,
            h2: protocol.starts_with("GRPC"),
            tls: protocol.ends_with('S'),
        }
    }

    fn auth(&mut self) -> Option<Auth> {
        // With `$host` in the authority, a client could choose its own auth server.
        let is_usable =
            |url: &url::Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains(['$', '@']);
        let url =
            self.read("auth-url", |value| value.parse().ok().filter(is_usable).filter(|_| has_known_variables(value)))?;
        let name = url.host_str()?.to_owned();
        let tls = (url.scheme() == "https")
            .then(|| Box::new(BackendTls { name: name.clone(), alt_names: Vec::new(), roots: Roots::System }));
        let with_return_url = |url: String| match url.split_once('?') {
            Some((_, query)) if query.split('&').any(|pair| pair.starts_with("rd=")) => url,
            query => format!("{url}{}rd=$scheme://$http_host$escaped_request_uri", query.map_or('?', |_| '&')),
        };
        Some(Auth {
            to: Upstream { destination: BackendAddress::Named(name, url.port_or_known_default()?), h2: false, tls },
            host: url.authority().to_owned(),
            path: url[url::Position::BeforePath..url::Position::AfterQuery].to_owned(),
            sign_in: self.text("auth-signin").map(with_return_url),
            headers: self
                .read("auth-response-headers", |all| Some(list(all).map(str::to_owned).collect()))
                .unwrap_or_default(),
        })
    }

    fn cors(&mut self) -> Cors {
        const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
        let origins: Vec<_> = list(self.read("cors-allow-origin", Some).unwrap_or("*")).map(str::to_owned).collect();
        Cors {
            // nginx responds with a literal `*`, for which browsers send no credentials.
            credentials: self.parsed("cors-allow-credentials").unwrap_or(true)
                && origins.iter().all(|origin| origin != "*"),
            origins,
            methods: self.text("cors-allow-methods").unwrap_or_else(|| "GET, PUT, POST, DELETE, PATCH, OPTIONS".into()),
            headers: self.text("cors-allow-headers").unwrap_or_else(|| HEADERS.into()),
            exposed: self.text("cors-expose-headers").unwrap_or_default(),
            seconds: self.parsed("cors-max-age").unwrap_or(1_728_000),
        }
    }

    fn canary(&mut self) -> Canary {
        const WORDS: [(&str, bool); 2] = [("always", true), ("never", false)];
        let mut headers = Vec::new();
        if let Some(name) = self.parsed::<String>("canary-by-header") {
            let words = self.read("canary-by-header-value", Some).map_or(WORDS.to_vec(), |value| vec![(value, true)]);
            headers.extend(
                words.into_iter().map(|(word, to_canary)| ((name.clone(), Matcher::Exact(word.into())), to_canary)),
            );
        }
        if let Some(name) = self.text("canary-by-cookie") {
            let test = |word| {
                Some(Matcher::Pattern(format!("(^|; *){}={word}(;|$)", regex::escape(&name)).try_into().ok()?, 0))
            };
            headers.extend(
                WORDS.into_iter().filter_map(|(word, to_canary)| Some((("cookie".into(), test(word)?), to_canary))),
            );
        }
        let total = self.parsed("canary-weight-total").unwrap_or(100_u32).max(1);
        Canary { weight: self.parsed("canary-weight").unwrap_or(0), total, headers }
    }
}

/// Returns whether `url` uses only supported variables. An unknown one would be sent verbatim and mislead the auth
/// server.
fn has_known_variables(url: &str) -> bool {
    let mut names =
        url.split('$').skip(1).map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next());
    names.all(|name| name.is_some_and(|name| VARIABLES.contains(&name)))
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn ranges(text: &str) -> Option<Vec<Ipv4Net>> {
    let range = |text: &str| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    let all: Vec<_> = list(text).map(range).collect::<Option<_>>()?;
    Some(all.into_iter().filter_map(|range| if let IpNet::V4(range) = range { Some(range) } else { None }).collect())
}

fn size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let unit =
        [('k', 10), ('m', 20), ('g', 30)].into_iter().find_map(|(unit, bits)| Some((text.strip_suffix(unit)?, bits)));
    let (digits, bits) = unit.unwrap_or((&text, 0));
    digits.parse::<u64>().ok()?.checked_mul(1 << bits)
}
