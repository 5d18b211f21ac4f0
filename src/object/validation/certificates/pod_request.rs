//! Validation of PodCertificateRequests.

use serde_json::Value;
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;

use crate::validation::field::{Causes, Field, quoted, same};
use crate::validation::frozen::certificates::signer_name;
use crate::validation::{frozen, meta, names};

use super::pem;

/// Maximum sizes of a UID, of the request and of the issued chain, in bytes.
const MAX_UID_BYTES: usize = 128;
const MAX_REQUEST_BYTES: usize = 10 << 10;
const MAX_CHAIN_BYTES: usize = 100 << 10;

/// Bounds of a certificate's lifetime, in seconds. Kubernetes' own signers have a lower maximum.
const MIN_LIFETIME: i64 = 3_600;
const MAX_LIFETIME: i64 = 91 * 86_400;
const MAX_BUILT_IN_LIFETIME: i64 = 86_400;
/// Minimum distance of the refresh time from either end of the lifetime, in seconds.
const REFRESH_MARGIN: i64 = 600;

const OUTCOMES: &[&str] = &["Issued", "Denied", "Failed"];

/// Checks a PodCertificateRequest.
pub(in crate::validation) fn pod_request(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let signer = spec.child("signerName");
    signer_name(&signer, causes);
    let annotations = spec.child("unverifiedUserAnnotations");
    frozen::meta::annotations(&annotations, causes);
    for (key, _) in annotations.entries().filter(|(key, _)| !key.contains('/')) {
        causes.invalid_as(&annotations, &quoted(key), "must be a domain-prefixed key (such as \"acme.io/foo\")");
    }
    for owner in ["pod", "serviceAccount", "node"] {
        causes.each(&spec.child(&format!("{owner}Name")), names::dns_subdomain);
        let uid = spec.child(&format!("{owner}UID"));
        if uid.text().is_empty() {
            causes.invalid_text(&uid, "must not be empty");
        }
        causes.max_bytes(&uid, MAX_UID_BYTES);
    }
    let domain = signer.text().split('/').next().unwrap_or_default();
    let max = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") {
        MAX_BUILT_IN_LIFETIME
    } else {
        MAX_LIFETIME
    };
    let lifetime = spec.child("maxExpirationSeconds");
    if lifetime.number().is_some_and(|seconds| !(MIN_LIFETIME..=max).contains(&seconds)) {
        causes.invalid(&lifetime, &format!("must be in the range [{MIN_LIFETIME}, {max}]"));
    }
    stub(&spec.child("stubPKCS10Request"), causes);
}

fn stub(field: &Field<'_>, causes: &mut Causes) {
    let der = pem::bytes(field);
    if der.len() > MAX_REQUEST_BYTES {
        return causes.too_long(field, MAX_REQUEST_BYTES);
    }
    let Some(request) = pem::request(&der) else { return causes.invalid_unshown(field, "must be a valid PKCS#10 CSR") };
    if let Ok(PublicKey::RSA(key)) = request.certification_request_info.subject_pki.parsed() {
        let bits = key.modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
        if ![3_072, 4_096].contains(&bits) {
            return causes.invalid_as(
                field,
                &quoted(&format!("{bits}-bit modulus")),
                "RSA keys must have modulus size 3072 or 4096",
            );
        }
    }
    if pem::is_forged(&request) {
        causes.invalid_unshown(field, "invalid signature");
    }
}

