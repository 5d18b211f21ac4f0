//! The host paths of a Compose project, from the survey to the restore.

use skein_app::place::Place;
use skein_app::project::RECORD;
use skein_base::time::Wall;
use skein_object::keys;
use skein_update_policy::restored_paths;

use super::*;
use crate::backups::directories::{Directory, Facts, Probe, State};
use crate::backups::survey::{self, Found};
use crate::restore::directories::DirectoryPlanner;
use crate::restore::new_cluster::NewCluster;

/// A project in /srv/git on n2. Its record also names a path that nothing mounts.
fn project() -> Objects {
    let paths = [("/srv/git/data", false), ("/srv/git/data/log", false), ("/mnt/media", false), ("/mnt/music", true)];
    let paths = paths.into_iter().chain([("/run/docker.sock", false)]).enumerate();
    let volumes = paths.clone().map(|(at, (path, _))| json!({"name": at.to_string(), "hostPath": {"path": path}}));
    let mounts = paths.map(|(at, (_, read_only))| json!({"name": at.to_string(), "readOnly": read_only}));
    let spec = json!({
        "nodeSelector": {"kubernetes.io/hostname": "n2"}, "volumes": Vec::from_iter(volumes),
        "containers": [{"volumeMounts": Vec::from_iter(mounts)}],
    });
    let owners = json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true}]);
    let mut pod = json!({"metadata": {"ownerReferences": owners}, "spec": spec, "status": {"phase": "Running"}});
    pod["spec"]["nodeName"] = "n2".into();
    let below = |path: &str| json!({"written": "./x", "path": path});
    let mounts = json!({"/a": below("/srv/git/data"), "/b": below("/srv/git/data/log"), "/c": below("/root/.ssh")});
    let record = json!({"data": {"host-paths": json!({"git": {"node": "n2", "mounts": mounts}}).to_string()}});
    let objects = [
        object(&kinds::NAMESPACE, "shop", json!({})),
        object(&kinds::NAMESPACE, "kube-system", json!({})),
        object(&kinds::DEPLOYMENT, "git", json!({"spec": {"replicas": 1, "template": {"spec": spec}}})),
        object(&kinds::POD, "git-1", pod),
        object(&kinds::CONFIG_MAP, RECORD, record),
    ];
    with(Objects::new(), &objects)
}

fn found(has_data: bool) -> Probe {
    Probe::Found(Facts { has_data, ..Facts::default() })
}

/// Returns the directories of a backup in which all that is covered gets saved.
fn backed_up(objects: &Objects, was_saved: bool) -> Vec<Directory> {
    let mut all = survey::survey(objects);
    all.retain_mut(|it| it.settle(Some(&found(true)), was_saved && it.directory.place.to_string().starts_with("/srv")));
    survey::nest(&mut all, None);
    let saved =
        |it: Found| if it.is_wanted() { Directory { state: State::Saved, ..it.directory } } else { it.directory };
    all.into_iter().map(saved).collect()
}

fn states(directories: &[Directory]) -> String {
    Vec::from_iter(directories.iter().map(|it| format!("{} {:?}", it.place, it.state))).join(", ")
}

fn node(name: &str) -> Value {
    object(&kinds::NODE, name, json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}))
}

fn plan_with(request: &Request, live: &Objects, has_data: bool) -> Result<Plan, RestoreError> {
    let (mut backup, directories) = (project(), backed_up(&project(), false));
    if request.is_copy() {
        as_claims::add_claims(&mut backup, &directories, "shop");
    }
    let mut selection = select(&backup, request)?;
    let saved: Vec<_> = selection.volumes(&backup).map(|(claim, _)| claim.clone()).collect();
    let planner = DirectoryPlanner { request, live, this_node: "n1", probe: &|_| Ok(found(has_data)) };
    let steps = planner.steps(&directories, &mut backup, &mut selection.items)?;
    let mut plan = plan(request, &selection.items, &backup, &saved, live)?;
    plan.add_directories(steps, live);
    Ok(plan)
}

