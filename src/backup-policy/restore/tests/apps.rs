//! The names of apps, and the restore of one among several in a namespace.

use skein_app::Saved;
use skein_app::place::Place;
use skein_base::ids::Uid;

use super::*;
use crate::backups::directories::{Directory, State};

fn uid(kind: &Kind, name: &str) -> String {
    Uid::derived(&[kind.kind.as_bytes(), name.as_bytes()]).to_string()
}

fn stored(kind: &Kind, name: &str, fields: Value) -> Value {
    let mut object = object(kind, name, fields);
    object["metadata"]["uid"] = uid(kind, name).into();
    object
}

fn of_release(release: &str, mut object: Value) -> Value {
    object["metadata"]["labels"]["app.kubernetes.io/managed-by"] = "Helm".into();
    object["metadata"]["annotations"]["meta.helm.sh/release-name"] = release.into();
    object
}

fn revision(release: &str, number: u32) -> Value {
    let fields = json!({"type": "helm.sh/release.v1", "metadata": {"labels": {"owner": "helm", "name": release}}});
    stored(&kinds::SECRET, &format!("{release}.v{number}"), fields)
}

/// Returns a claim and its local volume.
fn volume(name: &str) -> [Value; 2] {
    let claim = json!({"namespace": "shop", "name": name, "uid": uid(&kinds::PERSISTENT_VOLUME_CLAIM, name)});
    let spec = json!({"csi": {"driver": "local.skein.dev"}, "claimRef": claim});
    [
        stored(&kinds::PERSISTENT_VOLUME_CLAIM, name, json!({"spec": {"volumeName": name}})),
        stored(&kinds::PERSISTENT_VOLUME, name, json!({"spec": spec})),
    ]
}

