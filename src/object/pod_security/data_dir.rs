//! Protection of the agent's data directory from `hostPath` mounts. Writing to it, or reading the keys in it, gives
//! control of the whole cluster. Unless their namespace is explicitly labelled `privileged`, pods may therefore not
//! mount it, and the node hides it in a mount of a parent directory. Such a mount must be read-only, since a pod could
//! otherwise rename the parent and put its own directory in that place.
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

/// Returns the error message for a writable mount of a directory that contains the data directory.
pub fn writable_parent_error(path: &str) -> String {
    format!("{}, or readOnly: true on each of its volumeMounts", data_dir_error(path))
}

/// Returns the error for the first volume of a pod that exposes the data directory, if any. Containers that `old`
/// already has are not checked again. `may_write_root` allows a writable mount of `/`.
pub(super) fn check_volumes(spec: &Value, old: &Value, dir: &Path, may_write_root: bool) -> Option<String> {
    let mut volumes = items(&spec["volumes"]).filter_map(|volume| Some((volume, volume["hostPath"]["path"].as_str()?)));
    volumes.find_map(|(volume, written)| {
        let (path, dir) = (normalize(Path::new(written)), normalize(dir));
        if path.starts_with(&dir) {
            return old.is_null().then(|| data_dir_error(written));
        }
        let is_exempt = may_write_root && path.parent().is_none();
        let is_exposed = dir.starts_with(&path) && !is_exempt && is_written(spec, old, &volume["name"]);
        is_exposed.then(|| writable_parent_error(written))
    })
}

/// Returns whether a container that is not in `old` mounts a volume for writing.
fn is_written(spec: &Value, old: &Value, volume: &Value) -> bool {
    ["initContainers", "containers", "ephemeralContainers"].into_iter().any(|list| {
        // Containers can only be appended.
        let added = items(&spec[list]).skip(items(&old[list]).count());
        let mut mounts = added.flat_map(|container| items(&container["volumeMounts"]));
        mounts.any(|mount| mount["name"] == *volume && mount["readOnly"] != true)
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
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

    fn spec(path: &str, read_only: bool) -> Value {
        json!({"volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "hostPath": {"path": path}}],
            "containers": [{"volumeMounts": [{"name": "a"}, {"name": "b", "readOnly": read_only}]}]})
    }

    fn refusal(spec: &Value, old: &Value, may_write_root: bool) -> Option<String> {
        check_volumes(spec, old, Path::new("/var/lib/skein/"), may_write_root)
    }

    #[test]
    fn the_data_dir_is_never_mounted_and_its_parents_only_read_only() {
        let refused =
            |path| [true, false].map(|read_only| refusal(&spec(path, read_only), &Value::Null, false).is_some());
        for path in ["/var/lib/skein", "//var/./lib/skein/pods"] {
            assert_eq!(refused(path), [true, true], "{path}");
        }
        for path in ["/", "/var", "/var/lib/", "/srv/../var/lib", "var/lib", ""] {
            assert_eq!(refused(path), [false, true], "{path}");
        }
        for path in ["/var/lib/skein2", "/var/log", "/srv", "/var/lib/docker", "/var/run/docker.sock"] {
            assert_eq!(refused(path), [false, false], "{path}");
        }
        let text = "hostPath \"/var\" exposes the agent's data directory, which requires a namespace with the label \
             pod-security.kubernetes.io/enforce=privileged, or readOnly: true on each of its volumeMounts";
        assert_eq!(refusal(&spec("/var", false), &Value::Null, false).as_deref(), Some(text));
        assert!(allows_data_dir(Some("privileged")) && !allows_data_dir(Some("baseline")) && !allows_data_dir(None));
    }

    #[test]
    fn only_the_root_directory_can_be_exempt() {
        let refused = |path| refusal(&spec(path, false), &Value::Null, true).is_some();
        assert_eq!(["/", "/var", "/var/lib/skein"].map(refused), [false, true, true]);
    }

    #[test]
    fn an_ephemeral_container_cannot_write_to_a_read_only_parent() {
        let (old, debugger) = (spec("/", true), spec("/", false));
        let mut new = old.clone();
        new["ephemeralContainers"] = debugger["containers"].clone();
        assert!(refusal(&new, &old, false).is_some());
        assert_eq!(refusal(&debugger, &debugger, false), None, "an admitted pod can still be updated");
    }
}