fn deployment(plan: &Plan) -> &Step {
    plan.steps.iter().find(|step| *step.item.key.kind == kinds::DEPLOYMENT).unwrap()
}

#[test]
fn every_writable_path_is_covered_or_named() {
    let mut objects = project();
    assert_eq!(
        states(&backed_up(&objects, false)),
        "/mnt/media Undecided, /mnt/music ReadOnly, /root/.ssh Refused(\"no pod mounts it\"), /srv/git/data Saved, \
         /srv/git/data/log Inside"
    );
    let choices = json!({"skein.dev/backup-include": "/mnt", "skein.dev/backup-exclude": "/mnt/music, /srv, /root"});
    at(&mut objects, &kinds::DEPLOYMENT, "git")["metadata"]["annotations"] = choices;
    assert_eq!(states(&backed_up(&objects, false)), "/mnt/media Saved");
}

#[test]
fn a_path_without_a_pod_is_covered_only_if_it_was_saved_before() {
    let mut stopped = project();
    stopped.retain(|key, _| *key.kind != kinds::POD);
    let saved = |was_saved| backed_up(&stopped, was_saved).iter().filter(|it| it.state == State::Saved).count();
    assert_eq!([saved(false), saved(true)], [0, 1]);
}

#[test]
fn a_workload_cannot_move_a_volume_to_another_nodes_path() {
    let terms = json!([{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]}]);
    let spec = json!({"local": {"path": "/mnt/1"}, "claimRef": {"uid": "uid-disk"}});
    let claim = json!({"metadata": {"annotations": {"skein.dev/backup": "true"}}, "spec": {"volumeName": "pv"}});
    let pod = json!({"nodeName": "n2", "volumes": [{"persistentVolumeClaim": {"claimName": "disk"}}]});
    let objects = [
        object(&kinds::PERSISTENT_VOLUME, "pv", json!({"spec": spec})),
        object(&kinds::PERSISTENT_VOLUME_CLAIM, "disk", claim),
        object(&kinds::DEPLOYMENT, "idle", json!({"spec": {"template": {"spec": pod}}})),
        object(&kinds::POD, "stuck", json!({"spec": pod, "status": {"phase": "Pending"}})),
    ];
    let mut objects = with(Objects::new(), &objects);
    assert_eq!(survey::survey(&objects)[0].directory.node, "");
    at(&mut objects, &kinds::PERSISTENT_VOLUME, "pv")["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"] = terms;
    assert_eq!(survey::survey(&objects)[0].directory.node, "n1");
}

#[test]
fn a_place_gets_one_directory_and_none_that_pods_only_read() {
    let saved = backed_up(&project(), false).into_iter().find(|it| it.state == State::Saved).unwrap();
    let (request, live) = (request("namespace/shop", None), with(Objects::new(), &[node("n1")]));
    let written = |directories: &[Directory]| {
        let planner = DirectoryPlanner { request: &request, live: &live, this_node: "n1", probe: &|_| Ok(found(true)) };
        let steps = planner.steps(directories, &mut project(), &mut []).unwrap();
        Vec::from_iter(steps.into_iter().filter(|it| it.writes()).map(|it| it.source.node))
    };
    assert_eq!(written(&[saved.clone(), Directory { node: "n1".into(), ..saved.clone() }]), ["n1"]);
    assert!(written(&[Directory { is_read_only: true, ..saved }]).is_empty());
}

#[test]
fn snapshot_names_of_different_paths_differ() {
    let mut directory = backed_up(&project(), false).remove(0);
    assert_eq!(directory.name(), "@n2+mnt+media");
    let names = ["/a/b", "/a+b", "/a,b", "/a_b", &"/a".repeat(300), &"/a".repeat(301)].map(|path| {
        directory.place = Place::Host { path: path.into() };
        directory.name()
    });
    assert_eq!(std::collections::BTreeSet::from_iter(&names).len(), names.len());
    assert!(names.iter().all(|name| name.len() < 255 && !name.contains([',', '/'])), "{names:?}");
}

