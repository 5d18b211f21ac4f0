//! Validation of the projected sources `clusterTrustBundle` and `podCertificate`.

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::pod::enumerated;
use crate::validation::frozen::pod::volume::{not_reserved, require_fields};
use crate::validation::frozen::selector;
use crate::validation::names;

/// The fields of a `podCertificate` that name a file.
pub(super) const CERTIFICATE_PATHS: [&str; 3] = ["credentialBundlePath", "keyPath", "certificateChainPath"];
const MIN_LIFETIME_SECONDS: i64 = 3_600;
const MAX_LIFETIME_SECONDS: i64 = 91 * 86_400;
/// Maximum lifetime of a certificate from a signer in the `kubernetes.io` domain.
const MAX_BUILT_IN_LIFETIME_SECONDS: i64 = 86_400;

/// Checks a `clusterTrustBundle`, which selects bundles by name or by signer.
pub(super) fn trust_bundle(source: &Field<'_>, causes: &mut Causes) {
    let (name, signer, labels) = (source.child("name"), source.child("signerName"), source.child("labelSelector"));
    match (name.is_set(), signer.is_set()) {
        (true, true) => causes.invalid(source, "only one of name and signerName may be used"),
        (false, false) => causes.required(source, "either name or signerName must be specified"),
        (true, false) => {
            if name.text().is_empty() {
                causes.required(&name, "must be a valid object name");
            }
            // The name of a signer's bundle starts with the signer's name, with colons for slashes.
            for why in names::dns_subdomain(name.text().rsplit(':').next().unwrap_or_default()) {
                causes.invalid(&name, &format!("not a valid clustertrustbundlename: {why}"));
            }
            if labels.is_set() {
                causes.invalid(&labels, "labelSelector must be unset if name is specified");
            }
        }
        (false, true) => {
            if signer.text().is_empty() {
                causes.required(&signer, "must be a valid signer name");
            }
            signer_name(&signer, causes);
            selector::label_selector(&labels, causes);
        }
    }
    require_fields(source, &["path"], causes);
    not_reserved(&source.child("path"), causes);
}

/// Checks a `podCertificate`.
pub(super) fn pod_certificate(source: &Field<'_>, causes: &mut Causes) {
    let (signer, lifetime) = (source.child("signerName"), source.child("maxExpirationSeconds"));
    signer_name(&signer, causes);
    let annotations = source.child("userAnnotations");
    for key in annotations.entries().map(|(key, _)| key.to_lowercase()) {
        if !key.contains('/') || !names::qualified_name(&key).is_empty() {
            causes.invalid_as(&annotations, &quoted(&key), "must be a domain-prefixed key (such as \"acme.io/foo\")");
        }
    }
    let types = ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];
    enumerated(&source.child("keyType"), &types, causes);
    let domain = signer.text().split('/').next().unwrap_or_default();
    let is_built_in = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
    let max = if is_built_in { MAX_BUILT_IN_LIFETIME_SECONDS } else { MAX_LIFETIME_SECONDS };
    match lifetime.number() {
        Some(..MIN_LIFETIME_SECONDS) => causes.invalid(&lifetime, "if provided, maxExpirationSeconds must be >= 3600"),
        Some(n) if n > max => causes.invalid(&lifetime, &format!("if provided, maxExpirationSeconds must be <= {max}")),
        _ => {}
    }
    let paths = CERTIFICATE_PATHS.map(|name| source.child(name));
    paths.iter().for_each(|path| not_reserved(path, causes));
    if paths.iter().all(|path| path.text().is_empty()) {
        causes.required(source, "specify at least one of credentialBundlePath, keyPath, and certificateChainPath");
    }
}

fn signer_name(signer: &Field<'_>, causes: &mut Causes) {
    let is_valid = signer.text().split_once('/').is_some_and(|(domain, path)| {
        domain.contains('.') && [domain, path].iter().all(|part| names::dns_subdomain(part).is_empty())
    });
    if signer.text().is_empty() {
        causes.required(signer, "");
    } else if !is_valid {
        causes.invalid(signer, "must be a fully qualified domain and path of the form 'example.com/signer-name'");
    }
}
