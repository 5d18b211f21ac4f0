//! Tests of the decisions that need no cluster: pruning, order, and the state of a service.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use skein_app::loss::{Loss, Operation};
use skein_client::Client;
use skein_compose::Project;
use skein_compose::convert::{Target, convert, names};
use skein_compose::load::{Options, load};
use skein_compose::remembered::{Origin, Remembered};
use skein_object::cause::Cause;
use skein_object::cause::scheduler::Reason;
use skein_object::keys;

use super::down::{Flags, Removal, VolumeScope};
use super::namespace::Namespace;
use super::snapshot::Snapshot;
use super::target::Survey;
use super::wait::{Awaited, Goal, Verdict, judge};
use super::{objects, plan, replica_volumes, sidecars, values};

fn object(kind: &str, name: &str, service: Option<&str>) -> Value {
    let labels = json!({names::MANAGED_BY: names::MANAGER, keys::COMPOSE_SERVICE: service});
    json!({"kind": kind, "metadata": {"name": name, "uid": format!("{kind}/{name}"), "labels": labels}})
}

fn deployment(name: &str, options: &Value) -> Value {
    let mut deployment = object("Deployment", name, Some(name));
    deployment["metadata"]["annotations"][keys::COMPOSE_SERVICES] = json!({name: name}).to_string().into();
    let metadata = json!({"annotations": {keys::CONTAINERS: json!({name: options}).to_string()}});
    let spec = json!({"containers": [{"name": name}], "volumes": [{"secret": {"secretName": format!("{name}-key")}}]});
    deployment["spec"] = json!({"replicas": 1, "template": {"metadata": metadata, "spec": spec}});
    deployment
}

/// Returns a Deployment with one pod whose container has `status`.
fn snapshot(options: &Value, status: &Value) -> Snapshot {
    let workload = deployment("web", options);
    let (mut set, mut pod) = (object("ReplicaSet", "web-1", Some("web")), object("Pod", "web-1-a", Some("web")));
    set["spec"] = workload["spec"].clone();
    set["metadata"]["ownerReferences"] = json!([{"uid": "Deployment/web"}]);
    pod["metadata"]["ownerReferences"] = json!([{"kind": "ReplicaSet", "uid": "ReplicaSet/web-1"}]);
    pod["metadata"]["annotations"] = workload["spec"]["template"]["metadata"]["annotations"].clone();
    pod["status"] = json!({"containerStatuses": [status]});
    pod["status"]["containerStatuses"][0]["name"] = "web".into();
    Snapshot { workloads: vec![workload], pods: vec![pod], revisions: vec![set], events: Vec::new() }
}

fn verdict(snapshot: &Snapshot, goal: Goal) -> Verdict {
    judge(snapshot, &snapshot.workloads[0], &Awaited { service: "web".into(), goal, start_period: Duration::ZERO })
}

#[test]
fn pruning_spares_claims_foreign_objects_and_what_kept_workloads_need() {
    let contents = [
        deployment("kept", &json!({})),
        deployment("gone", &json!({})),
        object("Service", "kept-published", Some("kept")),
        object("Service", "gone", Some("gone")),
        object("Service", "wanted", Some("wanted")),
        object("Secret", "kept-key", None),
        object("Secret", "gone-key", None),
        object("NetworkPolicy", "default", None),
        object("PersistentVolumeClaim", "data", Some("gone")),
        json!({"kind": "Service", "metadata": {"name": "foreign"}}),
    ];
    let obsolete = |kept: &[&Value]| {
        let titles: Vec<_> = plan::obsolete(&contents, &contents[4..5], kept).into_iter().map(objects::title).collect();
        titles.join(" ")
    };
    assert_eq!(obsolete(&[&contents[0]]), "deployment/gone service/gone secret/gone-key");
    assert!(obsolete(&[]).ends_with("secret/kept-key secret/gone-key networkpolicy/default"));
}

#[test]
fn a_middleware_keeps_its_users() {
    let mut contents = [object("Middleware", "auth", None), object("Secret", "auth.users", None)];
    contents[0]["spec"]["basicAuth"]["secret"] = "auth.users".into();
    assert!(plan::obsolete(&contents, &[], &[&deployment("web", &json!({}))]).is_empty());
    assert_eq!(plan::obsolete(&contents, &[], &[]).len(), 2);
}

