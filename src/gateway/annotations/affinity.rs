//! The annotations that choose among a Service's endpoints: cookie affinity, hashing and `load-balance`.

use skein_object::kinds;
use skein_state::reader::{Object, text};
use skein_topology::labels::TOPOLOGY_MODES;
use skein_topology::listen::Listen;

use crate::builder::Builder;
use crate::guards::NGINX;
use crate::rule::{BackendAddress, Rule};
use crate::upstream::options::{Affinity, Balance};

use super::parser::{Location, Parser};

/// Size of a subset for `upstream-hash-by-subset` if none is given.
const DEFAULT_SUBSET_SIZE: usize = 3;
const CANARY_BEHAVIOR: &str = "affinity-canary-behavior";

pub(super) fn read(parser: &mut Parser) {
    let (cookie, hash) = (cookie(parser), hash(parser));
    let round_robin = one_of(parser, "load-balance", &["round_robin", "ewma"]) == Some("round_robin");
    let balance = cookie.map(Balance::Cookie).or(hash).or(round_robin.then_some(Balance::RoundRobin));
    // With `service-upstream` nginx knows only the ClusterIP, and the Service's own balancing decides.
    let is_left_to_service = parser.is_on("service-upstream");
    if let Some(balance) = balance.filter(|_| !is_left_to_service) {
        parser.effects.rule.options.get_or_insert_default().balance = balance;
        parser.effects.rule_edits.push(Box::new(ignore_topology));
        parser.effects.rule_edits.push(Box::new(complete_cookie));
    }
}

/// Records in `main` how the endpoints of its canary `own` are chosen. The cookie of `main` covers them, unless
/// `ingress` declines it.
pub(crate) fn balance_canary(main: &mut Rule, ingress: &Object, own: &Rule) {
    let behavior = ingress.annotation(&format!("{NGINX}{CANARY_BEHAVIOR}")).unwrap_or_default();
    if let Some(Balance::Cookie(affinity)) = main.options.as_mut().map(|options| &mut options.balance) {
        if !behavior.trim().eq_ignore_ascii_case("legacy") {
            return;
        }
        affinity.except = own.backends.first().and_then(|canary| canary.to.clone().ok());
    }
    if let Some(balance @ (Balance::Hash(..) | Balance::RoundRobin)) = own.options.as_ref().map(|it| &it.balance) {
        main.options.get_or_insert_default().canary_balance = Some(balance.clone());
    }
}

fn one_of<'a>(parser: &mut Parser<'a>, name: &'a str, known: &[&'static str]) -> Option<&'static str> {
    parser.try_read(name, |value| {
        let found = known.iter().find(|known| known.eq_ignore_ascii_case(value));
        found.copied().ok_or_else(|| format!("expected {}", known.join(" or ")))
    })
}

fn hash(parser: &mut Parser) -> Option<Balance> {
    let size = parser.parsed("upstream-hash-by-subset-size").filter(|size| *size > 0).unwrap_or(DEFAULT_SUBSET_SIZE);
    let size = if parser.is_on("upstream-hash-by-subset") { size } else { 1 };
    parser.template("upstream-hash-by").map(|key| Balance::Hash(key, size))
}

fn cookie(parser: &mut Parser) -> Option<Affinity> {
    let is_token = |name: &str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b));
    let name = parser.read("session-cookie-name", |name| is_token(name).then_some(name));
    one_of(parser, CANARY_BEHAVIOR, &["sticky", "legacy"]);
    let affinity = Affinity {
        name: name.unwrap_or("INGRESSCOOKIE").into(),
        persistent: one_of(parser, "affinity-mode", &["balanced", "persistent"]) == Some("persistent"),
        change_on_failure: parser.is_on("session-cookie-change-on-failure"),
        expires: parser.parsed("session-cookie-expires"),
        same_site: one_of(parser, "session-cookie-samesite", &["None", "Lax", "Strict"]).map(Into::into),
        conditional_same_site: parser.is_on("session-cookie-conditional-samesite-none"),
        secure_on_https: !parser.is_on("session-cookie-secure"),
        attributes: attributes(parser),
        ..Affinity::default()
    };
    let secure = if affinity.secure_on_https { "" } else { "; Secure" };
    one_of(parser, "affinity", &["cookie"])?;
    Some(Affinity { attributes: format!("{}{secure}; HttpOnly", affinity.attributes), ..affinity })
}

fn attributes(parser: &mut Parser) -> String {
    let plain = |value: &str| value.bytes().all(|b| b.is_ascii_graphic() && b != b';').then(|| value.to_owned());
    let all = [
        ("Max-Age", parser.parsed::<u32>("session-cookie-max-age").map(|seconds| seconds.to_string())),
        ("Domain", parser.read("session-cookie-domain", plain)),
        ("Path", parser.read("session-cookie-path", plain)),
    ];
    all.into_iter().filter_map(|(name, value)| Some(format!("; {name}={}", value?))).collect()
}

/// Makes a rule choose among all endpoints of a Service that prefers near ones. Otherwise nodes would choose differently.
fn ignore_topology(builder: &mut Builder, ingress: &Object, location: &Location, rule: &mut Rule) {
    let Some(entry) = builder.reader.get(&kinds::SERVICE, ingress.namespace(), text(&location.service["name"])) else {
        return;
    };
    let service = entry.value();
    let [deprecated, mode] = TOPOLOGY_MODES.map(|name| &service["metadata"]["annotations"][name]);
    let hints = [&service["spec"]["trafficDistribution"], deprecated, mode];
    for to in rule.backends.iter_mut().flat_map(|backend| &mut backend.to) {
        if let BackendAddress::Service(Listen::Virtual { protocol, address }) = to.destination
            && hints.iter().any(|hint| hint.is_string())
        {
            to.destination =
                BackendAddress::Service(Listen::Nowhere { protocol, service: entry.uid, port: address.port() });
        }
    }
}

/// Adds the parts of the cookie that depend on the path.
fn complete_cookie(builder: &mut Builder, ingress: &Object, location: &Location, rule: &mut Rule) {
    let Some(Balance::Cookie(affinity)) = rule.options.as_mut().map(|options| &mut options.balance) else { return };
    let service = builder.reader.get(&kinds::SERVICE, ingress.namespace(), text(&location.service["name"]));
    affinity.salt = service.map_or(ingress.entry.uid, |service| service.uid).to_string();
    if !affinity.attributes.contains("; Path=") {
        affinity.attributes.insert_str(0, &format!("; Path={}", cookie_path(location.path.unwrap_or("/"))));
    }
}

/// Returns the `Path` for a location. A browser would never send back a cookie whose path is an expression, so that is
/// cut to the segments before its first operator.
fn cookie_path(path: &str) -> &str {
    match path.find(|c: char| !c.is_ascii_graphic() || "\\^$*+?()[]{}|;".contains(c)) {
        Some(end) => path[..end].rfind('/').filter(|slash| *slash > 0).map_or("/", |slash| &path[..slash]),
        None => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_path_of_an_expression_is_its_literal_directory() {
        for (path, expected) in
            [("/a.b/c/", "/a.b/c/"), ("/app(/|$)(.*)", "/"), ("/v1/app/.*", "/v1/app"), ("^/é", "/")]
        {
            assert_eq!(cookie_path(path), expected);
        }
    }
}
