//! Checks on process privileges: user IDs, capabilities and privilege escalation.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Pod, Violation, containers, setters, text};

/// Capabilities that the baseline level allows adding, because containers have them by default.
const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

pub(super) fn privileged(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let bad = pod.containers_where(|container| container["securityContext"]["privileged"] == true);
    (!bad.is_empty()).then(|| {
        let detail = format!("{} must not set securityContext.privileged=true", containers(&bad));
        Violation { reason: "privileged", detail }
    })
}

/// Returns the containers that add capabilities other than `allowed`, and those capabilities.
fn added<'a>(pod: &Pod<'a>, allowed: &[&str]) -> (Vec<&'a str>, BTreeSet<&'a str>) {
    let mut all = BTreeSet::<&str>::new();
    let bad = pod.containers_where(|container| {
        let own = container["securityContext"]["capabilities"]["add"].as_array().into_iter().flatten().map(text);
        let own: Vec<_> = own.filter(|capability| !allowed.contains(capability)).collect();
        let any = !own.is_empty();
        all.extend(own);
        any
    });
    (bad, all)
}

fn must_not_add(bad: &[&str], capabilities: &BTreeSet<&str>) -> String {
    let capabilities = super::quoted(capabilities);
    format!("{} must not include {capabilities} in securityContext.capabilities.add", containers(bad))
}

pub(super) fn added_capabilities(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let (bad, capabilities) = added(pod, &DEFAULT_CAPABILITIES);
    (!bad.is_empty())
        .then(|| Violation { reason: "non-default capabilities", detail: must_not_add(&bad, &capabilities) })
}

pub(super) fn restricted_capabilities(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let missing_drop = pod.containers_where(|container| {
        let dropped = container["securityContext"]["capabilities"]["drop"].as_array();
        !dropped.is_some_and(|all| all.iter().any(|capability| capability == "ALL"))
    });
    let (adds, capabilities) = added(pod, &["NET_BIND_SERVICE"]);
    let missing_drop = (!missing_drop.is_empty())
        .then(|| format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", containers(&missing_drop)));
    let adds = (!adds.is_empty()).then(|| must_not_add(&adds, &capabilities));
    let details: Vec<_> = missing_drop.into_iter().chain(adds).collect();
    (!details.is_empty()).then(|| Violation { reason: "unrestricted capabilities", detail: details.join("; ") })
}

pub(super) fn escalation(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let bad = pod.containers_where(|container| container["securityContext"]["allowPrivilegeEscalation"] != false);
    (!bad.is_empty()).then(|| {
        let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", containers(&bad));
        Violation { reason: "allowPrivilegeEscalation != false", detail }
    })
}

pub(super) fn non_root(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let setting = |of: &Value| of["securityContext"]["runAsNonRoot"].as_bool();
    let of_pod = setting(pod.spec);
    let setters = setters(of_pod == Some(false), &pod.containers_where(|container| setting(container) == Some(false)));
    let unset = pod.containers_where(|container| setting(container).or(of_pod).is_none());
    let detail = match (setters.is_empty(), unset.is_empty()) {
        (false, _) => format!("{} must not set securityContext.runAsNonRoot=false", setters.join(" and ")),
        (true, false) => format!("pod or {} must set securityContext.runAsNonRoot=true", containers(&unset)),
        (true, true) => return None,
    };
    Some(Violation { reason: "runAsNonRoot != true", detail })
}

pub(super) fn user(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let is_root = |of: &Value| of["securityContext"]["runAsUser"] == 0;
    let setters = setters(is_root(pod.spec), &pod.containers_where(|container| is_root(container)));
    (!setters.is_empty()).then(|| Violation {
        reason: "runAsUser=0",
        detail: format!("{} must not set runAsUser=0", setters.join(" and ")),
    })
}
