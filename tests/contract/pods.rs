//! Container configuration, volumes, logs, and changes made behind the runtime's back.

use std::fs;
use std::time::{Duration, Instant};

use bollard::query_parameters::RemoveContainerOptionsBuilder;
use futures_util::TryStreamExt;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use skein_io::{LogOptions, Logs};
use skein_kubelet::action::{
    ContainerSpec, ContainerState, ListedPod, MountSpec, Observation, PodEvent, PodStep, ProbeHandler, Profile,
    ResourceSpec, SandboxSpec, SecuritySpec, VolumeSource, VolumeSpec,
};
use skein_kubelet::contract::{Behaviour, Driver, Pod};

use crate::driver::{DockerDriver, shell};
use crate::{DockerScenario, host};

pub const SCENARIOS: &[(&str, DockerScenario)] = &[
    ("mounts_propagate_as_requested", mounts_propagate_as_requested),
    ("container_gets_its_pod_configuration", container_gets_its_pod_configuration),
    ("extreme_names_and_limits_are_accepted", extreme_names_and_limits_are_accepted),
    ("volumes_are_shared_kept_and_cleaned_up", volumes_are_shared_kept_and_cleaned_up),
    ("mounting_the_data_dir_needs_permission", mounting_the_data_dir_needs_permission),
    ("only_logs_are_left_of_a_finished_pod", only_logs_are_left_of_a_finished_pod),
    ("oom_kill_is_reported", oom_kill_is_reported),
    ("commands_probe_containers", commands_probe_containers),
    ("logs_are_read_in_parts_and_followed", logs_are_read_in_parts_and_followed),
    ("external_removal_is_detected", external_removal_is_detected),
    ("exits_during_daemon_outage_are_listed", exits_during_daemon_outage_are_listed),
    ("a_hanging_daemon_is_noticed", a_hanging_daemon_is_noticed),
    ("agent_resumes_after_crash_at_any_point", agent_resumes_after_crash_at_any_point),
    ("many_pods_start_at_once", many_pods_start_at_once),
];

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

fn container_gets_its_pod_configuration(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "equipped");
    let host_aliases = vec![("1.2.3.4".to_owned(), vec!["goose".to_owned()])];
    let spec = SandboxSpec { hostname: "gander".into(), host_aliases, ..pod.sandbox_spec() };
    pod.sandbox_of(spec);
    let spec = pod.container("web", 0, &Behaviour::Run);
    let spec = ContainerSpec {
        env: vec![("A".into(), "x=y z".into())],
        working_dir: Some("/www".into()),
        resources: ResourceSpec {
            memory_limit: Some(64 << 20),
            nano_cpus: Some(250_000_000),
            cpu_shares: Some(256),
            // A daemon that cannot lower OOM scores must still run the container.
            oom_score_adj: Some(-997),
        },
        security: SecuritySpec {
            user: Some("1234:5678".into()),
            groups: vec![42],
            read_only_root: true,
            no_new_privileges: true,
            drop_capabilities: vec!["ALL".into()],
            ..SecuritySpec::default()
        },
        ..spec
    };
    let (id, _) = pod.start_spec(spec);
    let address = pod.plan.address.to_string();
    let mut output = |script: &str| pod.probe(&id, ProbeHandler::Exec { command: shell(script) }, PROBE_TIMEOUT).1;
    assert_eq!(output("echo $A; pwd; hostname"), "x=y z\n/www\ngander\n");
    assert_eq!(output("id -u; id -g; id -G"), "1234\n5678\n5678 42\n");
    let hosts = output("cat /etc/hosts");
    assert!(hosts.contains(&format!("{address}\tgander\n")) && hosts.contains("1.2.3.4\tgoose\n"), "{hosts}");
    let resolver = output("cat /etc/resolv.conf");
    for line in ["nameserver 10.96.0.10", "search contract.svc.cluster.local", "options ndots:5"] {
        assert!(resolver.contains(line), "{line} in {resolver}");
    }
    assert!(output("echo x > /www/y").contains("Read-only"), "the root file system is read-only");
    assert_eq!(output("cat /proc/self/status").matches("NoNewPrivs:\t1").count(), 1);

    let host = pod.driver.inspect(&id).host_config.expect("a host configuration");
    assert_eq!((host.memory, host.memory_swap), (Some(64 << 20), Some(64 << 20)));
    assert_eq!((host.cpu_quota, host.cpu_period, host.cpu_shares), (Some(25_000), Some(100_000), Some(256)));
    pod.remove();
}

