//! Protection of the agent's data directory from `hostPath` mounts. Writing to it, or reading the keys in it, gives
//! control of the whole cluster. Pods may therefore mount neither it nor a parent directory, unless their namespace is
//! explicitly labelled `privileged`.
//!
//! This check compares the path as written with the data directory of the node that handles the request. Where the path
//! really leads is checked at mount time.

use std::path::{Component, Path, PathBuf};

use serde_json::Value;

use super::ENFORCE;

/// Returns whether pods in a namespace may mount the data directory. `enforce` is the value of its [`ENFORCE`] label.
pub fn allows_data_dir(enforce: Option<&str>) -> bool {
    enforce == Some("privileged")
}

/// Returns the error message for a `hostPath` that exposes the data directory.
pub fn data_dir_error(path: &str) -> String {
    format!(
        "hostPath {path:?} exposes the agent's data directory, which requires a namespace with the label \
         {ENFORCE}=privileged"
    )
}

/// Returns the error for the first volume of a pod that exposes the data directory, if any.
pub(super) fn check_volumes(spec: &Value, dir: &Path) -> Option<String> {
    let volumes = spec["volumes"].as_array().into_iter().flatten();
    let mut paths = volumes.filter_map(|volume| volume["hostPath"]["path"].as_str());
    let dir = normalize(dir);
    paths.find(|path| paths_overlap(&normalize(Path::new(path)), &dir)).map(data_dir_error)
}

/// Returns whether one path equals or contains the other.
pub fn paths_overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Normalizes a path lexically, ignoring symlinks. Relative paths start at the root, as they do when mounted.
fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => normalized.push(name),
            Component::ParentDir => {
                normalized.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    normalized
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn data_dir_and_its_parents_and_children_are_protected() {
        let exposes = |path: &str| {
            let spec = json!({"volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "hostPath": {"path": path}}]});
            check_volumes(&spec, Path::new("/var/lib/skein/")).is_some()
        };
        for path in
            ["/", "/var", "/var/lib/", "/var/lib/skein", "//var/./lib/skein/pods", "/srv/../var/lib", "var/lib", ""]
        {
            assert!(exposes(path), "{path}");
        }
        for path in ["/var/lib/skein2", "/var/log", "/srv", "/var/lib/docker", "/var/run/docker.sock"] {
            assert!(!exposes(path), "{path}");
        }
        let message = check_volumes(
            &json!({"volumes": [{"name": "a", "hostPath": {"path": "/var"}}]}),
            Path::new("/var/lib/skein"),
        );
        let text = "hostPath \"/var\" exposes the agent's data directory, which requires a namespace with the label \
             pod-security.kubernetes.io/enforce=privileged";
        assert_eq!(message.as_deref(), Some(text));
        assert!(allows_data_dir(Some("privileged")) && !allows_data_dir(Some("baseline")) && !allows_data_dir(None));
    }
}
