//! An index of a `Snapshot`'s roles and bindings by subject.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject};

use skein_base::ids::Revision;
use skein_object::kinds::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, ROLE, ROLE_BINDING};
use skein_object::{Key, Kind};
use skein_state::store::Snapshot;

use crate::trust::User;

use super::{Attributes, Decision, rule};

static KINDS: [&Kind; 4] = [&CLUSTER_ROLE, &CLUSTER_ROLE_BINDING, &ROLE, &ROLE_BINDING];

/// The revisions at which the RBAC kinds last changed. Equal versions imply equal [`Rules`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions([Revision; 4]);

impl Versions {
    /// Reads the versions from a snapshot.
    pub fn of(view: &Snapshot) -> Self {
        Self(KINDS.map(|kind| view.last_change(kind)))
    }
}

/// The permissions granted by all bindings.
#[derive(Debug, Default)]
pub struct Rules {
    cluster_wide: Grants,
    by_namespace: BTreeMap<String, Grants>,
    roles: BTreeMap<RoleName, Arc<[PolicyRule]>>,
}

/// A role's namespace (empty for a ClusterRole) and name.
type RoleName = (String, String);

/// The subject of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Principal {
    User(String),
    Group(String),
}

type Grants = BTreeMap<Principal, Vec<Grant>>;

/// The rules that one binding grants to one subject.
#[derive(Debug)]
struct Grant {
    /// The role's rules; `None` if the role does not exist.
    rules: Option<Arc<[PolicyRule]>>,
    /// The binding, formatted like `ClusterRoleBinding "admins"`.
    binding: String,
    /// The role's kind and name.
    role: (String, String),
    /// The subject, formatted for messages.
    subject: String,
}

/// A user's permissions in a namespace.
#[derive(Debug, Default)]
pub struct RuleList {
    /// The rules.
    pub rules: Vec<PolicyRule>,
    /// The errors in resolving bindings; empty if there are none.
    pub errors: String,
}

impl Rules {
    /// Reads the roles and bindings of a Snapshot.
    pub fn of(view: &Snapshot) -> Self {
        let mut all = Self::default();
        for entry in view.list(&CLUSTER_ROLE, None) {
            let rules = entry.typed().and_then(|role: ClusterRole| role.rules).unwrap_or_default();
            all.roles.insert((String::new(), entry.key.name.clone()), rules.into());
        }
        for entry in view.list(&ROLE, None) {
            let rules = entry.typed().and_then(|role: Role| role.rules).unwrap_or_default();
            all.roles.insert((entry.key.namespace.clone(), entry.key.name.clone()), rules.into());
        }
        for entry in view.list(&CLUSTER_ROLE_BINDING, None) {
            let Some(binding) = entry.typed::<ClusterRoleBinding>() else { continue };
            let name = format!("ClusterRoleBinding {:?}", entry.key.name);
            all.bind(&entry.key, &name, &binding.role_ref, binding.subjects.as_deref().unwrap_or_default());
        }
        for entry in view.list(&ROLE_BINDING, None) {
            let Some(binding) = entry.typed::<RoleBinding>() else { continue };
            let name = format!("RoleBinding \"{}/{}\"", entry.key.name, entry.key.namespace);
            all.bind(&entry.key, &name, &binding.role_ref, binding.subjects.as_deref().unwrap_or_default());
        }
        all
    }

    fn bind(&mut self, binding: &Key, name: &str, role: &RoleRef, subjects: &[Subject]) {
        let rules = self.role(&binding.namespace, role);
        let grants = if binding.namespace.is_empty() {
            &mut self.cluster_wide
        } else {
            self.by_namespace.entry(binding.namespace.clone()).or_default()
        };
        for subject in subjects {
            let Some((principal_key, text)) = principal(subject, &binding.namespace) else { continue };
            grants.entry(principal_key).or_default().push(Grant {
                rules: rules.clone(),
                binding: name.to_owned(),
                role: (role.kind.clone(), role.name.clone()),
                subject: text,
            });
        }
    }

