//! Containers that do not start, restart or are not ready.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_insight::Severity;
use skein_kubelet::fake::{Image, Knobs, Latency, Life};

use super::support::{exits, fails, listed, pod, says, set_life, spec, workload};
use crate::why::World;

/// Errors of Docker's two image stores and of common registries, with their causes.
const PULL_ERRORS: &[(&str, &str)] = &[
    ("ImageNotFound", "manifest for r.example/a:1 not found: manifest unknown: manifest unknown"),
    ("ImageNotFound", r#"failed to resolve reference "r.example/a:1": r.example/a:1: not found"#),
    (
        "ImagePullDenied",
        "pull access denied for a, repository does not exist or may require 'docker login': denied: requested access \
         to the resource is denied",
    ),
    ("ImagePullDenied", r#"Head "https://r.example/v2/a/manifests/1": no basic auth credentials"#),
    ("ImagePullDenied", r#"Head "https://r.example/v2/a/manifests/1": unauthorized"#),
    ("RegistryUnreachable", r#"Get "https://r.example/v2/": dial tcp: lookup r.example on 192.0.2.1:53: no such host"#),
    (
        "RegistryUnreachable",
        r#"Get "https://r.example/v2/": net/http: request canceled (Client.Timeout exceeded while awaiting headers)"#,
    ),
    ("RegistryUntrusted", r#"Get "https://r.example/v2/": http: server gave HTTP response to HTTPS client"#),
    ("RegistryRateLimited", "toomanyrequests: You have reached your unauthenticated pull rate limit."),
    ("ImageWrongArchitecture", "no matching manifest for linux/arm64/v8 in the manifest list entries"),
    ("ImageDiskFull", "failed to register layer: write /usr/lib/x: no space left on device"),
    ("ImagePullFailed", "unsupported media type"),
];

fn unpullable(world: &mut World, image: &str, error: &str) {
    world.machine.docker.set_image(image, Image { local: false, pull_error: Some(error.into()), ..Image::default() });
}

#[test]
fn pull_errors_keep_their_cause_during_the_back_off() {
    let mut world = World::new();
    for (at, (_, error)) in PULL_ERRORS.iter().enumerate() {
        unpullable(&mut world, &format!("image:{at}"), error);
        world.create(&pod(&format!("p{at}"), &spec(&format!("image:{at}"), "", "")));
    }
    world.wait(4);
    for (at, (cause, error)) in PULL_ERRORS.iter().enumerate() {
        fails(&world, &format!("pod/p{at}"), cause, &[&format!("image:{at}"), error]);
    }
    let first = listed(&world);
    for _ in 0..90 {
        world.wait(1);
        assert_eq!(listed(&world), first);
    }
}

#[test]
fn image_name_policy_and_pull_secret() {
    let mut world = World::new();
    unpullable(&mut world, "private:1", "unauthorized: authentication required");
    world.create(&pod("name", &spec("Nginx:1", "", "")));
    world.create(&pod("never", &spec("local:1", "imagePullPolicy: Never", "")));
    world.create(&pod("login", &spec("private:1", "", "imagePullSecrets: [{name: regcred}]")));
    world.wait(4);
    fails(&world, "pod/name", "InvalidImageName", &["Nginx:1", "kubectl edit pod/name -n default"]);
    fails(&world, "pod/never", "ImageNotOnNode", &["local:1", "Never"]);
    fails(&world, "pod/login", "PullSecretMissing", &["regcred"]);
}

#[test]
fn slow_pull_becomes_a_problem_after_five_minutes() {
    let mut world = World::new();
    world.machine.docker.set_knobs(Knobs { pull: Latency::fixed(Duration::from_secs(900)), ..Knobs::default() });
    world.machine.docker.set_image("huge:1", Image { local: false, ..Image::default() });
    world.create(&pod("p", &spec("huge:1", "", "")));
    world.wait(60);
    assert_eq!(says(&world, "pod/p", "PullingImage", &["huge:1"]).severity, Severity::Info);
    world.wait(245);
    fails(&world, "pod/p", "PullingImage", &[]);
}

#[test]
fn missing_configuration() {
    let mut world = World::new();
    world.create("{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {colour: red}}");
    world.create("{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {user: hunter2}}");
    let env = |source: &str| format!("env: [{{name: A, valueFrom: {{{source}}}}}]");
    let volume = |source: &str| format!("volumes: [{{name: v, {source}}}]");
    let mount = || "volumeMounts: [{name: v, mountPath: /v}]".to_owned();
    let cases = [
        ("ConfigMapMissing", "envFrom: [{configMapRef: {name: nope}}]".into(), String::new(), "create configmap nope"),
        ("SecretMissing", env("secretKeyRef: {name: nope, key: a}"), String::new(), "create secret generic nope"),
        (
            "ConfigMapKeyMissing",
            env("configMapKeyRef: {name: settings, key: color}"),
            String::new(),
            "Its keys: colour",
        ),
        ("SecretKeyMissing", env("secretKeyRef: {name: login, key: word}"), String::new(), "login has no key word"),
        ("ConfigMapMissing", mount(), volume("configMap: {name: nope}"), "FailedMount"),
        ("SecretMissing", mount(), volume("secret: {secretName: nope}"), "FailedMount"),
        ("SecretKeyMissing", mount(), volume("secret: {secretName: login, items: [{key: k, path: k}]}"), "no key k"),
        ("MountFailed", mount(), volume("gitRepo: {repository: r}"), "the volume v"),
        (
            "ContainerConfigInvalid",
            "volumeMounts: [{name: v, mountPath: /v, subPathExpr: $(NOPE)}]".into(),
            volume("emptyDir: {}"),
            "NOPE",
        ),
        ("RunsAsRoot", "securityContext: {runAsNonRoot: true}".into(), String::new(), "runAsUser"),
    ];
    for (at, (cause, container, fields, words)) in cases.iter().enumerate() {
        world.create(&pod(&format!("p{at}"), &spec("app:1", container, fields)));
        world.wait(3);
        let text = format!("{:?}", fails(&world, &format!("pod/p{at}"), cause, &[words]));
        assert!(!text.contains("hunter2") && !text.contains("aHVudGVyMg"), "{text}");
    }
}

#[test]
fn runtime_cannot_start_the_process() {
    let mut world = World::new();
    let prefix = "failed to create task for container: OCI runtime create failed: unable to start container process";
    let cases = [
        ("CommandNotFound", r#"exec: "serve": executable file not found in $PATH: unknown"#),
        ("CommandNotExecutable", r#"exec: "/run.sh": permission denied: unknown"#),
        ("ImageWrongArchitecture", "exec /app: exec format error"),
        ("MountFailed", r#"error mounting "/a" to rootfs at "/b": not a directory: unknown"#),
        ("ContainerStartFailed", "error setting cgroup config for procHooks process"),
    ];
    for (at, (_, error)) in cases.iter().enumerate() {
        set_life(&mut world, &format!("image:{at}"), Life::Unstartable(format!("{prefix}: {error}")));
        world.create(&pod(&format!("p{at}"), &spec(&format!("image:{at}"), "", "")));
    }
    for _ in 0..8 {
        world.wait(5);
        for (at, (cause, error)) in cases.iter().enumerate() {
            fails(&world, &format!("pod/p{at}"), cause, &[error]);
        }
    }
}

#[test]
fn sandbox_that_cannot_be_created() {
    let mut world = World::new();
    world.machine.docker.set_knobs(Knobs { fail: 1_000, ..Knobs::default() });
    world.create(&pod("p", &spec("app:1", "", "automountServiceAccountToken: false")));
    world.wait(5);
    fails(&world, "pod/p", "SandboxFailed", &["something went wrong"]);
}

#[test]
fn exit_codes() {
    let mut world = World::new();
    let cases = [
        (0, "ContainerCompletes", "Job"),
        (3, "ContainerCrashed", "exits with code 3"),
        (126, "CommandNotExecutable", "126"),
        (127, "CommandNotFound", "127"),
        (137, "ContainerKilled", "SIGKILL"),
        (139, "ContainerCrashed", "segmentation fault"),
    ];
    for (code, ..) in cases {
        set_life(&mut world, &format!("exit:{code}"), exits(1, code));
        world.create(&pod(&format!("p{code}"), &spec(&format!("exit:{code}"), "", "")));
    }
    world.wait(20);
    for (code, cause, words) in cases {
        fails(&world, &format!("pod/p{code}"), cause, &["keeps restarting", words, "kubectl logs pod/p"]);
    }
}

#[test]
fn loops_keep_their_object_and_cause_and_end_with_recovery() {
    let mut world = World::new();
    set_life(&mut world, "crash:1", exits(20, 1));
    set_life(&mut world, "hog:1", Life::OutOfMemory { after: Duration::from_secs(5) });
    world.machine.docker.set_healthy("app:2", false);
    let probe = |kind: &str| format!("{kind}Probe: {{httpGet: {{path: /up, port: 80}}, periodSeconds: 5}}");
    let both = format!("{}, readinessProbe: {{tcpSocket: {{port: 80}}}}", probe("liveness"));
    world.create(&workload("Deployment", "crash", &spec("crash:1", "", ""), "replicas: 3"));
    world.create(&workload("Deployment", "hog", &spec("hog:1", "resources: {limits: {memory: 64Mi}}", ""), ""));
    world.create(&workload("Deployment", "dead", &spec("app:2", &both, ""), ""));
    world.create(&workload("Deployment", "slow", &spec("app:2", &probe("startup"), ""), ""));
    world.wait(70);
    fails(&world, "deploy/crash", "ContainerCrashed", &["has 3 pods that keep restarting"]);
    fails(&world, "deploy/hog", "OutOfMemory", &["limit of 64Mi", "-c c --limits=memory=128Mi"]);
    fails(&world, "deploy/dead", "LivenessProbeFailed", &["GET /up on port 80", "Liveness probe failed"]);
    fails(&world, "deploy/slow", "StartupProbeFailed", &["Startup probe failed"]);
    let mut seen = BTreeSet::new();
    for _ in 0..400 {
        world.wait(1);
        seen.insert(listed(&world));
    }
    assert_eq!(seen.iter().map(Vec::len).collect::<Vec<_>>(), [4], "{seen:#?}");
    set_life(&mut world, "crash:1", Life::Run);
    world.wait(430);
    says(&world, "deploy/crash", "Healthy", &["3 of 3"]);
    says(&world, &world.pods("crash")[0], "Healthy", &["with code 1"]);
}

#[test]
fn init_containers() {
    let mut world = World::new();
    set_life(&mut world, "migrate:1", exits(1, 2));
    world.create(&pod("fails", &spec("app:1", "", "initContainers: [{name: migrate, image: 'migrate:1'}]")));
    world.create(&pod("hangs", &spec("app:1", "", "initContainers: [{name: wait, image: 'app:1'}]")));
    world.wait(30);
    fails(&world, "pod/fails", "InitContainerFailed", &["init container migrate exits with code 2", "-c migrate"]);
    assert_eq!(says(&world, "pod/hangs", "InitContainerRunning", &[]).severity, Severity::Info);
    world.wait(275);
    fails(&world, "pod/hangs", "InitContainerRunning", &["-c wait"]);
}

#[test]
fn post_start_hook() {
    let mut world = World::new();
    world.machine.docker.set_healthy("app:2", false);
    world.create(&pod("p", &spec("app:2", "lifecycle: {postStart: {exec: {command: [setup]}}}", "")));
    world.wait(40);
    fails(&world, "pod/p", "PostStartHookFailed", &["postStart"]);
}

#[test]
fn readiness_gets_time_only_at_the_start() {
    let mut world = World::new();
    let probe = "readinessProbe: {httpGet: {path: /ready, port: 80}, periodSeconds: 2}";
    world.machine.docker.set_healthy("app:2", false);
    world.create(&pod("never", &spec("app:2", probe, "")));
    world.create(&pod("later", &spec("app:1", probe, "")));
    world.create(&pod("gated", &spec("app:1", "", "readinessGates: [{conditionType: example.com/lb}]")));
    world.wait(10);
    assert_eq!(listed(&world), []);
    world.machine.docker.set_healthy("app:1", false);
    world.wait(10);
    assert_eq!(listed(&world), [("later".to_owned(), "ReadinessProbeFailed".to_owned())]);
    world.wait(105);
    fails(&world, "pod/never", "ReadinessProbeFailed", &["GET /ready on port 80", "Readiness probe failed"]);
    fails(&world, "pod/gated", "ReadinessGateClosed", &["example.com/lb"]);
}

#[test]
fn steps_of_a_normal_start() {
    let mut world = World::new();
    let probe = |kind: &str| format!("{kind}Probe: {{tcpSocket: {{port: 80}}, initialDelaySeconds: 200}}");
    world.create(&pod("startup", &spec("app:1", &probe("startup"), "")));
    world.create(&pod("readiness", &spec("app:1", &probe("readiness"), "")));
    world.wait(3);
    world.machine.docker.set_knobs(Knobs { start: Latency::fixed(Duration::from_secs(900)), ..Knobs::default() });
    world.create(&pod("slow", &spec("app:1", "", "")));
    world.wait(100);
    assert_eq!(listed(&world), []);
    says(&world, "pod/startup", "StartupProbePending", &["port 80"]);
    says(&world, "pod/readiness", "ReadinessProbePending", &[]);
    world.wait(25);
    fails(&world, "pod/slow", "ContainerCreating", &["node n1"]);
}
