//! The short list for people, and the agreement of `apps` with it.

use std::time::Duration;

use serde_json::json;

use skein_insight::apps::{self, State};
use skein_insight::why::{self, Topic};
use skein_insight::{Report, Severity};
use skein_kubelet::action::Observation;
use skein_kubelet::fake::{Image, Life};
use skein_kubelet::gauges::{FsStats, Gauges};
use skein_node::Input;
use skein_object::keys;
use skein_state::storage::{Claim, growth};

use crate::why::{World, admin, expect, tenant};

use super::storage::bound;
use super::support::{add, causes, world};

fn listed(world: &World) -> Report {
    world.with_scope(&admin, |scope| why::brief(scope, why::overview(scope, None), Topic::All(None)))
}

/// Returns the state of the app `default`, and what `why` lists for it.
fn verdicts(world: &World) -> (State, Report) {
    world.with_scope(&admin, |scope| {
        let app = skein_app::find(scope, "default", None).unwrap();
        let state = apps::summarize(scope, std::slice::from_ref(&app), None).apps[0].state;
        (state, why::brief(scope, why::of_app(scope, &app), Topic::App(&app)))
    })
}

/// Creates a Deployment. `options` are those of its container, and `container` and `spec` further fields.
fn service(world: &mut World, name: &str, image: &str, options: &serde_json::Value, [container, spec]: [&str; 2]) {
    let annotations = json!({keys::CONTAINERS: json!({"main": options}).to_string()});
    let metadata = format!("{{labels: {{app: {name}}}, annotations: {annotations}}}");
    let spec = format!("{{containers: [{{name: main, image: '{image}', {container}}}], {spec}}}");
    let template = format!("{{metadata: {metadata}, spec: {spec}}}");
    add(
        world,
        &format!("deploy/{name}"),
        &format!("spec: {{selector: {{matchLabels: {{app: {name}}}}}, template: {template}}}"),
    );
}

fn plain(world: &mut World, name: &str, image: &str) {
    service(world, name, image, &json!({}), ["", ""]);
}

fn exits(world: &mut World, image: &str, seconds: u64, code: i32) {
    let life = Life::Exit { after: Duration::from_secs(seconds), code, message: String::new() };
    world.machine.docker.set_image(image, Image { life, ..Image::default() });
}

/// Checks each second that the two commands agree, and returns the last state.
#[track_caller]
fn agree(world: &mut World, seconds: u64) -> State {
    for _ in 0..seconds {
        world.wait(1);
        let (state, report) = verdicts(world);
        let has_problem = report.findings.iter().any(|it| it.severity == Severity::Problem);
        assert_eq!(state <= State::Degraded, has_problem, "{state:?} beside {report:#?}");
    }
    verdicts(world).0
}

#[test]
fn a_finished_one_shot_service_is_no_fault_even_after_the_progress_deadline() {
    let mut world = world();
    exits(&mut world, "chown:1", 0, 0);
    let probe = "readinessProbe: {tcpSocket: {port: 1}, initialDelaySeconds: 60}";
    service(&mut world, "chown", "chown:1", &json!({"restart": "no"}), [probe, ""]);
    assert_eq!(agree(&mut world, 10), State::Idle);
    plain(&mut world, "web", "app:1");
    world.wait(620);
    assert!(world.get("deploy/chown")["status"].to_string().contains("ProgressDeadlineExceeded"));
    assert_eq!(agree(&mut world, 2), State::Running);
    assert_eq!(world.problems(), []);
    expect(&world.why("deploy/chown"), "Healthy", &["finished its work"]);
}

#[test]
fn a_one_shot_service_that_fails_is_a_fault_for_both() {
    let mut world = world();
    exits(&mut world, "chown:1", 1, 3);
    service(&mut world, "chown", "chown:1", &json!({"restart": "no"}), ["", ""]);
    assert_eq!(agree(&mut world, 10), State::Down);
}

#[test]
fn a_crash_loop_is_a_fault_for_both_also_while_the_container_runs() {
    let mut world = world();
    exits(&mut world, "crash:1", 8, 1);
    plain(&mut world, "web", "crash:1");
    assert!(agree(&mut world, 90) <= State::Degraded);
}

#[test]
fn a_service_that_never_becomes_healthy_is_not_starting_for_ever() {
    let mut world = world();
    world.machine.docker.set_healthy("app:1", false);
    service(&mut world, "web", "app:1", &json!({}), ["readinessProbe: {exec: {command: [check]}}", ""]);
    assert_eq!(agree(&mut world, 5), State::Starting);
    assert_eq!(agree(&mut world, 60), State::Down);
}

