//! ConfigMaps and Secrets that appear late or change.

use std::time::Duration;

use serde_json::{Value, json};

use skein_object::cause::Cause;

use crate::action::{Observation, PodEvent, PodStep, VolumeSource};

use super::harness::{Harness, web};

fn config(value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "default", "name": "c"},
        "data": {"greeting": value}})
}

fn mounted() -> Value {
    let mut spec = web();
    spec["volumes"] = json!([{"name": "conf", "configMap": {"name": "c"}}, {"name": "tmp", "emptyDir": {}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "conf", "mountPath": "/conf"}]);
    spec
}

#[test]
fn pod_waits_for_missing_config_map() {
    let mut harness = Harness::new();
    harness.pod("web", mounted());
    harness.secs(20);
    assert_eq!(harness.container("web")["state"]["waiting"]["reason"], "ContainerCreating");
    assert_eq!(
        harness.events("web")[0],
        "FailedMount: MountVolume.SetUp failed for volume \"conf\" : configmap \"c\" not found"
    );
    assert!(harness.count("web", "FailedMount") >= 2, "it is tried again");
    assert_eq!(harness.actions, []);
    harness.apply(config("hello"));
    harness.secs(1);
    assert_eq!(harness.status("web")["phase"], "Running");
}

#[test]
fn the_cause_of_the_runtimes_mount_error_reaches_the_event() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    while harness.actions.is_empty() {
        harness.run(Duration::from_millis(1));
    }
    let (pod, cause) = (harness.actions[0].1.pod.clone(), Cause::MountFailed("data".into()));
    harness.inject(Observation::Pod { pod, event: PodEvent::MountFailed(cause.clone().saying("no")) });
    let (_, note) = harness.notes.iter().find(|(_, note)| note.reason == "FailedMount").expect("an Event");
    assert_eq!(note.cause.as_deref(), Some(&cause));
}

#[test]
fn a_changed_config_map_is_written_once() {
    let mut harness = Harness::new();
    harness.apply(config("hello"));
    harness.pod("web", mounted());
    harness.secs(2);
    harness.clear();
    harness.apply(config("hello again"));
    harness.apply(json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": "default", "name": "other"}}));
    harness.secs(5);
    let [PodStep::WriteVolumes(volumes)] = harness.steps()[..] else { panic!("{:?}", harness.actions) };
    let VolumeSource::Files { files, .. } = &volumes[0].source else { panic!("{volumes:?}") };
    assert_eq!((volumes.len(), files[0].bytes.as_slice()), (1, b"hello again".as_slice()));
    assert_eq!(harness.container("web")["restartCount"], 0);
}

#[test]
fn restarted_agent_rewrites_volume_files() {
    let mut harness = Harness::new();
    harness.apply(config("hello"));
    harness.pod("web", mounted());
    harness.secs(2);
    harness.restart_agent(std::time::Duration::from_secs(1));
    harness.secs(5);
    assert!(matches!(harness.steps()[..], [PodStep::WriteVolumes(_)]), "{:?}", harness.actions);
}

#[test]
fn labels_in_files_follow_the_pod() {
    let mut harness = Harness::new();
    let mut spec = web();
    spec["volumes"] = json!([{"name": "info", "downwardAPI": {"items": [
        {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}]);
    harness.pod("web", spec);
    harness.secs(2);
    harness.clear();
    harness.edit("web", |pod| pod["metadata"]["labels"] = json!({"app": "web"}));
    harness.secs(1);
    let [PodStep::WriteVolumes(volumes)] = harness.steps()[..] else { panic!("{:?}", harness.actions) };
    let VolumeSource::Files { files, .. } = &volumes[0].source else { panic!("{volumes:?}") };
    assert_eq!(files[0].bytes, b"app=\"web\"");
}

#[test]
fn missing_env_key_blocks_container_until_it_appears() {
    let mut harness = Harness::new();
    let mut spec = web();
    spec["containers"][0]["env"] =
        json!([{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "greeting"}}}]);
    harness.pod("web", spec);
    harness.secs(2);
    let waiting = harness.container("web")["state"]["waiting"].clone();
    assert_eq!(waiting, json!({"reason": "CreateContainerConfigError", "message": "configmap \"c\" not found"}));
    assert!(harness.events("web").contains(&"Failed: Error: configmap \"c\" not found".to_owned()));
    harness.apply(config("hello"));
    harness.secs(1);
    assert_eq!(harness.status("web")["phase"], "Running");
    let started = harness.steps().into_iter().find_map(|s| match s {
        PodStep::StartContainer(spec) => Some(spec.env.clone()),
        _ => None,
    });
    assert_eq!(started.unwrap()[0], ("A".to_owned(), "hello".to_owned()));
}
