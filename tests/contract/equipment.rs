//! The parts of a container that depend on the host: CPU weight, open files, devices, runtimes and read-only mounts.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use bollard::query_parameters::{ListImagesOptions, RemoveImageOptions};
use nix::mount::{MsFlags, mount, umount};
use nix::sys::resource::{Resource, getrlimit};

use skein_kubelet::action::{
    ContainerSpec, MountSpec, Observation, PodEvent, PodStep, ProbeHandler, SandboxSpec, VolumeSource, VolumeSpec,
};
use skein_kubelet::contract::{Behaviour, Driver, Pod};
use skein_kubelet::devices::{Device, DevicePart};

use crate::driver::{DockerDriver, shell};
use crate::{DockerScenario, host};

pub const SCENARIOS: &[(&str, DockerScenario)] = &[
    ("first_pods_import_the_pause_image_once", first_pods_import_the_pause_image_once),
    ("pods_share_a_weighted_cgroup", pods_share_a_weighted_cgroup),
    ("containers_get_a_hostname_and_many_open_files", containers_get_a_hostname_and_many_open_files),
    ("devices_are_found_through_symlinks", devices_are_found_through_symlinks),
    ("a_handler_names_a_docker_runtime", a_handler_names_a_docker_runtime),
    ("read_only_is_recursive_only_on_request", read_only_is_recursive_only_on_request),
];

fn output(pod: &mut Pod<'_, DockerDriver>, id: &str, script: &str) -> String {
    pod.probe(id, ProbeHandler::Exec { command: shell(script) }, Duration::from_secs(10)).1
}

fn first_pods_import_the_pause_image_once(driver: &mut DockerDriver) {
    let socket = host::socket(&driver.dir);
    let images = || host::with_docker(&socket, async |docker| docker.list_images(None::<ListImagesOptions>).await);
    let images = || images().expect("the daemon answers").expect("a list");
    for pause in images().into_iter().flat_map(|image| image.repo_tags).filter(|tag| tag.contains("skein/pause")) {
        host::with_docker(&socket, async |docker| docker.remove_image(&pause, None::<RemoveImageOptions>, None).await);
    }
    let before = images().len();
    let plans = ["p1", "p2", "p3", "p4"].map(|name| {
        let mut pod = Pod::new(driver, name);
        pod.act(PodStep::CreateSandbox(pod.sandbox_spec()));
        pod.plan
    });
    for _ in &plans {
        let seen = driver.next(Duration::from_secs(60));
        assert!(matches!(seen, Some(Observation::Pod { event: PodEvent::SandboxReady(_), .. })), "{seen:?}");
    }
    assert_eq!(images().len(), before + 1);
    plans.iter().for_each(|plan| Pod::resume(driver, plan).remove());
}

/// Returns the CPU weights of a process's cgroup and those above it, from the top, in percent of the default.
fn weights(pid: i32) -> Vec<u64> {
    let table = fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("it runs");
    let path_in = |controller| {
        let found =
            skein_io::cgroup::hierarchies(&table).find(|(names, _)| names.split(',').any(|name| name == controller));
        found.map(|(_, path)| path.to_owned())
    };
    let (root, file, default) =
        if path_in("cpu").is_some() { ("/cpu", "cpu.shares", 1024) } else { ("", "cpu.weight", 100) };
    let path = path_in("cpu").or(path_in("")).expect("a cgroup");
    assert!(path.starts_with("/skein"), "{path}");
    let weight = |dir: &Path| {
        let text = fs::read_to_string(format!("/sys/fs/cgroup{root}{}/{file}", dir.display())).expect("a weight");
        text.trim().parse::<u64>().expect("a number") * 100 / default
    };
    let mut weights = Vec::from_iter(Path::new(&path).ancestors().filter(|dir| dir.parent().is_some()).map(weight));
    weights.reverse();
    weights
}

fn pods_share_a_weighted_cgroup(driver: &mut DockerDriver) {
    let info = host::with_docker(&host::socket(&driver.dir), async |docker| docker.info().await.expect("facts"));
    let cores = info.and_then(|info| u64::try_from(info.ncpu?).ok()).expect("a number of cores");
    for (name, at_most_once, depth) in [("plain", false, 2), ("single", true, 3)] {
        let mut pod = Pod::new(driver, name);
        pod.sandbox_of(SandboxSpec { at_most_once, ..pod.sandbox_spec() });
        let mut spec = ContainerSpec { at_most_once, ..pod.container("idle", 0, &Behaviour::Run) };
        spec.resources.cpu_shares = Some(2);
        let (id, _) = pod.start_spec(spec);
        let weights = weights(pod.driver.pid(&id));
        assert!(weights.len() == depth && weights[0] == 100 * cores, "{weights:?}");
        assert!(weights[1..].iter().all(|weight| *weight <= 2), "{weights:?}");
        pod.remove();
    }
}

