//! The limits of the answers: a user's rights, and thousands of pods.

use std::sync::Arc;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_insight::why;
use skein_object::{Key, Kind};
use skein_state::store::{Entry, Snapshot};

use super::support::{pod, says, spec, workload};
use crate::why::{World, admin, expect, key, tenant};

#[test]
fn user_of_one_namespace_learns_nothing_from_outside_it() {
    let mut world = World::new();
    let cpu = "resources: {requests: {cpu: '3'}}";
    let elsewhere = |manifest: String| manifest.replacen("metadata: {", "metadata: {namespace: classified, ", 1);
    world.create("{apiVersion: v1, kind: Namespace, metadata: {name: classified}}");
    world.create("{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1000}");
    world.create(&pod("victim", &spec("app:1", cpu, "")));
    world.wait(3);
    world.create(&elsewhere(workload("Deployment", "vip", &spec("app:1", cpu, "priorityClassName: high"), "")));
    world.create(&elsewhere(pod("ledger", &spec("classified:1", "", ""))));
    world.wait(10);
    world.create(&pod("waiting", &spec("app:1", cpu, "")));
    world.wait(3);
    says(&world, "pod/victim", "Preempted", &["classified/vip"]);
    says(&world, "pod/ledger", "NotFound", &["classified/ledger"]);
    says(&world, "pod/waiting", "InsufficientCpu", &["nearest"]);
    let answers = ["pod/victim", "pod/ledger", "pod/waiting", "deploy/vip"].map(|object| world.why_as(&tenant, object));
    let problems = world.problems_as(&tenant);
    expect(&problems, "InsufficientCpu", &[]);
    let text = format!("{answers:?} {problems:?}");
    assert!(!text.contains("classified") && !text.contains("nearest") && !text.contains("vip-"), "{text}");
    assert!(world.with_scope(&tenant, |scope| why::explain(scope, &key("classified/pod/ledger"))).is_none());
}

#[test]
fn hidden_objects_are_neither_named_nor_reported_absent() {
    let mut world = World::new();
    world.create("{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {classified: x}}");
    let env = "env: [{name: A, valueFrom: {secretKeyRef: {name: login, key: word}}}]";
    world.create(&workload("Deployment", "web", &spec("app:1", env, ""), ""));
    world.wait(3);
    let only = |plural: &'static str| move |_: &str, kind: &Kind, _: &str, _: &str| kind.plural == plural;
    let finding = expect(&world.problems_as(&only("pods")), "SecretKeyMissing", &["no key word"]);
    assert!(finding.object.kind == "Pod" && !format!("{finding:?}").contains("classified"), "{finding:#?}");
    let finding = expect(&world.why_as(&only("deployments"), "deploy/web"), "PodsNotReady", &["0 of 1"]);
    assert!(!format!("{finding:?}").contains("login"), "{finding:#?}");
}

/// Returns the world's state with 5,000 copies of the pod `original`, each changed by `edit`.
fn multiplied(world: &World, original: &str, edit: impl Fn(&mut Value)) -> Snapshot {
    let (mut snapshot, mut object) = (world.machine.view(), world.get(original));
    edit(&mut object);
    for at in 0..5_000 {
        let key = Key { name: format!("copy-{at}"), ..key(original) };
        object["metadata"]["name"] = json!(key.name);
        object["metadata"]["uid"] = json!(Uid::derived(&[key.name.as_bytes()]));
        let revision = Revision(snapshot.revision().0 + (1 << 16));
        snapshot.publish(&key, Some(Arc::new(Entry::of(key.clone(), revision, &object))), revision);
    }
    snapshot
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the test measures real time")]
fn five_thousand_pods_are_not_parsed_one_by_one() {
    let mut world = World::new();
    world.create(&workload("Deployment", "fine", &spec("app:1", "", ""), ""));
    world.create(&workload("Deployment", "stuck", &spec("app:1", "", "nodeSelector: {a: b}"), ""));
    world.wait(3);
    let (fine, stuck) = (world.pods("fine").remove(0), world.pods("stuck").remove(0));
    let cpu_time = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap());
    let orphan = |pod: &mut Value| pod["metadata"]["ownerReferences"] = json!([]);
    let cases = [
        ("healthy", multiplied(&world, &fine, |_| ()), 1),
        ("pending", multiplied(&world, &stuck, |_| ()), 1),
        ("pending, without a controller", multiplied(&world, &stuck, orphan), 5_001),
    ];
    for (name, snapshot, expected) in &cases {
        let time = |_| {
            let start = cpu_time();
            let findings = world.with_scope(&admin, |scope| why::all_problems(&scope.with_snapshot(snapshot), None));
            assert_eq!(findings.iter().filter(|it| it.cause == "NodeSelectorMismatch").count(), *expected);
            cpu_time() - start
        };
        let fastest = (0..5).map(time).min().unwrap();
        println!("5,000 pods, {name}: {fastest:?}");
        // The limit allows for an unoptimised build on a slow machine.
        assert!(fastest < Duration::from_millis(1_500), "{name}: {fastest:?}");
    }
}
