//! The priorities of local group versions, which order discovery. A client resolves an ambiguous resource name to the
//! first group that has it.

/// The priorities of a group version, as in its APIService. Higher comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority {
    /// The group's priority among groups is the highest of its versions'.
    pub group: i64,
    /// The version's priority within its group.
    pub version: i64,
}

/// The priority of a CRD's group version.
pub const CUSTOM: Priority = Priority { group: 1000, version: 100 };

/// Returns upstream's priority for a built-in group version.
pub fn built_in(group: &str, version: &str) -> Priority {
    let (group, version) = match group.strip_suffix(".k8s.io").unwrap_or(group) {
        "" => (18_000, 1),
        "apiregistration" => (18_000, 15),
        "apps" => (17_800, 15),
        "events" => (17_750, 15),
        "authentication" => (17_700, 15),
        "authorization" => (17_600, 15),
        "autoscaling" => (17_500, if version == "v2" { 30 } else { 15 }),
        "batch" => (17_400, 15),
        "certificates" => (17_300, 15),
        "networking" => (17_200, 15),
        "policy" => (17_100, 15),
        "rbac.authorization" => (17_000, 15),
        "storage" => (16_800, 15),
        "admissionregistration" | "apiextensions" => (16_700, 15),
        "scheduling" => (16_600, 15),
        "coordination" => (16_500, 15),
        "node" => (16_300, 15),
        "discovery" => (16_200, 15),
        "resource" => (16_200, 21),
        "flowcontrol.apiserver" => (16_100, 21),
        "storagemigration" => (15_800, 15),
        _ => (100, 100),
    };
    Priority { group, version }
}
