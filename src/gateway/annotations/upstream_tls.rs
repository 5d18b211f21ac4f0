//! The annotations for a backend's protocol and TLS: `backend-protocol` and `proxy-ssl-*`.

use std::rc::Rc;

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};

use skein_object::kinds;
use skein_state::reader::text;

use crate::access::ciphers;
use crate::builder::Builder;
use crate::guards::NGINX;
use crate::pairs::data;
use crate::rule::{BackendAddress, BackendTls, Roots, Upstream};
use crate::upstream::BackendTlsOptions;

use super::parser::{Parser, ProtocolEdit};
use super::upstream::switch;

const PROTOCOLS: [&str; 5] = ["HTTP", "HTTPS", "GRPC", "GRPCS", "AUTO_HTTP"];

/// The `proxy-ssl-*` annotations.
struct ProxySsl {
    roots: Roots,
    name: Option<String>,
    sends_name: Option<bool>,
    options: BackendTlsOptions,
}

pub(super) fn read(parser: &mut Parser, builder: &mut Builder) {
    let ssl = proxy_ssl(parser, builder);
    let Some(protocol) = parser.try_read("backend-protocol", protocol) else { return };
    if protocol == "AUTO_HTTP" {
        parser.effects.rule.options.get_or_insert_default().follows_scheme = true;
    }
    let edit: ProtocolEdit = Rc::new(move |ingress, location, rule| {
        let service = format!("{}.{}.svc", text(&location.service["name"]), ingress.namespace());
        for to in rule.backends.iter_mut().flat_map(|backend| &mut backend.to) {
            to.tls = (!matches!(protocol, "HTTP" | "GRPC")).then(|| Box::new(ssl.for_backend(to, &service)));
            to.h2 |= protocol.starts_with("GRPC");
        }
    });
    parser.effects.protocol = Some(Rc::clone(&edit));
    parser.effects.rule_edits.push(Box::new(move |_, ingress, location, rule| edit(ingress, location, rule)));
}

fn protocol(value: &str) -> Result<&'static str, String> {
    PROTOCOLS.into_iter().find(|known| known.eq_ignore_ascii_case(value)).ok_or_else(|| {
        if value.eq_ignore_ascii_case("FCGI") {
            "the gateway does not speak FastCGI and uses HTTP; add a web server to the pod".into()
        } else {
            format!("expected one of {}", PROTOCOLS.join(", "))
        }
    })
}

/// Reads the settings. Fails closed rather than connect with less verification than was asked for.
fn proxy_ssl(parser: &mut Parser, builder: &mut Builder) -> ProxySsl {
    let (namespace, invalid) = (parser.ingress.namespace(), parser.invalid.len());
    let verifies = switch(parser, "proxy-ssl-verify") == Some(true);
    let secret = parser.try_read("proxy-ssl-secret", |name| secret(builder, namespace, name));
    let (roots, certificate) = secret.unwrap_or_default();
    if let Some((name, _)) = parser.invalid.get(invalid) {
        parser.fail_closed(format!("all requests are answered with 503, since {NGINX}{name} cannot be applied"));
    } else if verifies && roots.is_none() {
        let why = format!("{NGINX}proxy-ssl-verify needs a proxy-ssl-secret with ca.crt");
        parser.fail_closed(format!("all requests are answered with 503, since {why}"));
    }
    let (no_tls12, no_tls13) = parser.try_read("proxy-ssl-protocols", disabled_versions).unwrap_or_default();
    let ciphers = parser.try_read("proxy-ssl-ciphers", ciphers).unwrap_or_default();
    let depth = Some(parser.parsed("proxy-ssl-verify-depth").unwrap_or(1_usize).max(1));
    ProxySsl {
        roots: roots.filter(|_| verifies).map_or(Roots::Any, Roots::Given),
        name: parser.read("proxy-ssl-name", |name| ServerName::try_from(name).is_ok().then(|| name.to_owned())),
        sends_name: switch(parser, "proxy-ssl-server-name"),
        options: BackendTlsOptions { certificate, depth, ciphers, no_tls12, no_tls13 },
    }
}

/// Loads a Secret, and returns the keys of its CA bundle and of its client certificate.
fn secret(builder: &mut Builder, namespace: &str, name: &str) -> Result<(Option<String>, Option<String>), String> {
    let (owner, name) = name.split_once('/').unwrap_or((namespace, name));
    if owner != namespace {
        return Err("the Secret must be in the namespace of the Ingress".into());
    }
    let secret = builder.reader.get(&kinds::SECRET, namespace, name).ok_or("the Secret does not exist")?.value();
    let (pem, has_certificate) = (data(&secret, "ca.crt"), !data(&secret, "tls.crt").is_empty());
    let certificate =
        has_certificate.then(|| builder.certificate(namespace, name)).transpose().map_err(|why| why.message)?;
    if CertificateDer::from_pem_slice(pem.as_bytes()).is_err() {
        return if has_certificate { Ok((None, certificate)) } else { Err("it has no certificate in ca.crt".into()) };
    }
    let hash = blake3::hash(pem.as_bytes()).to_string();
    builder.backends.authorities.insert(hash.clone(), pem);
    Ok((Some(hash), certificate))
}

fn ciphers(list: &str) -> Result<Vec<u16>, String> {
    let none = || "it selects no ECDHE suite with AES-GCM or ChaCha20, so all of those stay enabled".to_owned();
    Some(ciphers::select(list)).filter(|chosen| !chosen.is_empty()).ok_or_else(none)
}

/// Returns whether a list of protocols lacks TLS 1.2, and whether it lacks TLS 1.3.
fn disabled_versions(value: &str) -> Result<(bool, bool), String> {
    match ["TLSv1.2", "TLSv1.3"].map(|version| value.split_whitespace().all(|listed| listed != version)) {
        [true, true] => Err("the gateway speaks only TLSv1.2 and TLSv1.3".into()),
        [no_tls12, no_tls13] => Ok((no_tls12, no_tls13)),
    }
}

impl ProxySsl {
    /// Returns the settings for one backend. Without `proxy-ssl-name`, the certificate must name its Service.
    fn for_backend(&self, to: &Upstream, service: &str) -> BackendTls {
        let external = match &to.destination {
            BackendAddress::Named(host, _) | BackendAddress::Published(host, _) => Some(host),
            _ => None,
        };
        let alt_names = match self.name.as_ref().or(external) {
            Some(name) => vec![name.clone()],
            None => vec![service.to_owned(), format!("{service}.cluster.local")],
        };
        let name = if self.sends_name.unwrap_or(external.is_some()) { alt_names[0].clone() } else { String::new() };
        BackendTls { name, alt_names, roots: self.roots.clone(), options: self.options.clone() }
    }
}