#[test]
fn a_removed_sidecar_leaves_the_pod_as_if_it_had_never_been_in_it() {
    let workload = |more: &str| {
        let yaml = format!(
            "services:\n  vpn: {{image: i, tmpfs: /a, pre_start: [{{command: x}}]}}
  b: {{image: i, network_mode: 'service:vpn'{more}}}"
        );
        converted(&yaml, "").1.pop().unwrap()
    };
    let all = workload(
        ", depends_on: [c]}\n  c: {image: i, network_mode: 'service:vpn', tmpfs: /c, pre_start: [{command: x}]",
    );
    assert_eq!(sidecars::without(&all, &["c".into()]), workload(""));
}

#[test]
fn dependents_stop_first_and_a_cycle_ends() {
    let waiting = |name, other| deployment(name, &json!({"waitFor": [{"name": other}]}));
    let order = |workloads: &[Value]| -> Vec<Vec<String>> {
        let groups = objects::stop_order(workloads.iter().collect());
        groups.into_iter().map(|group| group.into_iter().map(|it| objects::name(it).to_owned()).collect()).collect()
    };
    let chain = [waiting("db", "absent"), waiting("web", "app"), waiting("app", "db")];
    assert_eq!(order(&chain), [["web"], ["app"], ["db"]]);
    assert_eq!(order(&[waiting("a", "b"), waiting("b", "a")]), [["a", "b"]]);
}

#[test]
fn the_schedulers_reasons_come_from_its_event_before_its_words() {
    let limit = |message: &str, event: Option<(&str, Reason)>| {
        let mut snapshot = snapshot(&json!({}), &json!({}));
        snapshot.pods[0]["status"]["conditions"] =
            json!([{"type": "PodScheduled", "status": "False", "message": message}]);
        snapshot.events.extend(event.map(|(uid, reason)| {
            let metadata = json!({"annotations": {keys::CAUSE: Cause::Unschedulable(vec![reason]).encode()}});
            json!({"metadata": metadata, "involvedObject": {"uid": uid}, "message": message})
        }));
        let Verdict::Failing(_, limit) = verdict(&snapshot, Goal::Started) else { panic!("{message}") };
        limit.as_secs()
    };
    let unbound = Reason::ClaimUnbound.to_string();
    assert_eq!(limit(&unbound, None), 60);
    assert_eq!(limit(&unbound, Some(("Pod/web-1-a", Reason::NoNodes))), 5);
    assert_eq!(limit("other words", Some(("Pod/web-1-a", Reason::ClaimUnbound))), 60);
    assert_eq!(limit("other words", Some(("Pod/another", Reason::ClaimUnbound))), 5);
}

#[test]
fn a_pod_of_an_earlier_template_does_not_count() {
    let mut snapshot = snapshot(&json!({}), &json!({"ready": true, "state": {"running": {}}}));
    assert_eq!(verdict(&snapshot, Goal::Healthy), Verdict::Done("running"));
    snapshot.workloads[0]["spec"]["template"]["spec"]["containers"][0]["image"] = "web:2".into();
    assert_eq!(verdict(&snapshot, Goal::Healthy), Verdict::Pending("waits for 1 old container to stop".into()));
}

#[test]
fn a_rolling_update_names_what_the_new_container_lacks() {
    let mut snapshot = snapshot(&json!({}), &json!({"state": {"running": {}}}));
    snapshot.workloads[0]["spec"]["replicas"] = 2.into();
    let mut old = snapshot.pods[0].clone();
    old["metadata"]["ownerReferences"][0]["uid"] = "ReplicaSet/web-0".into();
    let mut set = snapshot.revisions[0].clone();
    set["metadata"]["uid"] = "ReplicaSet/web-0".into();
    set["spec"]["template"]["spec"]["containers"][0]["image"] = "web:0".into();
    snapshot.pods[0]["metadata"]["annotations"][keys::DOCKER] = r#"{"awaitedPorts": {"web": [80]}}"#.into();
    snapshot.pods.push(old);
    snapshot.revisions.push(set);
    let Verdict::Pending(reason) = verdict(&snapshot, Goal::Started) else { panic!("it does not wait") };
    assert!(reason.starts_with("keeps its old containers while the new one does not listen on port 80,"), "{reason}");
}

