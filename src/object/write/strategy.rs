//! The ways in which upstream's REST strategies differ from kind to kind.

use serde_json::Value;

use crate::{Kind, kinds};

/// Returns whether a PUT of a missing object creates it (`AllowCreateOnUpdate`).
pub fn creates_on_update(kind: &Kind) -> bool {
    matches!(
        (kind.group, kind.plural),
        ("", "endpoints" | "events" | "limitranges" | "services")
            | ("coordination.k8s.io" | "events.k8s.io" | "node.k8s.io" | "rbac.authorization.k8s.io", _)
    ) && !kind.is_custom()
}

/// Returns whether a new object of this kind has `metadata.generation` 1, which each change of its spec raises. Other
/// kinds keep the one that their creator gives, if any.
pub fn has_generation(kind: &Kind) -> bool {
    // The kinds whose upstream strategy increments the generation. For some, everything but metadata counts as spec.
    const WITH_GENERATION: [&Kind; 27] = [
        &kinds::POD_TEMPLATE,
        &kinds::ENDPOINT_SLICE,
        &kinds::PRIORITY_CLASS,
        &kinds::MUTATING_ADMISSION_POLICY,
        &kinds::MUTATING_ADMISSION_POLICY_BINDING,
        &kinds::FLOW_SCHEMA,
        &kinds::PRIORITY_LEVEL_CONFIGURATION,
        &kinds::DEVICE_CLASS,
        &kinds::DEVICE_TAINT_RULE,
        &kinds::RESOURCE_SLICE,
        &kinds::POD,
        &kinds::REPLICATION_CONTROLLER,
        &kinds::DAEMON_SET,
        &kinds::DEPLOYMENT,
        &kinds::REPLICA_SET,
        &kinds::STATEFUL_SET,
        &kinds::CRON_JOB,
        &kinds::JOB,
        &kinds::CUSTOM_RESOURCE_DEFINITION,
        &kinds::INGRESS,
        &kinds::INGRESS_CLASS,
        &kinds::NETWORK_POLICY,
        &kinds::POD_DISRUPTION_BUDGET,
        &kinds::MUTATING_WEBHOOK_CONFIGURATION,
        &kinds::VALIDATING_ADMISSION_POLICY,
        &kinds::VALIDATING_ADMISSION_POLICY_BINDING,
        &kinds::VALIDATING_WEBHOOK_CONFIGURATION,
    ];
    kind.is_custom() || WITH_GENERATION.contains(&kind)
}

/// Returns whether an update must give a `resourceVersion` (the opposite of `AllowUnconditionalUpdate`).
pub(super) fn requires_revision(kind: &Kind) -> bool {
    kind.is_custom()
        || matches!(
            (kind.group, kind.plural),
            ("admissionregistration.k8s.io" | "apiextensions.k8s.io" | "apiregistration.k8s.io", _)
                | ("coordination.k8s.io" | "node.k8s.io" | "policy" | "storagemigration.k8s.io", _)
                | ("storage.k8s.io", "csidrivers" | "csinodes" | "csistoragecapacities" | "volumeattachments")
                | ("certificates.k8s.io", "clustertrustbundles" | "podcertificaterequests")
        )
}

/// Returns the JSON pointers of the fields that `given` leaves to the server, and that upstream fills in only after it
/// has recorded the field manager.
pub(super) fn assigned_fields(kind: &Kind, given: &Value) -> Vec<&'static str> {
    const ACCOUNT: [&str; 2] = ["/spec/serviceAccount", "/spec/serviceAccountName"];
    let is_unset = |path: &&str| given.pointer(path).is_none_or(|value| value.is_null() || value == "");
    let assigned: &[&str] = match (kind.group, kind.plural) {
        ("", "namespaces") => &["/spec/finalizers"],
        ("", "persistentvolumeclaims") => &["/spec/dataSource", "/spec/dataSourceRef"],
        ("", "pods") => &["/spec/preemptionPolicy", "/spec/priority", "/spec/tolerations"],
        ("", "services") => &["/spec/clusterIP", "/spec/clusterIPs", "/spec/ipFamilies", "/spec/ipFamilyPolicy"],
        ("apiextensions.k8s.io", _) => &["/metadata/finalizers"],
        _ => &[],
    };
    let mut paths: Vec<_> = assigned.iter().copied().filter(is_unset).collect();
    if *kind == kinds::POD && ACCOUNT.iter().all(is_unset) {
        paths.extend(ACCOUNT);
    }
    paths
}
