//! Matching and coverage of RBAC policy rules.

use k8s_openapi::api::rbac::v1::PolicyRule;

use super::Attributes;

const ALL: &str = "*";

/// Returns whether a rule allows a request.
pub fn allows(rule: &PolicyRule, attributes: &Attributes<'_>) -> bool {
    if !has(&rule.verbs, attributes.verb) {
        return false;
    }
    match attributes.path {
        Some(path) => rule.non_resource_urls.iter().flatten().any(|pattern| is_path(pattern, path)),
        None => {
            has(rule.api_groups.as_deref().unwrap_or_default(), attributes.group)
                && rule.resources.iter().flatten().any(|pattern| is_resource(pattern, attributes))
                && is_name(rule, attributes.name)
        }
    }
}

fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|one| one == ALL || one == wanted)
}

fn is_name(rule: &PolicyRule, name: &str) -> bool {
    let names = rule.resource_names.as_deref().unwrap_or_default();
    names.is_empty() || names.iter().any(|one| one == name)
}

/// Matches a resource pattern: `*` matches everything, `*/scale` that subresource of any resource, and anything else
/// only itself.
fn is_resource(pattern: &str, attributes: &Attributes<'_>) -> bool {
    // An access review may name the subresource inside the resource, as those of prometheus-operator do.
    if pattern == ALL || attributes.subresource.is_empty() && pattern == attributes.resource {
        return true;
    }
    let (resource, sub) = pattern.split_once('/').unwrap_or((pattern, ""));
    sub == attributes.subresource && (resource == attributes.resource || resource == ALL && !sub.is_empty())
}

/// Matches a path exactly, or by prefix if the pattern ends with `*`.
fn is_path(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => pattern == path,
    }
}

/// Returns the parts of `wanted` that `held` does not cover, split into one verb and one target per rule. Empty if
/// everything is covered.
pub fn uncovered(held: &[PolicyRule], wanted: &[PolicyRule]) -> Vec<PolicyRule> {
    let split = wanted.iter().flat_map(break_down);
    split.filter(|one| !held.iter().any(|rule| covers_one(rule, one))).collect()
}

/// Splits a rule into single-verb, single-target rules, as Kubernetes does before comparing.
fn break_down(rule: &PolicyRule) -> Vec<PolicyRule> {
    let mut all = Vec::new();
    let one = |text: &String| Some(vec![text.clone()]);
    let names = rule.resource_names.as_deref().unwrap_or_default();
    for group in rule.api_groups.iter().flatten() {
        for resource in rule.resources.iter().flatten() {
            for verb in &rule.verbs {
                let base = PolicyRule {
                    api_groups: one(group),
                    resources: one(resource),
                    verbs: vec![verb.clone()],
                    ..PolicyRule::default()
                };
                if names.is_empty() {
                    all.push(base);
                } else {
                    all.extend(names.iter().map(|name| PolicyRule { resource_names: one(name), ..base.clone() }));
                }
            }
        }
    }
    for path in rule.non_resource_urls.iter().flatten() {
        let of = |verb: &String| PolicyRule {
            non_resource_urls: one(path),
            verbs: vec![verb.clone()],
            ..PolicyRule::default()
        };
        all.extend(rule.verbs.iter().map(of));
    }
    all
}

/// Returns whether `held` covers a rule produced by `break_down`.
fn covers_one(held: &PolicyRule, wanted: &PolicyRule) -> bool {
    let verbs = wanted.verbs.iter().all(|verb| has(&held.verbs, verb));
    if let Some(paths) = &wanted.non_resource_urls {
        let covered = |path: &String| held.non_resource_urls.iter().flatten().any(|pattern| is_path(pattern, path));
        return verbs && paths.iter().all(covered);
    }
    let groups = held.api_groups.as_deref().unwrap_or_default();
    let names = held.resource_names.as_deref().unwrap_or_default();
    let wanted_names = wanted.resource_names.as_deref().unwrap_or_default();
    verbs
        && wanted.api_groups.iter().flatten().all(|group| has(groups, group))
        && wanted.resources.iter().flatten().all(|resource| {
            let (resource, sub) = resource.split_once('/').unwrap_or((resource, ""));
            let attributes = Attributes { resource, subresource: sub, ..Attributes::default() };
            held.resources.iter().flatten().any(|pattern| is_resource(pattern, &attributes))
        })
        && (names.is_empty() || !wanted_names.is_empty() && wanted_names.iter().all(|name| names.contains(name)))
}

/// Merges rules for the same target into one rule with all their verbs.
pub fn compact(rules: Vec<PolicyRule>) -> Vec<PolicyRule> {
    let mut all: Vec<PolicyRule> = Vec::new();
    for rule in rules {
        let same = |known: &&mut PolicyRule| {
            (&known.api_groups, &known.resources, &known.resource_names, &known.non_resource_urls)
                == (&rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls)
        };
        match all.iter_mut().find(same) {
            Some(known) => {
                let fresh: Vec<String> = rule.verbs.into_iter().filter(|verb| !known.verbs.contains(verb)).collect();
                known.verbs.extend(fresh);
            }
            None => all.push(rule),
        }
    }
    all
}

/// Formats a rule on one line, as Kubernetes' denial messages do.
pub(super) fn one_line(rule: &PolicyRule) -> String {
    let list = |name: &str, list: Option<&[String]>| {
        let quoted: Vec<String> = list?.iter().map(|text| format!("{text:?}")).collect();
        (!quoted.is_empty()).then(|| format!("{name}:[{}]", quoted.join(" ")))
    };
    let parts = [
        list("APIGroups", rule.api_groups.as_deref()),
        list("Resources", rule.resources.as_deref()),
        list("NonResourceURLs", rule.non_resource_urls.as_deref()),
        list("ResourceNames", rule.resource_names.as_deref()),
        list("Verbs", Some(&rule.verbs)),
    ];
    format!("{{{}}}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}
