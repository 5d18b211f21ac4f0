//! Role-based access control (RBAC), with Kubernetes' semantics and denial messages.
//!
//! [`Rules`] is an index from a subject (a user or group) to the rules its bindings grant. It is built once from a
//! `Snapshot` and queried many times. A query is a verb on a resource or on a non-resource path.
//!
//! - Permissions are purely additive: no binding takes away what another grants.
//! - The group `system:masters` may do everything, regardless of roles.
//! - A RoleBinding grants only within its namespace, even if it refers to a ClusterRole.
//! - Users cannot grant permissions they lack ([`escalation`]), unless they have the verb `escalate` or `bind`.
//!
//! This module is sans-IO and only authorizes. Authentication happens elsewhere.

pub mod defaults;
pub mod escalation;
mod index;
mod privileged;
mod rule;
#[cfg(test)]
mod tests;

pub use index::{RuleList, Rules, Versions};
pub use privileged::PrivilegedAccounts;
pub use rule::{allows, compact, uncovered};

/// The attributes of a request to authorize.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes<'a> {
    /// The verb, such as `get`, `list` or `create`. For a non-resource path, the HTTP method in lower case.
    pub verb: &'a str,
    /// API group; empty for core.
    pub group: &'a str,
    /// The resource's plural name.
    pub resource: &'a str,
    /// The subresource; empty for the object itself.
    pub subresource: &'a str,
    /// The namespace; empty for all namespaces or a cluster-scoped resource.
    pub namespace: &'a str,
    /// The object's name; empty for a collection or a new object.
    pub name: &'a str,
    /// A non-resource path. If set, only `verb` matters besides.
    pub path: Option<&'a str>,
}

impl Attributes<'_> {
    /// Returns the resource with its subresource, such as `pods` or `pods/log`.
    pub fn combined(&self) -> String {
        if self.subresource.is_empty() {
            self.resource.to_owned()
        } else {
            format!("{}/{}", self.resource, self.subresource)
        }
    }

    /// Formats the denial message as Kubernetes does: `User "jane" cannot list resource "pods" in API group "" in the
    /// namespace "shop"`.
    pub fn denial_message(&self, user: &str) -> String {
        if let Some(path) = self.path {
            return format!("User {user:?} cannot {} path {path:?}", self.verb);
        }
        let scope = if self.namespace.is_empty() {
            "at the cluster scope".to_owned()
        } else {
            format!("in the namespace {:?}", self.namespace)
        };
        let (verb, resource, group) = (self.verb, self.combined(), self.group);
        format!("User {user:?} cannot {verb} resource {resource:?} in API group {group:?} {scope}")
    }
}

/// An authorization decision and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The binding that allows the request, or the errors in resolving bindings. Often empty.
    pub reason: String,
}
