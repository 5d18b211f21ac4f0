//! Frozen validation of CertificateSigningRequests.

use std::collections::BTreeSet;

use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::signer_name;

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

pub(crate) const NOT_PEM: &str = "PEM block type must be CERTIFICATE REQUEST";

/// Checks a CertificateSigningRequest.
pub(crate) fn signing_request(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let (request, usages, signer) = (spec.child("request"), spec.child("usages"), spec.child("signerName"));
    if request.text().is_empty() {
        causes.invalid(&request, NOT_PEM);
    }
    if usages.len() == 0 {
        causes.required(&usages, "");
    }
    causes.strict(|causes| {
        if let Some(fault) = client::certificates::signing_request::request_fault(&request) {
            causes.invalid(&request, fault);
        }
        usages.items().for_each(|usage| causes.supported(&usage, USAGES));
        let mut seen = BTreeSet::new();
        usages.items().filter(|usage| !seen.insert(usage.text())).for_each(|usage| causes.duplicate(&usage));
        if signer.text() == "kubernetes.io/legacy-unknown" {
            causes.invalid(&signer, "the legacy signerName is not allowed via this API version");
        }
    });
    signer_name(&signer, causes);
    let duration = spec.child("expirationSeconds");
    if duration.number().is_some_and(|n| n < 600) {
        causes.invalid(&duration, "may not specify a duration less than 600 seconds (10 minutes)");
    }
}
