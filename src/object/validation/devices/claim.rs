//! Validation of ResourceClaims and their templates.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field};
use crate::validation::frozen::{meta, pod};
use crate::validation::{names, storage};

use super::{
    MAX_ITEMS, MAX_TAINTS, binding_conditions, conditions, configuration, expression, fully_qualified_name, list,
    opaque_data, pool_name, selector, set, toleration,
};

/// Maximum numbers of a request's alternatives, of a claim's consumers and of a device's addresses.
const MAX_ALTERNATIVES: usize = 8;
const MAX_CONSUMERS: usize = 256;
const MAX_ADDRESSES: usize = 16;
/// Maximum lengths of a network interface's name and hardware address, in bytes.
const MAX_INTERFACE_BYTES: usize = 256;
const MAX_HARDWARE_ADDRESS_BYTES: usize = 128;

/// The names by which a claim's requests can be referred to: `request` and `request/alternative`.
struct RequestNames(BTreeSet<String>);

/// Checks a ResourceClaimTemplate.
pub(in crate::validation) fn claim_template(root: &Field<'_>, causes: &mut Causes) {
    let metadata = root.child("spec").child("metadata");
    meta::annotations(&metadata.child("annotations"), causes);
    meta::labels(&metadata.child("labels"), causes);
    for (name, value) in metadata.entries() {
        if value.is_set() && !["annotations", "labels"].contains(&name) {
            causes.forbidden(&metadata.child(name), "cannot be set");
        }
    }
    claim_spec(&root.child("spec").child("spec"), causes);
}

/// Checks the spec of a ResourceClaim.
pub(in crate::validation) fn claim_spec(spec: &Field<'_>, causes: &mut Causes) {
    let (devices, names) = (spec.child("devices"), RequestNames::of(spec));
    set(&devices.child("requests"), MAX_ITEMS, "name", &request, causes);
    list(&devices.child("constraints"), MAX_ITEMS, &|item, causes| constraint(item, &names, causes), causes);
    list(
        &devices.child("config"),
        MAX_ITEMS,
        &|item, causes| {
            names.check_all(item, causes);
            configuration(item, causes);
        },
        causes,
    );
}

impl RequestNames {
    fn of(spec: &Field<'_>) -> Self {
        let mut all = BTreeSet::new();
        for request in spec.child("devices").child("requests").items().take(MAX_ITEMS) {
            let (name, alternatives) = (request.child("name").text(), request.child("firstAvailable"));
            all.extend(
                alternatives.items().take(MAX_ALTERNATIVES).map(|item| format!("{name}/{}", item.child("name").text())),
            );
            all.insert(name.to_owned());
        }
        Self(all)
    }

    fn check(&self, name: &Field<'_>, causes: &mut Causes) {
        if name.text().matches('/').count() < 2 {
            for part in name.text().split('/') {
                causes.each(&Field::root(&part.into()).named(&name.path), names::dns_label);
            }
        }
        if !self.0.contains(name.text()) {
            let why =
                "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
            causes.invalid_text(name, why);
        }
    }

    /// Checks the list `requests` of `parent`.
    fn check_all(&self, parent: &Field<'_>, causes: &mut Causes) {
        set(&parent.child("requests"), MAX_ITEMS, "", &|name, causes| self.check(name, causes), causes);
    }
}

fn request(request: &Field<'_>, causes: &mut Causes) {
    const ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    causes.each(&request.child("name"), names::dns_label);
    let (exactly, alternatives) = (request.child("exactly"), request.child("firstAvailable"));
    match (exactly.is_set(), alternatives.len() > 0) {
        (false, false) => causes.required(request, ONE),
        (true, true) => causes.invalid_as(request, "null", &format!("{ONE}, but multiple fields are set")),
        (true, false) => wanted_devices(&exactly, causes),
        (false, true) => set(
            &alternatives,
            MAX_ALTERNATIVES,
            "name",
            &|item, causes| {
                causes.each(&item.child("name"), names::dns_label);
                wanted_devices(item, causes);
            },
            causes,
        ),
    }
}

fn wanted_devices(request: &Field<'_>, causes: &mut Causes) {
    causes.named(&request.child("deviceClassName"), names::dns_subdomain);
    list(&request.child("selectors"), MAX_ITEMS, &selector, causes);
    set(
        &request.child("derivedAttributes"),
        MAX_ITEMS,
        "name",
        &|item, causes| {
            causes.present(&item.child("name"));
            expression(&item.child("expression"), None, causes);
        },
        causes,
    );
    let (mode, count) = (request.child("allocationMode"), request.child("count"));
    match (mode.text(), count.number().unwrap_or_default()) {
        ("All", 0) | ("ExactCount", 1..) => {}
        ("All", _) => causes.invalid(&count, "must not be specified when allocationMode is 'All'"),
        ("ExactCount", _) => causes.invalid_number(&count, "must be greater than zero"),
        _ => causes.not_supported(&mode, &["All", "ExactCount"]),
    }
    list(&request.child("tolerations"), MAX_TAINTS, &toleration, causes);
}

