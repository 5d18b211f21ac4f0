//! Matching of admission requests by resource rules and label selectors.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use skein_base::order::IntoMap as _;

use crate::Kind;
use crate::kinds::{NAMESPACE, SERVED};
use crate::selector::{BadSelector, Selector};

use super::Operation;

/// The rules and selectors that decide which requests a webhook, policy or binding applies to.
#[derive(Clone, Debug)]
pub struct RequestMatcher {
    rules: Vec<Rule>,
    excluded: Vec<Rule>,
    namespaces: Result<Selector, BadSelector>,
    objects: Result<Selector, BadSelector>,
    /// Whether other versions of a matched resource also match (`matchPolicy: Equivalent`).
    equivalent: bool,
}

/// The reason why [`RequestMatcher::selects`] cannot decide. Callers must not treat it as "not selected".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MatchError {
    /// A selector is malformed. Earlier releases stored such selectors.
    Selector(BadSelector),
    /// The namespace of a new object is not visible, so its labels are unknown.
    NoNamespace,
}

#[derive(Clone, Debug)]
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    resources: Vec<String>,
    /// Object names (`resourceNames`); empty matches all.
    names: Vec<String>,
    scope: String,
}

impl Rule {
    fn all(json: &Value) -> Vec<Self> {
        json.as_array().into_iter().flatten().map(Self::of).collect()
    }

    fn of(json: &Value) -> Self {
        let texts = |name: &str| {
            let all = json[name].as_array().into_iter().flatten();
            all.filter_map(|v| v.as_str().map(str::to_owned)).collect()
        };
        Self {
            operations: texts("operations"),
            groups: texts("apiGroups"),
            versions: texts("apiVersions"),
            resources: texts("resources"),
            names: texts("resourceNames"),
            scope: json["scope"].as_str().unwrap_or("*").to_owned(),
        }
    }

    fn matches(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        let among = |all: &[String], one: &str| all.iter().any(|a| a == "*" || a == one);
        let is_cluster_scoped = !kind.namespaced;
        let in_scope = match self.scope.as_str() {
            "Namespaced" => !is_cluster_scoped,
            "Cluster" => is_cluster_scoped,
            _ => true,
        };
        let resource = |wanted: &String| {
            let (resource, sub) = wanted.split_once('/').unwrap_or((wanted, ""));
            (resource == "*" || resource == kind.plural) && (sub == subresource || sub == "*")
        };
        among(&self.operations, operation.as_str())
            && among(&self.groups, kind.group)
            && among(&self.versions, kind.version)
            && in_scope
            && self.resources.iter().any(resource)
    }

    fn matches_name(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|one| one == name)
    }
}

impl RequestMatcher {
    /// Parses the rules and selectors of a webhook, or of `matchConstraints` or `matchResources`.
    pub fn of(json: &Value) -> Self {
        let selector = |value: &Value| {
            if value.is_null() { Ok(Selector::everything()) } else { Selector::of_object(value) }
        };
        let rules = if json["rules"].is_null() { &json["resourceRules"] } else { &json["rules"] };
        Self {
            rules: Rule::all(rules),
            excluded: Rule::all(&json["excludeResourceRules"]),
            namespaces: selector(&json["namespaceSelector"]),
            objects: selector(&json["objectSelector"]),
            equivalent: json["matchPolicy"] != "Exact",
        }
    }

    /// Returns whether there are no resource rules. In a binding, this matches all resources of its policy.
    pub fn has_no_rules(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the version in which a matching request is presented: `kind` itself or, with `matchPolicy: Equivalent`,
    /// the first match in `versions`. Does not depend on the object's contents.
    pub fn matching_version(
        &self,
        operation: Operation,
        kind: &'static Kind,
        subresource: &str,
        versions: impl Iterator<Item = &'static Kind>,
    ) -> Option<&'static Kind> {
        let wants = |kind: &Kind| self.rules.iter().any(|rule| rule.matches(operation, kind, subresource));
        if wants(kind) {
            return Some(kind);
        }
        if self.equivalent { versions.into_iter().find(|form| wants(form)) } else { None }
    }

    /// Returns whether the object of a request in the given `version` is selected. `namespace` supplies the labels of
    /// its namespace.
    ///
    /// # Errors
    /// [`MatchError`] if the rules match and no selector rules the object out.
    pub fn selects(
        &self,
        operation: Operation,
        version: &Kind,
        subresource: &str,
        name: &str,
        [new, old]: [&Value; 2],
        namespace: impl FnOnce() -> Option<Arc<BTreeMap<String, String>>>,
    ) -> Result<bool, MatchError> {
        let fits = |rule: &Rule| rule.matches(operation, version, subresource) && rule.matches_name(name);
        if self.excluded.iter().any(fits) || !(self.rules.is_empty() || self.rules.iter().any(fits)) {
            return Ok(false);
        }
        // The options of a connection have no metadata, and match only the empty selector.
        let mut both = [new, old].into_iter().filter(|object| object["metadata"].is_object());
        let by_object = match &self.objects {
            Ok(selector) => Ok(selector.is_everything() || both.any(|object| selector.matches(&labels(object)))),
            Err(bad) => Err(MatchError::Selector(bad.clone())),
        };
        if by_object == Ok(false) {
            return by_object;
        }
        let by_namespace = match &self.namespaces {
            _ if !version.namespaced && *version != NAMESPACE => true,
            Err(bad) => return Err(MatchError::Selector(bad.clone())),
            Ok(selector) if selector.is_everything() => true,
            Ok(selector) if *version == NAMESPACE => selector.matches(&labels(if new.is_null() { old } else { new })),
            Ok(selector) => match namespace() {
                Some(labels) => selector.matches(&labels),
                None if operation == Operation::Create => return Err(MatchError::NoNamespace),
                // An object that has outlived its namespace must stay deletable.
                None => false,
            },
        };
        if by_namespace { by_object } else { Ok(false) }
    }
}

