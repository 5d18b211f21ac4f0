//! Tests of RBAC decisions and of their messages, which match Kubernetes'.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_object::Key;
use skein_object::kinds::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, ROLE};
use skein_state::store::{Entry, Snapshot};

use crate::trust::User;

use super::escalation::{self, EscalationError};
use super::*;

const RBAC: &str = "rbac.authorization.k8s.io";

fn view(objects: &[Value]) -> Snapshot {
    let mut view = Snapshot::starting_at(Revision(1));
    for (at, object) in objects.iter().enumerate() {
        let mut object = object.clone();
        object["apiVersion"] = format!("{RBAC}/v1").into();
        let key = Key::of(&object).unwrap();
        object["metadata"]["uid"] = Uid::derived(&[key.to_string().as_bytes()]).to_string().into();
        let revision = Revision(2 + at as u64);
        let entry = Arc::new(Entry::of(key.clone(), revision, &object));
        view.publish(&key, Some(entry), revision);
    }
    view
}

fn rules(objects: &[Value]) -> Rules {
    Rules::of(&view(objects))
}

fn user(name: &str, groups: &[&str]) -> User {
    User { name: name.into(), groups: groups.iter().map(|g| (*g).to_owned()).collect(), ..User::default() }
}

fn role(kind: &str, namespace: &str, name: &str, rules: &Value) -> Value {
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}, "rules": rules})
}

fn bind(kind: &str, namespace: &str, role: (&str, &str), subjects: &Value) -> Value {
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": "b"},
        "roleRef": {"apiGroup": RBAC, "kind": role.0, "name": role.1}, "subjects": subjects})
}

fn jane() -> Value {
    json!([{"apiGroup": RBAC, "kind": "User", "name": "jane"}])
}

fn attributes<'a>(verb: &'a str, resource: &'a str, namespace: &'a str, name: &'a str) -> Attributes<'a> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    Attributes { verb, resource, subresource, namespace, name, ..Attributes::default() }
}

#[test]
fn rules_allow_what_they_list_and_nothing_else() {
    let read = json!([
        {"apiGroups": [""], "resources": ["pods", "pods/log"], "verbs": ["get", "list"]},
        {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["one"], "verbs": ["get"]},
        {"apiGroups": ["*"], "resources": ["*/scale"], "verbs": ["*"]},
    ]);
    let rules =
        rules(&[role("Role", "shop", "reader", &read), bind("RoleBinding", "shop", ("Role", "reader"), &jane())]);
    let jane = user("jane", &["system:authenticated"]);
    for (request, allowed) in [
        (attributes("get", "pods", "shop", "web"), true),
        (attributes("list", "pods", "shop", ""), true),
        (attributes("watch", "pods", "shop", ""), false),
        (attributes("get", "pods/log", "shop", "web"), true),
        (attributes("get", "pods/exec", "shop", "web"), false),
        (Attributes { resource: "pods/log", ..attributes("get", "", "shop", "web") }, true),
        (Attributes { resource: "pods/exec", ..attributes("get", "", "shop", "web") }, false),
        (attributes("get", "pods", "other", "web"), false),
        (attributes("list", "pods", "", ""), false),
        (attributes("get", "configmaps", "shop", "one"), true),
        (attributes("get", "configmaps", "shop", "two"), false),
        (attributes("get", "configmaps", "shop", ""), false),
        (Attributes { group: "apps", ..attributes("patch", "deployments/scale", "shop", "web") }, true),
        (Attributes { group: "apps", ..attributes("patch", "deployments", "shop", "web") }, false),
        (Attributes { group: "apps", ..attributes("get", "pods", "shop", "web") }, false),
        (Attributes { verb: "get", path: Some("/version"), ..Attributes::default() }, false),
    ] {
        assert_eq!(rules.decide(&jane, &request).allowed, allowed, "{request:?}");
        assert!(!rules.decide(&user("john", &[]), &request).allowed, "{request:?}");
    }
    let why = rules.decide(&jane, &attributes("get", "pods", "shop", "web")).reason;
    assert_eq!(why, r#"RBAC: allowed by RoleBinding "b/shop" of Role "reader" to User "jane""#);
}

#[test]
fn cluster_role_applies_where_it_is_bound() {
    let all = json!([{"apiGroups": [""], "resources": ["*"], "verbs": ["*"]}, {"nonResourceURLs": ["/api/*"], "verbs": ["get"]}]);
    let within = [role("ClusterRole", "", "all", &all), bind("RoleBinding", "shop", ("ClusterRole", "all"), &jane())];
    let everywhere =
        [role("ClusterRole", "", "all", &all), bind("ClusterRoleBinding", "", ("ClusterRole", "all"), &jane())];
    let path = Attributes { verb: "get", path: Some("/api/v1"), ..Attributes::default() };
    let jane = user("jane", &[]);
    for (objects, pods, nodes, paths) in [(&within, true, false, false), (&everywhere, true, true, true)] {
        let rules = rules(objects);
        assert_eq!(rules.decide(&jane, &attributes("delete", "pods/status", "shop", "web")).allowed, pods);
        assert_eq!(rules.decide(&jane, &attributes("list", "nodes", "", "")).allowed, nodes);
        assert_eq!(rules.decide(&jane, &path).allowed, paths);
        assert!(!rules.decide(&jane, &Attributes { path: Some("/apis"), ..path }).allowed);
        assert!(!rules.decide(&jane, &Attributes { verb: "post", ..path }).allowed);
    }
}

#[test]
fn subjects_are_users_groups_and_service_accounts() {
    let pods = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]);
    let get = attributes("get", "pods", "shop", "web");
    for (subject, account) in [
        (json!({"kind": "Group", "name": "system:serviceaccounts:shop"}), user("x", &["system:serviceaccounts:shop"])),
        (json!({"kind": "ServiceAccount", "name": "robot"}), user("system:serviceaccount:shop:robot", &[])),
        (
            json!({"kind": "ServiceAccount", "name": "robot", "namespace": "ci"}),
            user("system:serviceaccount:ci:robot", &[]),
        ),
    ] {
        let rules =
            rules(&[role("Role", "shop", "r", &pods), bind("RoleBinding", "shop", ("Role", "r"), &json!([subject]))]);
        assert!(rules.decide(&account, &get).allowed, "{subject}");
        assert!(!rules.decide(&user("system:serviceaccount:else:robot", &["system:serviceaccounts"]), &get).allowed);
    }
}

