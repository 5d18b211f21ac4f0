//! Privilege escalation prevention: users cannot grant permissions that they do not have.
//!
//! Writing a role requires every permission in it, or the verb `escalate` on the role. Binding a role requires every
//! permission in it within the binding's scope, or the verb `bind` on the role.

use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef};
use serde_json::Value;

use skein_object::Key;
use skein_object::kinds::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, ROLE, ROLE_BINDING};

use crate::trust::User;

use super::rule::one_line;
use super::{Attributes, Rules, compact, uncovered};

const GROUP: &str = "rbac.authorization.k8s.io";

/// The reason a role or binding may not be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EscalationError {
    /// The write grants more than the user has. Holds Kubernetes' message that follows "is forbidden: ".
    Escalation(String),
    /// The referenced role does not exist.
    NoRole {
        /// `clusterroles` or `roles`.
        resource: &'static str,
        /// The role's name.
        name: String,
    },
}

/// Checks that `user` may replace `before` with `after`. Objects other than roles and bindings always pass.
///
/// # Errors
/// Fails if the write would escalate privileges or binds a missing role.
pub fn check(
    rules: &Rules,
    user: &User,
    key: &Key,
    before: Option<&Value>,
    after: &Value,
) -> Result<(), EscalationError> {
    if user.is_admin() {
        return Ok(());
    }
    if *key.kind == ROLE || *key.kind == CLUSTER_ROLE {
        return role(rules, user, key, before, after);
    }
    if *key.kind == ROLE_BINDING || *key.kind == CLUSTER_ROLE_BINDING {
        return binding(rules, user, key, before, after);
    }
    Ok(())
}

fn role(rules: &Rules, user: &User, key: &Key, before: Option<&Value>, after: &Value) -> Result<(), EscalationError> {
    let same = |field: &str| before.is_some_and(|before| before.get(field) == after.get(field));
    if same("rules") && same("aggregationRule") || is_allowed(rules, user, key, "escalate", key.kind.plural, &key.name)
    {
        return Ok(());
    }
    let wanted: Vec<PolicyRule> = serde_json::from_value(after["rules"].clone()).unwrap_or_default();
    check_covered(rules, user, &key.namespace, &wanted)?;
    if after["aggregationRule"].is_object() && !same("aggregationRule") {
        let all = || Some(vec!["*".to_owned()]);
        let verbs = vec!["*".to_owned()];
        let everything = [
            PolicyRule { api_groups: all(), resources: all(), verbs: verbs.clone(), ..PolicyRule::default() },
            PolicyRule { non_resource_urls: all(), verbs, ..PolicyRule::default() },
        ];
        if !uncovered(&rules.list(user, "").rules, &everything).is_empty() {
            return Err(EscalationError::Escalation(
                "must have cluster-admin privileges to use an aggregationRule".into(),
            ));
        }
    }
    Ok(())
}

fn binding(
    rules: &Rules,
    user: &User,
    key: &Key,
    before: Option<&Value>,
    after: &Value,
) -> Result<(), EscalationError> {
    let same = |field: &str| before.is_some_and(|before| before.get(field) == after.get(field));
    if same("roleRef") && same("subjects") {
        return Ok(());
    }
    let Ok(reference) = serde_json::from_value::<RoleRef>(after["roleRef"].clone()) else { return Ok(()) };
    let resource = if reference.kind == "Role" { "roles" } else { "clusterroles" };
    if is_allowed(rules, user, key, "bind", resource, &reference.name) {
        return Ok(());
    }
    let Some(wanted) = rules.role(&key.namespace, &reference) else {
        return Err(EscalationError::NoRole { resource, name: reference.name });
    };
    check_covered(rules, user, &key.namespace, &wanted)
}

fn is_allowed(rules: &Rules, user: &User, key: &Key, verb: &str, resource: &str, name: &str) -> bool {
    let namespace = key.namespace.as_str();
    let attributes = Attributes { verb, group: GROUP, resource, namespace, name, ..Attributes::default() };
    rules.decide(user, &attributes).allowed
}

fn check_covered(rules: &Rules, user: &User, namespace: &str, wanted: &[PolicyRule]) -> Result<(), EscalationError> {
    let listed = rules.list(user, namespace);
    let missing = uncovered(&listed.rules, wanted);
    if missing.is_empty() {
        return Ok(());
    }
    let mut lines: Vec<String> = compact(missing).iter().map(one_line).collect();
    lines.sort();
    let groups: Vec<String> = user.groups.iter().map(|group| format!("{group:?}")).collect();
    let mut text = format!(
        "user {:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        groups.join(" "),
        lines.join("\n")
    );
    if !listed.errors.is_empty() {
        text.push_str("; resolution errors: ");
        text.push_str(&listed.errors);
    }
    Err(EscalationError::Escalation(text))
}
