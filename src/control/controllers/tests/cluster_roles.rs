//! Tests of the default roles and of ClusterRole aggregation.

use serde_json::{Value, json};

use skein_auth::authorization::defaults;
use skein_object::Key;
use skein_object::kinds::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, ROLE};
use skein_state::store::Propagation;

use super::cluster::Cluster;

fn role(name: &str) -> Key {
    Key::cluster(&CLUSTER_ROLE, name)
}

fn may(cluster: &Cluster, name: &str, resource: &str, verb: &str) -> bool {
    let role = cluster.value(&role(name));
    let has =
        |rule: &Value, part: &str, wanted: &str| rule[part].as_array().is_some_and(|l| l.iter().any(|v| v == wanted));
    role["rules"].as_array().unwrap().iter().any(|rule| has(rule, "resources", resource) && has(rule, "verbs", verb))
}

#[test]
fn default_roles_exist_and_are_recreated() {
    let mut c = Cluster::new(1);
    let reader = Key::new(&ROLE, "kube-system", "extension-apiserver-authentication-reader");
    assert!(!c.exists(&reader), "its namespace is missing");
    c.create(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}}));
    c.settle();
    for key in defaults::keys() {
        assert!(c.exists(key), "{key}");
    }
    let binding = Key::cluster(&CLUSTER_ROLE_BINDING, "system:discovery");
    for key in [&role("view"), &binding, &reader] {
        c.delete(key, Propagation::Background);
        c.settle();
        assert!(c.exists(key), "{key}");
    }
}

#[test]
fn view_edit_and_admin_aggregate_each_other() {
    let mut c = Cluster::new(2);
    assert!(may(&c, "view", "pods/log", "get") && !may(&c, "view", "secrets", "get"));
    assert!(!may(&c, "view", "pods", "create"));
    assert!(may(&c, "edit", "pods", "get") && may(&c, "edit", "pods", "create") && may(&c, "edit", "secrets", "get"));
    assert!(!may(&c, "edit", "rolebindings", "create"));
    assert!(may(&c, "admin", "rolebindings", "create") && may(&c, "admin", "pods/log", "get"));
    // An added role is also aggregated into the higher roles.
    let more = c.create(json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "crontabs", "labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}},
        "rules": [{"apiGroups": ["stable.example.com"], "resources": ["crontabs"], "verbs": ["get"]}],
    }));
    c.settle();
    for name in ["view", "edit", "admin"] {
        assert!(may(&c, name, "crontabs", "get"), "{name}");
    }
    c.delete(&more, Propagation::Background);
    c.settle();
    for name in ["view", "edit", "admin"] {
        assert!(!may(&c, name, "crontabs", "get"), "{name}");
    }
}

#[test]
fn empty_selector_aggregates_all_roles_and_no_selector_none() {
    let mut c = Cluster::new(4);
    for (name, selectors) in [("all", json!([{}])), ("none", json!([]))] {
        c.create(json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name},
            "aggregationRule": {"clusterRoleSelectors": selectors}, "rules": [],
        }));
    }
    c.settle();
    assert!(may(&c, "all", "pods/log", "get") && may(&c, "all", "selfsubjectaccessreviews", "create"));
    assert_eq!(c.value(&role("none"))["rules"], json!([]));
}

#[test]
fn aggregated_rules_are_overwritten_and_defaults_repaired() {
    let mut c = Cluster::new(3);
    let rule = json!({"apiGroups": [""], "resources": ["nodes"], "verbs": ["delete"]});
    c.edit(&role("view"), |view| view["rules"] = json!([rule]));
    c.edit(&role("system:basic-user"), |basic| basic["rules"] = json!([rule]));
    c.settle();
    assert!(!may(&c, "view", "nodes", "delete") && may(&c, "view", "pods", "get"));
    assert!(may(&c, "system:basic-user", "nodes", "delete"), "added rules are kept");
    assert!(may(&c, "system:basic-user", "selfsubjectaccessreviews", "create"));
    c.edit(&role("system:basic-user"), |basic| {
        basic["rules"] = json!([rule]);
        basic["metadata"]["annotations"][defaults::AUTOUPDATE] = "false".into();
    });
    c.settle();
    assert!(!may(&c, "system:basic-user", "selfsubjectaccessreviews", "create"), "left alone");
}
