//! Client-only validation of Nodes, Namespaces and Leases.

use std::collections::BTreeSet;

use ipnet::IpNet;

use super::field::{Causes, Field, quoted};
use super::frozen::pod;
use super::names;

/// Returns whether `ranges` is a pair of CIDRs of different families.
pub(super) fn is_dual_stack(ranges: &Field<'_>) -> bool {
    let families: BTreeSet<_> =
        ranges.texts().filter_map(|text| Some(text.parse::<IpNet>().ok()?.addr().is_ipv4())).collect();
    ranges.len() == 2 && families.len() == 2
}

/// Checks a Node update.
pub(super) fn node_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (spec, before) = (new.child("spec"), old.child("spec"));
    if before.child("podCIDRs").len() > 0 && before.value["podCIDRs"] != spec.value["podCIDRs"] {
        let why = "node updates may not change podCIDR except from \"\" to valid";
        causes.forbidden(&spec.child("podCIDRs"), why);
    }
    let provider = before.child("providerID");
    if !provider.text().is_empty() && provider.value != spec.child("providerID").value {
        let why = "node updates may not change providerID except from \"\" to valid";
        causes.forbidden(&spec.child("providerID"), why);
    }
    if spec.child("externalID").text() != before.child("externalID").text() {
        causes.forbidden(&spec.child("externalID"), "may not be updated");
    }
}

pub(super) fn node_resources(status: &Field<'_>, causes: &mut Causes) {
    for list in ["capacity", "allocatable"].map(|name| status.child(name)) {
        for (name, amount) in list.entries() {
            pod::resource_value(name, &amount.named(list.child(name).path), causes);
        }
    }
}

