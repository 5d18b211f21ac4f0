//! Tests of each check's decisions and messages across versions.

use serde_json::{Value, json};

use super::*;

/// Returns a pod that satisfies `restricted`, with init container `i` and containers `c` and `d`.
fn good() -> Value {
    let container = |name: &str| {
        json!({"name": name, "image": "i", "securityContext":
            {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}})
    };
    json!({"metadata": {"annotations": {}}, "spec": {
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "initContainers": [container("i")], "containers": [container("c"), container("d")], "volumes": [],
    }})
}

/// Returns the violations of `standard` by the `good` pod after applying `changes`, each a JSON pointer and its new
/// value.
fn violation_message(standard: &str, changes: &[(&str, Value)]) -> String {
    let mut pod = good();
    for (pointer, value) in changes {
        let (parent, name) = pointer.rsplit_once('/').unwrap();
        let parent = pod.pointer_mut(parent).unwrap_or_else(|| panic!("{parent} is not there"));
        match value {
            Value::Null => drop(parent.as_object_mut().unwrap().remove(name)),
            value => parent[name] = value.clone(),
        }
    }
    let (level, version) = standard.split_once(':').unwrap_or((standard, "latest"));
    let standard = Standard { level: level.parse().unwrap(), version: version.parse().unwrap() };
    let found = violations(standard, &Pod { annotations: &pod["metadata"]["annotations"], spec: &pod["spec"] });
    let all: Vec<_> = found.iter().map(|Violation { reason, detail }| format!("{reason} ({detail})")).collect();
    all.join(", ")
}

const C: &str = "/spec/containers/0/securityContext";
const D: &str = "/spec/containers/1/securityContext";

#[track_caller]
fn check(standard: &str, changes: &[(&str, Value)], expected: &str) {
    assert_eq!(violation_message(standard, changes), expected, "{standard} {changes:?}");
}

/// Returns the JSON pointer to a field of container `c`'s security context.
fn of_c(member: &str) -> String {
    format!("{C}/{member}")
}

#[test]
fn the_tables_are_in_upstreams_order() {
    for table in [&BASELINE[..], &RESTRICTED[..]] {
        let upstream = table.iter().take_while(|check| !check.id.starts_with("containerOptions"));
        assert!(upstream.is_sorted_by_key(|check| check.id));
    }
    assert!(RESTRICTED.iter().all(|c| c.overrides.is_empty() || BASELINE.iter().any(|b| b.id == c.overrides)));
}

#[test]
fn compliant_pod_passes_every_standard() {
    for standard in ["privileged", "baseline", "restricted", "baseline:v1.0", "restricted:v1.0", "restricted:v1.24"] {
        check(standard, &[], "");
    }
}

