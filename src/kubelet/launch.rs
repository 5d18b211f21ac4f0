//! Builds a container's runtime spec: command, environment, mounts, limits and security context.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod, PodSpec, SecurityContext};
use sha2::{Digest, Sha256};

use skein_object::cause::kubelet::RootUser;
use skein_object::cause::{Cause, Failure};
use skein_object::container_options::ContainerOptions;
use skein_object::{Key, keys, kinds, pod_security};
use skein_state::store::Snapshot;

use super::action::{ContainerSpec, MountSpec, Profile, SecuritySpec};
use super::device_plugins::Assignment;
use super::env::Env;
use super::fields::DownwardApi;
use super::persistent::is_read_only;
use super::resources::resources;
use super::volumes::is_kubelet_written;
use super::{docker, options};

const TERMINATION_MESSAGE_PATH: &str = "/dev/termination-log";

/// Builds the runtime spec for one start of `container`. `image_user` is the image's default user (`None` for root).
///
/// # Errors
/// Returns upstream's message for a missing or conflicting setting. The container then waits with reason
/// `CreateContainerConfigError`.
pub(super) fn container_spec(
    view: &Snapshot,
    downward: &DownwardApi<'_>,
    spec: &PodSpec,
    container: &Container,
    attempt: u32,
    image_user: Option<&str>,
) -> Result<ContainerSpec, Failure> {
    let options = options::checked(view, downward.pod, &container.name)?;
    let env = Env::of(view, downward, container)?;
    let expand = |texts: &Option<Vec<String>>| texts.iter().flatten().map(|t| env.expand(t)).collect();
    let reports_log = downward.pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(keys::REPORT_LOG));
    Ok(ContainerSpec {
        name: container.name.clone(),
        attempt,
        reuse: None,
        hash: hash(container),
        image: container.image.clone().unwrap_or_default(),
        image_id: None,
        command: expand(&container.command),
        args: expand(&container.args),
        working_dir: container.working_dir.clone().filter(|d| !d.is_empty()),
        mounts: mounts(spec, container, &env)?,
        propagation: propagation(container),
        recursive_read_only: recursive_read_only(container),
        resources: resources(spec, container, downward.capacity),
        security: security(downward.pod, spec, container, image_user, &options)?,
        stdin: container.stdin.unwrap_or(false),
        stdin_once: container.stdin_once.unwrap_or(false),
        awaits_attach: docker::awaits_attach(downward.pod, &container.name),
        tty: container.tty.unwrap_or(false),
        termination_message_path: match container.termination_message_path.as_deref() {
            None => TERMINATION_MESSAGE_PATH.into(),
            Some("") => String::new(),
            Some(path) => absolute(path),
        },
        log_on_success: reports_log && spec.containers.iter().any(|main| main.name == container.name),
        message_from_log: reports_log
            || container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError"),
        env: docker::expand_variables(downward.pod, &container.name, env.variables()),
        metadata: docker::metadata(view, downward.pod, &container.name).unwrap_or_default(),
        devices: Vec::new(),
        plugin_devices: Assignment::new(),
        at_most_once: false,
        may_mount_data_dir: may_mount_data_dir(view, downward.pod),
        pid_namespace_of: None,
        options,
    })
}

/// Returns whether the pod's namespace allows mounting the agent's data directory.
fn may_mount_data_dir(view: &Snapshot, pod: &Pod) -> bool {
    let namespace = Key::cluster(&kinds::NAMESPACE, pod.metadata.namespace.as_deref().unwrap_or_default());
    let level = view.get(&namespace).and_then(|entry| entry.labels.get(pod_security::ENFORCE));
    pod_security::allows_data_dir(level.map(String::as_str))
}

/// Hashes a container's identity; a running container with a different hash is replaced. Only name and image are
/// hashed: nothing else that needs a restart can change on a running pod, and a new default in a newer agent must not
/// restart every container.
pub(super) fn hash(container: &Container) -> String {
    let mut hash = Sha256::new();
    for part in [container.name.as_str(), container.image.as_deref().unwrap_or_default()] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hex::encode(&hash.finalize()[..8])
}