#[test]
fn an_update_that_cannot_start_beside_the_old_version_is_a_fault_for_both() {
    let mut world = world();
    plain(&mut world, "web", "app:1");
    assert_eq!(agree(&mut world, 5), State::Running);
    world.patch("deploy/web", "{spec: {template: {spec: {containers: [{name: main, image: 'typo:1'}]}}}}");
    assert_eq!(agree(&mut world, 15), State::Degraded);
}

#[test]
fn a_full_disk_is_one_entry_that_names_the_node_and_the_services() {
    let mut world = world();
    let volumes = Some(FsStats { capacity: 100 << 30, available: 1 << 20 });
    world.machine.handle(Input::Observed(Observation::Gauged(Gauges { volumes, ..Gauges::default() })));
    world.wait(2);
    plain(&mut world, "db", "app:1");
    plain(&mut world, "web", "app:1");
    assert_eq!(agree(&mut world, 5), State::Down);
    assert_eq!(causes(&world.problems()), ["NodeDiskPressure", "NodesUnavailable", "NodesUnavailable"]);
    let all = listed(&world).findings;
    assert_eq!(causes(&all), ["NodeDiskPressure"]);
    expect(&all, "NodeDiskPressure", &["In default, this affects Deployment db and Deployment web."]);
    let own = verdicts(&world).1.findings;
    assert_eq!(own.len(), 1, "{own:#?}");
    assert_eq!(own[0].summary, "Deployment default/db cannot start because node n1 is short of disk space.");
    assert_eq!(own[0].evidence, ["In default, the same holds for Deployment web."]);
    let confined = world.with_scope(&tenant, |scope| why::brief(scope, why::problems(scope, None), Topic::All(None)));
    assert!(confined.findings.len() == 1 && !format!("{confined:?}").contains("n1"), "{confined:#?}");
}

#[test]
fn a_refusal_names_the_only_node_that_matters() {
    let mut world = world();
    add(&mut world, "node/elsewhere", "spec: {taints: [{key: team, effect: NoSchedule}]}");
    let fields = ["resources: {requests: {memory: 1Ti}}", "nodeSelector: {kubernetes.io/hostname: n1}"];
    service(&mut world, "big", "app:1", &json!({}), fields);
    world.wait(3);
    let because = "because it can run only on node n1, which has less than the requested 1Ti memory free.";
    let finding = expect(&listed(&world).findings, "InsufficientMemory", &[because]);
    assert!(!format!("{finding:?}").contains("nodes are available"), "{finding:#?}");
    expect(&world.problems(), "InsufficientMemory", &["nodes are available"]);
}

#[test]
fn services_that_wait_for_a_broken_one_are_in_its_entry_and_two_crashes_stay_two() {
    let mut world = world();
    exits(&mut world, "crash:1", 0, 1);
    let waits = |name: &str| json!({"waitFor": [{"kind": "Deployment", "name": name, "condition": "ready"}]});
    plain(&mut world, "db", "typo:1");
    service(&mut world, "api", "app:1", &waits("db"), ["", ""]);
    service(&mut world, "web", "app:1", &waits("api"), ["", ""]);
    plain(&mut world, "one", "crash:1");
    plain(&mut world, "two", "crash:1");
    world.wait(320);
    assert_eq!(world.problems().len(), 5, "{:#?}", world.problems());
    let all = listed(&world).findings;
    assert_eq!(Vec::from_iter(all.iter().map(|it| it.object.name.as_str())), ["db", "one", "two"]);
    assert_eq!(all[0].evidence[0], "In default, this affects Deployment api and Deployment web.");
}

#[test]
fn a_failed_growth_needs_action_only_if_the_size_is_meant() {
    let mut world = bound();
    let (view, now) = (world.machine.view(), world.machine.clock().wall);
    let claim = Claim::named(&view, "default", "data").unwrap();
    world.request(growth::report(&view, &claim, "n1", Err("no capability"), now).unwrap());
    assert_eq!(causes(&listed(&world).findings), ["VolumeResizeFailed"]);
    world.patch("pvc/data", &json!({"metadata": {"annotations": {keys::ENFORCE_SIZE: "false"}}}).to_string());
    let report = listed(&world);
    assert_eq!(report.findings, []);
    expect(&report.notes, "VolumeResizeFailed", &["the size of its disk"]);
    assert_eq!(causes(&world.problems()), ["VolumeResizeFailed"]);
}