/// Returns the versions in which a built-in kind is served.
pub fn served_versions(kind: &'static Kind) -> impl Iterator<Item = &'static Kind> {
    SERVED.iter().copied().filter(move |other| std::ptr::eq(other.stored(), kind.stored()))
}

fn labels(object: &Value) -> BTreeMap<String, String> {
    let labels = object["metadata"]["labels"].as_object().into_iter().flatten();
    labels.filter_map(|(k, v)| Some((k.clone(), v.as_str()?.to_owned()))).into_map()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds::{DEPLOYMENT, HORIZONTAL_POD_AUTOSCALER, POD};

    use super::*;

    fn rule_matches(rule: &Value, operation: Operation, kind: &'static Kind, subresource: &str) -> bool {
        let match_resources = RequestMatcher::of(&json!({"rules": [rule], "matchPolicy": "Exact"}));
        match_resources.matching_version(operation, kind, subresource, served_versions(kind)).is_some()
    }

    #[test]
    fn rules_match_operation_resource_and_scope() {
        let pods = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        assert!(rule_matches(&pods, Operation::Create, &POD, ""));
        assert!(!rule_matches(&pods, Operation::Update, &POD, ""));
        assert!(!rule_matches(&pods, Operation::Create, &POD, "status"));
        assert!(!rule_matches(&pods, Operation::Create, &DEPLOYMENT, ""));
        let any = |resources: &str, scope: &str| json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resources], "scope": scope});
        for (resources, scope, kind, subresource, expected) in [
            ("*", "*", &POD, "", true),
            ("*", "*", &POD, "status", false),
            ("*/*", "*", &POD, "status", true),
            ("pods/*", "*", &POD, "status", true),
            ("*/scale", "*", &DEPLOYMENT, "scale", true),
            ("deployments/scale", "*", &DEPLOYMENT, "", false),
            ("*", "Cluster", &POD, "", false),
            ("*", "Cluster", &NAMESPACE, "", true),
            ("*", "Namespaced", &NAMESPACE, "", false),
        ] {
            assert_eq!(
                rule_matches(&any(resources, scope), Operation::Update, kind, subresource),
                expected,
                "{resources} {scope}"
            );
        }
    }

    #[test]
    fn equivalent_version_matches_unless_policy_is_exact() {
        let rule =
            json!({"operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"], "resources": ["*"]});
        for (policy, version) in [("Equivalent", Some("v1")), ("Exact", None)] {
            let match_resources = RequestMatcher::of(&json!({"rules": [rule], "matchPolicy": policy}));
            let kind = &HORIZONTAL_POD_AUTOSCALER;
            let form = match_resources.matching_version(Operation::Create, kind, "", served_versions(kind));
            assert_eq!(form.map(|form| form.version), version);
        }
    }

    #[test]
    fn selectors_and_resource_names_filter_objects() {
        let rule = |names: &Value| json!({"operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["pods"], "resourceNames": names});
        let any = rule(&json!([]));
        let pod = json!({"metadata": {"name": "a", "labels": {"app": "web"}}});
        let labels = Arc::new(BTreeMap::from([("env".to_owned(), "test".to_owned())]));
        for (match_resources, selected) in [
            (json!({"resourceRules": [any]}), true),
            (json!({"resourceRules": [rule(&json!(["b"]))]}), false),
            (json!({"resourceRules": [any], "excludeResourceRules": [rule(&json!(["a"]))]}), false),
            (json!({"resourceRules": [any], "objectSelector": {"matchLabels": {"app": "db"}}}), false),
            (json!({"resourceRules": [any], "namespaceSelector": {"matchLabels": {"env": "test"}}}), true),
            (json!({"resourceRules": [any], "namespaceSelector": {"matchLabels": {"env": "live"}}}), false),
        ] {
            let read = RequestMatcher::of(&match_resources);
            let found =
                read.selects(Operation::Create, &POD, "", "a", [&pod, &Value::Null], || Some(Arc::clone(&labels)));
            assert_eq!(found, Ok(selected), "{match_resources}");
        }
    }

    #[test]
    fn unknown_namespace_is_an_error() {
        let match_resources = RequestMatcher::of(&json!({"namespaceSelector": {"matchLabels": {"env": "live"}}}));
        let found = match_resources.selects(Operation::Create, &POD, "", "a", [&json!({}), &Value::Null], || None);
        assert_eq!(found, Err(MatchError::NoNamespace));
    }
}