#[test]
fn masters_need_no_rules_and_missing_role_is_reported() {
    let rules = rules(&[bind("ClusterRoleBinding", "", ("ClusterRole", "gone"), &jane())]);
    let get = attributes("get", "pods", "shop", "web");
    assert!(rules.decide(&user("root", &["system:masters"]), &get).allowed);
    let decision = rules.decide(&user("jane", &[]), &get);
    assert!(!decision.allowed);
    assert_eq!(decision.reason, "RBAC: clusterrole.rbac.authorization.k8s.io \"gone\" not found");
}

#[test]
fn denial_messages_match_upstream() {
    let list = attributes("list", "pods", "default", "");
    let expected = r#"User "jane" cannot list resource "pods" in API group "" in the namespace "default""#;
    assert_eq!(list.denial_message("jane"), expected);
    let scale = Attributes { group: "apps", ..attributes("get", "deployments/scale", "", "web") };
    let expected = r#"User "jane" cannot get resource "deployments/scale" in API group "apps" at the cluster scope"#;
    assert_eq!(scale.denial_message("jane"), expected);
    let path = Attributes { verb: "get", path: Some("/api"), ..Attributes::default() };
    assert_eq!(path.denial_message("system:anonymous"), r#"User "system:anonymous" cannot get path "/api""#);
}

#[test]
fn versions_change_only_with_rbac_objects() {
    let mut view = view(&[role("Role", "shop", "r", &json!([]))]);
    let before = Versions::of(&view);
    let put = |view: &mut Snapshot, object: &Value, at: u64| {
        let key = Key::of(object).unwrap();
        view.publish(&key, Some(Arc::new(Entry::of(key.clone(), Revision(at), object))), Revision(at));
    };
    let uid = Uid::derived(&[b"x"]).to_string();
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "shop", "name": "c", "uid": uid}});
    put(&mut view, &map, 10);
    assert_eq!(Versions::of(&view), before);
    let other = json!({"apiVersion": format!("{RBAC}/v1"), "kind": "Role",
        "metadata": {"namespace": "shop", "name": "s", "uid": Uid::derived(&[b"y"]).to_string()}});
    put(&mut view, &other, 11);
    assert_ne!(Versions::of(&view), before);
}

#[test]
fn defaults_let_the_scheduler_work_and_give_nodes_nothing() {
    let rules = rules(&defaults::keys().filter_map(defaults::get).collect::<Vec<_>>());
    let may = |user: &User, (verb, group, resource, subresource), namespace, name| {
        rules.decide(user, &Attributes { verb, group, resource, subresource, namespace, name, path: None }).allowed
    };
    let scheduler = user("system:kube-scheduler", &[]);
    assert!(may(&scheduler, ("create", "", "pods", "binding"), "shop", "web"));
    assert!(may(&scheduler, ("watch", "storage.k8s.io", "storageclasses", ""), "", ""));
    assert!(may(&scheduler, ("get", "", "configmaps", ""), "kube-system", "extension-apiserver-authentication"));
    assert!(!may(&scheduler, ("get", "", "configmaps", ""), "kube-system", "other"));
    let account = user("system:serviceaccount:kube-system:kube-scheduler", &[]);
    let renew = ("update", "coordination.k8s.io", "leases", "");
    assert_eq!(["kube-system", "shop"].map(|namespace| may(&account, renew, namespace, "mine")), [true, false]);
    assert_eq!(rules.list(&user("system:node:n1", &["system:nodes"]), "kube-system").rules.len(), 0);
}

