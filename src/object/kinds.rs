//! The registry of built-in kinds. Adding a kind is mostly a matter of editing `kinds/table.rs`.
//!
//! A kind may be served in several forms, such as the two versions of HorizontalPodAutoscaler and the two groups of
//! Event. One is the *stored* kind, which keys, the store and controllers use. The others are *views* of it (see the
//! `view` module), which only the API layer sees.

mod table;

use std::cmp::Ordering;
use std::fmt;

pub use table::*;

/// A served kind, as API discovery describes it.
#[derive(Debug)]
pub struct Kind {
    /// API group; empty for core.
    pub group: &'static str,
    /// API version, without the group.
    pub version: &'static str,
    /// CamelCase singular, as in manifests.
    pub kind: &'static str,
    /// The resource's name in URLs.
    pub plural: &'static str,
    /// Singular name, as kubectl prints it.
    pub singular: &'static str,
    /// Short names that kubectl accepts.
    pub short_names: &'static [&'static str],
    /// Categories, such as `all`.
    pub categories: &'static [&'static str],
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// Served subresources.
    pub subresources: &'static [Subresource],
    /// Name of the kind's definition in the upstream OpenAPI schema.
    pub definition: &'static str,
    /// The stored kind, if this kind is a view.
    pub view_of: Option<&'static Kind>,
    /// Whether DELETE returns the deleted object instead of a Status.
    pub returns_deleted_object: bool,
    /// Whether objects are meant to have an effect but no controller implements it yet. Creating one returns a warning.
    pub is_inert: bool,
    /// The feature level that introduced the kind. Older builds cannot read its records.
    pub since: u32,
}

/// A subresource: a part of an object, or an action on it, with its own URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subresource {
    /// `/status`: updated separately from the spec.
    Status,
    /// `/scale`: the replica count in autoscaling/v1 form.
    Scale,
    /// `/approval` of a CertificateSigningRequest: the conditions that approve or deny it.
    Approval,
    /// `/finalize` of a Namespace: lets it be deleted regardless of remaining contents.
    Finalize,
    /// `/log` of a Pod.
    Log,
    /// `/exec` of a Pod: runs a command in a container.
    Exec,
    /// `/attach` of a Pod: attaches to a container's main process.
    Attach,
    /// `/portforward` of a Pod: connections to its ports.
    PortForward,
    /// `/ephemeralcontainers` of a Pod: adds debugging containers.
    EphemeralContainers,
    /// `/resize` of a Pod: changes the CPU and memory of its containers.
    Resize,
    /// `/eviction` of a Pod: deletes it if its disruption budget allows.
    Eviction,
    /// `/binding` of a Pod: assigns it to a node.
    Binding,
    /// `/proxy/...` of a Pod, Service or Node: proxies HTTP requests to it.
    Proxy,
    /// `/token` of a ServiceAccount: issues a token.
    Token,
}

/// Placeholder definition name for custom kinds. Its built-in schema covers only the metadata.
pub const CUSTOM: &str = "dev.skein.CustomObject";

impl Kind {
    /// Returns whether the kind is defined by a CRD (see the `custom` module) rather than built in.
    pub fn is_custom(&self) -> bool {
        self.definition == CUSTOM
    }

    /// Returns `group/version`, or the version alone for core.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_owned() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Returns the kind under which objects of this kind are stored.
    pub fn stored(&'static self) -> &'static Kind {
        self.view_of.unwrap_or(self)
    }

    /// Returns whether this kind is a view of another.
    pub fn is_view(&self) -> bool {
        self.view_of.is_some()
    }

    /// Returns the warning for clients that create an object of an inert kind.
    pub fn warning(&self) -> Option<String> {
        self.is_inert.then(|| format!("{} is stored, but nothing acts on it yet", self.kind))
    }

    /// Returns the warning for every request about a deprecated kind.
    pub fn deprecation(&self) -> Option<&'static str> {
        match (self.group, self.plural) {
            ("", "endpoints") => Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
            ("", "componentstatuses") => Some("v1 ComponentStatus is deprecated in v1.19+"),
            _ => None,
        }
    }

