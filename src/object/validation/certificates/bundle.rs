//! Validation of ClusterTrustBundles.

use std::collections::BTreeMap;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::certificates::signer_name;
use crate::validation::names;

use super::pem;

/// Maximum size of a bundle, in bytes.
const MAX_BUNDLE_BYTES: usize = 1 << 20;

/// Checks a ClusterTrustBundle.
pub(in crate::validation) fn trust_bundle(root: &Field<'_>, causes: &mut Causes) {
    let (signer, bundle) = (root.child("spec").child("signerName"), root.child("spec").child("trustBundle"));
    name(&root.child("metadata").child("name"), signer.text(), causes);
    if !signer.text().is_empty() {
        signer_name(&signer, causes);
    }
    if causes.max_bytes(&bundle, MAX_BUNDLE_BYTES) {
        faults(bundle.text()).iter().for_each(|fault| causes.invalid_as(&bundle, &quoted("<value omitted>"), fault));
    }
}

/// Checks that the name begins with the signer's, so that nobody can take a name from a signer.
fn name(name: &Field<'_>, signer: &str, causes: &mut Causes) {
    let prefix = if signer.is_empty() { String::new() } else { format!("{}:", signer.replace('/', ":")) };
    match name.text().strip_prefix(&prefix) {
        None => causes.invalid_text(
            name,
            &format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"),
        ),
        Some(rest) if signer.is_empty() && rest.contains(':') => {
            causes.invalid(name, "ClusterTrustBundle without signer name must not have \":\" in its name");
        }
        Some(rest) => causes.invalid_each(name, names::dns_subdomain(rest)),
    }
}

fn faults(bundle: &str) -> Vec<String> {
    let blocks = pem::blocks(bundle.as_bytes());
    let (mut faults, mut anchors) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for (i, block) in blocks.iter().enumerate() {
        match pem::certificate(&block.contents) {
            _ if block.label != "CERTIFICATE" => faults.push(format!("entry {i} has bad block type: {}", block.label)),
            None => faults.push(format!("entry {i} does not parse as X.509")),
            Some(certificate) if !certificate.is_ca() => faults.push(format!("entry {i} does not have the CA bit set")),
            Some(_) => anchors.entry(&block.contents).or_default().push(i.to_string()),
        }
    }
    if blocks.is_empty() {
        faults.push("at least one trust anchor must be provided".into());
    } else if faults.is_empty() {
        let repeated = anchors.values().filter(|indices| indices.len() > 1);
        faults.extend(repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))));
    }
    faults
}
