//! Frozen validation of roles and their bindings.

use crate::validation::field::{Causes, Field};

use super::{names, selector};

/// Checks a Role or ClusterRole.
pub(super) fn role(root: &Field<'_>, namespaced: bool, causes: &mut Causes) {
    for rule in root.child("rules").items() {
        if rule.child("verbs").len() == 0 {
            causes.required(&rule.child("verbs"), "verbs must contain at least one value");
        }
        let urls = rule.child("nonResourceURLs");
        if urls.len() > 0 {
            if namespaced {
                causes.invalid(&urls, "namespaced rules cannot apply to non-resource URLs");
            }
            if rule.child("apiGroups").len() + rule.child("resources").len() + rule.child("resourceNames").len() > 0 {
                causes.invalid(&urls, "rules cannot apply to both regular resources and non-resource URLs");
            }
            continue;
        }
        if rule.child("apiGroups").len() == 0 {
            causes.required(&rule.child("apiGroups"), "resource rules must supply at least one api group");
        }
        if rule.child("resources").len() == 0 {
            causes.required(&rule.child("resources"), "resource rules must supply at least one resource");
        }
    }
    aggregation(&root.child("aggregationRule"), causes);
}

fn aggregation(rule: &Field<'_>, causes: &mut Causes) {
    let terms = rule.child("clusterRoleSelectors");
    if rule.is_set() && terms.len() == 0 {
        let why = "at least one clusterRoleSelector required if aggregationRule is non-nil";
        causes.strict(|causes| causes.required(&terms, why));
    }
    for term in terms.items() {
        let before = causes.0.len();
        selector::label_selector(&term, causes);
        if causes.0.len() > before {
            causes.strict(|causes| causes.invalid_as(&term, "null", "invalid label selector."));
        }
    }
}

const RBAC: &str = "rbac.authorization.k8s.io";

/// Checks a RoleBinding or ClusterRoleBinding.
pub(super) fn binding(root: &Field<'_>, namespaced: bool, causes: &mut Causes) {
    let role = root.child("roleRef");
    if role.child("apiGroup").text() != RBAC {
        causes.not_supported(&role.child("apiGroup"), &[RBAC]);
    }
    let kinds: &[&str] = if namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    if !kinds.contains(&role.child("kind").text()) {
        causes.not_supported(&role.child("kind"), kinds);
    }
    let name = role.child("name");
    if name.text().is_empty() {
        causes.required(&name, "");
    } else {
        causes.invalid_each(&name, names::path_segment(name.text()));
    }
    for subject in root.child("subjects").items() {
        let (name, group) = (subject.child("name"), subject.child("apiGroup"));
        if name.text().is_empty() {
            causes.required(&name, "");
        }
        match subject.child("kind").text() {
            "ServiceAccount" => {
                if !name.text().is_empty() {
                    causes.invalid_each(&name, names::dns_subdomain(name.text()));
                }
                if !group.text().is_empty() {
                    causes.not_supported(&group, &[""]);
                }
                // In a RoleBinding, the namespace defaults to that of the binding.
                if !namespaced && subject.child("namespace").text().is_empty() {
                    causes.required(&subject.child("namespace"), "");
                }
            }
            "User" | "Group" if group.text() == RBAC => {}
            "User" | "Group" => causes.not_supported(&group, &[RBAC]),
            _ => causes.not_supported(&subject.child("kind"), &["ServiceAccount", "User", "Group"]),
        }
    }
}