fn extreme_names_and_limits_are_accepted(driver: &mut DockerDriver) {
    let long = "x".repeat(253);
    let mut pod = Pod::new(driver, &long);
    let spec = SandboxSpec { hostname: "x".repeat(63), ..pod.sandbox_spec() };
    pod.sandbox_of(spec);
    for (n, (cores, memory)) in
        [(1_000_000, 64 << 20), (1_000_000_000_000, 1 << 50), (i64::MAX, i64::MAX)].into_iter().enumerate()
    {
        let name = format!("{}{n}", "c".repeat(62));
        let resources = ResourceSpec {
            nano_cpus: Some(cores),
            memory_limit: Some(memory),
            cpu_shares: Some(262_144),
            oom_score_adj: Some(1_000),
        };
        let spec = pod.container(&name, 0, &Behaviour::Run);
        pod.start_spec(ContainerSpec { resources, ..spec });
    }
    let mut spec = pod.container("tiny", 0, &Behaviour::Run);
    spec.resources.memory_limit = Some(1);
    pod.act(PodStep::StartContainer(spec));
    // Docker accepts the limit, but runc itself may run out of memory under it.
    pod.expect("a created container", |event| {
        matches!(event, PodEvent::ContainerStarted { .. } | PodEvent::ContainerFailed { created: true, .. })
            .then_some(())
    });
    pod.remove();
}

fn volumes_are_shared_kept_and_cleaned_up(driver: &mut DockerDriver) {
    let own = driver.dir.join("of-the-host");
    fs::create_dir_all(&own).expect("a directory");
    fs::write(own.join("precious"), "x").expect("a file");
    let volume = |name: &str, source| VolumeSpec { name: name.into(), source, group: None };
    let mount = |volume: &str, sub_path: &str| MountSpec {
        volume: volume.into(),
        path: format!("/{volume}"),
        sub_path: sub_path.into(),
        read_only: false,
    };

    let mut pod = Pod::new(driver, "volumes");
    pod.plan.volumes = vec![
        volume("data", VolumeSource::Empty { memory: false, limit: None }),
        volume("memory", VolumeSource::Empty { memory: true, limit: Some(1 << 20) }),
        volume("host", VolumeSource::Host { path: own.display().to_string(), kind: "Directory".into(), restore: None }),
    ];
    pod.sandbox();
    let mut spec = pod.container("writer", 0, &Behaviour::Run);
    spec.mounts = vec![mount("data", ""), mount("memory", ""), mount("host", "made/here")];
    let (writer, _) = pod.start_spec(spec);
    let mut output = |script: &str| pod.probe(&writer, ProbeHandler::Exec { command: shell(script) }, PROBE_TIMEOUT);
    assert_eq!(output("echo kept > /data/a; echo seen > /host/b"), (true, String::new()));
    assert!(output("mount").1.contains("tmpfs on /memory type tmpfs"));
    assert!(!output("dd if=/dev/zero of=/memory/big bs=1M count=2").0, "the tmpfs enforces its size limit");
    assert_eq!(fs::read_to_string(own.join("made/here/b")).expect("the sub path was made"), "seen\n");

    // The data is visible to another container, and in a second sandbox as after a reboot.
    let mut spec = pod.container("reader", 0, &Behaviour::AwaitFile { path: "/data/a".into(), content: "kept".into() });
    spec.mounts = vec![mount("data", "")];
    let (reader, _) = pod.start_spec(spec.clone());
    assert_eq!(pod.exited(&reader).code, 0);
    let sandbox = pod.sandbox();
    pod.driver.kill(&sandbox.id);
    pod.expect("SandboxDied", |e| (*e == PodEvent::SandboxDied).then_some(()));
    pod.sandbox();
    spec.attempt = 1;
    let (reader, _) = pod.start_spec(spec);
    assert_eq!(pod.exited(&reader).code, 0);

    pod.plan.volumes =
        vec![volume("bad", VolumeSource::Host { path: "/no/such".into(), kind: "File".into(), restore: None })];
    pod.act(PodStep::WriteVolumes(pod.plan.volumes.clone()));
    let message = pod.expect("SandboxFailed", |e| match e {
        PodEvent::SandboxFailed { message } => Some(message.clone()),
        _ => None,
    });
    assert_eq!(message, "hostPath type check failed: /no/such is not a file");
    pod.remove();
    assert!(own.join("precious").exists() && own.join("made/here/b").exists(), "host files survive the pod's removal");
}

