//! The annotations that match, rewrite and redirect paths.

use std::collections::BTreeSet;

use skein_state::reader::{Object, items, text};

use crate::expression;
use crate::rewrite::RewriteTarget;
use crate::rule::{Filter, PathRewrite};
use crate::variables::{self, Piece, Template};

use super::parser::{Location, Parser, Phase, constant};

/// The statuses with which nginx sends a `Location`.
const REDIRECT_CODES: [u16; 5] = [301, 302, 303, 307, 308];

/// The texts are kept as written, because named groups have another number in each path.
pub struct PathOptions {
    use_regex: bool,
    /// The names of the capture groups of all paths.
    group_names: BTreeSet<String>,
    target: Option<String>,
    logs_rewrites: bool,
    forwarded_prefix: Option<String>,
    backend_host: Option<String>,
    redirect: Option<(String, u16)>,
    /// Whether redirects to a path leave out the scheme and host.
    is_relative: bool,
    /// Whether to redirect clients to HTTPS. `None` redirects if the host has TLS.
    pub secure: Option<bool>,
    pub keeps_slash: Option<bool>,
    names_port: bool,
}

pub(super) fn read(parser: &mut Parser) -> PathOptions {
    let paths = items(&parser.ingress.spec()["rules"]).flat_map(|rule| items(&rule["http"]["paths"]));
    let names =
        &paths.flat_map(|path| expression::group_names(text(&path["path"]))).map(str::to_ascii_lowercase).collect();
    let (permanent, temporal) = (
        redirect(parser, names, ["permanent-redirect", "permanent-redirect-code"], 301),
        redirect(parser, names, ["temporal-redirect", "temporal-redirect-code"], 302),
    );
    let (is_forced, when_secured) = (parser.is_on("force-ssl-redirect"), parser.flag("ssl-redirect"));
    PathOptions {
        use_regex: parser.is_on("use-regex"),
        target: checked(parser, names, "rewrite-target"),
        logs_rewrites: parser.is_on("enable-rewrite-log"),
        forwarded_prefix: checked(parser, names, "x-forwarded-prefix"),
        backend_host: checked(parser, names, "upstream-vhost"),
        group_names: names.clone(),
        redirect: temporal.or(permanent),
        is_relative: parser.is_on("relative-redirects"),
        secure: is_forced.then_some(true).or(when_secured.filter(|on| !on)),
        keeps_slash: parser.flag("preserve-trailing-slash"),
        names_port: parser.is_on("use-port-in-redirects"),
    }
}

fn redirect(
    parser: &mut Parser,
    groups: &BTreeSet<String>,
    [url, code]: [&'static str; 2],
    default: u16,
) -> Option<(String, u16)> {
    let code = parser.try_read(code, |code| {
        code.parse().ok().filter(|code| REDIRECT_CODES.contains(code)).ok_or(format!("use one of {REDIRECT_CODES:?}"))
    });
    Some((checked(parser, groups, url)?, code.unwrap_or(default)))
}

/// Takes a text with variables, and reports those that are unknown.
fn checked(parser: &mut Parser, groups: &BTreeSet<String>, name: &'static str) -> Option<String> {
    let (value, ingress) = (parser.text(name)?, parser.ingress);
    let anywhere = Location { path: None, service: &serde_json::Value::Null };
    if let Err(why) = Template::parse_with(&value, &|name| of_location(ingress, &anywhere, groups, name)) {
        parser.reject(name, &format!("{why}; it is used as written"));
    }
    Some(value)
}

/// Returns the value of a variable for one path. A group that only other paths name is empty.
fn of_location(ingress: &Object, location: &Location, groups: &BTreeSet<String>, name: &str) -> Option<Piece> {
    let mut own = expression::group_names(location.path.unwrap_or_default()).zip(1..);
    let group = own.find(|(own, _)| !name.is_empty() && own.eq_ignore_ascii_case(name));
    let known = group.map(|(_, number)| Piece::Group(number)).or_else(|| variables::piece(name));
    let is_foreign = groups.contains(&name.to_ascii_lowercase());
    known.or_else(|| constant(ingress, location, name).or(is_foreign.then(String::new)).map(Piece::Text))
}

impl PathOptions {
    /// Returns the `rewrite-target` of `path`. ingress-nginx does not rewrite a path that equals the target.
    fn target(&self, path: &str) -> Option<&str> {
        self.target.as_deref().filter(|target| *target != path)
    }

    /// Returns whether `path` is treated as a regular expression.
    pub fn is_pattern(&self, path: &str) -> bool {
        self.use_regex || self.target(path).is_some()
    }

    /// Parses a text for one path. An unknown variable stays as it is.
    fn template(&self, ingress: &Object, location: &Location, text: &str) -> Template {
        let other = |name: &str| {
            of_location(ingress, location, &self.group_names, name).or_else(|| Some(Piece::Text(format!("${name}"))))
        };
        Template::parse_with(text, &other).unwrap_or_else(|_| Template::literal(text))
    }

    /// Returns the filters of one path. With `is_guarded`, a rewrite that redirects waits for the guards.
    pub fn filters(&self, ingress: &Object, host: &str, location: &Location, is_guarded: bool) -> Vec<(Phase, Filter)> {
        let parse = |text: &str| self.template(ingress, location, text);
        let header = |name: &str, value: &Option<String>| {
            Some((Phase::Request, Filter::Header(name.into(), parse(value.as_ref()?))))
        };
        // A default backend has the path `/`. That of all hosts is never rewritten.
        let target = location.path.or((!host.is_empty()).then_some("/")).and_then(|path| self.target(path));
        let target = target.map(|target| RewriteTarget::of(target, self.logs_rewrites, parse));
        let prefix = target.as_ref().and_then(|_| header("x-forwarded-prefix", &self.forwarded_prefix));
        let rewrite = target.map(|target| {
            let phase = if target.is_url && !is_guarded { Phase::Redirect } else { Phase::Request };
            (phase, Filter::Path(PathRewrite::Groups(target)))
        });
        let redirect = self.redirect.as_ref();
        let redirect = redirect.map(|(url, code)| (Phase::Redirect, Filter::Location(parse(&self.url(url)), *code)));
        [redirect, rewrite, prefix, header("host", &self.backend_host)].into_iter().flatten().collect()
    }

    /// Completes the target of a redirect to a URL.
    pub fn url(&self, target: &str) -> String {
        let is_completed = target.starts_with('/') && !target.starts_with("//") && !self.is_relative;
        format!("{}{target}", if is_completed { "$scheme://$http_host" } else { "" })
    }

    /// Returns the filters that redirect to HTTPS.
    pub fn secure_filters(&self) -> Vec<Filter> {
        let port = if self.names_port { ":443" } else { "" };
        let target = if self.keeps_slash == Some(false) { "$trimmed_request_uri" } else { "$request_uri" };
        let is_usual = !self.names_port && self.keeps_slash != Some(false);
        let own = Template::parse(&format!("https://$host{port}{target}")).ok().filter(|_| !is_usual);
        own.map(Filter::SecureAt).into_iter().chain([Filter::Secure]).collect()
    }
}
