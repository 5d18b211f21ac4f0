//! Frozen validation of a FlowSchema's spec.

use crate::validation::field::{Causes, Field};
use crate::validation::frozen::names;

const MAX_PRECEDENCE: i64 = 10_000;
const VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
/// The kinds of subject, each with the field that describes it.
const SUBJECTS: [(&str, &str); 3] = [("ServiceAccount", "serviceAccount"), ("User", "user"), ("Group", "group")];

/// Checks the spec of the FlowSchema `name`.
pub(super) fn spec(name: &str, spec: &Field<'_>, causes: &mut Causes) {
    let precedence = spec.child("matchingPrecedence");
    match precedence.number().unwrap_or_default() {
        ..=0 => causes.invalid(&precedence, "must be a positive value"),
        1 if name != "exempt" => {
            causes.invalid(&precedence, "only the schema named 'exempt' may have matchingPrecedence 1");
        }
        1..=MAX_PRECEDENCE => {}
        _ => causes.invalid(&precedence, &format!("must not be greater than {MAX_PRECEDENCE}")),
    }
    let (method, methods) = (spec.child("distinguisherMethod"), ["ByNamespace", "ByUser"]);
    if method.is_set() && !methods.contains(&method.child("type").text()) {
        // Upstream prints its internal struct.
        let value = serde_json::json!({"Type": method.child("type").text()});
        causes.not_supported(&Field::root(&value).named(method.child("type").path), &methods);
    }
    let level = spec.child("priorityLevelConfiguration").child("name");
    match level.text() {
        "" => causes.required(&level, "must reference a priority level"),
        text => causes.invalid_each(&level, names::dns_subdomain(text)),
    }
    spec.child("rules").items().for_each(|one| rule(&one, causes));
}

fn rule(rule: &Field<'_>, causes: &mut Causes) {
    let [subjects, resources, paths] = ["subjects", "resourceRules", "nonResourceRules"].map(|name| rule.child(name));
    if subjects.len() == 0 {
        causes.required(&subjects, "subjects must contain at least one value");
    }
    subjects.items().for_each(|one| subject(&one, causes));
    if resources.len() + paths.len() == 0 {
        causes.required(rule, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    resources.items().for_each(|one| resource_rule(&one, causes));
    paths.items().for_each(|one| non_resource_rule(&one, causes));
}

fn subject(subject: &Field<'_>, causes: &mut Causes) {
    let Some((kind, member)) = SUBJECTS.into_iter().find(|(kind, _)| *kind == subject.child("kind").text()) else {
        return causes.not_supported(&subject.child("kind"), &["Group", "ServiceAccount", "User"]);
    };
    let described = subject.child(member);
    if !described.is_set() {
        causes.required(&described, &format!("{member} is required when subject kind is '{kind}'"));
    } else if described.child("name").text().is_empty() {
        causes.required(&described.child("name"), "");
    }
    if described.is_set() && kind == "ServiceAccount" {
        service_account(&described, causes);
    }
    for (other, member) in SUBJECTS.into_iter().filter(|(other, member)| *other != kind && subject.has(member)) {
        causes.forbidden(&subject.child(member), &format!("{member} is forbidden when subject kind is not '{other}'"));
    }
}

fn service_account(account: &Field<'_>, causes: &mut Causes) {
    let (name, namespace) = (account.child("name"), account.child("namespace"));
    if !["", "*"].contains(&name.text()) {
        causes.invalid_each(&name, names::dns_subdomain(name.text()));
    }
    match namespace.text() {
        "" => causes.required(&namespace, "must specify namespace for service account"),
        text => causes.invalid_each(&namespace, names::dns_label(text)),
    }
}

fn resource_rule(rule: &Field<'_>, causes: &mut Causes) {
    verbs(&rule.child("verbs"), causes);
    for (member, what) in [("apiGroups", "api group"), ("resources", "resource")] {
        let list = rule.child(member);
        if list.len() == 0 {
            causes.required(&list, &format!("resource rules must supply at least one {what}"));
        }
        check_wildcard(&list, what, causes);
    }
    let namespaces = rule.child("namespaces");
    if namespaces.len() == 0 && !rule.child("clusterScope").is_true() {
        causes.required(&namespaces, "resource rules that are not cluster scoped must supply at least one namespace");
    } else if !check_wildcard(&namespaces, "namespace", causes) {
        for namespace in namespaces.items() {
            for why in names::dns_label(namespace.text()) {
                causes.invalid(&namespace, &format!("each member of this list must be '*' or a DNS-1123 label; {why}"));
            }
        }
    }
}

fn non_resource_rule(rule: &Field<'_>, causes: &mut Causes) {
    verbs(&rule.child("verbs"), causes);
    let urls = rule.child("nonResourceURLs");
    if urls.len() == 0 {
        causes.required(&urls, "nonResourceURLs must contain at least one value");
    } else if !check_wildcard(&urls, "non-resource URL", causes) {
        for url in urls.items() {
            if let Some(why) = url_error(url.text()) {
                causes.invalid(&url, why);
            }
        }
    }
}

fn url_error(url: &str) -> Option<&'static str> {
    match url {
        "" => Some("must not be empty"),
        _ if !url.starts_with('/') => Some("must start with slash"),
        _ if url.contains(' ') => Some("must not contain white-space"),
        _ if url.contains("//") => Some("must not contain double slash"),
        _ if url.strip_suffix("/*").unwrap_or(url).contains('*') => Some("wildcard can only do suffix matching"),
        _ => None,
    }
}

fn verbs(verbs: &Field<'_>, causes: &mut Causes) {
    if verbs.len() == 0 {
        causes.required(verbs, "verbs must contain at least one value");
    } else if !check_wildcard(verbs, "verb", causes) && verbs.items().any(|verb| !VERBS.contains(&verb.text())) {
        causes.not_supported(verbs, VERBS);
    }
}

/// Checks that a wildcard in a list of `what` stands alone. Returns whether there is one.
fn check_wildcard(list: &Field<'_>, what: &str, causes: &mut Causes) -> bool {
    let has_wildcard = list.items().any(|item| item.text() == "*");
    if has_wildcard && list.len() > 1 {
        causes.invalid(list, &format!("if '*' is present, must not specify other {what}s"));
    }
    has_wildcard
}
