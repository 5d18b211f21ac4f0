//! Validation of a pod's references to ResourceClaims.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use skein_base::order::IntoMap as _;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::pod::{all_containers, enumerated};
use crate::validation::names;

/// Maximum number of the pod's claims that an error message lists.
const MAX_LISTED: usize = 32;

/// Checks `spec.resourceClaims`, and the references to them.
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
    for owner in all_containers(spec).iter().chain([spec]) {
        references(&owner.child("resources").child("claims"), &declared, causes);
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

/// Checks the parts of a Pod's status that describe its claims and devices.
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
    let (status, all) = (root.child("status"), all_containers(&root.child("spec")));
    let resources: BTreeMap<_, _> = all.iter().map(|c| (c.child("name").text(), &c.value["resources"])).into_map();
    if status.has("extendedResourceClaimStatus") {
        extended_claim(&status.child("extendedResourceClaimStatus"), &resources, causes);
    }
    for list in ["containerStatuses", "initContainerStatuses"] {
        for container in status.child(list).items() {
            let own = resources.get(container.child("name").text()).copied();
            allocated(&container.child("allocatedResourcesStatus"), own, causes);
        }
    }
    for list in status.child("ephemeralContainerStatuses").items().map(|c| c.child("allocatedResourcesStatus")) {
        if list.len() > 0 {
            causes.forbidden(&list, "must not be specified in container status");
        }
    }
}

/// Checks the claim that stands for a pod's extended resources. `resources` has those of each container, by name.
fn extended_claim(claim: &Field<'_>, resources: &BTreeMap<&str, &Value>, causes: &mut Causes) {
    let (mappings, mut seen) = (claim.child("requestMappings"), BTreeSet::new());
    if mappings.len() == 0 {
        causes.required(&mappings, "at least one request mapping is required");
    }
    for mapping in mappings.items() {
        let fields = ["containerName", "resourceName", "requestName"].map(|name| mapping.child(name));
        let [container, resource, request] = &fields;
        match resources.get(container.text()) {
            None => causes.invalid_text(
                container,
                "must match the name of an entry in spec.initContainers.name or spec.containers.name",
            ),
            Some(own) if own["requests"][resource.text()].is_null() => causes.invalid_text(
                resource,
                "must match the extended resource name of an entry in spec.initContainers.resources.requests or \
                 spec.containers.resources.requests",
            ),
            Some(_) => {}
        }
        causes.each(&request.named(claim.child("requestName").path), names::dns_label);
        if !seen.insert(fields.each_ref().map(Field::text)) {
            fields.iter().for_each(|field| causes.duplicate(field));
        }
    }
    causes.named(&claim.child("resourceClaimName"), names::dns_subdomain);
}

/// Checks the health of a container's devices. `resources` are the container's, if the pod has it.
fn allocated(statuses: &Field<'_>, resources: Option<&Value>, causes: &mut Causes) {
    let claims = resources.and_then(|own| own["claims"].as_array()).into_iter().flatten().map(|claim| {
        let [name, request] = ["name", "request"].map(|field| claim[field].as_str().unwrap_or_default());
        if request.is_empty() { format!("claim:{name}") } else { format!("claim:{name}/{request}") }
    });
    let claims: BTreeSet<_> = claims.collect();
    for status in statuses.items() {
        let name = status.child("name");
        if resources.is_some_and(|own| own["requests"][name.text()].is_null()) && !claims.contains(name.text()) {
            let of = if name.text().starts_with("claim:") {
                "claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty"
            } else {
                "requests"
            };
            causes.invalid_text(&name, &format!("must match one of the container's resource {of}"));
        }
        let mut seen = BTreeSet::new();
        for device in status.child("resources").items() {
            enumerated(&device.child("health"), &["Healthy", "Unhealthy", "Unknown"], causes);
            if !seen.insert(device.child("resourceID").text()) {
                causes.duplicate(&device.child("resourceID"));
            }
        }
    }
}