fn containers_get_a_hostname_and_many_open_files(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "named");
    pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    // The daemon was started with a soft limit of 1,024.
    let limit = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit").1.min(1 << 20);
    // In runc before 1.1.13, setting the limits of an exec is racy.
    let script = "cat /etc/hostname; set -- $(busybox grep 'open files' /proc/1/limits); echo $4; echo $5";
    assert_eq!(output(&mut pod, &id, script), format!("named\n{limit}\n{limit}\n"));
    let labels = pod.driver.inspect(&id).config.and_then(|config| config.labels).expect("labels");
    assert_eq!(labels["com.centurylinklabs.watchtower.enable"], "false");
    pod.remove();
}

fn devices_are_found_through_symlinks(driver: &mut DockerDriver) {
    let by_id = driver.dir.join("by-id");
    fs::create_dir_all(&by_id).and_then(|()| symlink("/dev/zero", by_id.join("stick"))).expect("a link");
    let (stick, mut pod) = (by_id.join("stick").display().to_string(), Pod::new(driver, "plugged"));
    pod.sandbox();
    let directory = by_id.display().to_string();
    for (name, path, privileged) in
        [("a", &stick, false), ("b", &stick, true), ("c", &directory, false), ("d", &directory, true)]
    {
        if privileged && !can_run_privileged(pod.driver) {
            continue;
        }
        let mut spec = pod.container(name, 0, &Behaviour::Run);
        spec.devices = vec![Device { resource: "a.example/stick".into(), parts: vec![DevicePart::Path(path.clone())] }];
        spec.security.privileged = privileged;
        let (id, _) = pod.start_spec(spec);
        assert_eq!(
            output(&mut pod, &id, &format!("stat -c '%F %t:%T' {stick}")),
            "character special file 1:5\n",
            "{name}"
        );
    }
    pod.remove();
}

/// Returns whether privileged containers start here. Docker 20.10 needs a host with all capabilities for them.
fn can_run_privileged(driver: &DockerDriver) -> bool {
    let status = fs::read_to_string("/proc/self/status").expect("a status");
    minor_api_version(driver) > 41
        || status.lines().any(|line| line.starts_with("CapBnd:") && line.ends_with("fffffffff"))
}

fn minor_api_version(driver: &DockerDriver) -> usize {
    let version = host::with_docker(&host::socket(&driver.dir), async |docker| docker.client_version());
    version.expect("the daemon answers").minor_version
}

fn a_handler_names_a_docker_runtime(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "classy");
    pod.act(PodStep::CreateSandbox(SandboxSpec { runtime: Some("kata".into()), ..pod.sandbox_spec() }));
    let said = pod.expect("SandboxFailed", |event| match event {
        PodEvent::SandboxFailed { message } => Some(message.clone()),
        _ => None,
    });
    if host::is_podman() {
        assert!(said.contains("Podman") && said.contains("the runtime \"kata\""), "{said}");
        pod.sandbox_of(SandboxSpec { runtime: Some("runc".into()), ..pod.sandbox_spec() });
        pod.start("web", 0, &Behaviour::Run);
        return pod.remove();
    }
    assert!(said.starts_with("no runtime for \"kata\" is configured") && said.contains(host::RUNTIME), "{said}");
    pod.sandbox_of(SandboxSpec { runtime: Some(host::RUNTIME.into()), ..pod.sandbox_spec() });
    pod.driver.restart_agent();
    pod.listed();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    assert_eq!(pod.driver.inspect(&id).host_config.and_then(|host| host.runtime).as_deref(), Some(host::RUNTIME));
    pod.remove();
}

fn read_only_is_recursive_only_on_request(driver: &mut DockerDriver) {
    let top = driver.dir.join("top");
    fs::create_dir_all(top.join("disk")).expect("a directory");
    mount(Some("tmpfs"), &top.join("disk"), Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("a mount");
    let is_new = minor_api_version(driver) >= 44 && !host::is_podman();
    let mut pod = Pod::new(driver, "reading");
    let source = VolumeSource::Host { path: top.display().to_string(), kind: String::new(), restore: None };
    pod.plan.volumes = vec![VolumeSpec { name: "top".into(), source, group: None }];
    pod.sandbox();
    for (name, required) in [("disabled", None), ("possible", Some(false)), ("enabled", Some(true))] {
        let mut spec = pod.container(name, 0, &Behaviour::Run);
        spec.mounts =
            vec![MountSpec { volume: "top".into(), path: "/t".into(), sub_path: String::new(), read_only: true }];
        spec.recursive_read_only.extend(required.map(|required| ("/t".into(), required)));
        if required == Some(true) && !is_new {
            let why = if host::is_podman() { "does not support recursiveReadOnly" } else { "needs Docker 25" };
            assert!(pod.fails_to_start(spec).1.contains(why));
            continue;
        }
        let (id, _) = pod.start_spec(spec);
        let refusals = output(&mut pod, &id, "echo > /t/file; echo > /t/disk/file").matches("Read-only").count();
        assert_eq!(refusals, if required.is_some() && is_new { 2 } else { 1 }, "{name}");
    }
    pod.remove();
    umount(&top.join("disk")).expect("it is mounted");
}
