//! Frozen validation of Ingresses.

use std::net::IpAddr;

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};

use super::names;

/// Checks an Ingress.
pub(super) fn ingress(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    if spec.child("rules").len() == 0 && !spec.has("defaultBackend") {
        causes.invalid_as(&spec, "null", "either `defaultBackend` or `rules` must be specified");
    }
    if spec.has("defaultBackend") {
        backend(&spec.child("defaultBackend"), causes);
    }
    spec.child("rules").items().for_each(|item| rule(&item, causes));
    causes.strict(|causes| {
        for tls in spec.child("tls").items() {
            tls.child("hosts").items().for_each(|name| host(&name, causes));
            causes.optional(&tls.child("secretName"), names::dns_subdomain);
        }
        causes.if_set(&spec.child("ingressClassName"), names::dns_subdomain);
    });
}

fn host(host: &Field<'_>, causes: &mut Causes) {
    causes.each(host, if host.text().contains('*') { names::wildcard_subdomain } else { names::dns_subdomain });
}

fn rule(rule: &Field<'_>, causes: &mut Causes) {
    let name = rule.child("host");
    if name.text().parse::<IpAddr>().is_ok() {
        causes.invalid(&name, "must be a DNS name, not an IP address");
    }
    if name.text().starts_with("*.*.") {
        causes.strict(|causes| host(&name, causes));
    } else if !name.text().is_empty() {
        host(&name, causes);
    }
    let http = rule.child("http");
    if http.is_set() && http.child("paths").len() == 0 {
        causes.required(&http.child("paths"), "");
    }
    for item in http.child("paths").items() {
        if item.has("pathType") {
            path(&item, causes);
            backend(&item.child("backend"), causes);
        } else {
            causes.required(&item.child("pathType"), "pathType must be specified");
        }
    }
}

fn path(http_path: &Field<'_>, causes: &mut Causes) {
    const ABSOLUTE: &str = "must be an absolute path";
    let (kind, path) = (http_path.child("pathType"), http_path.child("path"));
    let text = path.text();
    match kind.text() {
        "ImplementationSpecific" if text.is_empty() || text.starts_with('/') => {}
        "ImplementationSpecific" => causes.strict(|causes| causes.invalid(&path, ABSOLUTE)),
        "Exact" | "Prefix" => {
            if !text.starts_with('/') {
                causes.invalid_text(&path, ABSOLUTE);
            }
            causes.strict(|causes| {
                for part in ["//", "/./", "/../", "%2f", "%2F"].into_iter().filter(|part| text.contains(part)) {
                    causes.invalid(&path, &format!("must not contain '{part}'"));
                }
                for end in ["/..", "/."].into_iter().filter(|end| text.ends_with(end)) {
                    causes.invalid(&path, &format!("cannot end with '{end}'"));
                }
            });
        }
        _ => causes.not_supported(&kind, &["Exact", "ImplementationSpecific", "Prefix"]),
    }
}

fn backend(backend: &Field<'_>, causes: &mut Causes) {
    let service = backend.child("service");
    match (service.is_set(), backend.has("resource")) {
        (true, true) => causes.invalid_as(backend, &quoted(""), "cannot set both resource and service backends"),
        (false, false) if causes.is_stored() => causes.required(&service.child("name"), ""),
        (false, false) => causes.invalid_as(backend, &quoted(""), "resource or service backend is required"),
        (false, true) => causes.strict(|causes| client::ingress::typed_reference(&backend.child("resource"), causes)),
        (true, false) => {
            causes.named(&service.child("name"), names::dns_label);
            let (name, number) = (service.child("port").child("name"), service.child("port").child("number"));
            match (name.text().is_empty(), number.number().unwrap_or_default()) {
                (false, 0) => causes.each(&name, names::port_name),
                (false, _) if causes.is_stored() => causes.invalid(&service, "cannot set both port name & port number"),
                (false, _) => causes.invalid_as(backend, &quoted(""), "cannot set both port name & port number"),
                (true, 0) if causes.is_stored() => causes.required(&service.child("port"), ""),
                (true, 0) => causes.required(backend, "port name or number is required"),
                (true, port) => causes.invalid_each(&number, names::port_number(port)),
            }
        }
    }
}