/// Checks the status of a Node.
pub(super) fn node_status(new: &Field<'_>, causes: &mut Causes) {
    let status = new.child("status");
    node_resources(&status, causes);
    let mut seen = BTreeSet::new();
    for address in status.child("addresses").items() {
        if !seen.insert((address.child("type").text(), address.child("address").text())) {
            let (kind, text) = (quoted(address.child("type").text()), quoted(address.child("address").text()));
            causes.duplicate_as(&address, &format!(r#"{{"Type":{kind},"Address":{text}}}"#), "");
        }
    }
}

/// Checks the finalizers in a Namespace's spec.
pub(super) fn namespace(root: &Field<'_>, causes: &mut Causes) {
    let finalizers = root.child("spec").child("finalizers");
    for finalizer in finalizers.items().map(|item| item.named(&finalizers.path)) {
        causes.each(&finalizer, names::qualified_name);
        if !finalizer.text().contains('/')
            && !["kubernetes", "orphan", "foregroundDeletion"].contains(&finalizer.text())
        {
            causes.invalid_text(&finalizer, "name is neither a standard finalizer name nor is it fully qualified");
        }
    }
}

/// Checks that a Namespace's phase agrees with its deletion.
pub(super) fn namespace_status(root: &Field<'_>, causes: &mut Causes) {
    let phase = root.child("status").child("phase").named("status.Phase");
    match (root.child("metadata").has("deletionTimestamp"), phase.text()) {
        (false, "" | "Active") | (true, "Terminating") => {}
        (false, _) => causes.invalid_text(&phase, "may only be 'Active' if `deletionTimestamp` is empty"),
        (true, _) => causes.invalid_text(&phase, "may only be 'Terminating' if `deletionTimestamp` is not empty"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_create, on_status, on_update};
    use crate::{Kind, kinds};

    fn errors(kind: &'static Kind, mut object: Value) -> Vec<String> {
        object["metadata"] = json!({"name": "x"});
        if kind.namespaced {
            object["metadata"]["namespace"] = json!("shop");
        }
        on_create(kind, &object).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn errors_match_upstream() {
        let table: [(&'static Kind, Value, &[&str]); 13] = [
            (
                &kinds::NODE,
                json!({"spec": {"podCIDRs": ["10.240.1.0/24"], "taints": [{"key": "a", "effect": "NoExecute"}]}}),
                &[],
            ),
            (
                &kinds::NODE,
                json!({"spec": {"taints": [{"key": "a", "value": "b", "effect": "NoSchedule"}, {"key": "a", "effect": "NoSchedule"}]}}),
                &[
                    "metadata.taints[1]: Duplicate value: {\"Key\":\"a\",\"Value\":\"\",\"Effect\":\"NoSchedule\",\"TimeAdded\":null}: taints must be unique by key and effect pair",
                ],
            ),
            (
                &kinds::NODE,
                json!({"spec": {"taints": [{"key": "a", "effect": "Go"}]}}),
                &[
                    "metadata.taints[0].effect: Unsupported value: \"Go\": supported values: \"NoSchedule\", \"PreferNoSchedule\", \"NoExecute\"",
                ],
            ),
            (
                &kinds::NODE,
                json!({"spec": {"podCIDRs": ["10.240.1.0"]}}),
                &[
                    "spec.podCIDRs[0]: Invalid value: \"10.240.1.0\": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
                ],
            ),
            (&kinds::LEASE, json!({"spec": {"leaseDurationSeconds": 15}}), &[]),
            (
                &kinds::LEASE,
                json!({"spec": {"leaseDurationSeconds": 0, "leaseTransitions": -1}}),
                &[
                    "spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0",
                    "spec.leaseTransitions: Invalid value: -1: must be greater than or equal to 0",
                ],
            ),
            (
                &kinds::ENDPOINT_SLICE,
                json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [{"name": "", "port": 80, "protocol": "TCP"}]}),
                &[],
            ),
            (&kinds::ENDPOINT_SLICE, json!({}), &["addressType: Required value"]),
            (
                &kinds::ENDPOINT_SLICE,
                json!({"addressType": "IPv4", "endpoints": [{"addresses": []}, {"addresses": ["::1"]}]}),
                &[
                    "endpoints[0].addresses: Required value: must contain at least 1 address",
                    "endpoints[1].addresses: Invalid value: \"::1\": must be an IPv4 address",
                ],
            ),
            (
                &kinds::ENDPOINT_SLICE,
                json!({"addressType": "IPv4", "ports": [{"name": "", "protocol": "TCP"}, {"name": "", "protocol": "TCP"}]}),
                &["ports[1].name: Duplicate value: \"\""],
            ),
            (&kinds::EVENT, json!({"involvedObject": {"namespace": "shop"}}), &[]),
            (
                &kinds::EVENT,
                json!({"involvedObject": {"kind": "Node", "name": "n1"}}),
                &["involvedObject.namespace: Invalid value: \"\": does not match event.namespace"],
            ),
            (&kinds::SERVICE_ACCOUNT, json!({}), &[]),
        ];
        for (kind, object, messages) in table {
            assert_eq!(errors(kind, object.clone()), messages, "{object}");
        }
        let slice = json!({"addressType": "IPv4", "endpoints": vec![json!({"addresses": ["1.2.3.4"]}); 1_001]});
        assert_eq!(errors(&kinds::ENDPOINT_SLICE, slice), ["endpoints: Too many: 1001: must have at most 1000 items"]);
    }

    #[test]
    fn node_pod_cidr_is_immutable_and_status_is_checked() {
        let old = json!({"metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.240.1.0/24"]}});
        let mut new = old.clone();
        assert_eq!(on_update(&kinds::NODE, &new, &old), []);
        new["spec"]["podCIDRs"] = json!(["10.240.2.0/24"]);
        let messages: Vec<_> = on_update(&kinds::NODE, &new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            ["spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid"]
        );
        new["status"] = json!({"capacity": {"cpu": "-1", "pods": "1.5"}});
        let messages: Vec<_> = on_status(&kinds::NODE, &new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "status.capacity.cpu: Invalid value: \"-1\": must be greater than or equal to 0",
                "status.capacity.pods: Invalid value: \"1500m\": must be an integer"
            ]
        );
    }
}
