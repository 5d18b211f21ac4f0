//! Volumes that the agent writes: containers can read them, and cannot use volumes to reach the host.

use std::fs;
use std::time::Duration;

use skein_kubelet::action::{
    FileSpec, MountSpec, PodEvent, PodStep, ProbeHandler, SecuritySpec, VolumeSource, VolumeSpec,
};
use skein_kubelet::contract::{Behaviour, Driver, Pod};

use crate::DockerScenario;
use crate::driver::{DockerDriver, shell};

pub const SCENARIOS: &[(&str, DockerScenario)] = &[
    (
        "secrets_are_in_memory_and_follow_changes_after_a_restart",
        secrets_are_in_memory_and_follow_changes_after_a_restart,
    ),
    ("legacy_secrets_are_removed_from_disk", legacy_secrets_are_removed_from_disk),
    ("links_in_a_volume_do_not_lead_to_the_host", links_in_a_volume_do_not_lead_to_the_host),
];

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a volume with one group-readable file.
fn key(text: &str, secret: bool) -> VolumeSpec {
    let file = FileSpec { path: "word".into(), bytes: text.into(), mode: 0o440 };
    VolumeSpec { name: "key".into(), source: VolumeSource::Files { files: vec![file], secret }, group: Some(2000) }
}

fn mount(volume: &str, sub_path: &str, read_only: bool) -> MountSpec {
    MountSpec { volume: volume.into(), path: format!("/{volume}"), sub_path: sub_path.into(), read_only }
}

fn output_of(pod: &mut Pod<'_, DockerDriver>, container: &str, script: &str) -> String {
    pod.probe(container, ProbeHandler::Exec { command: shell(script) }, PROBE_TIMEOUT).1
}

fn write(pod: &mut Pod<'_, DockerDriver>, volume: VolumeSpec) {
    pod.act(PodStep::WriteVolumes(vec![volume]));
    pod.expect("VolumesWritten", |e| (*e == PodEvent::VolumesWritten).then_some(()));
}

fn secrets_are_in_memory_and_follow_changes_after_a_restart(driver: &mut DockerDriver) {
    let dir = driver.dir.join("agent/pods");
    let mut pod = Pod::new(driver, "secret");
    pod.plan.volumes = vec![key("hush", true)];
    pod.sandbox();
    let mut spec = pod.container("web", 0, &Behaviour::Run);
    spec.mounts = vec![mount("key", "", true)];
    spec.security = SecuritySpec { user: Some("1000:1000".into()), groups: vec![2000], ..SecuritySpec::default() };
    let (id, _) = pod.start_spec(spec);
    assert_eq!(output_of(&mut pod, &id, "cat /key/word"), "hush");
    assert!(output_of(&mut pod, &id, "mount").contains("tmpfs on /key type tmpfs (ro"));

    pod.driver.restart_agent();
    pod.listed().expect("the pod is listed after the restart");
    write(&mut pod, key("hush again", true));
    assert_eq!(output_of(&mut pod, &id, "cat /key/word"), "hush again");
    let mounted = fs::read_to_string("/proc/self/mountinfo").expect("a mount table");
    let own = mounted.lines().filter(|line| line.contains(&dir.display().to_string()));
    assert_eq!(own.count(), 1, "{mounted}");
    pod.remove();
}

fn legacy_secrets_are_removed_from_disk(driver: &mut DockerDriver) {
    let on_disk = driver.dir.join("agent/pods");
    let mut pod = Pod::new(driver, "once");
    let on_disk = on_disk.join(pod.plan.pod.uid.to_string()).join("volumes/key");
    // Simulate an older agent: the files are on disk and writable by the container.
    pod.plan.volumes = vec![key("hush", false)];
    pod.sandbox();
    let mut spec = pod.container("web", 0, &Behaviour::Run);
    spec.mounts = vec![mount("key", "", false)];
    let (old, _) = pod.start_spec(spec.clone());

    write(&mut pod, key("hush again", true));
    assert_eq!(
        output_of(&mut pod, &old, "cat /key/word"),
        "hush again",
        "the old container still sees updates on disk"
    );
    spec.name = "other".into();
    spec.mounts = vec![mount("key", "", true)];
    let (new, _) = pod.start_spec(spec);
    assert_eq!(output_of(&mut pod, &new, "cat /key/word"), "hush again");
    assert!(on_disk.exists(), "a running container still mounts the on-disk files");

    pod.act(PodStep::StopContainer { id: old.clone(), name: "web".into(), grace: PROBE_TIMEOUT });
    pod.exited(&old);
    write(&mut pod, key("hush for ever", true));
    assert_eq!(output_of(&mut pod, &new, "cat /key/word"), "hush for ever");
    // The deletion happens after a step, and Docker's listings lag.
    let gone = (0..50).any(|_| {
        write(&mut pod, key("hush for ever", true));
        std::thread::sleep(Duration::from_millis(100));
        !on_disk.exists()
    });
    assert!(gone, "the on-disk files are deleted once no container mounts them");
    pod.remove();
}

fn links_in_a_volume_do_not_lead_to_the_host(driver: &mut DockerDriver) {
    let host = driver.dir.join("behind-links");
    fs::create_dir_all(&host).expect("a directory");
    let mut pod = Pod::new(driver, "links");
    let data = VolumeSource::Empty { memory: false, limit: None };
    pod.plan.volumes = vec![VolumeSpec { name: "data".into(), source: data, group: None }];
    pod.sandbox();
    let mut spec = pod.container("hostile", 0, &Behaviour::Run);
    spec.mounts = vec![mount("data", "", false)];
    let (id, _) = pod.start_spec(spec.clone());
    let script = format!("cd /data && busybox ln -s {} out && busybox ln -s ../../../../../.. up", host.display());
    assert_eq!(output_of(&mut pod, &id, &script), "");
    for sub_path in ["out", "out/made", "up", "up/etc"] {
        spec.name = "victim".into();
        spec.mounts = vec![mount("data", sub_path, false)];
        let (created, message) = pod.fails_to_start(spec.clone());
        assert_eq!((created, message), (false, format!("subPath {sub_path:?} leads out of its volume")));
    }
    assert_eq!(fs::read_dir(&host).expect("a directory").count(), 0);
    pod.remove();
}