#[test]
fn an_exit_fails_only_a_wait_for_health() {
    let exited = |code: i32| snapshot(&json!({"restart": "no"}), &json!({"state": {"terminated": {"exitCode": code}}}));
    assert_eq!(verdict(&exited(3), Goal::Started), Verdict::Done("started"));
    assert_eq!(verdict(&exited(3), Goal::Healthy), Verdict::Exited("exited with code 3".into(), Duration::ZERO));
    assert_eq!(verdict(&exited(0), Goal::Healthy), Verdict::Done("completed"));
}

#[test]
fn a_missing_image_fails_at_once_and_a_dependency_is_waited_for() {
    let waiting =
        |reason: &str| snapshot(&json!({}), &json!({"state": {"waiting": {"reason": reason, "message": "m"}}}));
    assert!(matches!(verdict(&waiting("ErrImagePull"), Goal::Started), Verdict::Failing(_, Duration::ZERO)));
    assert!(matches!(verdict(&waiting("WaitingForDependency"), Goal::Started), Verdict::Pending(_)));
}

#[test]
fn a_service_shares_the_fate_of_its_pre_start_hook() {
    let with_hook = |state: Value| {
        let mut snapshot = snapshot(&json!({}), &json!({"state": {"waiting": {"reason": "PodInitializing"}}}));
        let completed = json!({"name": "web-pre-0", "ready": true, "state": {"terminated": {"exitCode": 0}}});
        let mut hook = json!({"name": "web-pre-1"});
        hook["state"] = state;
        snapshot.pods[0]["spec"]["initContainers"] = json!([{"name": "web-pre-1", "image": "tool"}]);
        snapshot.pods[0]["status"]["initContainerStatuses"] = json!([completed, hook]);
        verdict(&snapshot, Goal::Started)
    };
    let failing = |reason: &str| Verdict::Failing(reason.into(), Duration::ZERO);
    assert_eq!(with_hook(json!({"running": {}})), Verdict::Pending("waits for the pre_start hook web-pre-1".into()));
    assert_eq!(
        with_hook(json!({"terminated": {"exitCode": 3}})),
        failing("cannot start: the pre_start hook web-pre-1 exited with code 3")
    );
    assert_eq!(
        with_hook(json!({"terminated": {"exitCode": 128, "reason": "StartError", "message": "m"}})),
        failing("cannot start: m")
    );
    assert_eq!(
        with_hook(json!({"waiting": {"reason": "ErrImagePull", "message": "m"}})),
        failing("cannot get its image \"tool\": m")
    );
    // A shutdown may have killed it, and then it runs again.
    assert!(matches!(with_hook(json!({"terminated": {"exitCode": 137}})), Verdict::Pending(_)));
}

#[test]
fn the_exit_of_a_reboot_neither_fails_a_wait_nor_counts_as_a_start() {
    let exit = json!({"terminated": {"exitCode": 255, "startedAt": "2026-01-01T10:00:00Z"}});
    let status = json!({"restartCount": 2, "state": {"waiting": {"reason": "ContainerCreating"}}, "lastState": exit});
    let mut rebooted = snapshot(&json!({}), &status);
    rebooted.pods[0]["status"]["conditions"] =
        json!([{"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": "2026-01-01T11:00:00Z"}]);
    for goal in [Goal::Started, Goal::Healthy] {
        assert!(matches!(verdict(&rebooted, goal), Verdict::Pending(_)), "{goal:?}");
    }
}

const VOLUMES: &str = "services:
  app: {image: i, volumes: ['own:/own', 'both:/both', /tmp], depends_on: [db]}
  db: {image: i, volumes: ['both:/both', 'named:/named']}
  side: {image: i, network_mode: 'service:db'}
  tool: {image: i, volumes: ['tool:/tool'], profiles: [tool]}
volumes: {own: , both: , tool: , named: {name: shared}}";

fn converted(yaml: &str, profile: &str) -> (Project, Vec<Value>) {
    let disk = BTreeMap::from([(PathBuf::from("/shop/compose.yaml"), yaml.as_bytes().to_vec())]);
    let options = Options { working_dir: "/shop".into(), profiles: vec![profile.into()], ..Options::default() };
    let project = load(&options, &disk).unwrap();
    let objects = convert(&project, &Target::default(), &disk).unwrap().objects;
    (project, objects)
}