#[test]
fn in_place_the_workload_is_replaced_with_its_directory() {
    let live = with(project(), &[node("n1"), node("n2")]);
    let plan = plan_with(&request("namespace/shop", None), &live, true).unwrap();
    let written = Vec::from_iter(plan.directories.iter().filter(|it| it.writes()).map(|it| it.target.to_string()));
    assert_eq!(written, ["/srv/git/data on node n2 (namespace shop)"]);
    assert_eq!(deployment(&plan).action, Action::Replace);

    let mut other = live[&deployment(&plan).item.key].clone();
    other["metadata"]["name"] = "other".into();
    let refused = plan_with(&request("deploy/git", None), &with(live, &[other]), true).unwrap_err();
    assert!(refused.to_string().contains("shop/other writes to it"), "{refused}");
}

#[test]
fn an_empty_path_that_had_data_needs_the_users_word() {
    let (mut request, live) = (request("namespace/shop", None), with(Objects::new(), &[node("n1")]));
    assert!(
        matches!(plan_with(&request, &live, false), Err(RestoreError::NoDirectory(what)) if what.contains("/mnt/media"))
    );
    request.allows_missing_data = true;
    let plan = plan_with(&request, &live, false).unwrap();
    let guarded = Vec::from_iter(plan.directories.iter().filter(|it| it.is_guarded).map(|it| it.target.to_string()));
    assert_eq!(guarded, ["/srv/git/data on node n1 (namespace shop)"]);
    let Item { key, manifest, .. } = &deployment(&plan).item;
    assert_eq!(pins::node_of_workload(key, manifest), Some("n1"), "n2 has left");
}

#[test]
fn a_copy_mounts_claims_instead_of_the_saved_paths() {
    let plan = plan_with(&request("namespace/shop", Some("copy")), &with(project(), &[node("n2")]), true).unwrap();
    assert!(plan.directories.iter().all(|step| !step.writes()));
    let spec = &deployment(&plan).item.manifest["spec"];
    assert!(!spec.to_string().contains("/srv/git"), "{spec}");
    assert_eq!(spec["template"]["spec"]["containers"][0]["volumeMounts"][1]["subPath"], "log");
    assert_eq!(spec["replicas"], 0, "it would write to the original's /mnt/media");
    let nodes = Vec::from_iter(plan.steps.iter().filter_map(|step| step.transfer.as_ref()?.node.as_deref()));
    assert_eq!(nodes, ["n2"]);
    let labels = &manifest(&plan, &kinds::PERSISTENT_VOLUME_CLAIM)["metadata"]["labels"];
    assert_eq!(labels["app.kubernetes.io/managed-by"], "skein-compose");
}

#[test]
fn the_claims_of_saved_paths_can_be_indexed_like_stored_ones() {
    let mut objects = project();
    crate::restore::as_claims::add_claims(&mut objects, &backed_up(&project(), false), "shop");
    let claims = objects.iter().filter(|(key, _)| *key.kind == kinds::PERSISTENT_VOLUME_CLAIM);
    let saved = skein_app::Saved::of(claims);
    assert_eq!(saved.scope().list(&kinds::PERSISTENT_VOLUME_CLAIM, None).len(), 1);
}

