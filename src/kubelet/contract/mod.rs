//! The runtime contract test suite, which both the Docker runtime and the fake runtime must pass.
//!
//! A scenario talks to a [`Driver`] only through actions and observations, so it is independent of the implementation.
//! Each scenario uses its own pod and cleans up after itself.

use std::net::Ipv4Addr;
use std::time::Duration;

use crate::action::{
    Action, ContainerState, FileSpec, ImageError, MountSpec, Observation, PodEvent, PodStep, ProbeHandler, ProbeKind,
    VolumeSource, VolumeSpec,
};

mod pod;

pub use pod::{Pod, PodPlan};

/// Timeout for each observation. Generous, because real containers start slowly on busy machines.
const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(60);

/// A runtime under test, with fault injection.
pub trait Driver {
    /// Sends an action to the runtime.
    fn act(&mut self, action: Action);

    /// Returns the next observation, or `None` after `timeout`, which may be virtual time.
    fn next(&mut self, timeout: Duration) -> Option<Observation>;

    /// Returns a program with the given behaviour. Its image is present without a pull.
    fn program(&mut self, behaviour: &Behaviour) -> Program;

    /// Returns an unused address of the pod range.
    fn address(&mut self) -> Ipv4Addr;

    /// Sends SIGKILL to the main process of a container or sandbox, bypassing the runtime.
    fn kill(&mut self, container: &str);

    /// Stops the runtime's daemon. Containers keep running.
    fn stop_daemon(&mut self);

    /// Restarts the daemon.
    fn start_daemon(&mut self);

    /// Replaces the runtime by a new one, as if the agent had been killed and started again.
    fn restart_agent(&mut self);
}

/// The behaviour of a scenario's container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// Writes `message` to /dev/termination-log and exits immediately.
    Exit {
        /// The exit code.
        code: i32,
        /// The termination message.
        message: String,
    },
    /// Runs until signalled to stop, then exits with 0 immediately.
    Run,
    /// Runs and ignores every signal except SIGKILL.
    IgnoreTerm,
    /// Serves HTTP on a port: 200 for `/ok`, otherwise 404. Exits with 0 when signalled to stop.
    Serve {
        /// The port.
        port: u16,
    },
    /// Waits until a file has the given content, then exits with 0.
    AwaitFile {
        /// The file's path.
        path: String,
        /// The expected content.
        content: String,
    },
    /// Fails to start, because the command is not in the image.
    Missing,
}

/// An image and what to run in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The image reference.
    pub image: String,
    /// The container's command.
    pub command: Vec<String>,
}

/// A scenario, which panics if the runtime violates the contract.
pub type Scenario = fn(&mut dyn Driver);

/// All scenarios by name.
pub const SCENARIOS: &[(&str, Scenario)] = &[
    ("pod_starts_exits_restarts_stops_and_is_removed", pod_starts_exits_restarts_stops_and_is_removed),
    ("container_ignoring_sigterm_is_killed_after_grace", container_ignoring_sigterm_is_killed_after_grace),
    ("a_container_killed_from_outside_is_reported", a_container_killed_from_outside_is_reported),
    ("image_failures_are_classified", image_failures_are_classified),
    ("create_and_start_failures_are_distinguished", create_and_start_failures_are_distinguished),
    ("a_second_create_finds_the_same_sandbox", a_second_create_finds_the_same_sandbox),
    ("a_second_start_of_an_attempt_finds_the_same_container", a_second_start_of_an_attempt_finds_the_same_container),
    ("a_dead_sandbox_is_reported_and_replaced", a_dead_sandbox_is_reported_and_replaced),
    ("finished_pod_releases_address_and_keeps_containers", finished_pod_releases_address_and_keeps_containers),
    ("removing_twice_succeeds_twice", removing_twice_succeeds_twice),
    ("files_of_volumes_are_seen_and_follow_changes", files_of_volumes_are_seen_and_follow_changes),
    ("secrets_are_seen_and_follow_changes", secrets_are_seen_and_follow_changes),
    ("probes_report_upstream_messages", probes_report_upstream_messages),
    ("a_new_agent_adopts_what_runs", a_new_agent_adopts_what_runs),
    ("daemon_outage_is_reported_and_recovered", daemon_outage_is_reported_and_recovered),
];

