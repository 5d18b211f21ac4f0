//! The annotations that shape a host's TLS handshake: client certificates and ciphers.

use skein_object::kinds;

use crate::access::ciphers;
use crate::access::{ClientCert, Handshake, VerifyClient};
use crate::builder::Builder;
use crate::matching::Pattern;
use crate::rule::Filter;

use super::parser::{Parser, Phase};

pub(super) fn read(parser: &mut Parser, builder: &mut Builder) {
    ciphers(parser);
    let Some(wanted) = client_cert(parser, builder) else { return };
    let is_required = wanted.verify == VerifyClient::On || wanted.subject.is_some();
    let own = Filter::ClientCert(Box::new(wanted));
    parser.effects.host_filters.push((Phase::Host, own.clone()));
    parser.effects.rule_edits.push(Box::new(move |_, _, _, rule| {
        // The host's oldest setting covers its other paths, but must not weaken this one.
        rule.filters.retain(|filter| !is_required || !matches!(filter, Filter::ClientCert(_)) || *filter == own);
        // A default backend also serves hosts that the Ingress does not name.
        if !rule.filters.contains(&own) {
            rule.filters.insert(0, own.clone());
        }
    }));
}

fn client_cert(parser: &mut Parser, builder: &mut Builder) -> Option<ClientCert> {
    let verify = parser.read("auth-tls-verify-client", verify_client);
    let depth = parser.parsed("auth-tls-verify-depth").unwrap_or(1_u8).max(1);
    let error_page = parser.try_read("auth-tls-error-page", error_page);
    let pass_certificate = parser.is_on("auth-tls-pass-certificate-to-upstream");
    let subject = parser.try_read("auth-tls-match-cn", |value| Pattern::try_from(value.to_owned()));
    let namespace = parser.ingress.namespace();
    let authorities = parser.try_read("auth-tls-secret", |reference| {
        let (title, secret) = builder.own_object(&kinds::SECRET, namespace, reference)?;
        builder.client_authorities(&secret).map_err(|why| format!("{title} {why}"))
    });
    if parser.peek("auth-tls-secret").is_none() {
        let verifies = verify.is_some_and(|verify| verify != VerifyClient::Off).then_some("auth-tls-verify-client");
        if let Some(name) = verifies.or(subject.as_ref().map(|_| "auth-tls-match-cn")) {
            parser.reject(name, "auth-tls-secret is not set");
        }
    }
    let verify = verify.unwrap_or(VerifyClient::On);
    Some(ClientCert { authorities: authorities?, verify, depth, error_page, pass_certificate, subject })
}

fn verify_client(value: &str) -> Option<VerifyClient> {
    // YAML 1.1 reads an unquoted `on` as a Boolean, which charts then render as "true".
    match value {
        "on" | "true" => Some(VerifyClient::On),
        "optional" => Some(VerifyClient::Optional),
        "optional_no_ca" => Some(VerifyClient::OptionalNoCa),
        "off" => Some(VerifyClient::Off),
        _ => None,
    }
}

fn error_page(url: &str) -> Result<String, String> {
    let is_url = ["http://", "https://"].iter().any(|scheme| url.starts_with(scheme));
    if is_url && !url.contains(char::is_control) { Ok(url.to_owned()) } else { Err("not an http or https URL".into()) }
}

fn ciphers(parser: &mut Parser) {
    let ciphers = parser.try_read("ssl-ciphers", |list| {
        let none = || "it selects no ECDHE suite with AES-GCM or ChaCha20, so all of those stay enabled".to_owned();
        Some(ciphers::select(list)).filter(|chosen| !chosen.is_empty()).ok_or_else(none)
    });
    let prefer_server = parser.flag("ssl-prefer-server-ciphers");
    if ciphers.is_none() && prefer_server.is_none() {
        return;
    }
    let handshake = Handshake {
        client_authorities: Vec::new(),
        ciphers: ciphers.unwrap_or_default(),
        prefer_server_ciphers: prefer_server.unwrap_or(true),
        cipher_source: parser.ingress.title(),
    };
    parser.effects.site_edits.push(Box::new(move |site, tls| {
        if tls && !site.isolated {
            site.handshake.get_or_insert_with(|| Box::new(handshake.clone()));
        }
        Ok(())
    }));
}