fn constraint(constraint: &Field<'_>, names: &RequestNames, causes: &mut Causes) {
    names.check_all(constraint, causes);
    match ["matchAttribute", "distinctAttribute"].into_iter().find(|name| constraint.has(name)) {
        Some(name) => fully_qualified_name(&constraint.child(name), causes),
        None => causes.required(
            constraint,
            "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set",
        ),
    }
}

/// Checks a write of a ResourceClaim's status.
pub(in crate::validation) fn claim_status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (status, before) = (new.child("status"), old.child("status"));
    let (consumers, allocation) = (status.child("reservedFor"), status.child("allocation"));
    set(
        &consumers,
        MAX_CONSUMERS,
        "uid",
        &|item, causes| {
            for name in ["resource", "name", "uid"] {
                causes.present(&item.child(name));
            }
        },
        causes,
    );
    device_statuses(&status, causes);
    let known: BTreeSet<_> = before.child("reservedFor").items().map(|item| item.child("uid").text()).collect();
    if consumers.len() > 0 && !allocation.is_set() {
        causes.forbidden(&consumers, "may not be specified when `allocated` is not set");
    } else if new.child("metadata").has("deletionTimestamp")
        && consumers.items().any(|item| !known.contains(item.child("uid").text()))
    {
        causes.forbidden(
            &consumers,
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set",
        );
    }
    if allocation.is_set() && before.has("allocation") {
        causes.immutable(&allocation, &before.child("allocation"));
    } else if allocation.is_set() {
        new_allocation(&allocation, &RequestNames::of(&new.child("spec")), causes);
    }
}

fn new_allocation(allocation: &Field<'_>, names: &RequestNames, causes: &mut Causes) {
    let result = |result: &Field<'_>, causes: &mut Causes| {
        names.check(&result.child("request"), causes);
        device_id(result, causes);
        binding_conditions(result, causes);
    };
    let config = |config: &Field<'_>, causes: &mut Causes| {
        causes.one_of(&config.child("source"), &["FromClaim", "FromClass"]);
        names.check_all(config, causes);
        configuration(config, causes);
    };
    list(&allocation.child("devices").child("results"), MAX_ITEMS, &result, causes);
    list(&allocation.child("devices").child("config"), 2 * MAX_ITEMS, &config, causes);
    if allocation.has("nodeSelector") {
        pod::node_selector(&allocation.child("nodeSelector"), causes);
    }
}

fn device_id(device: &Field<'_>, causes: &mut Causes) {
    storage::driver_name(&device.child("driver"), causes);
    pool_name(&device.child("pool"), causes);
    causes.each(&device.child("device"), names::dns_label);
    let share = device.child("shareID");
    let is_hex = share.text().bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f' | b'-'));
    if share.is_set() && !(is_hex && share.text().split('-').map(str::len).eq([8, 4, 4, 4, 12])) {
        causes.invalid(&share, "must be a lowercase UUID in 8-4-4-4-12 format");
    }
}

fn device_statuses(status: &Field<'_>, causes: &mut Causes) {
    let id =
        |device: &Field<'_>| ["driver", "pool", "device", "shareID"].map(|name| device.child(name).text()).join("/");
    let allocated: BTreeSet<_> =
        status.child("allocation").child("devices").child("results").items().map(|item| id(&item)).collect();
    let mut seen = BTreeSet::new();
    for device in status.child("devices").items() {
        device_id(&device, causes);
        if !allocated.contains(&id(&device)) {
            causes.invalid_as(&device, "{}", "must be an allocated device in the claim");
        }
        conditions(&device.child("conditions"), causes);
        if device.has("data") {
            opaque_data(&device.child("data"), causes);
        }
        let network = device.child("networkData");
        causes.max_bytes(&network.child("interfaceName"), MAX_INTERFACE_BYTES);
        causes.max_bytes(&network.child("hardwareAddress"), MAX_HARDWARE_ADDRESS_BYTES);
        set(&network.child("ips"), MAX_ADDRESSES, "", &interface_address, causes);
        if !seen.insert(id(&device)) {
            causes.duplicate_as(&device, "{}", "");
        }
    }
}

fn interface_address(address: &Field<'_>, causes: &mut Causes) {
    match address.text().parse::<ipnet::IpNet>() {
        Err(_) => causes.invalid(address, "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)"),
        Ok(net) if net.to_string() != address.text() => {
            causes.invalid(address, &format!("must be in canonical form (\"{net}\")"));
        }
        Ok(_) => {}
    }
}