fn pod_starts_exits_restarts_stops_and_is_removed(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "lives");
    let address = pod.plan.address;
    let sandbox = pod.sandbox();
    assert_eq!(sandbox.address, Some(address), "the sandbox does not have the requested address");

    let first = Behaviour::Exit { code: 3, message: "no more wool".into() };
    let image = pod.driver.program(&first).image;
    pod.act(PodStep::PullImage { image: image.clone(), always: false, never: false, logins: vec![] });
    let size = pod.expect("ImageReady", |e| match e {
        PodEvent::ImageReady { image: i, pulled_in: None, size, .. } if *i == image => Some(*size),
        _ => None,
    });
    assert!(size > 0, "the image size is 0");

    let (id, _) = pod.start("web", 0, &first);
    let exit = pod.exited(&id);
    assert_eq!((exit.code, exit.oom, exit.message.as_str()), (3, false, "no more wool"));
    assert!(exit.started.0 > 0 && exit.finished >= exit.started, "exit without times: {exit:?}");

    let (again, _) = pod.start("web", 1, &Behaviour::Run);
    assert_ne!(id, again, "a restart is a new container");
    pod.act(PodStep::RemoveContainer { id: id.clone() });
    pod.expect("ContainerRemoved", |e| (*e == PodEvent::ContainerRemoved { id: id.clone() }).then_some(()));
    pod.act(PodStep::StopContainer { id: again.clone(), name: "web".into(), grace: Duration::from_secs(30) });
    assert_eq!(pod.exited(&again).code, 0, "the container got its stop signal before SIGKILL");

    pod.act(PodStep::StopContainer { id: again.clone(), name: "web".into(), grace: Duration::from_secs(30) });
    assert_eq!(pod.exited(&again).code, 0, "stopping an exited container reports its exit again");
    pod.remove();
}

fn container_ignoring_sigterm_is_killed_after_grace(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "deaf");
    pod.sandbox();
    let (id, _) = pod.start("deaf", 0, &Behaviour::IgnoreTerm);
    pod.act(PodStep::StopContainer { id: id.clone(), name: "deaf".into(), grace: Duration::from_secs(1) });
    let exit = pod.exited(&id);
    assert_eq!(exit.code, 137);
    assert!(!exit.oom, "the kill is not an OOM kill");
    pod.remove();
}

fn a_container_killed_from_outside_is_reported(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "killed");
    pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    pod.driver.kill(&id);
    assert_eq!(pod.exited(&id).code, 137);
    pod.remove();
}

fn image_failures_are_classified(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "image");
    // Nothing listens on port 1 of this machine: the pull is refused at once.
    let absent = "127.0.0.1:1/skein/no-such-image:1";
    for (image, never, expected) in [
        (absent, true, ImageError::NeverPull),
        (absent, false, ImageError::PullFailed),
        ("No Such/IMAGE::", false, ImageError::InvalidName),
    ] {
        pod.act(PodStep::PullImage { image: image.into(), always: false, never, logins: vec![] });
        let (kind, message) = pod.expect("ImageFailed", |e| match e {
            PodEvent::ImageFailed { image: i, kind, message } if i == image => Some((*kind, message.clone())),
            _ => None,
        });
        assert_eq!(kind, expected, "{image}: {message}");
        assert!(!message.is_empty(), "{image} failed without a message");
    }
    pod.remove();
}

fn create_and_start_failures_are_distinguished(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "cannot");
    pod.sandbox();
    let mut spec = pod.container("web", 0, &Behaviour::Run);
    spec.image = "skein/no-such-image:1".into();
    assert!(!pod.fails_to_start(spec).0, "creation fails");
    let spec = pod.container("web", 0, &Behaviour::Missing);
    assert!(pod.fails_to_start(spec).0, "creation succeeds and the start fails");
    // The failed attempt does not block the next one.
    pod.start("web", 0, &Behaviour::Run);
    pod.remove();
}

fn a_second_create_finds_the_same_sandbox(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "twice");
    let first = pod.sandbox();
    let second = pod.sandbox();
    assert_eq!(first, second);
    pod.remove();
}

fn a_second_start_of_an_attempt_finds_the_same_container(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "clash");
    pod.sandbox();
    let (first, started) = pod.start("web", 0, &Behaviour::Run);
    let (second, again) = pod.start("web", 0, &Behaviour::Run);
    assert_eq!((first, started), (second, again), "an attempt is started once");
    pod.remove();
}