    /// Returns whether `subresource` is served for this kind.
    pub fn has(&self, subresource: Subresource) -> bool {
        self.subresources.contains(&subresource)
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Self) -> bool {
        // Fast path: kinds are static, so pointer equality usually decides. Every lookup compares keys.
        std::ptr::eq(self, other) || self.plural == other.plural && compare_names(self.group, other.group).is_eq()
    }
}

impl Eq for Kind {}

impl std::hash::Hash for Kind {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.group, self.plural).hash(state);
    }
}

impl Ord for Kind {
    fn cmp(&self, other: &Self) -> Ordering {
        if std::ptr::eq(self, other) {
            return Ordering::Equal;
        }
        compare_names(self.group, other.group).then_with(|| self.plural.cmp(other.plural))
    }
}

/// Like [`str::cmp`], for names that are often empty. An empty string points to unmapped memory, on which the masked
/// loads of glibc's `memcmp` for AVX-512 are very slow.
pub(crate) fn compare_names(a: &str, b: &str) -> Ordering {
    if a.is_empty() || b.is_empty() { a.len().cmp(&b.len()) } else { a.cmp(b) }
}

impl PartialOrd for Kind {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Formats as `pods` or `deployments.apps`.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.plural)?;
        if self.group.is_empty() { Ok(()) } else { write!(f, ".{}", self.group) }
    }
}

/// Returns the served group versions. The versions of a group are together, the preferred one first.
pub fn group_versions() -> Vec<(&'static str, &'static str)> {
    let mut found: Vec<(&str, &str)> = Vec::new();
    for (group, version) in SERVED.iter().map(|kind| (kind.group, kind.version)) {
        if !found.contains(&(group, version)) {
            let after = found.iter().rposition(|(g, _)| *g == group).map_or(found.len(), |at| at + 1);
            found.insert(after, (group, version));
        }
    }
    found
}

/// Finds a served kind or view by the group, version and resource in a URL.
pub fn by_plural(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    SERVED.iter().copied().find(|k| k.group == group && k.version == version && k.plural == plural)
}

/// Finds a served kind or view by a manifest's `apiVersion` and `kind`.
pub fn by_api_version(api_version: &str, kind: &str) -> Option<&'static Kind> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    SERVED.iter().copied().find(|k| k.group == group && k.version == version && k.kind == kind)
}

#[cfg(test)]
mod tests {
    use crate::schema;

    use super::*;

    #[test]
    fn kinds_are_found_both_ways() {
        for kind in SERVED {
            assert_eq!(by_plural(kind.group, kind.version, kind.plural), Some(*kind));
            assert_eq!(by_api_version(&kind.api_version(), kind.kind), Some(*kind));
            assert!(schema::definition(kind.definition).is_some(), "{}", kind.definition);
            assert!(KINDS.contains(&kind.stored()));
        }
        assert_eq!(by_plural("", "v1", "potatoes"), None);
        assert!(KINDS.iter().all(|kind| !kind.is_view()) && KINDS.len() < SERVED.len());
    }

    #[test]
    fn docs_list_the_inert_kinds() {
        let docs = std::fs::read_to_string("../../docs/reference/kinds.md").unwrap();
        let list = docs.split_once("with the table of kinds. -->").expect("the list is marked").1;
        let list = list.split_once(".\n").expect("the list ends with a full stop").0;
        let documented: Vec<&str> = list.split(',').map(str::trim).collect();
        let mut inert: Vec<&str> = KINDS.iter().filter(|kind| kind.is_inert).map(|kind| kind.kind).collect();
        inert.sort_unstable();
        assert_eq!(documented, inert);
    }

    #[test]
    fn only_inert_kinds_warn() {
        for kind in [&POD, &DEPLOYMENT, &REPLICA_SET, &SERVICE, &NAMESPACE, &CONFIG_MAP, &LEASE] {
            assert_eq!(kind.warning(), None);
        }
        assert_eq!(SERVICE_CIDR.warning().as_deref(), Some("ServiceCIDR is stored, but nothing acts on it yet"));
    }
}