#[test]
fn host_sharing_is_checked() {
    let yes = || json!(true);
    let all = [("/spec/hostNetwork", yes()), ("/spec/hostPID", yes()), ("/spec/hostIPC", yes())];
    check("baseline", &all, "host namespaces (hostNetwork=true, hostPID=true, hostIPC=true)");
    check("privileged", &all, "");
    check("baseline", &[("/spec/hostPID", json!(false))], "");

    let ports = |ports: &[u16]| {
        let all: Vec<_> = ports.iter().map(|port| json!({"containerPort": 80, "hostPort": port})).collect();
        json!(all)
    };
    check("baseline", &[("/spec/containers/0/ports", ports(&[0]))], "");
    check("baseline", &[("/spec/containers/0/ports", ports(&[0, 80]))], r#"hostPort (container "c" uses hostPort 80)"#);
    let two = [("/spec/initContainers/0/ports", ports(&[9, 80])), ("/spec/containers/1/ports", ports(&[80]))];
    check("baseline", &two, r#"hostPort (containers "i", "d" use hostPorts 80, 9)"#);

    let host = |host: &str| json!({"httpGet": {"host": host, "port": 1}});
    let probes = [
        ("/spec/containers/1/livenessProbe", host("10.0.0.9")),
        ("/spec/containers/1/lifecycle", json!({"preStop": {"tcpSocket": {"host": "a", "port": 1}}})),
        ("/spec/containers/0/readinessProbe", host("")),
    ];
    let one = r#"probe or lifecycle host (container "d" uses probe or lifecycle hosts "10.0.0.9", "a")"#;
    check("baseline", &probes, one);
    check("baseline:v1.33", &probes, "");
    let two = [("/spec/containers/1/startupProbe", host("a")), ("/spec/containers/0/startupProbe", host("a"))];
    check("baseline", &two, r#"probe or lifecycle host (containers "c", "d" use probe or lifecycle host "a")"#);

    let process = || json!({"hostProcess": true});
    let both = [("/spec/securityContext/windowsOptions", process()), (&*of_c("windowsOptions"), process())];
    check(
        "baseline",
        &both,
        r#"hostProcess (pod and container "c" must not set securityContext.windowsOptions.hostProcess=true)"#,
    );
}

#[test]
fn volume_types_are_checked() {
    let volumes = |all: Value| [("/spec/volumes", all)];
    let two = volumes(
        json!([{"name": "a", "hostPath": {"path": "/"}}, {"name": "b", "nfs": {}}, {"name": "c", "emptyDir": {}}]),
    );
    check("baseline", &two, r#"hostPath volumes (volume "a")"#);
    let both = r#"restricted volume types (volumes "a", "b" use restricted volume types "hostPath", "nfs")"#;
    check("restricted", &two, both);
    check("restricted:v1.0", &two, both);
    let one = volumes(json!([{"name": "a", "hostPath": {"path": "/"}}]));
    let message = r#"restricted volume types (volume "a" uses restricted volume type "hostPath")"#;
    check("restricted", &one, message);
    check("restricted", &volumes(json!([{"name": "a"}])), &message.replace("hostPath", "unknown"));
    let hidden = volumes(json!([{"name": "a", "emptyDir": {}, "hostPath": {"path": "/"}}]));
    check("restricted", &hidden, message);
    for kind in ALLOWED_VOLUMES {
        check("restricted", &volumes(json!([{"name": "a", (kind): {}}])), "");
    }
}

const ALLOWED_VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

#[test]
fn process_privileges_are_checked() {
    let privileged = [(&*of_c("privileged"), json!(true))];
    check("baseline", &privileged, r#"privileged (container "c" must not set securityContext.privileged=true)"#);

    let adds = |all: Value| json!({"add": all, "drop": ["ALL"]});
    let raw = [(&*of_c("capabilities"), adds(json!(["NET_RAW", "CHOWN", "BPF"])))];
    let common = r#"non-default capabilities (container "c" must not include "BPF", "NET_RAW" in securityContext.capabilities.add)"#;
    check("baseline", &raw, common);
    check("restricted:v1.21", &raw, common);
    let strict = r#"unrestricted capabilities (container "c" must not include "BPF", "CHOWN", "NET_RAW" in securityContext.capabilities.add)"#;
    check("restricted", &raw, strict);
    check("restricted", &[(&*of_c("capabilities"), adds(json!(["NET_BIND_SERVICE"])))], "");
    let not_dropped = [
        (&*of_c("capabilities"), Value::Null),
        ("/spec/containers/1/securityContext/capabilities", json!({"add": ["KILL"], "drop": ["all"]})),
    ];
    check("baseline", &not_dropped, "");
    check(
        "restricted",
        &not_dropped,
        r#"unrestricted capabilities (containers "c", "d" must set securityContext.capabilities.drop=["ALL"]; container "d" must not include "KILL" in securityContext.capabilities.add)"#,
    );

    let escalates = [(&*of_c("allowPrivilegeEscalation"), Value::Null)];
    let message =
        r#"allowPrivilegeEscalation != false (container "c" must set securityContext.allowPrivilegeEscalation=false)"#;
    check("restricted", &escalates, message);
    check("restricted", &[(&*of_c("allowPrivilegeEscalation"), json!(true))], message);
    check("restricted:v1.7", &escalates, "");
    check("baseline", &escalates, "");

    let non_root = |value: Value| ("/spec/securityContext/runAsNonRoot", value);
    let own = |value: bool| (of_c("runAsNonRoot"), json!(value));
    let reason = "runAsNonRoot != true";
    let all = r#"pod or containers "i", "c", "d" must set securityContext.runAsNonRoot=true"#;
    check("restricted", &[non_root(Value::Null)], &format!("{reason} ({all})"));
    let (yes, no) = (own(true), own(false));
    let rest = r#"pod or containers "i", "d" must set securityContext.runAsNonRoot=true"#;
    check("restricted", &[non_root(Value::Null), (&*yes.0, yes.1.clone())], &format!("{reason} ({rest})"));
    let bad = r#"container "c" must not set securityContext.runAsNonRoot=false"#;
    check("restricted", &[(&*no.0, no.1.clone())], &format!("{reason} ({bad})"));
    check("restricted", &[non_root(json!(false)), (&*no.0, no.1.clone())], &format!("{reason} (pod and {bad})"));

    let root = [("/spec/securityContext/runAsUser", json!(0)), (&*of_c("runAsUser"), json!(0))];
    check("restricted", &root, r#"runAsUser=0 (pod and container "c" must not set runAsUser=0)"#);
    check("restricted", &[("/spec/securityContext/runAsUser", json!(1))], "");
    check("restricted:v1.22", &root, "");
}

#[test]
fn kernel_confinement_is_checked() {
    let kind = |name: &str| json!({"type": name});
    let annotated = |name: &str, value: &str| ("/metadata/annotations", json!({name: value}));
    let name = "container.apparmor.security.beta.kubernetes.io/c";
    check("baseline", &[annotated(name, "localhost/mine")], "");
    check(
        "baseline",
        &[annotated(name, "unconfined")],
        &format!(
            r#"forbidden AppArmor profile (annotation must not set AppArmor profile type to "{name}="unconfined"")"#
        ),
    );
    let both =
        [("/spec/securityContext/appArmorProfile", kind("Unconfined")), (&*of_c("appArmorProfile"), kind("Odd"))];
    check(
        "baseline",
        &both,
        r#"forbidden AppArmor profiles (pod and container "c" must not set AppArmor profile type to "Odd", "Unconfined")"#,
    );
    check("baseline", &[("/spec/securityContext/appArmorProfile", kind("Localhost"))], "");

    let masked = [(&*of_c("procMount"), json!("Unmasked")), ("/spec/hostUsers", json!(false))];
    let message = r#"procMount (container "c" must not set securityContext.procMount to "Unmasked")"#;
    for standard in ["baseline", "baseline:v1.34", "restricted", "restricted:v1.34"] {
        check(standard, &masked, message);
    }
    check("baseline", &[(&*of_c("procMount"), json!("Default"))], "");

    let options = |kind: &str, user: &str, role: &str| json!({"type": kind, "user": user, "role": role});
    let pointer = "/spec/securityContext/seLinuxOptions";
    check("baseline", &[(pointer, options("container_engine_t", "", ""))], "");
    let set = "set forbidden securityContext.seLinuxOptions:";
    check(
        "baseline:v1.30",
        &[(pointer, options("container_engine_t", "", ""))],
        &format!(r#"seLinuxOptions (pod {set} type "container_engine_t")"#),
    );
    let both = [(pointer, options("a", "u", "")), (&*of_c("seLinuxOptions"), options("b", "", "r"))];
    check(
        "baseline",
        &both,
        &format!(
            r#"seLinuxOptions (pod and container "c" {set} types "a", "b"; user may not be set; role may not be set)"#
        ),
    );

    let none = [("/spec/securityContext/seccompProfile", Value::Null)];
    check("baseline", &none, "");
    check(
        "restricted",
        &none,
        r#"seccompProfile (pod or containers "i", "c", "d" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#,
    );
    check("restricted:v1.18", &none, "");
    let bad =
        [("/spec/securityContext/seccompProfile", kind("Unconfined")), (&*of_c("seccompProfile"), kind("Localhost"))];
    let message = r#"seccompProfile (pod must not set securityContext.seccompProfile.type to "Unconfined")"#;
    check("baseline", &bad, message);
    check("restricted", &bad, message);
    let name = "container.seccomp.security.alpha.kubernetes.io/c";
    check(
        "baseline:v1.18",
        &[annotated(name, "unconfined")],
        &format!(r#"seccompProfile (forbidden annotation {name}="unconfined")"#),
    );
    check("baseline:v1.18", &[annotated(name, "docker/default")], "");
    check("baseline:v1.19", &[annotated(name, "unconfined")], "");

    let sysctls = [(
        "/spec/securityContext/sysctls",
        json!([{"name": "net.ipv4.tcp_rmem", "value": "1"}, {"name": "kernel.msgmax", "value": "1"}]),
    )];
    check("baseline", &sysctls, "forbidden sysctls (kernel.msgmax)");
    check("baseline:v1.31", &sysctls, "forbidden sysctls (net.ipv4.tcp_rmem, kernel.msgmax)");
}

#[test]
fn ephemeral_containers_are_checked() {
    let shell = json!([{"name": "e", "securityContext": {"privileged": true}}]);
    let message = r#"privileged (container "e" must not set securityContext.privileged=true)"#;
    check("baseline", &[("/spec/ephemeralContainers", shell)], message);
}

#[test]
fn windows_and_user_namespace_pods_are_not_exempt() {
    let settings =
        [("/spec/os", json!({"name": "windows"})), ("/spec/hostUsers", json!(false)), (D, json!({"runAsUser": 0}))];
    let message = violation_message("restricted", &settings);
    for reason in ["allowPrivilegeEscalation != false", "unrestricted capabilities", "runAsUser=0"] {
        assert!(message.contains(reason), "{message}");
    }
}