/// Returns a StatefulSet with the claim `data-NAME-0`, which also mounts `volumes`.
fn set(name: &str, volumes: &[Value]) -> Value {
    let mounts = Vec::from_iter(volumes.iter().map(|it| json!({"name": it["name"]})));
    let container = json!({"envFrom": [{"secretRef": {"name": "password"}}], "volumeMounts": mounts});
    let template = json!({"spec": {"containers": [container], "volumes": volumes}});
    let spec = json!({"template": template, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    stored(&kinds::STATEFUL_SET, name, json!({"spec": spec}))
}

/// Returns the namespace `shop` with the releases `wiki` and `forum`, which both mount `volumes`.
fn releases(volumes: &[Value]) -> Objects {
    let mut all = vec![
        stored(&kinds::NAMESPACE, "shop", json!({})),
        stored(&kinds::SECRET, "password", json!({"data": {"word": "YQ=="}})),
        stored(&kinds::CONFIG_MAP, "unrelated", json!({})),
        stored(&kinds::RESOURCE_QUOTA, "quota", json!({})),
    ];
    for name in ["wiki", "forum"] {
        all.extend([of_release(name, set(name, volumes)), revision(name, 1)]);
        all.push(of_release(name, stored(&kinds::CONFIG_MAP, &format!("{name}-conf"), json!({}))));
        all.extend(volume(&format!("data-{name}-0")));
    }
    with(Objects::new(), &all)
}

fn name(text: &str, namespace: Option<&str>) -> Name {
    Name::parse(text, namespace, |project| project.replace('_', "-")).unwrap()
}

fn resolved(text: &str, namespace: Option<&str>, backups: &[&Objects]) -> Result<Target, RestoreError> {
    name(text, namespace).resolve(backups.iter().map(|it| Ok(Saved::of(*it))))
}

fn meaning(text: &str, namespace: Option<&str>, backups: &[&Objects]) -> String {
    let title = |target| Request::of(target, None, None).unwrap().title();
    resolved(text, namespace, backups).map_or_else(|error| error.to_string(), title)
}

fn app_request(app: &str, backup: &Objects) -> Request {
    Request::of(resolved(app, None, &[backup]).unwrap(), None, None).unwrap()
}

fn restored(app: &str, mut backup: Objects, live: &Objects) -> (String, Vec<String>) {
    let request = app_request(app, &backup);
    let mut selection = prepare(&mut backup, &mut Vec::new(), &request).unwrap();
    spare_present(&request, live, &mut selection, &mut []);
    let saved = Vec::from_iter(selection.volumes(&backup).map(|(claim, _)| claim.clone()));
    (changes(&plan(&request, &selection.items, &backup, &saved, live).unwrap()), selection.warnings)
}

/// Moves all objects to another namespace.
fn renamed(objects: &Objects, namespace: &str) -> Objects {
    let text = Value::from_iter(objects.values().cloned()).to_string().replace("\"shop\"", &format!("{namespace:?}"));
    let mut all: Vec<Value> = serde_json::from_str(&text).unwrap();
    for object in &mut all {
        object["metadata"]["uid"] = Uid::derived(&[object.to_string().as_bytes()]).to_string().into();
    }
    with(Objects::new(), &all)
}

#[test]
fn a_release_and_its_parts_have_their_names() {
    let backup = releases(&[]);
    let table = [
        ("wiki", None, "app wiki of namespaces/shop"),
        ("wiki", Some("shop"), "app wiki of namespaces/shop"),
        ("wiki/wiki", None, "statefulsets.apps/shop/wiki"),
        ("wiki/data-wiki-0", Some("shop"), "persistentvolumeclaims/shop/data-wiki-0"),
        ("shop/data-forum-0", None, "persistentvolumeclaims/shop/data-forum-0"),
        ("namespace/shop", None, "namespaces/shop"),
        ("nothing", None, "namespaces/nothing"),
        ("shop", None, "shares its namespace with the Helm releases forum and wiki"),
        ("wiki/data-forum-0", None, "is no app, service or volume"),
        ("wiki", Some("other"), "is no app, service or volume"),
    ];
    for (text, namespace, expected) in table {
        let found = meaning(text, namespace, &[&backup]);
        assert!(found.contains(expected), "{text} in {namespace:?}: {found}");
    }
}

#[test]
fn a_namespace_of_any_generation_comes_before_a_release() {
    let newest = releases(&[]);
    let older = with(Objects::new(), &[stored(&kinds::NAMESPACE, "wiki", json!({}))]);
    assert_eq!(meaning("wiki", None, &[&newest, &older]), "namespaces/wiki");
    assert_eq!(meaning("wiki", Some("shop"), &[&newest, &older]), "app wiki of namespaces/shop");
}

#[test]
fn an_uninstalled_release_is_found_in_an_older_generation() {
    let older = releases(&[]);
    let mut newest = older.clone();
    newest.retain(|key, _| !key.name.starts_with("wiki"));
    let request = Request::of(resolved("wiki", None, &[&newest, &older]).unwrap(), None, None).unwrap();
    assert_eq!(prepare(&mut newest, &mut Vec::new(), &request).unwrap_err(), RestoreError::NoApp("wiki".into()));
}

#[test]
fn a_release_in_two_namespaces_needs_one() {
    let mut backup = releases(&[]);
    backup.extend(renamed(&releases(&[]), "test"));
    assert!(meaning("wiki", None, &[&backup]).contains("choose one with -n"));
    assert_eq!(meaning("wiki", Some("test"), &[&backup]), "app wiki of namespaces/test");
}

#[test]
fn a_name_that_was_alone_does_not_restore_the_neighbours_of_an_older_generation() {
    assert!(name("shop", None).check_alone(None, &releases(&[])).is_err());
    assert!(name("namespace/shop", None).check_alone(None, &releases(&[])).is_ok());
}

#[test]
fn a_release_comes_back_with_what_it_needs_and_nothing_of_its_neighbour() {
    let expected =
        "Create shop, Create data-wiki-0, Create wiki-conf, Create password, Create wiki.v1, Create wiki, Create quota";
    assert_eq!(restored("wiki", releases(&[]), &Objects::new()), (expected.into(), Vec::new()));
}

#[test]
fn in_place_a_release_changes_only_what_is_its_own() {
    let mut live = with(releases(&[]), &[revision("wiki", 2), revision("forum", 2)]);
    at(&mut live, &kinds::SECRET, "password")["data"]["word"] = "Yg==".into();
    live.retain(|key, _| key.name != "quota" && key.name != "forum-conf");
    let mut backup = releases(&[]);
    let namespace = &mut at(&mut backup, &kinds::NAMESPACE, "shop")["metadata"];
    namespace["labels"] = json!({"old": "true"});
    namespace["uid"] = uid(&kinds::NAMESPACE, "earlier").into();
    assert_eq!(restored("wiki", backup, &live).0, "Replace data-wiki-0, Delete wiki.v2, Replace wiki");
}

#[test]
fn a_claim_of_two_releases_is_only_created_and_that_is_said() {
    let backup = with(releases(&[media()]), &volume("media"));
    for app in ["wiki", "forum"] {
        let (in_place, warnings) = restored(app, backup.clone(), &backup);
        assert_eq!(in_place, format!("Replace data-{app}-0, Replace {app}"));
        assert!(warnings[0].starts_with("claim media is shared"), "{warnings:?}");
        assert!(restored(app, backup.clone(), &Objects::new()).0.contains("Create media"));
    }
}

fn media() -> Value {
    json!({"name": "media", "persistentVolumeClaim": {"claimName": "media"}})
}

/// Returns the two releases, of which only `wiki` mounts the claim `media`.
fn wiki_with_media() -> Objects {
    with(with(releases(&[]), &[of_release("wiki", set("wiki", &[media()]))]), &volume("media"))
}

fn of_project(mut object: Value) -> Value {
    object["metadata"]["labels"]["app.kubernetes.io/managed-by"] = "skein-compose".into();
    object
}

/// Adds the objects of the Compose project `my_shop`, and moves all to its namespace.
fn beside_project(releases: Objects, project: &[Value]) -> Objects {
    let mut all = renamed(&with(releases, project), "my-shop");
    at(&mut all, &kinds::NAMESPACE, "my-shop")["metadata"]["annotations"] =
        json!({"skein.dev/compose-project": "my_shop"});
    all
}

#[track_caller]
fn assert_media_stays(app: &str, backup: &Objects, live: &Objects) {
    let (changes, warnings) = restored(app, backup.clone(), live);
    assert!(!changes.contains("media"), "{changes}");
    assert!(matches!(&warnings[..], [only] if only.starts_with("claim media is shared")), "{warnings:?}");
}

#[test]
fn a_claim_stays_whoever_else_uses_it_in_the_backup_or_now() {
    let mut alone = wiki_with_media();
    let pod = set("any", &[media()])["spec"]["template"].clone();
    let nightly = json!({"spec": {"jobTemplate": {"spec": {"template": pod}}}});
    let others = [
        of_release("forum", set("forum", &[media()])),
        set("plain", &[media()]),
        stored(&kinds::CRON_JOB, "nightly", nightly),
        stored(&kinds::POD, "bare", pod),
    ];
    for _ in ["made by hand", "made by the chart"] {
        assert!(restored("wiki", alone.clone(), &alone).0.contains("Replace media"));
        for other in others.chunks(1) {
            let both = with(alone.clone(), other);
            assert_media_stays("wiki", &both, &both);
            assert_media_stays("wiki", &both, &alone);
            assert_media_stays("wiki", &alone, &both);
        }
        alone = with(alone, &[of_release("wiki", volume("media")[0].clone())]);
    }
}

#[test]
fn a_finished_hook_and_a_later_workload_of_the_release_are_no_neighbours() {
    let template = &set("any", &[media()])["spec"]["template"];
    let status = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    let hook = stored(&kinds::JOB, "hook", json!({"spec": {"template": template}, "status": status}));
    let backup = with(wiki_with_media(), &[hook]);
    let live = with(backup.clone(), &[of_release("wiki", set("later", &[media()]))]);
    assert!(restored("wiki", backup, &live).0.contains("Replace media"));
}

#[test]
fn a_projects_volume_that_a_release_mounts_stays_the_projects() {
    let claim = of_project(volume("media")[0].clone());
    for project in [vec![claim.clone()], vec![claim, of_project(set("web", &[media()]))]] {
        let backup = beside_project(wiki_with_media(), &project);
        for app in ["wiki", "my_shop"] {
            assert_media_stays(app, &backup, &backup);
            assert!(restored(app, backup.clone(), &Objects::new()).0.contains("Create media"));
        }
    }
}

#[test]
fn a_project_overwrites_no_secret_that_a_release_uses() {
    let tls = of_release("wiki", stored(&kinds::INGRESS, "wiki", json!({"spec": {"tls": [{"secretName": "tls"}]}})));
    let secret = |name| stored(&kinds::SECRET, name, json!({}));
    let backup = beside_project(releases(&[]), &[tls, secret("tls"), secret("own")]);
    let mut live = backup.clone();
    for name in ["password", "tls", "own"] {
        at(&mut live, &kinds::SECRET, name)["data"] = json!({"word": "Yg=="});
    }
    assert_eq!(restored("my_shop", backup, &live).0, "Update own");
}

#[test]
fn what_another_release_has_taken_over_stays() {
    let taken = [stored(&kinds::CONFIG_MAP, "wiki-conf", json!({"data": {"a": "b"}})), volume("media")[0].clone()];
    let live = with(wiki_with_media(), &taken.map(|it| of_release("forum", it)));
    assert_media_stays("wiki", &wiki_with_media(), &live);
    assert!(!restored("wiki", wiki_with_media(), &live).0.contains("wiki-conf"));
}

#[test]
fn a_namespace_warns_of_a_later_release_on_its_data() {
    let warnings = |live| planned(&request("ns/shop", None), &wiki_with_media(), &live).unwrap().warnings;
    assert!(warnings(wiki_with_media()).is_empty());
    let live = with(wiki_with_media(), &[of_release("blog", set("blog", &[media()]))]);
    assert_eq!(warnings(live), ["release blog is not in the backup, but loses its writes to claim media too"]);
}

#[test]
fn the_warning_of_a_copy_does_not_advise_replacing_the_original() {
    let mut backup = wiki_with_media();
    let copy = Request::of(resolved("wiki", None, &[&backup]).unwrap(), None, Some("copy")).unwrap();
    let mut selection = prepare(&mut backup, &mut Vec::new(), &copy).unwrap();
    let mut objects = Vec::from_iter(volume("media"));
    objects.push(set("later", &[media()]));
    objects
        .iter_mut()
        .filter(|it| it["metadata"]["namespace"] == "shop")
        .for_each(|it| it["metadata"]["namespace"] = "copy".into());
    spare_present(&copy, &with(Objects::new(), &objects), &mut selection, &mut []);
    let [warning] = &selection.warnings[..] else { panic!("{:?}", selection.warnings) };
    assert!(warning.ends_with("restore namespace/shop --to-namespace copy"), "{warning}");
}

#[test]
fn a_plan_that_fills_a_volume_says_that_the_trash_may_go() {
    let caveat = |target| planned(&request(target, None), &releases(&[]), &Objects::new()).unwrap().caveat();
    assert!(caveat("pvc/data-wiki-0").is_some_and(|it| it.contains("trash")));
    assert_eq!(Plan::default().caveat(), None);
}

#[test]
fn what_an_operator_has_made_goes_with_the_release_that_asked_for_it() {
    let mut database = set("db", &[]);
    database["metadata"]["ownerReferences"] =
        json!([{"uid": uid(&kinds::CONFIG_MAP, "wiki-conf"), "controller": true}]);
    let backup = with(with(releases(&[]), &[database]), &volume("data-db-0"));
    assert!(restored("wiki", backup.clone(), &backup).0.contains("Replace data-db-0"));
    assert!(!restored("forum", backup.clone(), &Objects::new()).0.contains("db"));
}

#[test]
fn a_project_comes_back_without_the_releases_beside_it() {
    let backup = beside_project(releases(&[]), &[of_project(set("web", &[]))]);
    let expected = "Create my-shop, Create unrelated, Create password, Create web, Create quota";
    for name in ["my_shop", "my-shop"] {
        assert_eq!(restored(name, backup.clone(), &Objects::new()).0, expected);
    }
    let drilled = |name| Target::of_drill(&Saved::of(&backup), name, None).unwrap().app.map(|it| it.name);
    assert_eq!([drilled("my_shop"), drilled("my-shop")], [Some("my_shop".into()), None]);
}

#[test]
fn a_release_takes_only_its_directories_and_replaces_none_that_a_neighbour_writes_to() {
    let host = |name: &str| json!({"name": name, "hostPath": {"path": format!("/srv/{name}")}});
    let sets = ["wiki", "forum"].map(|name| of_release(name, set(name, &[host(name), host("both")])));
    let mut backup = with(releases(&[]), &sets);
    let mut directories = Vec::from(["wiki", "forum", "both", "remembered"].map(|name| Directory {
        namespace: "shop".into(),
        node: "n1".into(),
        place: Place::Host { path: format!("/srv/{name}") },
        claim: None,
        is_file: false,
        is_read_only: false,
        has_data: true,
        state: State::Saved,
    }));
    let request = app_request("wiki", &backup);
    let mut selection = prepare(&mut backup, &mut directories, &request).unwrap();
    let left = Vec::from_iter(directories.iter().map(|it| (it.place.host_path().unwrap(), it.is_read_only)));
    assert_eq!(left, [("/srv/wiki", false), ("/srv/both", true)]);
    assert!(selection.warnings[0].starts_with("/srv/both is shared"));

    let live = with(releases(&[]), &[set("later", &[host("wiki")])]);
    spare_present(&request, &live, &mut selection, &mut directories);
    assert!(directories[0].is_read_only);
    assert!(selection.warnings[1].starts_with("/srv/wiki is shared"));
}

#[test]
fn a_release_is_copied_to_a_namespace_but_not_renamed() {
    let wiki = || resolved("wiki", None, &[&releases(&[])]).unwrap();
    assert!(Request::of(wiki(), Some("copy"), None).is_err());
    assert_eq!(Request::of(wiki(), None, Some("copy")).unwrap().to, "copy");
}

#[test]
fn a_drill_takes_a_namespace_first_and_an_app_that_is_alone_as_its_namespace() {
    let drilled = |backup: &Objects, name| Target::of_drill(&Saved::of(backup), name, None);
    let mut backup = releases(&[]);
    assert_eq!(drilled(&backup, "shop"), Ok(Target::namespace("shop")));
    assert_eq!(drilled(&backup, "wiki").unwrap().app.unwrap().name, "wiki");
    assert_eq!(drilled(&backup, "nothing"), Err(RestoreError::NoApp("nothing".into())));
    backup.retain(|key, _| !key.name.contains("forum"));
    assert_eq!(drilled(&backup, "wiki"), Ok(Target::namespace("shop")));
}