fn mounting_the_data_dir_needs_permission(driver: &mut DockerDriver) {
    let (agents, own) = (driver.dir.join("agent"), driver.dir.join("with-a-link"));
    fs::create_dir_all(&own).expect("a directory");
    std::os::unix::fs::symlink(&agents, own.join("link")).expect("a link");
    let volume = |name: &str, path: &std::path::Path| {
        let source = VolumeSource::Host { path: path.display().to_string(), kind: String::new(), restore: None };
        VolumeSpec { name: name.into(), source, group: None }
    };
    let mount = |volume: &str, sub_path: &str| {
        let (volume, path) = (volume.to_owned(), format!("/{volume}"));
        vec![MountSpec { volume, path, sub_path: sub_path.into(), read_only: false }]
    };
    let mut pod = Pod::new(driver, "curious");
    let above = pod.driver.dir.clone();
    pod.plan.volumes = vec![volume("own", &own), volume("link", &own.join("link")), volume("above", &above)];
    pod.sandbox();
    for (name, sub_path) in [("link", ""), ("above", ""), ("above", "agent"), ("own", "link/pods")] {
        let mut spec = pod.container("curious", 0, &Behaviour::Run);
        spec.mounts = mount(name, sub_path);
        let (created, why) = pod.fails_to_start(spec);
        let reason = if name == "own" { "leads out of its volume" } else { "the agent's data directory" };
        assert!(!created && why.contains(reason), "{name} {sub_path}: {why}");
    }
    for (name, may_mount_data_dir, file) in [("own", false, "/own/link"), ("link", true, "/link/pods")] {
        let mut spec = pod.container(name, 0, &Behaviour::Run);
        (spec.mounts, spec.may_mount_data_dir) = (mount(name, ""), may_mount_data_dir);
        let (id, _) = pod.start_spec(spec);
        let script = format!("[ -e {file} ] || [ -h {file} ] && echo there");
        assert_eq!(
            pod.probe(&id, ProbeHandler::Exec { command: shell(&script) }, PROBE_TIMEOUT),
            (true, "there\n".into()),
            "{file}"
        );
    }
    let table = fs::read_to_string("/proc/self/mountinfo").expect("the kernel's table");
    assert!(!table.contains("/parts/"), "nothing of the host stays mounted in the data directory: {table}");
    pod.remove();
}

fn mounts_propagate_as_requested(driver: &mut DockerDriver) {
    let shared = driver.dir.join("shared");
    fs::create_dir_all(shared.join("disk")).expect("a directory");
    let mut pod = Pod::new(driver, "mounting");
    let source = VolumeSource::Host { path: shared.display().to_string(), kind: String::new(), restore: None };
    pod.plan.volumes = vec![VolumeSpec { name: "shared".into(), source, group: None }];
    pod.sandbox();
    let ids = [("mounts", Some(true)), ("looks", Some(false)), ("apart", None)].map(|(name, bidirectional)| {
        let mut spec = pod.container(name, 0, &Behaviour::Run);
        spec.mounts =
            vec![MountSpec { volume: "shared".into(), path: "/s".into(), sub_path: String::new(), read_only: false }];
        spec.propagation.extend(bidirectional.map(|both| ("/s".into(), both)));
        (spec.security.add_capabilities, spec.security.apparmor) = (vec!["SYS_ADMIN".into()], Profile::Unconfined);
        pod.start_spec(spec).0
    });
    let mut run =
        |id: &str, script: &str| pod.probe(id, ProbeHandler::Exec { command: shell(script) }, PROBE_TIMEOUT).1;
    assert_eq!(run(&ids[0], "mount -t tmpfs tmpfs /s/disk && echo > /s/disk/new"), "");
    let seen = (shared.join("disk/new").exists(), run(&ids[1], "ls /s/disk"), run(&ids[2], "ls /s/disk"));
    nix::mount::umount(&shared.join("disk")).ok();
    pod.remove();
    assert!(nix::mount::umount(&shared).is_err(), "the mount that made the path shared must go with the pod");
    assert_eq!(seen, (true, "new\n".into(), String::new()));
}

