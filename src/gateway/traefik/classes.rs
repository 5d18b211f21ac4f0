//! The implied IngressClasses `traefik` and `nginx`. They are not stored, so the real controllers can be installed later.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use skein_object::kinds::INGRESS_CLASS;
use skein_object::typed::Metadata;
use skein_state::reader::{Object, Reader, items, text};

use crate::guards::{self, NGINX};

/// The prefix of Traefik's annotations.
pub const PREFIX: &str = "traefik.ingress.kubernetes.io/";
/// Maximum length of the Ingress's name within that of a Secret.
const MAX_NAME_BYTES: usize = 200;

/// Returns whether the gateway serves the class `name` while no IngressClass has that name.
pub fn is_implied(name: &str) -> bool {
    matches!(name, "traefik" | "nginx")
}

/// Returns whether an Ingress has the implied class `traefik`.
pub fn has_implied_class(reader: &Reader, ingress: &Object) -> bool {
    let class = ingress.spec()["ingressClassName"].as_str().or(ingress.annotation("kubernetes.io/ingress.class"));
    class == Some("traefik") && reader.get(&INGRESS_CLASS, "", "traefik").is_none()
}

/// Returns one of Traefik's annotations. As there, the case of its name is ignored.
pub fn annotation<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    let mut all = object["metadata"]["annotations"].as_object().into_iter().flatten();
    let (_, value) = all.find(|(key, _)| key.strip_prefix(PREFIX).is_some_and(|it| it.eq_ignore_ascii_case(name)))?;
    Some(text(value).trim()).filter(|value| !value.is_empty())
}

/// Rewrites the compiler's copy of an Ingress to what Traefik would make of it.
pub fn adapt(reader: &Reader, ingress: &mut Object) {
    // Traefik ignores ingress-nginx's annotations, and a stray `rewrite-target` would break the application. An Ingress
    // that has a guard among them keeps them all.
    if has_implied_class(reader, ingress)
        && !guards::of(&ingress.value).any(|(key, _)| key.starts_with(NGINX))
        && let Some(all) = ingress.value["metadata"].get_mut("annotations").and_then(Value::as_object_mut)
    {
        all.retain(|key, _| !key.starts_with(NGINX));
    }
    if annotation(&ingress.value, "router.tls.certresolver").is_some() {
        request_certificate(ingress);
    }
}

/// Names a Secret for the hosts that have none, so that a certificate is issued for them.
fn request_certificate(ingress: &mut Object) {
    let has_secret = |tls: &&Value| !text(&tls["secretName"]).is_empty();
    let mut tls: Vec<_> = items(&ingress.spec()["tls"]).filter(has_secret).cloned().collect();
    let covered: BTreeSet<_> = tls.iter().flat_map(|tls| items(&tls["hosts"])).map(text).collect();
    let hosts = items(&ingress.spec()["rules"]).filter_map(|rule| rule["host"].as_str());
    let hosts: BTreeSet<_> = hosts.filter(|host| !host.is_empty() && !covered.contains(host)).collect();
    if !hosts.is_empty() && tls.iter().all(|tls| !tls["hosts"][0].is_null()) {
        tls.push(json!({"hosts": hosts, "secretName": resolver_secret(&ingress.entry.key.name)}));
        ingress.value["spec"]["tls"] = tls.into();
    }
}

/// Returns the name of the Secret for an object that names a certificate resolver.
pub fn resolver_secret(name: &str) -> String {
    format!("{}-certresolver", name.get(..MAX_NAME_BYTES).unwrap_or(name).trim_end_matches(['.', '-']))
}

/// Returns the name of that Secret for an Ingress, if it names a resolver.
pub fn resolved_secret(ingress: &Value) -> Option<String> {
    annotation(ingress, "router.tls.certresolver").map(|_| resolver_secret(Metadata::of_object(ingress).name()))
}