    /// Returns the rules of the role that a binding in `namespace` refers to.
    pub fn role(&self, namespace: &str, role: &RoleRef) -> Option<Arc<[PolicyRule]>> {
        let namespace = if role.kind == "Role" { namespace } else { "" };
        self.roles.get(&(namespace.to_owned(), role.name.clone())).cloned()
    }

    /// Decides whether `user` may perform a request.
    pub fn decide(&self, user: &User, attributes: &Attributes<'_>) -> Decision {
        if user.is_admin() {
            return Decision { allowed: true, reason: String::new() };
        }
        let namespace = if attributes.path.is_some() { "" } else { attributes.namespace };
        let mut missing = Vec::new();
        for grant in self.grants(user, namespace) {
            match &grant.rules {
                Some(rules) if rules.iter().any(|rule| rule::allows(rule, attributes)) => {
                    return Decision { allowed: true, reason: grant.reason() };
                }
                Some(_) => {}
                None => missing.push(grant.missing()),
            }
        }
        Decision { allowed: false, reason: resolution_errors(missing) }
    }

    /// Lists the rules that apply to `user` in `namespace`, including non-resource rules.
    pub fn list(&self, user: &User, namespace: &str) -> RuleList {
        let mut listed = RuleList::default();
        if user.is_admin() {
            let all = || Some(vec!["*".to_owned()]);
            let verbs = || vec!["*".to_owned()];
            listed.rules =
                vec![PolicyRule { api_groups: all(), resources: all(), verbs: verbs(), ..PolicyRule::default() }];
            listed.rules.push(PolicyRule { non_resource_urls: all(), verbs: verbs(), ..PolicyRule::default() });
        }
        let mut missing = Vec::new();
        for grant in self.grants(user, namespace) {
            match &grant.rules {
                Some(rules) => listed.rules.extend(rules.iter().cloned()),
                None => missing.push(grant.missing()),
            }
        }
        listed.errors = resolution_errors(missing);
        listed
    }

    /// Returns all grants to a user, cluster-wide ones first.
    fn grants<'a>(&'a self, user: &'a User, namespace: &str) -> impl Iterator<Item = &'a Grant> + 'a {
        let within = self.by_namespace.get(namespace);
        let scopes = [Some(&self.cluster_wide), within].into_iter().flatten();
        scopes.flat_map(move |grants| {
            let own = grants.get(&Principal::User(user.name.clone()));
            let groups = user.groups.iter().filter_map(|group| grants.get(&Principal::Group(group.clone())));
            own.into_iter().chain(groups).flatten()
        })
    }
}

impl Grant {
    fn reason(&self) -> String {
        let (kind, name) = &self.role;
        format!("RBAC: allowed by {} of {kind} {name:?} to {}", self.binding, self.subject)
    }

    fn missing(&self) -> String {
        let (kind, name) = &self.role;
        format!("{}.rbac.authorization.k8s.io {name:?} not found", kind.to_lowercase())
    }
}

fn resolution_errors(mut missing: Vec<String>) -> String {
    missing.sort();
    missing.dedup();
    match missing.as_slice() {
        [] => String::new(),
        [one] => format!("RBAC: {one}"),
        many => format!("RBAC: [{}]", many.join(", ")),
    }
}

/// Returns a subject's principal and its description in Kubernetes' format. A ServiceAccount maps to the user name in
/// its tokens.
pub(super) fn principal(subject: &Subject, namespace: &str) -> Option<(Principal, String)> {
    let name = &subject.name;
    let text = format!("{} {name:?}", subject.kind);
    match subject.kind.as_str() {
        "User" => Some((Principal::User(name.clone()), text)),
        "Group" => Some((Principal::Group(name.clone()), text)),
        "ServiceAccount" => {
            let given = subject.namespace.as_deref().filter(|given| !given.is_empty());
            let account_namespace = given.or(Some(namespace).filter(|own| !own.is_empty()))?;
            let text = format!("ServiceAccount \"{name}/{account_namespace}\"");
            Some((Principal::User(format!("system:serviceaccount:{account_namespace}:{name}")), text))
        }
        _ => None,
    }
}