#[test]
fn a_new_cluster_moves_the_app_to_its_data_and_guards_all_paths() {
    let (objects, mut directories) = (project(), backed_up(&project(), false));
    let saved = directories.iter().find(|it| it.state == State::Saved).unwrap().clone();
    directories.push(Directory { node: "n3".into(), ..saved.clone() });
    let (old_cluster, now) = ("old", Wall(0));
    let cluster = NewCluster { old_cluster, node: "n1", now, directories: &directories, allows_missing_data: false };
    assert_eq!(
        NewCluster::restorable(cluster.directories, cluster.node),
        [&saved],
        "two nodes' data would overwrite each other"
    );
    let mut changed = cluster.changes(&objects, &[&saved], &[]);
    assert_eq!(
        skein_app::template::node_of(&at(&mut changed, &kinds::DEPLOYMENT, "git")["spec"]["template"]),
        Some("n1")
    );
    assert_eq!(survey::host_paths(at(&mut changed, &kinds::CONFIG_MAP, RECORD))["git"]["node"], "n1");
    let guarded = restored_paths::of(at(&mut changed, &kinds::NAMESPACE, "shop"));
    assert!(["/mnt/media", "/mnt/music", "/srv/git/data"].iter().all(|path| guarded.contains_key(*path)));
    assert_eq!(crate::backups::restored_from(at(&mut changed, &kinds::NAMESPACE, "kube-system"))[0].0, "old");
}

#[test]
fn a_new_cluster_keeps_guarding_a_removed_nodes_path_that_the_backup_lacks() {
    let (mut objects, directories, key) = (project(), &backed_up(&project(), false), "n3:/srv/lost");
    at(&mut objects, &kinds::NAMESPACE, "shop")["metadata"]["annotations"] =
        json!({keys::RESTORED_PATHS: json!({key: "id"}).to_string()});
    for allows_missing_data in [false, true] {
        let cluster = NewCluster { old_cluster: "old", node: "n1", now: Wall(0), directories, allows_missing_data };
        let mut changed = cluster.changes(&objects, &NewCluster::restorable(cluster.directories, cluster.node), &[]);
        assert_eq!(
            restored_paths::of(at(&mut changed, &kinds::NAMESPACE, "shop")).contains_key("/srv/lost"),
            !allows_missing_data
        );
    }
}

#[test]
fn written_paths_include_those_that_backups_leave_out() {
    let written = |objects: &Objects| Vec::from_iter(survey::written(objects).iter().map(|it| it.place.to_string()));
    let mut objects = project();
    at(&mut objects, &kinds::NAMESPACE, "shop")["metadata"]["annotations"] = json!({"skein.dev/backup": "false"});
    assert_eq!(written(&objects), ["/mnt/media", "/root/.ssh", "/srv/git/data", "/srv/git/data/log"]);
    objects.retain(|key, _| *key.kind == kinds::CONFIG_MAP);
    assert_eq!(written(&objects), ["/root/.ssh", "/srv/git/data", "/srv/git/data/log"]);
}

#[test]
fn only_a_new_copy_of_a_protected_path_goes_with_its_project() {
    let (mut backup, kind) = (shop(), &kinds::PERSISTENT_VOLUME_CLAIM);
    let claim = at(&mut backup, kind, "data-db-0");
    claim["metadata"]["annotations"] = json!({keys::COMPOSE_PATH: "./data", keys::COMPOSE_KEEP: "true"});
    let adopted = Objects::from([(Key::new(kind, "copy", "data-db-0"), claim.clone())]);
    let is_kept = |name, live: &Objects| {
        let plan = planned(&request("ns/shop", name), &backup, live).unwrap();
        manifest(&plan, kind)["metadata"]["annotations"][keys::COMPOSE_KEEP] == "true"
    };
    assert!(!is_kept(Some("copy"), &Objects::new()));
    assert!(is_kept(None, &Objects::new()) && is_kept(Some("copy"), &adopted));
}

#[test]
fn a_removed_nodes_path_is_settled_by_its_data_or_the_users_word() {
    let (mut request, live) = (request("namespace/shop", None), with(Objects::new(), &[node("n2")]));
    for is_allowed in [false, true] {
        request.allows_missing_data = is_allowed;
        let plan = plan_with(&request, &live, true).unwrap();
        let settled = ["/srv/git/data/log", "/mnt/media", "/mnt/media/db"].map(|path| plan.settles("n2", path));
        assert_eq!(settled, [true, is_allowed, false]);
        assert!(!plan.settles("n3", "/srv/git/data"));
    }
}
