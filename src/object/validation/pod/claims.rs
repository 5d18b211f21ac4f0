//! Validation of a pod's references to ResourceClaims.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::names;

use super::all_containers;

/// Maximum number of the pod's claims that an error message lists.
const MAX_LISTED: usize = 32;

/// Checks `spec.resourceClaims`, and the containers' references to them.
pub(super) fn claims(spec: &Field<'_>, causes: &mut Causes) {
    let mut declared = BTreeSet::new();
    for claim in spec.child("resourceClaims").items() {
        let name = claim.child("name");
        if name.text().is_empty() || declared.insert(name.text()) {
            causes.named(&name, names::dns_label);
        } else {
            causes.duplicate(&name);
        }
        let sources = ["resourceClaimName", "resourceClaimTemplateName"].map(|source| claim.child(source));
        match sources.iter().filter(|source| source.is_set()).count() {
            0 => causes.invalid(&claim, "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"),
            1 => {}
            _ => causes
                .invalid(&claim, "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"),
        }
        sources.iter().filter(|source| source.is_set()).for_each(|source| causes.each(source, names::dns_subdomain));
    }
    for container in all_containers(spec) {
        references(&container.child("resources").child("claims"), &declared, causes);
    }
}

fn references(claims: &Field<'_>, declared: &BTreeSet<&str>, causes: &mut Causes) {
    let (mut used, mut requests) = (BTreeSet::new(), BTreeSet::new());
    for claim in claims.items() {
        let (name, request) = (claim.child("name").text(), claim.child("request"));
        if name.is_empty() {
            causes.required(&claim, "");
            continue;
        }
        causes.optional(&request, names::dns_label);
        // A reference without a request uses the whole claim, so it overlaps with any other.
        let is_first = used.insert(name);
        if requests.contains(&(name, "")) || (request.text().is_empty() && !is_first) {
            causes.duplicate_as(&claim, &quoted(name), "");
        } else if !requests.insert((name, request.text())) {
            causes.duplicate_as(&claim, &quoted(&format!("{name}/{}", request.text())), "");
        }
        if !declared.contains(name) {
            undeclared(&claim.child("name").named(&claim.path), declared, causes);
        }
    }
}

fn undeclared(name: &Field<'_>, declared: &BTreeSet<&str>, causes: &mut Causes) {
    causes.not_found(name);
    let listed: Vec<_> = declared.iter().copied().take(MAX_LISTED).collect();
    let known = if listed.is_empty() { " which is empty".to_owned() } else { format!(": {}", listed.join(", ")) };
    if let Some(cause) = causes.0.last_mut() {
        cause.message.push_str(": must be one of the names in pod.spec.resourceClaims");
        cause.message.push_str(&known);
    }
}

/// Checks `status.resourceClaimStatuses` against the pod's claims.
pub(super) fn statuses(root: &Field<'_>, causes: &mut Causes) {
    let claims = root.child("spec").child("resourceClaims");
    let declared: BTreeSet<_> = claims.items().map(|claim| claim.child("name").text()).collect();
    let mut seen = BTreeSet::new();
    for status in root.child("status").child("resourceClaimStatuses").items() {
        let name = status.child("name");
        if !declared.contains(name.text()) {
            let why = "must match the name of an entry in `spec.resourceClaims`";
            causes.invalid_as(&name, &quoted(name.text()), why);
        }
        if !seen.insert(name.text()) {
            causes.duplicate(&name);
        }
        if status.has("resourceClaimName") {
            causes.each(&status.child("resourceClaimName"), names::dns_subdomain);
        }
    }
}
