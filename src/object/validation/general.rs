//! Dispatch of the validation of the built-in kinds that have no dispatch module of their own. `kind` may be a view.

use crate::{Kind, defaults, schema};

use super::field::{Causes, Field, same_presence};
use super::frozen::general::common;
use super::{
    autoscaling, certificates, claims, cluster, config, devices, events, ingress, migration, network, policy, quota,
    rbac, service, storage, volumes, warnings as warn,
};

/// Runs the checks that apply only to a client's write.
pub(super) fn client(kind: &'static Kind, root: &Field<'_>, _is_new: bool, causes: &mut Causes) {
    match kind.plural {
        "resourcequotas" => quota::quota(root, causes),
        "limitranges" => quota::limit_range(root, causes),
        _ => {}
    }
}

/// Checks the kinds whose merged objects are never repaired.
pub(super) fn client_only(kind: &Kind, root: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "namespaces" => cluster::namespace(root, causes),
        "runtimeclasses" => policy::runtime_class(root, causes),
        "ingressclasses" => ingress::class(root, causes),
        "ipaddresses" => network::ip_address(root, causes),
        "servicecidrs" => network::service_cidr(root, causes),
        "csidrivers" => storage::driver(root, causes),
        "csinodes" => storage::csi_node(root, causes),
        "csistoragecapacities" => storage::capacity(root, causes),
        "volumeattachments" => storage::attachment(root, causes),
        "volumeattributesclasses" => storage::attributes_class(root, causes),
        "clustertrustbundles" => certificates::trust_bundle(root, causes),
        "podcertificaterequests" => certificates::pod_request(root, causes),
        "storageversionmigrations" => migration::migration(root, causes),
        "deviceclasses" => devices::class(root, causes),
        "devicetaintrules" => devices::taint_rule(root, causes),
        "resourceclaims" => devices::claim_spec(&root.child("spec"), causes),
        "resourceclaimtemplates" => devices::claim_template(root, causes),
        "resourceslices" => devices::slice(root, causes),
        _ => {}
    }
}

/// Checks an update of everything but the status.
pub(super) fn update(kind: &'static Kind, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let before = causes.0.len();
    if matches!(kind.plural, "persistentvolumes" | "volumeattachments" | "resourceclaims" | "resourceclaimtemplates") {
        // A default that a released build did not store is no change.
        let mut defaulted = [new, old].map(|object| object.value.clone());
        defaulted.iter_mut().for_each(|object| defaults::on_client_write(kind, object));
        changes(kind, &Field::root(&defaulted[0]), &Field::root(&defaulted[1]), causes);
    } else {
        changes(kind, new, old, causes);
    }
    match kind.plural {
        // Upstream does not look further into a refused change of these kinds.
        "priorityclasses" | "servicecidrs" if causes.0.len() > before => {}
        "persistentvolumeclaims" => claims::updated_claim(new, old, causes),
        _ => common(kind, new, causes),
    }
}

/// Checks that an update changes only what may change.
fn changes(kind: &'static Kind, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "services" => service::on_update(new, old, causes),
        "configmaps" | "secrets" => config::on_update(new, old, causes),
        "nodes" => cluster::node_update(new, old, causes),
        "events" if kind.is_view() => events::view_update(new, old, causes),
        "resourcequotas" => quota::quota_update(new, old, causes),
        "rolebindings" | "clusterrolebindings" => rbac::binding_update(new, old, causes),
        "priorityclasses" => policy::priority_class_update(new, old, causes),
        "persistentvolumes" => volumes::update(new, old, causes),
        "persistentvolumeclaims" => claims::update(new, old, causes),
        "storageclasses" => storage::class_update(new, old, causes),
        "volumeattributesclasses" => storage::updates_forbidden(new, old, &["driverName", "parameters"], causes),
        "csidrivers" => storage::driver_update(new, old, causes),
        "csinodes" => storage::csi_node_update(new, old, causes),
        "servicecidrs" => network::service_cidr_update(new, old, causes),
        _ => {}
    }
    for path in immutable_fields(kind) {
        let [new, old] = [new, old].map(|root| path.split('.').fold(root.clone(), |field, name| field.child(name)));
        if same_presence(schema::of(kind), path, new.value, old.value) {
            causes.immutable(&new, &old);
        } else {
            causes.invalid(&new, "field is immutable");
        }
    }
}

fn immutable_fields(kind: &Kind) -> &'static [&'static str] {
    match kind.plural {
        "certificatesigningrequests"
        | "podcertificaterequests"
        | "resourceclaims"
        | "resourceclaimtemplates"
        | "storageversionmigrations"
        | "volumeattachments" => &["spec"],
        "clustertrustbundles" => &["spec.signerName"],
        "csistoragecapacities" => &["nodeTopology", "storageClassName"],
        "endpointslices" => &["addressType"],
        "ingressclasses" => &["spec.controller"],
        "ipaddresses" => &["spec.parentRef"],
        "resourceslices" => &["spec.pool.name", "spec.driver", "spec.nodeName"],
        "runtimeclasses" => &["handler"],
        _ => &[],
    }
}

/// Checks a status update.
pub(super) fn status(kind: &'static Kind, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "services" => service::on_status(new, causes),
        "nodes" => cluster::node_status(new, causes),
        "namespaces" => cluster::namespace_status(new, causes),
        "resourcequotas" => quota::quota_status(new, causes),
        "persistentvolumeclaims" => claims::status(new, causes),
        "volumeattachments" => storage::attachment_status(new, causes),
        "horizontalpodautoscalers" => autoscaling::status(new, causes),
        "poddisruptionbudgets" => policy::budget_status(new, causes),
        "ingresses" => ingress::load_balancer_status(new, causes),
        "certificatesigningrequests" => certificates::signing_request_status(new, old, false, causes),
        "podcertificaterequests" => certificates::pod_request_status(new, old, causes),
        "storageversionmigrations" => migration::status(new, old, causes),
        "devicetaintrules" => devices::taint_rule_status(new, causes),
        "resourceclaims" => devices::claim_status(new, old, causes),
        _ => {}
    }
}

/// Returns the warnings for a create, or for an update of `old`.
pub(super) fn warnings(kind: &'static Kind, new: &Field<'_>, old: Option<&Field<'_>>) -> Vec<String> {
    match kind.plural {
        "services" => warn::service(new),
        "endpoints" => warn::endpoints(new),
        "endpointslices" if old.is_none() => warn::endpoint_slice(new).into_iter().collect(),
        "ingresses" if old.is_none() => warn::new_ingress(new).into_iter().collect(),
        "networkpolicies" => warn::network_policy(new),
        "nodes" => warn::node(new),
        "secrets" => warn::secret(new).into_iter().collect(),
        "serviceaccounts" => warn::service_account(new, old).into_iter().collect(),
        "resourcequotas" if old.is_none() => warn::quota(new),
        "persistentvolumes" => warn::volume(new),
        "persistentvolumeclaims" => warn::claim(new),
        "storageclasses" => warn::storage_class(new),
        "csistoragecapacities" => warn::storage_capacity(new),
        "runtimeclasses" => warn::runtime_class(new),
        _ => Vec::new(),
    }
}

/// Returns the warnings for a status update.
pub(super) fn status_warnings(kind: &'static Kind, new: &Field<'_>) -> Vec<String> {
    match kind.plural {
        "services" | "ingresses" if !kind.is_custom() => warn::load_balancer(new),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
