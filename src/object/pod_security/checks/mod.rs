//! The Pod Security checks, in the order in which upstream reports them. Fields, versions and messages follow
//! pod-security-admission, except for two exemptions: Windows pods and pods with their own user namespace
//! (`hostUsers: false`) run like any other pod here, so they are not exempt from any check.

mod host;
mod options;
mod privileges;
mod profiles;
mod volumes;

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Level, Standard, Version};

/// The parts of a pod or pod template that the checks inspect.
#[derive(Clone, Copy)]
pub(super) struct Pod<'a> {
    pub annotations: &'a Value,
    pub spec: &'a Value,
}

/// A failed check.
#[derive(Debug)]
pub(super) struct Violation {
    /// Short reason, as used in summaries of many pods.
    pub reason: &'static str,
    /// The offending fields and how to fix them.
    pub detail: String,
}

struct Check {
    id: &'static str,
    /// The Kubernetes minor version that introduced the check.
    since: u64,
    /// ID of the [`BASELINE`] check that this check overrides.
    overrides: &'static str,
    /// Evaluates a pod by the rules of the given minor version.
    find: fn(&Pod<'_>, u64) -> Option<Violation>,
}

const fn check(id: &'static str, since: u64, find: fn(&Pod<'_>, u64) -> Option<Violation>) -> Check {
    Check { id, since, overrides: "", find }
}

static BASELINE: [Check; 13] = [
    check("appArmorProfile", 0, profiles::app_armor),
    check("capabilities_baseline", 0, privileges::added_capabilities),
    check("hostNamespaces", 0, host::namespaces),
    check("hostPathVolumes", 0, volumes::host_paths),
    check("hostPorts", 0, host::ports),
    check("hostProbesAndHostLifecycle", 34, host::probes),
    check("privileged", 0, privileges::privileged),
    check("procMount", 0, profiles::proc_mount),
    check("seLinuxOptions", 0, profiles::se_linux),
    check("seccompProfile_baseline", 0, profiles::seccomp),
    check("sysctls", 0, profiles::sysctls),
    check("windowsHostProcess", 0, host::process),
    check("containerOptions", 0, options::host_access),
];

static RESTRICTED: [Check; 8] = [
    check("allowPrivilegeEscalation", 8, privileges::escalation),
    Check {
        overrides: "capabilities_baseline",
        ..check("capabilities_restricted", 22, privileges::restricted_capabilities)
    },
    Check { overrides: "procMount", ..check("procMount_restricted", 35, profiles::proc_mount) },
    Check { overrides: "hostPathVolumes", ..check("restrictedVolumes", 0, volumes::restricted) },
    check("runAsNonRoot", 0, privileges::non_root),
    check("runAsUser", 23, privileges::user),
    Check {
        overrides: "seccompProfile_baseline",
        ..check("seccompProfile_restricted", 19, profiles::restricted_seccomp)
    },
    check("containerOptions_restricted", 0, options::user),
];

/// Returns the violations of `standard` by `pod`.
pub(super) fn violations(standard: Standard, pod: &Pod<'_>) -> Vec<Violation> {
    let minor = match standard.version {
        Version::Minor(minor) => minor,
        Version::Latest => u64::MAX,
    };
    let restricted: &[Check] = if standard.level == Level::Restricted { &RESTRICTED[..] } else { &[] };
    let restricted = restricted.iter().filter(|check| check.since <= minor);
    let replaced: BTreeSet<_> = restricted.clone().map(|check| check.overrides).collect();
    let baseline: &[Check] = if standard.level == Level::Privileged { &[] } else { &BASELINE[..] };
    let baseline = baseline.iter().filter(|check| check.since <= minor && !replaced.contains(check.id));
    baseline.chain(restricted).filter_map(|check| (check.find)(pod, minor)).collect()
}

impl<'a> Pod<'a> {
    /// Iterates over the init, regular and ephemeral containers.
    fn containers(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        let spec = self.spec;
        let lists = ["initContainers", "containers", "ephemeralContainers"];
        lists.into_iter().flat_map(move |list| spec[list].as_array().into_iter().flatten())
    }

    /// Returns the names of the containers that match a predicate.
    fn containers_where(&self, predicate: impl FnMut(&&'a Value) -> bool) -> Vec<&'a str> {
        self.containers().filter(predicate).map(|container| text(&container["name"])).collect()
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Formats names as upstream does: `"a", "b"`.
fn quoted<'a, T: AsRef<str> + 'a>(names: impl IntoIterator<Item = &'a T>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| format!("\"{}\"", name.as_ref())).collect();
    names.join(", ")
}

fn plural(one: &'static str, many: &'static str, count: usize) -> &'static str {
    if count == 1 { one } else { many }
}

/// Formats `container "a"` or `containers "a", "b"`.
fn containers(names: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quoted(names))
}

/// Describes where a field is set: on the pod, on containers, or both. Empty if it is set nowhere.
fn setters(pod: bool, of: &[&str]) -> Vec<String> {
    let pod = pod.then(|| "pod".to_owned());
    pod.into_iter().chain((!of.is_empty()).then(|| containers(of))).collect()
}

#[cfg(test)]
mod tests;