fn mounts(spec: &PodSpec, container: &Container, env: &Env) -> Result<Vec<MountSpec>, String> {
    let is_forced_read_only = |name: &str| {
        spec.volumes.iter().flatten().any(|v| v.name == name && (is_kubelet_written(v) || is_read_only(v)))
    };
    let mut mounts: Vec<MountSpec> = Vec::new();
    for m in container.volume_mounts.iter().flatten() {
        let path = absolute(&m.mount_path);
        // A later mount at the same path hides the earlier one, and a runtime may reject duplicates.
        mounts.retain(|earlier| earlier.path != path);
        mounts.push(MountSpec {
            volume: m.name.clone(),
            path,
            sub_path: match &m.sub_path_expr {
                Some(expression) if !expression.is_empty() => check_sub_path(env.expand_all(expression)?)?,
                _ => m.sub_path.clone().unwrap_or_default(),
            },
            read_only: m.read_only.unwrap_or(false) || is_forced_read_only(&m.name),
        });
    }
    Ok(mounts)
}

/// Validation allows `Bidirectional` to privileged containers only.
fn propagation(container: &Container) -> Vec<(String, bool)> {
    let mounts = container.volume_mounts.iter().flatten().filter_map(|mount| {
        let mode = mount.mount_propagation.as_deref().filter(|mode| *mode != "None")?;
        Some((absolute(&mount.mount_path), mode == "Bidirectional"))
    });
    mounts.collect()
}

fn recursive_read_only(container: &Container) -> Vec<(String, bool)> {
    let mounts = container.volume_mounts.iter().flatten().filter_map(|mount| {
        let mode = mount.recursive_read_only.as_deref().filter(|mode| *mode != "Disabled")?;
        Some((absolute(&mount.mount_path), mode == "Enabled"))
    });
    mounts.collect()
}

/// Rejects an expanded `subPathExpr` that escapes the volume.
fn check_sub_path(path: String) -> Result<String, String> {
    if path.starts_with('/') {
        return Err(format!("error SubPath `{path}` must not be an absolute path"));
    }
    if path.split('/').any(|part| part == "..") {
        return Err(format!("unable to provision SubPath `{path}`: must not contain '..'"));
    }
    Ok(path)
}

/// Makes a path absolute relative to `/`, as upstream's kubelet does, and removes redundant slashes.
pub(super) fn absolute(path: &str) -> String {
    Path::new("/").join(path).components().collect::<PathBuf>().display().to_string()
}

fn security(
    of: &Pod,
    spec: &PodSpec,
    container: &Container,
    image_user: Option<&str>,
    options: &ContainerOptions,
) -> Result<SecuritySpec, Failure> {
    let none = SecurityContext::default();
    let own = container.security_context.as_ref().unwrap_or(&none);
    let pod = spec.security_context.clone().unwrap_or_default();
    let user = own.run_as_user.or(pod.run_as_user);
    let group = own.run_as_group.or(pod.run_as_group);
    // An image may name a group too.
    let image_user = image_user.and_then(|u| u.split(':').next()).filter(|u| !u.is_empty()).unwrap_or("0");
    if own.run_as_non_root.or(pod.run_as_non_root) == Some(true)
        && let Some(problem) = verify_non_root(user, image_user, options)
    {
        let message = format!("{problem} (pod: {:?}, container: {})", full_name(of), container.name);
        return Err(Cause::RootUser(problem).saying(message));
    }
    let capabilities = own.capabilities.clone().unwrap_or_default();
    let seccomp = own.seccomp_profile.clone().or(pod.seccomp_profile);
    let to_profile = |of: Option<AppArmorProfile>| of.map(|of| profile(&of.type_, of.localhost_profile));
    let apparmor = to_profile(own.app_armor_profile.clone()).or_else(|| apparmor_from_annotation(of, container));
    Ok(SecuritySpec {
        user: match (user, group) {
            _ if options.text("user").is_some() => options.text("user").map(str::to_owned),
            (Some(user), Some(group)) => Some(format!("{user}:{group}")),
            (None, Some(group)) => Some(format!("{image_user}:{group}")),
            (Some(user), None) => Some(user.to_string()),
            (None, None) => None,
        },
        groups: pod.supplemental_groups.into_iter().flatten().chain(pod.fs_group).collect(),
        privileged: own.privileged.unwrap_or(false),
        read_only_root: own.read_only_root_filesystem.unwrap_or(false),
        add_capabilities: capabilities.add.unwrap_or_default(),
        drop_capabilities: capabilities.drop.unwrap_or_default(),
        no_new_privileges: own.allow_privilege_escalation == Some(false),
        host_pid: spec.host_pid == Some(true),
        host_ipc: spec.host_ipc == Some(true),
        seccomp: seccomp.map(|of| profile(&of.type_, of.localhost_profile)).unwrap_or_default(),
        apparmor: apparmor.or_else(|| to_profile(pod.app_armor_profile)).unwrap_or_default(),
    })
}

