//! Traefik's `service.*` annotations of a Service.

use serde_json::Value;

use skein_object::kinds::SERVICE;
use skein_state::store::Entry;

use crate::http::builder::Builder;
use crate::http::rule::{BackendTls, Roots, Rule};
use crate::http::upstream::options::{Affinity, Balance};
use crate::reader::{Object, items, mentions, text};

use super::classes::{PREFIX, annotation};
use super::headers::is_token;

const COOKIE: &str = "service.sticky.cookie";

/// Applies the annotations of the Service that an Ingress's `backend` names to its rule.
pub fn configure(builder: &mut Builder, ingress: &Object, backend: &Value, is_native: bool, rule: &mut Rule) {
    let entry = builder.reader.get(&SERVICE, ingress.namespace(), text(&backend["name"]));
    let Some(entry) = entry.filter(|entry| is_native || mentions(entry, PREFIX)) else { return };
    let service = entry.value();
    let host = match service["spec"]["externalName"].as_str() {
        Some(name) => name.trim_end_matches('.').to_owned(),
        None => format!("{}.{}.svc", entry.key.name, entry.key.namespace),
    };
    let implied = (is_native && is_https_port(&service, &backend["port"])).then_some("https");
    let scheme = annotation(&service, "service.serversscheme").or(implied);
    let outcome = set_scheme(rule, scheme, &host).and_then(|()| set_affinity(rule, entry, &service));
    if let Err(why) = outcome {
        builder.warn(ingress, "InvalidAnnotation", format!("Service {}: {PREFIX}{why}", entry.key.name));
    }
    if annotation(&service, "service.passhostheader").is_some_and(|on| on.eq_ignore_ascii_case("false")) {
        rule.options.get_or_insert_default().endpoint_as_host = true;
    }
}

/// Returns whether Traefik takes a Service's port for HTTPS.
fn is_https_port(service: &Value, wanted: &Value) -> bool {
    let is_wanted =
        |port: &&Value| port["port"] == wanted["number"] || port["name"].is_string() && port["name"] == wanted["name"];
    let found = items(&service["spec"]["ports"]).find(is_wanted).unwrap_or(&Value::Null);
    found["port"] == 443 || wanted["number"] == 443 || text(&found["name"]).starts_with("https")
}

fn set_scheme(rule: &mut Rule, scheme: Option<&str>, host: &str) -> Result<(), String> {
    let upstream = rule.backends.first_mut().and_then(|backend| backend.to.as_mut().ok());
    let Some(upstream) = upstream.filter(|upstream| upstream.tls.is_none()) else { return Ok(()) };
    match scheme {
        None | Some("http") => {}
        Some("https") => upstream.tls = Some(Box::new(BackendTls::new(host.to_owned(), Roots::Any))),
        Some("h2c") => upstream.h2 = true,
        Some(other) => return Err(format!("service.serversscheme is {other:?}; expected http, https or h2c")),
    }
    Ok(())
}

fn set_affinity(rule: &mut Rule, entry: &Entry, service: &Value) -> Result<(), String> {
    let option = |name: &str| annotation(service, &format!("{COOKIE}.{name}"));
    let is_on = |value: Option<&str>| value.is_some_and(|on| on.eq_ignore_ascii_case("true"));
    let has_options = ["name", "secure", "httponly", "samesite", "maxage"].into_iter().any(|it| option(it).is_some());
    if !annotation(service, COOKIE).map_or(has_options, |on| is_on(Some(on))) {
        return Ok(());
    }
    let derived = || format!("_{}", &blake3::hash(entry.key.name.as_bytes()).to_hex()[..5]);
    let name = option("name").map_or_else(derived, str::to_owned);
    let mut attributes = String::new();
    for (attribute, value) in [("Path", option("path").or(Some("/"))), ("Domain", option("domain"))] {
        if !is_token(&name) || value.is_some_and(|it| it.contains(|c: char| c == ';' || !c.is_ascii_graphic())) {
            return Err(format!("{COOKIE}: the cookie's name, path or domain is invalid"));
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
