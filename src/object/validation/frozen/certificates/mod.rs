//! Frozen validation of `certificates.k8s.io`.

pub(crate) mod signing_request;

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};

use super::names;

pub(super) use signing_request::signing_request;

/// Maximum lengths of a signer's name and of its domain, in bytes.
const MAX_SIGNER_BYTES: usize = 571;
const MAX_DOMAIN_BYTES: usize = 253;

/// Checks a signer name such as `example.com/signer`.
pub(crate) fn signer_name(signer: &Field<'_>, causes: &mut Causes) {
    const FORM: &str = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
    if !causes.present(signer) {
        return;
    }
    let Some((domain, path)) = signer.text().split_once('/') else { return causes.invalid(signer, FORM) };
    if !domain.contains('.') {
        causes.invalid_as(signer, &quoted(domain), "should be a domain with at least two segments separated by dots");
    }
    causes.strict(|causes| {
        if path.contains('/') {
            return causes.invalid(signer, FORM);
        }
        if domain.len() > MAX_DOMAIN_BYTES {
            causes.too_long(signer, MAX_DOMAIN_BYTES);
        }
        let labels = domain.split('.').map(|label| (label, names::dns_label(label)));
        let segments = path.split('.').map(|label| (label, names::dns_subdomain(label)));
        let faults = [
            (domain, labels.into_iter().find(client::certificates::is_faulty)),
            (path, segments.into_iter().find(client::certificates::is_faulty)),
        ];
        for (part, (label, errors)) in faults.into_iter().filter_map(|(part, fault)| Some((part, fault?))) {
            errors.iter().for_each(|why| {
                causes.invalid_as(signer, &quoted(part), &format!("validating label {label:?}: {why}"));
            });
        }
        causes.max_bytes(signer, MAX_SIGNER_BYTES);
    });
}
