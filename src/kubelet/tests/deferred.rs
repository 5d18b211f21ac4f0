//! The pods whose pause container may be deferred.

use std::time::Duration;

use serde_json::{Value, json};

use crate::action::{ContainerState, ListedContainer, ListedPod, Observation, PodEvent, PodStep, RuntimeInfo};

use super::harness::{Harness, web};

fn may_defer(level: u32, spec: Value) -> bool {
    let mut harness = Harness::new();
    harness.kubelet.set_level(level);
    harness.pod("web", spec);
    harness.secs(3);
    let PodStep::CreateSandbox(sandbox) = harness.steps()[0] else { panic!("no sandbox") };
    sandbox.may_defer
}

#[test]
fn only_a_plain_pod_of_one_container_is_deferred_and_only_from_level_9() {
    assert_eq!([8, 9].map(|level| may_defer(level, web())), [false, true]);
    for (field, value) in [
        ("hostNetwork", json!(true)),
        ("shareProcessNamespace", json!(true)),
        ("runtimeClassName", json!("nvidia")),
        ("initContainers", json!([{"name": "first", "image": "web:1"}])),
        ("securityContext", json!({"sysctls": [{"name": "kernel.shm_rmid_forced", "value": "1"}]})),
    ] {
        let mut spec = web();
        spec[field] = value;
        assert!(!may_defer(9, spec), "{field}");
    }
}

#[test]
fn a_container_that_was_listed_at_its_gate_is_kept_once_it_has_started() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    while !harness.steps().iter().any(|step| matches!(step, PodStep::StartContainer(_))) {
        harness.run(Duration::from_millis(1));
    }
    let pod = harness.actions[0].1.pod.clone();
    let sandbox = harness.kubelet.workers[&pod.uid].sandbox.clone();
    let waiting = ListedContainer {
        id: "first".into(),
        name: "web".into(),
        attempt: 0,
        hash: String::new(),
        image: "web:1".into(),
        image_id: String::new(),
        identity: Default::default(),
        devices: Vec::new(),
        plugin_devices: Default::default(),
        state: ContainerState::Created,
    };
    let pods = vec![ListedPod {
        pod: pod.clone(),
        sandbox,
        sandboxed: true,
        former_address: None,
        containers: vec![waiting.clone()],
    }];
    harness.inject(Observation::Listed { pods, info: RuntimeInfo::default() });
    let ListedContainer { id, name, attempt, image_id, identity, .. } = waiting;
    let event = PodEvent::ContainerStarted { name, attempt, id, image_id, identity, started: harness.now().wall };
    harness.inject(Observation::Pod { pod, event });
    assert!(matches!(harness.steps().last(), Some(PodStep::StartContainer(_))), "{:?}", harness.steps());
}