#[test]
fn the_anonymous_volumes_of_replicas_are_named_if_their_pods_go() {
    use plan::Action::{Keep, Recreate, Replace, Restart, Update};

    let web = |keys: &str| {
        let all = converted(&format!("services:\n  web: {{image: i, restart: always, {keys}}}"), "").1;
        all.into_iter().find(objects::is_workload).unwrap()
    };
    let mut pod = object("Pod", "web-1-a", Some("web"));
    pod["metadata"]["ownerReferences"] = json!([{"kind": "ReplicaSet"}]);
    pod["spec"] = json!({"nodeName": "n1"});
    let pods = [pod];
    let deleted = |existing: &Value, wanted: &Value, action: plan::Action| {
        let steps = vec![plan::Step { wanted, existing: Some(existing), action }];
        replica_volumes::deleted(&plan::Plan { steps, ..plan::Plan::default() }, &pods)
    };
    let [one, two, three] = [1, 2, 3].map(|count| web(&format!("scale: {count}, volumes: [/cache], tmpfs: /run")));
    let replaced = [r#"the data at "/cache" in each replica of service "web" that is replaced"#];
    let removed = [r#"the data at "/cache" in each replica of service "web" that is removed"#];
    for action in [Recreate, Restart, Replace] {
        assert_eq!(deleted(&two, &two, action), replaced);
    }
    assert_eq!(deleted(&two, &one, Recreate), replaced);
    assert_eq!(deleted(&three, &two, Update), removed);
    let removal = plan::Plan { obsolete: vec![&two], ..plan::Plan::default() };
    assert_eq!(replica_volumes::deleted(&removal, &pods), removed);

    assert!(replica_volumes::deleted(&removal, &[]).is_empty());
    assert!(deleted(&two, &two, Keep).is_empty());
    assert!(deleted(&two, &three, Update).is_empty());
    assert!(deleted(&one, &two, Recreate).is_empty());
    let in_memory = web("scale: 2, tmpfs: /run, shm_size: 1g");
    assert!(deleted(&in_memory, &in_memory, Restart).is_empty());
}

#[test]
fn down_deletes_no_volume_that_compose_keeps() {
    let contents = converted(VOLUMES, "tool").1;
    let is_up = |object: &&Value| objects::is_workload(object) && objects::name(object) != "tool";
    let up = Snapshot::of(contents.iter().filter(is_up).cloned().collect());
    let deleted = |snapshot: &Snapshot, yaml: Option<&str>, named: &[String]| {
        let project = yaml.map(|yaml| converted(yaml, "").0);
        let kept: Vec<_> =
            snapshot.workloads.iter().filter(|it| !named.is_empty() && !objects::runs_any(it, named)).collect();
        let scope = VolumeScope { snapshot, kept: &kept, project: project.as_ref(), named };
        let claims = contents.iter().filter(|it| objects::kind(it) == objects::CLAIM.1 && scope.contains(it));
        claims.filter_map(|claim| objects::name(claim).split('-').next()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(deleted(&up, None, &[]), "own both app named tool");
    for (old, new, expected) in [
        ("", "", "own both app named"),
        ("'own:/own', ", "", "both app named"),
        ("name: shared", "name: other", "own both app"),
        ("name: shared", "name: shared, external: true", "own both app"),
        ("  app:", "  renamed:", "own both named"),
    ] {
        for snapshot in [&up, &Snapshot::default()] {
            assert_eq!(deleted(snapshot, Some(&VOLUMES.replace(old, new)), &[]), expected, "{old} to {new}");
        }
    }
    for yaml in [Some(VOLUMES), None] {
        assert_eq!(deleted(&up, yaml, &["app".into()]), "own app");
        assert_eq!(deleted(&up, yaml, &["side".into()]), "");
    }
    let backup = json!({"kind": "Pod", "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "own"}}]}});
    assert_eq!(deleted(&Snapshot::of(vec![backup]), Some(VOLUMES), &[]), "both app named");
}

/// Plans a `down` of a project from the browser that has no workloads any more, only `claims`.
fn second_down<T>(claims: &[Value], yaml: Option<&str>, volumes: bool, read: impl Fn(&Removal<'_>) -> T) -> T {
    let client = Client::over(Arc::new(|| Err(std::io::ErrorKind::Unsupported.into())));
    let namespace = Namespace::new(&client, "shop");
    let files = Remembered { origin: Origin::Browser, ..Remembered::default() }.secret("shop");
    let contents = [claims, &[files]].concat();
    let survey = Survey { namespace: None, contents, snapshot: Snapshot::default(), nodes: Vec::new(), settings: None };
    let project = yaml.map(|yaml| converted(yaml, "").0);
    let options = Options::default();
    let flags = Flags { volumes, ..Flags::default() };
    read(&Removal::of(&namespace, &survey, project.as_ref().map(|it| (it, &options)), flags).unwrap())
}

fn foreign_claim(name: &str) -> Value {
    json!({"kind": objects::CLAIM.1, "metadata": {"name": name}})
}

#[test]
fn the_files_stay_while_any_claim_does() {
    let own = object(objects::CLAIM.1, "own", None);
    let mut kept = own.clone();
    kept["metadata"]["annotations"][keys::COMPOSE_KEEP] = "true".into();
    let outcome = |claims: &[Value], volumes| {
        second_down(claims, None, volumes, |it| {
            (it.forgets_files(), it.losses().iter().any(Loss::is_permanent), it.operation())
        })
    };
    let stay = (false, false, Operation::ComposeDown);
    for volumes in [false, true] {
        assert_eq!(outcome(&[foreign_claim("by-kubectl")], volumes), stay);
        assert_eq!(outcome(std::slice::from_ref(&kept), volumes), stay);
        assert_eq!(outcome(&[], volumes), (true, true, Operation::DiscardFiles));
    }
    assert_eq!(outcome(std::slice::from_ref(&own), false), stay);
    assert!(outcome(&[own], true).0);
}

#[test]
fn an_external_volume_is_the_claim_that_up_would_mount() {
    for (mounted, volumes) in [
        ("'my_data:/a'", "my_data: {external: true}"),
        ("'first:/a', 'second:/b'", "first: {external: true, name: shared}, second: {external: true, name: shared}"),
    ] {
        let yaml = format!("services: {{app: {{image: i, volumes: [{mounted}]}}}}\nvolumes: {{{volumes}}}");
        let converted = converted(&yaml, "").1;
        let used = objects::name(converted.iter().find(|it| objects::kind(it) == objects::CLAIM.1).unwrap());
        let claims = [used, "second", "shared"].map(foreign_claim);
        let lasting = |it: &Removal<'_>| Vec::from_iter(it.lasting.iter().map(|claim| objects::name(claim).to_owned()));
        assert_eq!(second_down(&claims, Some(&yaml), true, lasting), [used], "{volumes}");
    }
}

#[test]
fn workloads_are_applied_together_unless_one_waits_for_another() {
    let wanted = converted(VOLUMES, "tool").1;
    let steps = wanted.iter().map(|wanted| plan::Step { wanted, existing: None, action: plan::Action::Create });
    let plan = plan::Plan { steps: steps.collect(), ..plan::Plan::default() };
    let names =
        |batch: &Vec<&plan::Step>| batch.iter().map(|it| objects::name(it.wanted)).collect::<Vec<_>>().join(" ");
    assert_eq!(plan.batches()[1..].iter().map(names).collect::<Vec<_>>(), ["db tool", "app"]);
}

#[test]
fn jobs_are_applied_after_a_workload_that_rolls_back() {
    for (rollback, expected) in [("false", &["migrate app"][..]), ("true", &["app", "migrate"])] {
        let mut wanted = [("Namespace", "shop"), ("Job", "migrate"), ("Deployment", "app")]
            .map(|(kind, name)| json!({"kind": kind, "metadata": {"name": name}}));
        wanted[2]["metadata"]["annotations"] = json!({"skein.dev/rollback": rollback});
        let steps = wanted.iter().map(|wanted| plan::Step { wanted, existing: None, action: plan::Action::Recreate });
        let plan = plan::Plan { steps: steps.collect(), ..plan::Plan::default() };
        let names =
            |batch: &Vec<&plan::Step>| batch.iter().map(|it| objects::name(it.wanted)).collect::<Vec<_>>().join(" ");
        assert_eq!(plan.batches().iter().map(names).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_secret_stays_while_a_revision_of_a_remaining_workload_names_it() {
    let mut snapshot = snapshot(&json!({}), &json!({}));
    snapshot.revisions[0]["spec"]["template"]["metadata"]["annotations"][keys::COMPOSE_VALUES] = "old".into();
    let all = [("Secret", "old"), ("Secret", "web-key"), ("Secret", "web"), ("ConfigMap", "old")];
    let all = all.map(|(kind, name)| object(kind, name, Some("web")));
    assert_eq!(values::spare(&mut all.iter().collect(), &snapshot), [&all[0], &all[1]]);
    assert!(values::spare(&mut all.iter().chain(&snapshot.workloads).collect(), &snapshot).is_empty());
}
