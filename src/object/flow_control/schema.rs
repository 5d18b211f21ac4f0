//! Matches requests against FlowSchemas.

use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The attributes of a request that FlowSchemas match.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestDigest<'a> {
    /// The user's name.
    pub user: &'a str,
    /// The user's groups.
    pub groups: &'a [String],
    /// The API verb, or the lowercase HTTP method of a non-resource request.
    pub verb: &'a str,
    /// API group; empty for core.
    pub group: &'a str,
    /// The resource's plural name.
    pub resource: &'a str,
    /// The subresource; empty if there is none.
    pub subresource: &'a str,
    /// The namespace; empty for a cluster-wide request.
    pub namespace: &'a str,
    /// The path of a non-resource request.
    pub path: Option<&'a str>,
}

/// A FlowSchema.
#[derive(Clone, Debug)]
pub struct FlowSchema {
    /// The object's name.
    pub name: String,
    spec: Value,
}

impl FlowSchema {
    /// Creates the schema with this name and `spec`.
    pub fn new(name: String, spec: Value) -> Self {
        Self { name, spec }
    }

    /// Returns the matching precedence. Schemas are tried in its order, and then in that of their names.
    pub fn precedence(&self) -> u64 {
        self.spec["matchingPrecedence"].as_u64().unwrap_or(u64::MAX)
    }

    /// Returns the name of the priority level.
    pub fn level(&self) -> &str {
        self.spec["priorityLevelConfiguration"]["name"].as_str().unwrap_or_default()
    }

    /// Returns whether one of the rules matches `request`.
    pub fn matches(&self, request: &RequestDigest<'_>) -> bool {
        items(&self.spec["rules"]).any(|rule| {
            items(&rule["subjects"]).any(|subject| is_subject(subject, request))
                && match request.path {
                    Some(path) => items(&rule["nonResourceRules"]).any(|rule| matches_path(rule, request.verb, path)),
                    None => items(&rule["resourceRules"]).any(|rule| matches_resource(rule, request)),
                }
        })
    }

    /// Returns the hash that identifies the flow of `request`.
    pub fn flow(&self, request: &RequestDigest<'_>) -> u64 {
        let distinguisher = match self.spec["distinguisherMethod"]["type"].as_str() {
            Some("ByUser") => request.user,
            Some("ByNamespace") => request.namespace,
            _ => "",
        };
        let hash = Sha256::new().chain_update(&self.name).chain_update([0]).chain_update(distinguisher).finalize();
        hash.iter().take(8).fold(0, |flow, byte| flow << 8 | u64::from(*byte))
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn covers(pattern: &Value, text: &str) -> bool {
    pattern == "*" || pattern == text
}

fn lists(patterns: &Value, text: &str) -> bool {
    items(patterns).any(|pattern| covers(pattern, text))
}

fn is_subject(subject: &Value, request: &RequestDigest<'_>) -> bool {
    match subject["kind"].as_str() {
        Some("User") => covers(&subject["user"]["name"], request.user),
        Some("Group") => request.groups.iter().any(|group| covers(&subject["group"]["name"], group)),
        Some("ServiceAccount") => {
            let account = request.user.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
            let wanted = &subject["serviceAccount"];
            account.is_some_and(|(namespace, name)| wanted["namespace"] == namespace && covers(&wanted["name"], name))
        }
        _ => false,
    }
}

fn matches_path(rule: &Value, verb: &str, path: &str) -> bool {
    let is_below = |url: &str| {
        let prefix = url.trim_end_matches('*').trim_end_matches('/');
        url == "*" || url == path || path.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'))
    };
    lists(&rule["verbs"], verb) && items(&rule["nonResourceURLs"]).filter_map(Value::as_str).any(is_below)
}

fn matches_resource(rule: &Value, request: &RequestDigest<'_>) -> bool {
    let is_resource = |pattern: &str| {
        pattern == "*" || pattern.split_once('/').unwrap_or((pattern, "")) == (request.resource, request.subresource)
    };
    let is_in_scope = match request.namespace {
        "" => rule["clusterScope"] == true,
        namespace => lists(&rule["namespaces"], namespace),
    };
    is_in_scope
        && lists(&rule["verbs"], request.verb)
        && lists(&rule["apiGroups"], request.group)
        && items(&rule["resources"]).filter_map(Value::as_str).any(is_resource)
}

#[cfg(test)]
mod tests {
    use super::super::built_in::flow_schemas;
    use super::*;

    #[test]
    fn built_in_schemas_classify_as_upstream() {
        let schemas: Vec<_> =
            flow_schemas().into_iter().map(|(name, spec)| FlowSchema::new(name.into(), spec)).collect();
        let classify = |user: &str, group: &str, request: RequestDigest<'_>| {
            let groups = [group.to_owned(), "system:authenticated".to_owned()];
            let request = RequestDigest { user, groups: &groups, ..request };
            schemas.iter().find(|schema| schema.matches(&request)).unwrap().name.clone()
        };
        let get = RequestDigest { verb: "get", ..RequestDigest::default() };
        let lease = RequestDigest { group: "coordination.k8s.io", resource: "leases", namespace: "a", ..get };
        let (system, accounts) = ("system:serviceaccount:kube-system:x", "system:serviceaccounts");
        let node = |subresource| RequestDigest { resource: "nodes", subresource, ..get };
        assert_eq!(classify("root", "system:masters", lease), "exempt");
        assert_eq!(classify(system, accounts, lease), "system-leader-election");
        assert_eq!(
            classify(system, accounts, RequestDigest { namespace: "", ..lease }),
            "kube-system-service-accounts"
        );
        assert_eq!(classify("system:serviceaccount:shop:x", accounts, lease), "service-accounts");
        assert_eq!(classify("n1", "system:nodes", node("status")), "system-node-high");
        assert_eq!(classify("n1", "system:nodes", node("proxy")), "system-nodes");
        assert_eq!(classify("ann", "dev", RequestDigest { path: Some("/readyz/ping"), ..get }), "probes");
        assert_eq!(classify("ann", "dev", RequestDigest { path: Some("/readyzz"), ..get }), "global-default");
    }
}