#[test]
fn defaults_let_anybody_see_the_version_and_users_discover() {
    let all: Vec<Value> = defaults::keys().filter_map(defaults::get).collect();
    let rules = rules(&all);
    let anybody = user("system:anonymous", &["system:unauthenticated"]);
    let jane = user("jane", &["system:authenticated"]);
    let path = |path| Attributes { verb: "get", path: Some(path), ..Attributes::default() };
    assert!(rules.decide(&anybody, &path("/version")).allowed);
    assert!(!rules.decide(&anybody, &path("/api")).allowed);
    assert!(rules.decide(&jane, &path("/apis/apps/v1")).allowed);
    assert!(!rules.decide(&jane, &path("/skein.dev/recover")).allowed);
    let review =
        Attributes { group: "authorization.k8s.io", ..attributes("create", "selfsubjectaccessreviews", "", "") };
    assert!(rules.decide(&jane, &review).allowed && !rules.decide(&anybody, &review).allowed);
}

#[test]
fn default_is_restored_and_additions_are_kept() {
    let wanted = &defaults::get(&Key::cluster(&CLUSTER_ROLE, "system:discovery")).unwrap();
    assert_eq!(defaults::restore_missing(wanted, wanted), None);
    let mut found = wanted.clone();
    found["rules"] = json!([{"nonResourceURLs": ["/more"], "verbs": ["get"]}]);
    let again = defaults::restore_missing(&found, wanted).unwrap();
    assert_eq!(again["rules"].as_array().unwrap().len(), 2);
    assert_eq!(again["rules"][0], found["rules"][0]);
    found["metadata"]["annotations"][defaults::AUTOUPDATE] = "false".into();
    assert_eq!(defaults::restore_missing(&found, wanted), None);
    let binding = &defaults::get(&Key::cluster(&CLUSTER_ROLE_BINDING, "cluster-admin")).unwrap();
    let mut emptied = binding.clone();
    emptied["subjects"] = json!([]);
    assert_eq!(defaults::restore_missing(&emptied, binding).as_ref(), Some(binding));
}

#[test]
fn prevents_privilege_escalation() {
    let own = json!([
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list"]},
        {"apiGroups": [RBAC], "resources": ["roles", "rolebindings"], "verbs": ["create", "update"]},
    ]);
    let objects = |more: Value| {
        let mut all = vec![
            role("Role", "shop", "own", &own),
            role(
                "ClusterRole",
                "",
                "cluster-admin",
                &json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]),
            ),
            bind("RoleBinding", "shop", ("Role", "own"), &jane()),
        ];
        all.extend(more.as_array().unwrap().iter().cloned());
        all
    };
    let jane_user = user("jane", &["system:authenticated"]);
    let key = Key::new(&ROLE, "shop", "new");
    let new_role = |verbs: Value| {
        role("Role", "shop", "new", &json!([{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}]))
    };
    let plain = rules(&objects(json!([])));
    assert_eq!(escalation::check(&plain, &jane_user, &key, None, &new_role(json!(["get"]))), Ok(()));
    let Err(EscalationError::Escalation(text)) =
        escalation::check(&plain, &jane_user, &key, None, &new_role(json!(["get", "delete", "watch"])))
    else {
        panic!("jane granted permissions that she lacks");
    };
    assert_eq!(
        text,
        "user \"jane\" (groups=[\"system:authenticated\"]) is attempting to grant RBAC permissions not currently \
         held:\n{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"delete\" \"watch\"]}"
    );
    // Unchanged rules may be written again.
    let before = new_role(json!(["*"]));
    assert_eq!(escalation::check(&plain, &jane_user, &key, Some(&before), &before), Ok(()));
    let root = user("root", &["system:masters"]);
    assert_eq!(escalation::check(&plain, &root, &key, None, &before), Ok(()));

    let binding = Key::new(&skein_object::kinds::ROLE_BINDING, "shop", "b");
    let of = |role: (&str, &str)| bind("RoleBinding", "shop", role, &jane());
    assert_eq!(escalation::check(&plain, &jane_user, &binding, None, &of(("Role", "own"))), Ok(()));
    let refused = escalation::check(&plain, &jane_user, &binding, None, &of(("ClusterRole", "cluster-admin")));
    assert!(matches!(refused, Err(EscalationError::Escalation(_))), "{refused:?}");
    let gone = escalation::check(&plain, &jane_user, &binding, None, &of(("ClusterRole", "gone")));
    assert_eq!(gone, Err(EscalationError::NoRole { resource: "clusterroles", name: "gone".into() }));

    let verbs = json!([{"apiGroups": [RBAC], "resources": ["roles", "clusterroles"], "verbs": ["escalate", "bind"]}]);
    let more =
        [role("ClusterRole", "", "more", &verbs), bind("ClusterRoleBinding", "", ("ClusterRole", "more"), &jane())];
    let may = rules(&objects(json!(more)));
    assert_eq!(escalation::check(&may, &jane_user, &key, None, &before), Ok(()));
    assert_eq!(escalation::check(&may, &jane_user, &binding, None, &of(("ClusterRole", "cluster-admin"))), Ok(()));
}
