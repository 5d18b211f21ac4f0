//! Traefik's settings for a backend: the `service.*` annotations of a Service, and `services` of an IngressRoute.

use serde_json::Value;

use skein_object::kinds::SERVICE;
use skein_state::reader::{Object, items, mentions, text};
use skein_state::store::Entry;

use crate::builder::Builder;
use crate::conditions::Rejection;
use crate::rule::{BackendTls, Roots, Rule, Upstream};
use crate::upstream::options::{Affinity, Balance};

use super::classes::{PREFIX, annotation};
use super::fields::printable;
use super::headers::is_token;
use super::ingress_route::{KIND, ServiceRef};

const COOKIE: &str = "service.sticky.cookie";

/// Applies the annotations of the Service that an Ingress's `backend` names to its rule.
pub fn configure(builder: &mut Builder, ingress: &Object, backend: &Value, is_native: bool, rule: &mut Rule) {
    let entry = builder.reader.get(&SERVICE, ingress.namespace(), text(&backend["name"]));
    let Some(entry) = entry.filter(|entry| is_native || mentions(entry, PREFIX)) else { return };
    let service = entry.value();
    let port = backend["port"].get("name").filter(|name| *name != "").unwrap_or(&backend["port"]["number"]);
    let implied = (is_native && is_https_port(&service, port)).then_some("https");
    let scheme = annotation(&service, "service.serversscheme").or(implied);
    let upstream = rule.backends.first_mut().and_then(|backend| backend.to.as_mut().ok());
    let outcome = upstream
        .filter(|upstream| upstream.tls.is_none())
        .map_or(Ok(()), |upstream| set_scheme(upstream, scheme, entry, &service))
        .map_err(|why| format!("service.serversscheme {why}"))
        .and_then(|()| read_affinity(rule, entry, &service));
    if let Err(why) = outcome {
        builder.warn(ingress, "InvalidAnnotation", format!("Service {}: {PREFIX}{why}", entry.key.name));
    }
    if annotation(&service, "service.passhostheader").is_some_and(|on| on.eq_ignore_ascii_case("false")) {
        rule.options.get_or_insert_default().endpoint_as_host = true;
    }
}

/// Resolves a backend of an IngressRoute, and applies its affinity to `rule`.
pub(crate) fn backend_of_route(
    builder: &mut Builder,
    route: &Object,
    to: &ServiceRef,
    rule: &mut Rule,
) -> Result<Upstream, Rejection> {
    let ServiceRef { namespace, name, port, .. } = to;
    if !to.is_service {
        return Err((
            "BackendNotFound",
            format!("{} is not a Service, and no other kind is supported", printable(name)).into(),
        ));
    }
    if port.is_null() {
        return Err(("InvalidRule", format!("the backend {} names no port", printable(name)).into()));
    }
    let from = (route.entry.key.kind.group, KIND, route.namespace());
    if namespace != route.namespace() && !builder.backends.is_granted(from, ("Service", namespace, name)) {
        return Err((
            "BackendNotPermitted",
            format!("no ReferenceGrant permits a reference to Service {namespace}/{name}").into(),
        ));
    }
    let mut upstream = builder.ingress_backend(route.namespace(), (namespace, name), port)?;
    if let Some(entry) = builder.reader.get(&SERVICE, namespace, name) {
        let (service, invalid) =
            (entry.value(), |why: String| ("InvalidRule", format!("backend {name}: {why}").into()));
        let scheme = to.scheme.as_deref().or(is_https_port(&service, port).then_some("https"));
        set_scheme(&mut upstream, scheme, entry, &service).map_err(|why| invalid(format!("scheme {why}")))?;
        if let Some(cookie) = &to.cookie {
            set_affinity(rule, entry, &|name| cookie.get(name).map(String::as_str)).map_err(invalid)?;
        }
    }
    Ok(upstream)
}

/// Returns whether Traefik takes a Service's port, given by number or name, for HTTPS.
fn is_https_port(service: &Value, wanted: &Value) -> bool {
    let is_wanted = |port: &&Value| [&port["port"], &port["name"]].contains(&wanted);
    let found = items(&service["spec"]["ports"]).find(is_wanted).unwrap_or(&Value::Null);
    found["port"] == 443 || *wanted == 443 || text(&found["name"]).starts_with("https")
}

fn set_scheme(upstream: &mut Upstream, scheme: Option<&str>, entry: &Entry, service: &Value) -> Result<(), String> {
    let host = match service["spec"]["externalName"].as_str() {
        Some(name) => name.trim_end_matches('.').to_owned(),
        None => format!("{}.{}.svc", entry.key.name, entry.key.namespace),
    };
    match scheme {
        None | Some("http") => {}
        Some("https") => upstream.tls = Some(Box::new(BackendTls::new(host, Roots::Any))),
        Some("h2c") => upstream.h2 = true,
        Some(other) => return Err(format!("is {other:?}; expected http, https or h2c")),
    }
    Ok(())
}

fn is_on(value: Option<&str>) -> bool {
    value.is_some_and(|on| on.eq_ignore_ascii_case("true"))
}

fn read_affinity(rule: &mut Rule, entry: &Entry, service: &Value) -> Result<(), String> {
    let option = |name: &str| annotation(service, &format!("{COOKIE}.{name}"));
    let has_options = ["name", "secure", "httponly", "samesite", "maxage"].into_iter().any(|it| option(it).is_some());
    if !annotation(service, COOKIE).map_or(has_options, |on| is_on(Some(on))) {
        return Ok(());
    }
    set_affinity(rule, entry, &option).map_err(|why| format!("{COOKIE}: {why}"))
}

fn set_affinity<'a>(rule: &mut Rule, entry: &Entry, option: &dyn Fn(&str) -> Option<&'a str>) -> Result<(), String> {
    let derived = || format!("_{}", &blake3::hash(entry.key.name.as_bytes()).to_hex()[..5]);
    let name = option("name").map_or_else(derived, str::to_owned);
    let mut attributes = String::new();
    for (attribute, value) in [("Path", option("path").or(Some("/"))), ("Domain", option("domain"))] {
        if !is_token(&name) || value.is_some_and(|it| it.contains(|c: char| c == ';' || !c.is_ascii_graphic())) {
            return Err("the cookie's name, path or domain is invalid".into());
        }
        attributes.extend(value.map(|value| format!("; {attribute}={value}")));
    }
    let max_age = option("maxage").and_then(|seconds| seconds.parse::<i64>().ok()).filter(|seconds| *seconds != 0);
    attributes.extend(max_age.map(|seconds| format!("; Max-Age={}", seconds.max(0))));
    attributes.extend(is_on(option("httponly")).then_some("; HttpOnly"));
    attributes.extend(is_on(option("secure")).then_some("; Secure"));
    let is_given = |mode: &&str| option("samesite").is_some_and(|given| given.eq_ignore_ascii_case(mode));
    let same_site = ["None", "Lax", "Strict"].into_iter().find(is_given).map(str::to_owned);
    let (salt, persistent, change_on_failure) = (entry.uid.to_string(), true, true);
    let affinity = Affinity { name, salt, persistent, change_on_failure, attributes, same_site, ..Affinity::default() };
    rule.options.get_or_insert_default().balance = Balance::Cookie(affinity);
    Ok(())
}
