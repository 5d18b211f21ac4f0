//! What only Podman does. These take the place of the scenarios for deferred sandboxes, which it does not have.

use std::time::Duration;

use skein_kubelet::action::{ContainerSpec, ContainerState, PodEvent, PodStep, SandboxSpec};
use skein_kubelet::contract::{Behaviour, Driver, Pod};

use crate::DockerScenario;
use crate::driver::DockerDriver;

pub const SCENARIOS: &[(&str, DockerScenario)] = &[
    ("podman_gives_every_pod_a_pause_container", gives_every_pod_a_pause_container),
    ("podman_retires_a_container_that_another_has_joined", retires_a_container_that_another_has_joined),
    ("podman_container_runs_during_its_grace_period", container_runs_during_its_grace_period),
];

fn gives_every_pod_a_pause_container(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "paused");
    pod.sandbox_of(SandboxSpec { may_defer: true, ..pod.sandbox_spec() });
    pod.start("web", 0, &Behaviour::Run);
    assert_eq!(pod.driver.containers().len(), 2);
    pod.remove();
}

fn retires_a_container_that_another_has_joined(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "joined");
    pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    let spec = pod.container("debugger", 0, &Behaviour::Exit { code: 0, message: String::new() });
    let (debugger, _) = pod.start_spec(ContainerSpec { pid_namespace_of: Some(id.clone()), ..spec });
    pod.exited(&debugger);
    pod.act(PodStep::RemoveContainer { id });
    pod.expect("ContainerRemoved", |event| matches!(event, PodEvent::ContainerRemoved { .. }).then_some(()));
    pod.driver.restart_agent();
    let listed = pod.listed().expect("it is adopted").containers;
    assert!(matches!(&listed[..], [only] if only.id == debugger), "{listed:?}");
    pod.remove();
}

fn container_runs_during_its_grace_period(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "lingering");
    pod.sandbox();
    let (id, started) = pod.start("web", 0, &Behaviour::IgnoreTerm);
    pod.act(PodStep::StopContainer { id, name: "web".into(), grace: Duration::from_secs(30) });
    std::thread::sleep(Duration::from_secs(1));
    pod.driver.restart_agent();
    assert_eq!(pod.listed().expect("it is adopted").containers[0].state, ContainerState::Running { started });
    pod.remove();
}