fn a_dead_sandbox_is_reported_and_replaced(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "orphan");
    let first = pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    pod.driver.kill(&first.id);
    pod.expect("SandboxDied", |e| (*e == PodEvent::SandboxDied).then_some(()));
    // Containers of the old sandbox have no network and must not keep running beside their replacements.
    let spec = pod.sandbox_spec();
    pod.act(PodStep::CreateSandbox(spec));
    let (mut second, mut ended) = (None, false);
    let second = pod.expect("SandboxReady with ContainerExited", |e| {
        match e {
            PodEvent::SandboxReady(sandbox) => second = Some(sandbox.id.clone()),
            PodEvent::ContainerExited { id: i, .. } => ended |= *i == id,
            _ => {}
        }
        second.clone().filter(|_| ended)
    });
    assert_ne!(first.id, second, "a dead sandbox is not used again");
    pod.start("web", 1, &Behaviour::Run);
    pod.remove();
}

fn finished_pod_releases_address_and_keeps_containers(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "finished");
    pod.sandbox();
    let (id, _) = pod.start("work", 0, &Behaviour::Exit { code: 0, message: "all done".into() });
    let exit = pod.exited(&id);
    for _ in 0..2 {
        pod.act(PodStep::RemoveSandbox);
        pod.expect("SandboxRemoved", |e| (*e == PodEvent::SandboxRemoved).then_some(()));
    }
    let finished = pod.plan.clone();

    let mut successor = Pod::new(pod.driver, "heir");
    successor.plan.address = finished.address;
    successor.sandbox();
    successor.start("web", 0, &Behaviour::Run);
    successor.driver.restart_agent();

    let mut pod = Pod::resume(successor.driver, &finished);
    let listed = pod.listed().expect("its containers are still there");
    assert_eq!((&listed.sandbox, listed.sandboxed), (&None, false));
    assert_eq!(
        listed.containers.iter().map(|c| (&c.id, &c.state)).collect::<Vec<_>>(),
        [(&id, &ContainerState::Exited(exit))]
    );
    pod.remove();
    Pod::new(pod.driver, "heir").remove();
}

fn removing_twice_succeeds_twice(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "gone");
    pod.remove();
    pod.sandbox();
    pod.start("web", 0, &Behaviour::Run);
    pod.remove();
    pod.remove();
}

fn files_of_volumes_are_seen_and_follow_changes(driver: &mut dyn Driver) {
    follow_changes(driver, false);
}

fn secrets_are_seen_and_follow_changes(driver: &mut dyn Driver) {
    follow_changes(driver, true);
}

fn follow_changes(driver: &mut dyn Driver, secret: bool) {
    let mut pod = Pod::new(driver, "files");
    pod.plan.volumes = vec![volume_of("config", secret, &[("greeting", "hello"), ("sub/name", "goose")])];
    pod.sandbox();
    let mount = MountSpec { volume: "config".into(), path: "/config".into(), sub_path: String::new(), read_only: true };
    let waits = |path: &str, content: &str| Behaviour::AwaitFile { path: path.into(), content: content.into() };

    let mut spec = pod.container("nested", 0, &waits("/config/sub/name", "goose"));
    spec.mounts = vec![mount.clone()];
    let (id, _) = pod.start_spec(spec);
    assert_eq!(pod.exited(&id).code, 0);

    let mut spec = pod.container("follows", 0, &waits("/config/greeting", "hello again"));
    spec.mounts = vec![mount.clone()];
    let (id, _) = pod.start_spec(spec);
    pod.act(PodStep::WriteVolumes(vec![volume_of("config", secret, &[("greeting", "hello again")])]));
    let (mut code, mut is_written) = (None, false);
    let code = pod.expect("VolumesWritten with ContainerExited", |e| {
        match e {
            PodEvent::VolumesWritten => is_written = true,
            PodEvent::ContainerExited { id: i, exit, .. } if *i == id => code = Some(exit.code),
            _ => {}
        }
        code.filter(|_| is_written)
    });
    assert_eq!(code, 0);

    let mut spec = pod.container("part", 0, &waits("/greeting", "hello again"));
    spec.mounts = vec![MountSpec { path: "/greeting".into(), sub_path: "greeting".into(), ..mount.clone() }];
    let (id, _) = pod.start_spec(spec);
    assert_eq!(pod.exited(&id).code, 0);

    let mut spec = pod.container("escapes", 0, &Behaviour::Run);
    spec.mounts = vec![MountSpec { sub_path: "../../..".into(), ..mount }];
    assert!(!pod.fails_to_start(spec).0, "a sub path must not leave its volume");
    pod.remove();
}

