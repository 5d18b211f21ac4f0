//! Client-only validation of Ingresses and IngressClasses.

use std::net::IpAddr;

use super::field::{Causes, Field, quoted};
use super::names;

/// The annotation that named an Ingress's class before `ingressClassName`.
pub(super) const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// Maximum length of an IngressClass's controller name, in bytes.
const MAX_CONTROLLER_BYTES: usize = 250;

/// Checks that a new Ingress does not name two classes.
pub(super) fn one_class(root: &Field<'_>, causes: &mut Causes) {
    let annotation = root.child("metadata").child("annotations").key(CLASS_ANNOTATION);
    let class = root.child("spec").child("ingressClassName");
    if annotation.is_set() && class.is_set() && annotation.value != class.value {
        let why = "must match `ingressClassName` when both are specified";
        causes.invalid(&annotation.named(format!("annotations.{CLASS_ANNOTATION}")), why);
    }
}

pub(super) fn typed_reference(reference: &Field<'_>, causes: &mut Causes) {
    causes.if_set(&reference.child("apiGroup"), names::dns_subdomain);
    causes.named(&reference.child("kind"), names::path_segment);
    causes.named(&reference.child("name"), names::path_segment);
}

/// Checks the addresses in the load balancer status of an Ingress or a Service.
pub(super) fn load_balancer_status(root: &Field<'_>, causes: &mut Causes) {
    for point in root.child("status").child("loadBalancer").child("ingress").items() {
        let host = point.child("hostname");
        causes.optional(&point.child("ip"), names::ip_address);
        causes.optional(&host, names::dns_subdomain);
        if host.text().parse::<IpAddr>().is_ok() {
            causes.invalid(&host, "must be a DNS name, not an IP address");
        }
    }
}

/// Checks an IngressClass.
pub(super) fn class(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    causes.max_bytes(&spec.child("controller"), MAX_CONTROLLER_BYTES);
    domain_prefixed_path(&spec.child("controller"), causes);
    let parameters = spec.child("parameters");
    if !parameters.is_set() {
        return;
    }
    typed_reference(&parameters, causes);
    let (scope, namespace) = (parameters.child("scope"), parameters.child("namespace"));
    causes.supported(&scope, &["Cluster", "Namespace"]);
    match (scope.text(), namespace.is_set()) {
        ("Namespace", false) => causes.required(&namespace, "`parameters.scope` is set to 'Namespace'"),
        ("Namespace", true) => causes.each(&namespace, names::dns_label),
        ("Cluster", true) => causes.forbidden(&namespace, "`parameters.scope` is set to 'Cluster'"),
        _ => {}
    }
}

fn domain_prefixed_path(field: &Field<'_>, causes: &mut Causes) {
    if !causes.present(field) {
        return;
    }
    let Some((domain, path)) =
        field.text().split_once('/').filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return causes.invalid(field, "must be a domain-prefixed path (such as \"acme.io/foo\")");
    };
    for (part, errors) in [(domain, names::dns_subdomain(domain)), (path, names::http_path(path))] {
        errors.iter().for_each(|error| causes.invalid_as(field, &quoted(part), error));
    }
}
