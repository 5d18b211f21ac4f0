//! Pods that start without a pause container.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;

use skein_kubelet::action::{
    ContainerSpec, ContainerState, ListedContainer, ListedSandbox, Observation, PodEvent, PodStep, ProbeHandler,
    SandboxSpec,
};
use skein_kubelet::contract::{Behaviour, Driver, Pod};

use crate::DockerScenario;
use crate::driver::{DockerDriver, shell};
use crate::network::await_server;

pub const SCENARIOS: &[(&str, DockerScenario)] = &[
    ("deferred_container_sees_what_any_other_sees", sees_what_any_other_sees),
    ("deferred_start_fails_like_any_other", fails_like_any_other),
    ("deferred_pod_is_adopted_and_restarted", is_adopted_and_restarted),
    ("deferred_pod_shares_its_namespaces_with_a_debugger", shares_its_namespaces_with_a_debugger),
    ("deferred_command_runs_once_whenever_the_agent_dies", runs_once_whenever_the_agent_dies),
    ("deferred_command_is_started_after_a_reboot_only_if_it_never_ran", survives_a_reboot_at_the_gate),
];

const SERVE: Behaviour = Behaviour::Serve { port: 8080 };
const TIMEOUT: Duration = Duration::from_secs(20);

fn sees_what_any_other_sees(driver: &mut DockerDriver) {
    let script = "exec >/dev/termination-log 2>&1; cat /proc/net/route /etc/hostname /etc/hosts /etc/resolv.conf; \
        echo $$ $0; hostname; id; pwd; env; ulimit -n; ulimit -Hn; ls /proc/self/fd; stat -c %a /dev/shm; \
        stat -fc %b /dev/shm; busybox grep -E '^(Cap|Seccomp|NoNew|SigBlk|SigIgn)' /proc/self/status; \
        cd /proc/sys/net/ipv4; cat ping_group_range ip_unprivileged_port_start";
    let mut pod = Pod::new(driver, "alike");
    for user in [None, Some("1000:1000")] {
        let [general, deferred] = [(false, 2), (true, 1)].map(|(may_defer, containers)| {
            sandbox(&mut pod, may_defer);
            let mut spec = pod.container("web", 0, &Behaviour::Run);
            spec.command = ["sh", "-c", script].map(Into::into).into();
            (spec.security.user, spec.security.read_only_root) = (user.map(Into::into), user.is_some());
            let (id, _) = pod.start_spec(spec);
            let exit = pod.exited(&id);
            assert_eq!((exit.code, pod.driver.containers().len()), (0, containers), "{}", exit.message);
            pod.remove();
            exit.message
        });
        assert!(general.contains("eth0"), "{general}");
        assert_eq!(deferred, general);
    }
}

fn fails_like_any_other(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "failing");
    let [general, deferred] = [false, true].map(|may_defer| {
        sandbox(&mut pod, may_defer);
        let spec = ContainerSpec { command: vec!["missing".into()], ..pod.container("web", 0, &Behaviour::Run) };
        pod.act(PodStep::StartContainer(spec));
        // The listing that a deferred failure causes may come before its report.
        let (mut failure, mut is_settled) = (None, !may_defer);
        let failure = pod.observe("ContainerFailed with a listing", |observation| {
            match observation {
                Observation::Pod { event: PodEvent::ContainerFailed { created, message, .. }, .. } => {
                    assert!(!message.is_empty(), "it failed without a message");
                    failure = Some((*created, message.clone()));
                }
                Observation::Listed { pods, .. } => {
                    // A listing during the repeated start has that start's container, which the kubelet removes.
                    let is_created = |it: &ListedContainer| it.state == ContainerState::Created;
                    is_settled |= matches!(&pods[..], [it] if it.containers.iter().all(is_created));
                }
                _ => {}
            }
            failure.clone().filter(|_| is_settled)
        });
        let left = pod.driver.containers();
        assert!(matches!(&left[..], [pause] if pause.contains("k8s_POD_")), "{left:?}");
        pod.remove();
        failure
    });
    assert_eq!(deferred, general);
}

fn is_adopted_and_restarted(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "restarted");
    let created = sandbox(&mut pod, true);
    let (id, _) = pod.start("web", 0, &SERVE);
    exec(&mut pod, &id, "echo -n kept >/dev/shm/file");
    pod.driver.restart_agent();
    assert_eq!(pod.listed().expect("it is adopted").sandbox, Some(created));
    assert_eq!((pod.start("web", 0, &SERVE).0, pod.driver.containers().len()), (id.clone(), 1));
    await_server(&pod.plan);

    kill_and_remove(&mut pod, id);
    let dialled = TcpStream::connect_timeout(&(pod.plan.address, 8080).into(), TIMEOUT);
    assert_eq!(dialled.expect_err("nothing listens").kind(), ErrorKind::ConnectionRefused);
    let (id, _) = pod.start("web", 1, &SERVE);
    await_server(&pod.plan);
    assert_eq!(exec(&mut pod, &id, "cat /dev/shm/file"), "kept");
    pod.remove();
}