fn probes_report_upstream_messages(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "probed");
    pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Serve { port: 8080 });
    let host = pod.plan.address.to_string();
    let http = |path: &str, port| ProbeHandler::Http {
        https: false,
        host: host.clone(),
        port,
        path: path.into(),
        headers: vec![("X-Goose".into(), "honk".into())],
    };
    const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
    let tcp = |port| ProbeHandler::Tcp { host: host.clone(), port };

    // The server may need a moment to start listening.
    let answers = (0..100).any(|_| {
        let (ok, _) = pod.probe(&id, http("/ok", 8080), PROBE_TIMEOUT);
        if !ok {
            pod.driver.next(Duration::from_millis(100));
        }
        ok
    });
    assert!(answers, "the probe never succeeds");
    assert_eq!(
        pod.probe(&id, http("/", 8080), PROBE_TIMEOUT),
        (false, "HTTP probe failed with statuscode: 404".into())
    );
    let hook = pod.probe_as(ProbeKind::PostStart, &id, http("/", 8080), PROBE_TIMEOUT);
    assert!(hook.0, "a hook succeeds on any response: {}", hook.1);
    let refused = format!("dial tcp {host}:8081: connect: connection refused");
    assert_eq!(
        pod.probe(&id, http("/ok", 8081), PROBE_TIMEOUT),
        (false, format!("Get \"http://{host}:8081/ok\": {refused}"))
    );
    assert!(pod.probe(&id, tcp(8080), PROBE_TIMEOUT).0);
    assert_eq!(pod.probe(&id, tcp(8081), PROBE_TIMEOUT), (false, refused));
    let grpc = ProbeHandler::Grpc { host: host.clone(), port: 8081, service: String::new() };
    let late = "within 1s: context deadline exceeded";
    let late = format!("timeout: failed to connect service \"{host}:8081\" {late}");
    assert_eq!(pod.probe(&id, grpc, Duration::from_secs(1)), (false, late));
    pod.remove();
}

fn a_new_agent_adopts_what_runs(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "adopted");
    let sandbox = pod.sandbox();
    let (done, _) = pod.start("init", 0, &Behaviour::Exit { code: 0, message: "made".into() });
    let exit = pod.exited(&done);
    let (id, started) = pod.start("web", 2, &Behaviour::Run);
    pod.driver.restart_agent();

    let listed = pod.listed().expect("the pod is listed after the restart");
    assert_eq!(listed.sandbox, Some(sandbox));
    let of = |name: &str| listed.containers.iter().find(|c| c.name == name).expect("a container is not listed").clone();
    let (init, web) = (of("init"), of("web"));
    assert_eq!((init.id, init.attempt, init.state), (done, 0, ContainerState::Exited(exit)));
    assert_eq!((&web.id, web.attempt, web.hash.as_str()), (&id, 2, "hash-web"));
    assert_eq!(web.state, ContainerState::Running { started });
    assert!(!web.image.is_empty() && !web.image_id.is_empty());

    pod.driver.kill(&id);
    assert_eq!(pod.exited(&id).code, 137, "an adopted container is watched");
    pod.remove();
}

fn daemon_outage_is_reported_and_recovered(driver: &mut dyn Driver) {
    let mut pod = Pod::new(driver, "daemon");
    let sandbox = pod.sandbox();
    let (id, started) = pod.start("web", 0, &Behaviour::Run);
    pod.driver.stop_daemon();
    let message = pod.observe("Down", |o| match o {
        Observation::Down { message } => Some(message.clone()),
        _ => None,
    });
    assert!(!message.is_empty() && !message.contains('\n'), "expected a one-line message: {message:?}");
    let spec = pod.container("other", 0, &Behaviour::Run);
    assert!(!pod.fails_to_start(spec).0, "creation fails without a daemon");
    pod.driver.start_daemon();

    let listed = pod.listed().expect("the pod is listed when the daemon is back");
    assert_eq!(listed.sandbox, Some(sandbox));
    assert_eq!(listed.containers.len(), 1);
    assert_eq!(
        (&listed.containers[0].id, &listed.containers[0].state),
        (&id, &ContainerState::Running { started }),
        "the container is still running"
    );
    pod.driver.kill(&id);
    assert_eq!(pod.exited(&id).code, 137, "events are followed again");
    pod.remove();
}

fn volume_of(name: &str, secret: bool, files: &[(&str, &str)]) -> VolumeSpec {
    let files = files.iter().map(|(path, text)| FileSpec {
        path: (*path).into(),
        bytes: text.as_bytes().to_vec(),
        mode: 0o644,
    });
    let source = VolumeSource::Files { files: files.collect(), secret };
    VolumeSpec { name: name.into(), source, group: None }
}