fn profile(kind: &str, name: Option<String>) -> Profile {
    match kind {
        "Unconfined" => Profile::Unconfined,
        "Localhost" => Profile::Named(name.unwrap_or_default()),
        _ => Profile::Runtime,
    }
}

/// Reads a container's AppArmor profile from the annotation used before Kubernetes 1.30.
fn apparmor_from_annotation(pod: &Pod, container: &Container) -> Option<Profile> {
    let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
    Some(match pod.metadata.annotations.as_ref()?.get(&key)?.as_str() {
        "unconfined" => Profile::Unconfined,
        other => other.strip_prefix("localhost/").map_or(Profile::Runtime, |name| Profile::Named(name.into())),
    })
}

/// Returns the error for a `runAsNonRoot` container that may run as root (upstream's `verifyRunAsNonRoot`).
fn verify_non_root(user: Option<i64>, image_user: &str, options: &ContainerOptions) -> Option<RootUser> {
    if let Some(own) = options.text("user") {
        return options.may_run_as_root().then(|| RootUser::ByOption(own.into()));
    }
    match (user, image_user.parse::<i64>()) {
        (Some(0), _) => Some(RootUser::BySpec),
        (None, Ok(0)) => Some(RootUser::ByImage),
        (None, Err(_)) => Some(RootUser::Named(image_user.into())),
        _ => None,
    }
}