fn only_logs_are_left_of_a_finished_pod(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "over");
    let memory = VolumeSource::Empty { memory: true, limit: Some(1 << 20) };
    pod.plan.volumes = vec![VolumeSpec { name: "memory".into(), source: memory, group: None }];
    pod.sandbox();
    let mut spec = pod.container("work", 0, &Behaviour::Run);
    let (volume, path, sub_path) = ("memory".into(), "/memory".into(), "part".into());
    spec.mounts = vec![MountSpec { volume, path, sub_path, read_only: false }];
    let (id, _) = pod.start_spec(ContainerSpec { command: shell("echo x > /memory/x; echo done"), ..spec });
    assert_eq!(pod.exited(&id).code, 0);
    assert!(pod.driver.leftovers().len() > 4, "{:?}", pod.driver.leftovers());
    pod.act(PodStep::RemoveSandbox);
    pod.expect("SandboxRemoved", |e| (*e == PodEvent::SandboxRemoved).then_some(()));
    let mut left = pod.driver.leftovers();
    if host::is_podman() {
        // It keeps the pause container for as long as the other.
        let pause = left.remove(left.iter().position(|name| name.starts_with("/skein_retired_")).expect("it is kept"));
        assert_eq!(pod.driver.inspect(&pause[1..]).state.and_then(|state| state.running), Some(false));
    }
    assert!(matches!(&left[..], [container, _dir] if container.contains("k8s_work_over")), "{left:?}");
    assert_eq!(log(pod.driver, &id, LogOptions::default()).as_deref(), Ok("done\n"));
    pod.remove();
}

fn oom_kill_is_reported(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "hungry");
    pod.sandbox();
    let spec = pod.container("web", 0, &Behaviour::Run);
    // Docker starts watching for OOM kills shortly after the start, so an immediate one is not always reported.
    let resources = ResourceSpec { memory_limit: Some(16 << 20), ..ResourceSpec::default() };
    let (id, _) = pod.start_spec(ContainerSpec {
        resources,
        command: shell("sleep 1; exec dd if=/dev/zero of=/dev/null bs=200M"),
        ..spec
    });
    let exit = pod.exited(&id);
    assert_eq!((exit.code, exit.oom), (137, true), "{exit:?}");
    pod.remove();
}

fn commands_probe_containers(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "asked");
    pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    let mut exec_probe = |script: &str, limit| pod.probe(&id, ProbeHandler::Exec { command: shell(script) }, limit);
    assert_eq!(exec_probe("echo fine", PROBE_TIMEOUT), (true, "fine\n".into()));
    assert_eq!(exec_probe("echo bad >&2; exit 3", PROBE_TIMEOUT), (false, "bad\n".into()));
    assert_eq!(exec_probe("dd if=/dev/zero bs=20k count=1 2>/dev/null", PROBE_TIMEOUT).1.len(), 10 * 1024);
    let (ok, output) = exec_probe("sleep 30", Duration::from_secs(1));
    assert_eq!((ok, output.as_str()), (false, "command timed out: \"/bin/sh -c sleep 30\" timed out after 1s"));
    pod.remove();
}

