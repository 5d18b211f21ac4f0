//! Client-only validation of CertificateSigningRequests.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::certificates::signing_request::NOT_PEM;

use super::pem;

/// The conditions that record a decision. They are always true and are never removed.
const DECISIONS: [&str; 3] = ["Approved", "Denied", "Failed"];

pub(in crate::validation) fn request_fault(field: &Field<'_>) -> Option<&'static str> {
    let blocks = pem::blocks(&pem::bytes(field));
    let Some(block) = blocks.first().filter(|block| block.label == "CERTIFICATE REQUEST") else { return Some(NOT_PEM) };
    match pem::request(&block.contents) {
        None => Some("asn1: structure error: not a certificate request"),
        Some(request) => pem::is_forged(&request).then_some("x509: signature verification failure"),
    }
}

/// Checks a write of the status. Only `/approval` may approve or deny, and only `/status` may set the certificate.
pub(in crate::validation) fn signing_request_status(
    new: &Field<'_>,
    old: &Field<'_>,
    is_approval: bool,
    causes: &mut Causes,
) {
    let (new, old) = (new.child("status"), old.child("status"));
    let list = new.child("conditions");
    conditions(&list, causes);
    for kind in DECISIONS {
        let count =
            |status: &Field<'_>| status.child("conditions").items().filter(|c| c.child("type").text() == kind).count();
        if count(&new) < count(&old) {
            causes.forbidden(&list, &format!("updates may not remove a condition of type {kind:?}"));
        } else if count(&new) > count(&old) && !is_approval && kind != "Failed" {
            causes.forbidden(&list, &format!("updates may not add a condition of type {kind:?}"));
        }
    }
    let (certificate, before) = (new.child("certificate"), old.child("certificate"));
    if certificate.text() == before.text() {
        return;
    }
    if let Some(fault) = chain_fault(&pem::bytes(&certificate)) {
        causes.invalid_as(&certificate, &quoted("<certificate data>"), &fault);
    }
    if is_approval {
        causes.forbidden(&certificate, "updates may not set certificate content");
    } else if !before.text().is_empty() {
        causes.forbidden(&certificate, "updates may not modify existing certificate content");
    }
}

fn conditions(list: &Field<'_>, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for condition in list.items() {
        let kind = condition.child("type");
        causes.present(&kind);
        let allowed: &[&str] = if DECISIONS.contains(&kind.text()) { &["True"] } else { &["False", "True", "Unknown"] };
        causes.one_of(&condition.child("status"), allowed);
        if (kind.text() == "Approved" && seen.contains("Denied"))
            || (kind.text() == "Denied" && seen.contains("Approved"))
        {
            causes.invalid(&kind.named(&list.path), "Approved and Denied conditions are mutually exclusive");
        }
        if !seen.insert(kind.text()) {
            causes.duplicate(&kind);
        }
    }
}

fn chain_fault(text: &[u8]) -> Option<String> {
    let blocks = pem::blocks(text);
    if blocks.is_empty() && !text.is_empty() {
        return Some("must contain at least one CERTIFICATE PEM block".into());
    }
    blocks.iter().find_map(|block| match block.label.as_str() {
        "CERTIFICATE" => pem::certificate(&block.contents).is_none().then(|| "x509: malformed certificate".into()),
        other => Some(format!("only CERTIFICATE PEM blocks are allowed, found {other:?}")),
    })
}