/// Checks a write of the status, which may only record the outcome, once.
pub(in crate::validation) fn pod_request_status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (status, before) = (new.child("status"), old.child("status"));
    let (conditions, errors) = (status.child("conditions"), causes.0.len());
    for (i, condition) in conditions.items().enumerate() {
        let condition = condition.named(format!("{}.[{i}]", conditions.path));
        causes.supported(&condition.child("type"), OUTCOMES);
        causes.supported(&condition.child("status"), &["True"]);
        if i > 0 {
            let why = "There may be at most one condition with type \"Issued\", \"Denied\", or \"Failed\"";
            causes.invalid_text(&condition.child("type"), why);
        }
    }
    meta::conditions(&conditions, causes);
    if causes.0.len() > errors || same(status.value, before.value) {
        return;
    }
    let has_more = status.entries().any(|(name, value)| name != "conditions" && !same(value.value, &Value::Null));
    let fault = match conditions.value[0]["type"].as_str() {
        _ if before.child("conditions").len() > 0 => {
            "immutable after PodCertificateRequest is issued, denied, or failed"
        }
        Some("Issued") => return issued(&status, &new.child("spec"), causes),
        Some(_) if has_more => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        Some(_) => return,
        None => "status is immutable unless transitioning to \"Issued\", \"Denied\", or \"Failed\"",
    };
    causes.invalid_unshown(&status, fault);
}

fn issued(status: &Field<'_>, spec: &Field<'_>, causes: &mut Causes) {
    let chain = status.child("certificateChain");
    if !causes.max_bytes(&chain, MAX_CHAIN_BYTES) {
        return;
    }
    let (blocks, der) = (pem::blocks(chain.text().as_bytes()), pem::bytes(&spec.child("stubPKCS10Request")));
    let wanted = pem::request(&der).map(|request| request.certification_request_info.subject_pki.raw);
    let fault = match blocks.first().map(|block| pem::certificate(&block.contents)) {
        None => "issued certificate chain must contain at least one certificate",
        _ if blocks.iter().any(|block| block.label != "CERTIFICATE") => {
            "issued certificate chain must consist entirely of CERTIFICATE PEM blocks"
        }
        Some(None) => "leaf certificate does not parse as valid X.509",
        Some(Some(leaf)) if Some(leaf.public_key().raw) != wanted => {
            "leaf certificate was not issued to the requested public key"
        }
        _ if blocks.iter().any(|block| pem::certificate(&block.contents).is_none()) => {
            "intermediate certificate does not parse as valid X.509"
        }
        Some(Some(leaf)) => {
            return times(status, &leaf, spec.child("maxExpirationSeconds").number().unwrap_or(MAX_LIFETIME), causes);
        }
    };
    causes.invalid_text(&chain, fault);
}

fn times(status: &Field<'_>, leaf: &X509Certificate<'_>, max_lifetime: i64, causes: &mut Causes) {
    let [start, end, refresh] = ["notBefore", "notAfter", "beginRefreshAt"].map(|name| status.child(name));
    let seconds = |time: &Field<'_>| time.text().parse::<jiff::Timestamp>().ok().map(jiff::Timestamp::as_second);
    let (from, until) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    for (field, name, wanted) in [(&start, "NotBefore", from), (&end, "NotAfter", until)] {
        match seconds(field) {
            None => causes.required(field, "must be present and consistent with the issued certificate"),
            Some(time) if time != wanted => {
                causes.invalid(field, &format!("must be set to the {name} time encoded in the leaf certificate"));
            }
            Some(_) => {}
        }
    }
    let (chain, nanos) = (status.child("certificateChain"), (i128::from(until - from) * 1_000_000_000).to_string());
    if until - from < MIN_LIFETIME {
        causes.invalid_as(&chain, &nanos, "leaf certificate lifetime must be >= 1 hour");
    } else if until - from > max_lifetime {
        causes.invalid_as(
            &chain,
            &nanos,
            &format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max_lifetime})"),
        );
    }
    match seconds(&refresh) {
        None => causes.required(&refresh, "must be present and in the range [notbefore+10min, notafter-10min]"),
        Some(time) if time < from + REFRESH_MARGIN => {
            causes.invalid(&refresh, "must be at least 10 minutes after status.notBefore");
        }
        Some(time) if time > until - REFRESH_MARGIN => {
            causes.invalid(&refresh, "must be at least 10 minutes before status.notAfter");
        }
        Some(_) => {}
    }
}