fn logs_are_read_in_parts_and_followed(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "talks");
    pod.sandbox();
    // Docker reads stdout and stderr concurrently, so simultaneous writes have no defined order.
    let stops = "trap 'exit 0' TERM; while [ ! -e /go ]; do sleep 0.1; done";
    let script = format!("echo one; sleep 0.3; echo two >&2; sleep 0.3; echo three; {stops}; echo four");
    let spec = pod.container("web", 0, &Behaviour::Run);
    let (id, _) = pod.start_spec(ContainerSpec { command: shell(&script), ..spec.clone() });
    await_log(pod.driver, &id, "one\ntwo\nthree\n");
    let read = |driver: &DockerDriver, options: LogOptions| log(driver, &id, options).expect("a log");
    let d = LogOptions::default();
    assert_eq!(read(pod.driver, LogOptions { tail_lines: Some(2), ..d }), "two\nthree\n");
    assert_eq!(read(pod.driver, LogOptions { limit_bytes: Some(5), ..d }), "one\nt");
    assert_eq!(read(pod.driver, LogOptions { since: Some(4_000_000_000), ..d }), "");
    let stamped = read(pod.driver, LogOptions { timestamps: true, tail_lines: Some(1), ..d });
    let (time, rest) = stamped.split_once(' ').expect("a time and a line");
    assert!(time.ends_with('Z') && time.contains('T') && rest == "three\n", "{stamped}");

    let followed =
        pod.driver.block_on(pod.driver.docker.open("n1", &id, LogOptions { follow: true, ..d })).expect("a log");
    fs::write(format!("/proc/{}/root/go", pod.driver.pid(&id)), "").expect("the container runs");
    assert_eq!(text(pod.driver.block_on(followed.try_collect::<Vec<_>>())).as_deref(), Ok("one\ntwo\nthree\nfour\n"));
    assert_eq!(pod.exited(&id).code, 0);
    assert_eq!(read(pod.driver, d), "one\ntwo\nthree\nfour\n", "the log outlives the container");

    let tty = ContainerSpec {
        name: "tty".into(),
        tty: true,
        stdin: true,
        command: shell("echo one; sleep 0.3; echo two >&2"),
        ..spec
    };
    let (id, _) = pod.start_spec(tty);
    pod.exited(&id);
    assert_eq!(log(pod.driver, &id, d).as_deref(), Ok("one\r\ntwo\r\n"));
    let unknown = log(pod.driver, "0123456789ab", d);
    assert!(unknown.is_err_and(|e| e.starts_with("No such container")));
    pod.remove();
}

fn log(driver: &DockerDriver, id: &str, options: LogOptions) -> Result<String, String> {
    text(driver.block_on(async { driver.docker.open("n1", id, options).await?.try_collect::<Vec<_>>().await }))
}

fn text(chunks: Result<Vec<bytes::Bytes>, String>) -> Result<String, String> {
    chunks.map(|chunks| String::from_utf8(chunks.concat()).expect("it is text"))
}

fn await_log(driver: &DockerDriver, id: &str, expected: &str) {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    while log(driver, id, LogOptions::default()).as_deref() != Ok(expected) {
        assert!(Instant::now() < deadline, "{:?}", log(driver, id, LogOptions::default()));
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn external_removal_is_detected(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "robbed");
    pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    host::with_docker(&host::socket(&pod.driver.dir), async |docker| {
        let force = RemoveContainerOptionsBuilder::default().force(true).build();
        docker.remove_container(&id, Some(force)).await.expect("the removal succeeds");
    });
    let listed = listed_when(&mut pod, |listed| listed.containers.is_empty());
    assert!(listed.sandbox.is_some(), "{listed:?}");
    pod.remove();
}

/// Skips listings from before a change, which the periodic resync may have sent.
fn listed_when(pod: &mut Pod<'_, DockerDriver>, has_changed: impl Fn(&ListedPod) -> bool) -> ListedPod {
    let mut listings = std::iter::repeat_with(|| pod.listed().expect("it is still known")).take(3);
    listings.find(has_changed).expect("a listing shows the change")
}

/// Simulates a reboot, or a restart of a daemon without live-restore.
fn exits_during_daemon_outage_are_listed(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "rebooted");
    let sandbox = pod.sandbox();
    let (id, _) = pod.start("web", 0, &Behaviour::Run);
    let pids = [&id, &sandbox.id].map(|id| Pid::from_raw(pod.driver.pid(id)));
    pod.driver.stop_daemon();
    for pid in pids {
        kill(pid, Signal::SIGKILL).expect("it runs without its daemon");
    }
    pod.driver.start_daemon();
    let listed = listed_when(&mut pod, |listed| listed.sandbox.is_none());
    assert!(matches!(&listed.containers[..], [c] if matches!(c.state, ContainerState::Exited(_))), "{listed:?}");
    assert_ne!(pod.sandbox().id, sandbox.id);
    pod.start("web", 1, &Behaviour::Run);
    pod.remove();
}