fn full_name(pod: &Pod) -> String {
    let meta = &pod.metadata;
    let [name, namespace, uid] = [&meta.name, &meta.namespace, &meta.uid].map(|t| t.as_deref().unwrap_or_default());
    format!("{name}_{namespace}({uid})")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::resources::Capacity;
    use crate::tests::world;

    use super::*;

    fn build(pod: &Value) -> Result<ContainerSpec, String> {
        build_of(None, pod)
    }

    fn build_of(image_user: Option<&str>, pod: &Value) -> Result<ContainerSpec, String> {
        let meta = json!({"name": "web", "namespace": "shop", "uid": "u1"});
        let pod: Pod = serde_json::from_value(json!({"metadata": meta, "spec": pod})).unwrap();
        let downward = DownwardApi {
            pod: &pod,
            node: "n1",
            pod_ip: None,
            host_ip: [192, 0, 2, 1].into(),
            capacity: Capacity::default(),
        };
        let spec = pod.spec.as_ref().unwrap();
        container_spec(&world::view(&[]), &downward, spec, &spec.containers[0], 3, image_user)
            .map_err(|why| why.message)
    }

    #[test]
    fn commands_arguments_and_sub_paths_see_the_environment() {
        let spec = build(&json!({"containers": [{"name": "web", "image": "web:1", "command": ["run", "$(MODE)"],
            "args": ["$(NOPE)"], "env": [{"name": "MODE", "value": "fast"}],
            "volumeMounts": [{"name": "v", "mountPath": "/v", "subPathExpr": "x/$(MODE)", "readOnly": true}]}]}))
        .unwrap();
        assert_eq!(spec.command, ["run", "fast"]);
        assert_eq!(spec.args, ["$(NOPE)"]);
        let mount = MountSpec { volume: "v".into(), path: "/v".into(), sub_path: "x/fast".into(), read_only: true };
        assert_eq!(spec.mounts, [mount]);
        assert_eq!(spec.attempt, 3);
        assert_eq!(spec.termination_message_path, "/dev/termination-log");
    }

    #[test]
    fn kubelet_written_volumes_are_read_only() {
        let volumes = json!([{"name": "a", "configMap": {"name": "c"}}, {"name": "b", "secret": {"secretName": "s"}},
            {"name": "c", "downwardAPI": {}}, {"name": "d", "projected": {"sources": []}},
            {"name": "e", "emptyDir": {}}, {"name": "f", "hostPath": {"path": "/srv"}}]);
        let mounts: Vec<Value> = ["a", "b", "c", "d", "e", "f"]
            .map(|name| json!({"name": name, "mountPath": format!("/{name}"), "readOnly": false}))
            .into();
        let spec = json!({"volumes": volumes, "containers": [{"name": "web", "volumeMounts": mounts}]});
        let read_only = build(&spec).unwrap().mounts.iter().map(|m| m.read_only).collect::<Vec<_>>();
        assert_eq!(read_only, [true, true, true, true, false, false]);
    }

    #[test]
    fn mount_paths_are_normalized_and_deduplicated() {
        let mounts = json!([{"name": "a", "mountPath": "data"}, {"name": "b", "mountPath": "/x/"},
            {"name": "c", "mountPath": "//x"}]);
        let spec = build(&json!({"containers": [{"name": "web", "volumeMounts": mounts}]})).unwrap();
        let mount_paths: Vec<_> = spec.mounts.iter().map(|m| (m.volume.as_str(), m.path.as_str())).collect();
        assert_eq!(mount_paths, [("a", "/data"), ("c", "/x")]);
    }

    #[test]
    fn a_containers_security_context_overrides_the_pods() {
        let pod = |own: Value| {
            json!({"securityContext": {"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000},
                "containers": [{"name": "web", "securityContext": own}]})
        };
        let security = build(&pod(json!({"runAsUser": 7, "capabilities": {"drop": ["ALL"]}}))).unwrap().security;
        assert_eq!(security.user.as_deref(), Some("7:2000"));
        assert_eq!(security.groups, [3000]);
        assert_eq!(security.drop_capabilities, ["ALL"]);
        assert!(build(&pod(json!({"runAsUser": 0, "runAsNonRoot": true}))).is_err());
    }

    #[test]
    fn run_as_non_root_requires_a_known_non_root_user() {
        let non_root = |user: Value| json!({"securityContext": {"runAsNonRoot": true, "runAsUser": user}, "containers": [{"name": "web"}]});
        let of_user = "container's runAsUser breaks non-root policy";
        let of_image = "container has runAsNonRoot and image will run as root";
        let unknown =
            "container has runAsNonRoot and image has non-numeric user (nginx), cannot verify user is non-root";
        for (user, image_user, problem) in [
            (json!(0), Some("1000"), Some(of_user)),
            (json!(7), None, None),
            (json!(7), Some("nginx"), None),
            (json!(null), None, Some(of_image)),
            (json!(null), Some(""), Some(of_image)),
            (json!(null), Some("0:1000"), Some(of_image)),
            (json!(null), Some("nginx:nginx"), Some(unknown)),
            (json!(null), Some("1000"), None),
            (json!(null), Some("1000:0"), None),
        ] {
            let expected = problem.map(|p| format!("{p} (pod: \"web_shop(u1)\", container: web)"));
            assert_eq!(build_of(image_user, &non_root(user.clone())).err(), expected, "{user} {image_user:?}");
        }
        let own = json!({"securityContext": {"runAsNonRoot": true},
            "containers": [{"name": "web", "securityContext": {"runAsNonRoot": false}}]});
        assert!(build_of(None, &own).is_ok(), "the container's setting overrides the pod's");
    }

    #[test]
    fn run_as_group_alone_keeps_the_image_user() {
        let pod = json!({"securityContext": {"runAsGroup": 5}, "containers": [{"name": "web"}]});
        for (image_user, expected) in [(None, "0:5"), (Some("nginx:nginx"), "nginx:5"), (Some("1000"), "1000:5")] {
            assert_eq!(build_of(image_user, &pod).unwrap().security.user.as_deref(), Some(expected));
        }
    }

    #[test]
    fn hash_covers_only_name_and_image() {
        let hash_of = |c: Value| hash(&serde_json::from_value(c).unwrap());
        let web = hash_of(json!({"name": "web", "image": "web:1"}));
        assert_eq!(web, hash_of(json!({"name": "web", "image": "web:1", "tty": true})));
        assert_ne!(web, hash_of(json!({"name": "web", "image": "web:2"})));
    }

    #[test]
    fn a_sub_path_needs_all_its_variables_and_stays_in_its_volume() {
        for (expression, why) in [
            ("$(UNSET)/$(EMPTY)", "missing value for EMPTY, UNSET"),
            ("a/$(UP)", "unable to provision SubPath `a/..`: must not contain '..'"),
            ("$(ROOT)", "error SubPath `/tmp` must not be an absolute path"),
        ] {
            let env = json!([{"name": "EMPTY"}, {"name": "UP", "value": ".."}, {"name": "ROOT", "value": "/tmp"}]);
            let mounts = json!([{"name": "v", "mountPath": "/v", "subPathExpr": expression}]);
            assert_eq!(
                build(&json!({"containers": [{"name": "web", "env": env, "volumeMounts": mounts}]})).unwrap_err(),
                why
            );
        }
    }

    #[test]
    fn a_containers_profile_overrides_the_pods() {
        let (free, named) = (json!({"type": "Unconfined"}), json!({"type": "Localhost", "localhostProfile": "p"}));
        let pod = json!({"securityContext": {"seccompProfile": free, "appArmorProfile": free},
            "containers": [{"name": "web", "securityContext": {"appArmorProfile": named}}]});
        let security = build(&pod).unwrap().security;
        assert_eq!((security.seccomp, security.apparmor), (Profile::Unconfined, Profile::Named("p".into())));
    }
}