fn shares_its_namespaces_with_a_debugger(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "debugged");
    sandbox(&mut pod, true);
    let (first, _) = pod.start("web", 0, &SERVE);
    let (debugger, _) = pod.start("debugger", 0, &Behaviour::Run);
    let shared = "hostname; cat /etc/hostname; stat -Lc %d:%i /dev/shm /proc/1/ns/net";
    let with_ipc = format!("{shared} /proc/1/ns/ipc");
    assert_eq!(exec(&mut pod, &debugger, &with_ipc), exec(&mut pod, &first, &with_ipc));

    kill_and_remove(&mut pod, first);
    pod.driver.restart_agent();
    assert_eq!(pod.listed().and_then(|listed| listed.sandbox?.address), Some(pod.plan.address));
    let (second, _) = pod.start("web", 1, &SERVE);
    await_server(&pod.plan);
    assert_eq!(exec(&mut pod, &debugger, shared), exec(&mut pod, &second, shared));
    pod.remove();
}

fn runs_once_whenever_the_agent_dies(driver: &mut DockerDriver) {
    for delay in [5, 50, 100, 200] {
        let mut pod = Pod::new(driver, &format!("interrupted-{delay}"));
        let created = sandbox(&mut pod, true);
        let command = shell("trap exit TERM; echo -n ran >>/etc/hosts; httpd -f -p 8080 -h /www & wait");
        let spec = ContainerSpec { command, ..pod.container("web", 0, &SERVE) };
        pod.act(PodStep::StartContainer(spec.clone()));
        std::thread::sleep(Duration::from_millis(delay));
        pod.driver.restart_agent();
        let listed = pod.listed().expect("its sandbox is listed");
        assert_eq!(listed.sandbox, Some(created));
        assert!(!listed.containers.iter().any(|c| matches!(c.state, ContainerState::Exited(_))), "{listed:?}");
        let (id, _) = pod.start_spec(spec);
        await_server(&pod.plan);
        let hosts = fs::read_to_string(format!("/proc/{}/root/etc/hosts", pod.driver.pid(&id))).expect("it runs");
        assert!(hosts.ends_with("\nran"), "{hosts}");
        pod.remove();
    }
}

/// Recreates the files that a reboot can leave.
fn survives_a_reboot_at_the_gate(driver: &mut DockerDriver) {
    let mut pod = Pod::new(driver, "rebooted");
    sandbox(&mut pod, true);
    let (id, _) = pod.start("web", 0, &SERVE);
    pod.driver.kill(&id);
    pod.exited(&id);
    let uid = pod.plan.pod.uid;
    let dir = pod.driver.dir.join(format!("agent/pods/{uid}"));
    let record = fs::read_to_string(dir.join("sandbox.json")).expect("the sandbox is deferred");
    fs::write(dir.join("sandbox.json"), record.replace(r#""boot_id":""#, r#""boot_id":"former-"#)).expect("written");
    for (file, never_ran) in [("gate/socket", false), ("gate/unopened", true)] {
        fs::write(dir.join(file), "").expect("written");
        pod.driver.restart_agent();
        let listed = pod.listed().expect("it has a container");
        assert_eq!((listed.sandbox, listed.containers[0].state == ContainerState::Created), (None, never_ran));
    }
    // The marker stays, and says nothing about the next container.
    sandbox(&mut pod, true);
    pod.start("web", 0, &SERVE);
    pod.driver.restart_agent();
    let listed = pod.listed().expect("it runs").containers;
    assert!(matches!(&listed[..], [only] if matches!(only.state, ContainerState::Running { .. })), "{listed:?}");
    pod.remove();
}

fn sandbox(pod: &mut Pod<'_, DockerDriver>, may_defer: bool) -> ListedSandbox {
    pod.sandbox_of(SandboxSpec { may_defer, ..pod.sandbox_spec() })
}

fn exec(pod: &mut Pod<'_, DockerDriver>, id: &str, script: &str) -> String {
    let (is_ok, output) = pod.probe(id, ProbeHandler::Exec { command: shell(script) }, TIMEOUT);
    assert!(is_ok, "{script}: {output}");
    output
}

fn kill_and_remove(pod: &mut Pod<'_, DockerDriver>, id: String) {
    pod.driver.kill(&id);
    pod.exited(&id);
    pod.act(PodStep::RemoveContainer { id });
    pod.expect("ContainerRemoved", |event| matches!(event, PodEvent::ContainerRemoved { .. }).then_some(()));
}