fn a_hanging_daemon_is_noticed(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "patient");
    let sandbox = pod.sandbox();
    let pid = fs::read_to_string(pod.driver.dir.join("pid")).expect("a pid file");
    let pid = Pid::from_raw(pid.trim().parse().expect("a pid"));
    kill(pid, Signal::SIGSTOP).expect("it runs");
    let message = pod.observe("Down", |o| match o {
        Observation::Down { message } => Some(message.clone()),
        _ => None,
    });
    kill(pid, Signal::SIGCONT).expect("it is there");
    assert!(message.contains("within 10 s"), "{message}");
    assert_eq!(pod.listed().expect("it is back").sandbox, Some(sandbox));
    pod.remove();
}

fn many_pods_start_at_once(driver: &mut DockerDriver) {
    const MANY: usize = 12;
    const FIRST_RESYNC: Duration = Duration::from_secs(29);
    let began = Instant::now();
    driver.restart_agent();
    Pod::new(driver, "many").listed();
    let plans: Vec<_> = (0..MANY).map(|n| Pod::new(driver, &format!("many-{n}")).plan).collect();
    for plan in &plans {
        let mut pod = Pod::resume(driver, plan);
        let spec = pod.sandbox_spec();
        pod.act(PodStep::CreateSandbox(spec));
    }
    let mut started = 0;
    while started < MANY {
        let (pod, event) = match driver.next(Duration::from_secs(60)) {
            Some(Observation::Pod { pod, event }) => (pod, event),
            Some(Observation::Listed { .. }) if began.elapsed() > FIRST_RESYNC => continue,
            other => panic!("the runtime's own actions must not trigger a listing: {other:?}"),
        };
        let plan = plans.iter().find(|p| p.pod == pod).expect("it is one of ours");
        match event {
            PodEvent::SandboxReady(_) => {
                let mut pod = Pod::resume(driver, plan);
                let spec = pod.container("web", 0, &Behaviour::Run);
                pod.act(PodStep::StartContainer(spec));
            }
            PodEvent::ContainerStarted { .. } => started += 1,
            other => panic!("{}: {other:?}", pod.name),
        }
    }
    eprintln!("{MANY} pods in {} ms", began.elapsed().as_millis());
    for plan in &plans {
        Pod::resume(driver, plan).act(PodStep::RemovePod { grace: PROBE_TIMEOUT });
    }
    let mut removed = 0;
    while removed < MANY {
        let observation = driver.next(Duration::from_secs(60)).expect("the pods are removed");
        removed += usize::from(matches!(observation, Observation::Pod { event: PodEvent::PodRemoved, .. }));
    }
}

/// The daemon completes calls whose caller has died, so the next agent must handle their results.
fn agent_resumes_after_crash_at_any_point(driver: &mut DockerDriver) {
    for (round, delay) in [0, 10, 40, 80, 120, 160, 200, 240, 300].into_iter().enumerate() {
        let delay = Duration::from_millis(delay);
        let mut pod = Pod::new(driver, &format!("cut-{round}"));
        let spec = pod.sandbox_spec();
        pod.act(PodStep::CreateSandbox(spec));
        std::thread::sleep(delay);
        pod.driver.restart_agent();
        pod.listed();
        let sandbox = pod.sandbox();

        let spec = pod.container("web", 0, &Behaviour::Serve { port: 8080 });
        pod.act(PodStep::StartContainer(spec.clone()));
        std::thread::sleep(delay / 2);
        pod.driver.restart_agent();
        let listed = pod.listed().expect("its sandbox is listed");
        assert_eq!(listed.sandbox.as_ref(), Some(&sandbox), "a complete sandbox is kept");
        let (id, _) = pod.start_spec(spec);
        let tcp = ProbeHandler::Tcp { host: pod.plan.address.to_string(), port: 8080 };
        let serves = (0..100).any(|_| {
            std::thread::sleep(Duration::from_millis(20));
            pod.probe(&id, tcp.clone(), PROBE_TIMEOUT).0
        });
        assert!(serves, "round {round}: the container is running but unreachable");
        let mut names = pod.driver.containers();
        names.sort();
        let uid = pod.plan.pod.uid;
        let expected =
            [format!("/k8s_POD_cut-{round}_contract_{uid}_0"), format!("/k8s_web_cut-{round}_contract_{uid}_0")];
        assert_eq!(names, expected, "round {round}");
        pod.remove();
    }
}
