//! Manifests in one line, and the assertion that these tests share.

use std::time::Duration;

use skein_insight::{Finding, Severity};
use skein_kubelet::fake::{Image, Life};

use crate::why::{World, expect};

/// A pod spec with one container `c`. `container` and `spec` are further fields, in YAML's flow style.
pub fn spec(image: &str, container: &str, spec: &str) -> String {
    format!("{{containers: [{{name: c, image: '{image}', {container}}}], {spec}}}")
}

pub fn pod(name: &str, spec: &str) -> String {
    format!("{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{app: {name}}}}}, spec: {spec}}}")
}

/// A Deployment, StatefulSet, DaemonSet or ReplicaSet. `fields` are further fields of its spec.
pub fn workload(kind: &str, name: &str, spec: &str, fields: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: {name}}}, \
         spec: {{selector: {{matchLabels: {{app: {name}}}}}, \
         template: {{metadata: {{labels: {{app: {name}}}}}, spec: {spec}}}, {fields}}}}}"
    )
}

/// A Deployment of a healthy image.
pub fn web(replicas: usize) -> String {
    workload("Deployment", "web", &spec("app:1", "", ""), &format!("replicas: {replicas}"))
}

/// A patch that sets the image of a workload.
pub fn image_patch(image: &str) -> String {
    format!("{{spec: {{template: {{spec: {{containers: [{{name: c, image: '{image}'}}]}}}}}}}}")
}

pub fn set_life(world: &mut World, image: &str, life: Life) {
    world.machine.docker.set_image(image, Image { life, ..Image::default() });
}

pub fn exits(seconds: u64, code: i32) -> Life {
    Life::Exit { after: Duration::from_secs(seconds), code, message: String::new() }
}

/// Checks the first finding about an object.
#[track_caller]
pub fn says(world: &World, object: &str, cause: &str, words: &[&str]) -> Finding {
    expect(&world.why(object)[..1], cause, words)
}

/// Checks that the first finding about an object needs action, and that the list of problems has it too.
#[track_caller]
pub fn fails(world: &World, object: &str, cause: &str, words: &[&str]) -> Finding {
    let finding = says(world, object, cause, words);
    assert!(finding.severity != Severity::Info && finding.command.is_some(), "{finding:#?}");
    let problems = world.problems();
    let listed = problems.iter().filter(|listed| listed.cause == cause && listed.object == finding.object);
    assert_eq!(listed.count(), 1, "{cause} of {object} in {problems:#?}");
    finding
}

/// Lists the causes of the problems of pods and workloads, each with the name of its object.
pub fn listed(world: &World) -> Vec<(String, String)> {
    let problems = world.problems().into_iter().filter(|finding| !finding.object.namespace.is_empty());
    problems.map(|finding| (finding.object.name, finding.cause)).collect()
}
