//! Remembers which node has a project's host paths, so that an `up` from another machine finds the data again.
//!
//! A path is known by its [`portable`] form. It is therefore found from another directory or home, and after its
//! service or its place in the container has been renamed.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use skein_object::keys;
use skein_object::typed::{Entries, FromJson, PodSpec, Workload};

pub use skein_app::project::{Remembered, RememberedPath};

use super::host::{absolute, holds_data, is_relative, shown};
use super::mount::clean_target;
use crate::convert::conversion::Conversion;
use crate::convert::target::Target;
use crate::convert::value::entries;
use crate::model::{Mount, Service};
use crate::project::Project;

impl Target {
    /// Returns the entry of `service` in [`Self::host_paths`], which is empty if there is none.
    pub(super) fn remembered(&self, service: &str) -> Remembered<'_> {
        Remembered::of(&self.host_paths[service])
    }

    /// Takes in an earlier result of [`Self::remember`]. A new service is pinned to the node that has its paths.
    pub fn recall(&mut self, project: &Project, host_paths: Value) {
        let known = Entries::<Remembered<'_>>::from_json(&host_paths);
        for (service, spec) in project.view().services().iter() {
            let paths = declared_paths(project, spec);
            let has_one =
                |entry: &Remembered<'_>| paths.iter().any(|(_, path)| locate(project, *entry, path).is_some());
            if let Some(entry) = known.get(service).or_else(|| known.iter().map(|it| it.1).find(has_one)) {
                self.pinned.entry(service.to_owned()).or_insert_with(|| entry.node().to_owned());
            }
        }
        self.host_paths = host_paths;
    }

    /// Returns [`Self::host_paths`] as they are once the objects of `conversion` have been applied.
    pub fn remember(&self, project: &Project, conversion: &Conversion) -> Value {
        let (mut known, mut placed) = (self.host_paths.as_object().cloned().unwrap_or_default(), Vec::new());
        for (service, converted) in &conversion.services {
            let is_workload =
                |it: &Workload<'_>| it.kind() == converted.kind.as_str() && it.metadata().name() == converted.workload;
            let Some(workload) = conversion.objects.iter().map(Workload::of).find(is_workload) else { continue };
            let mut mounts = json!({});
            for (target, path) in declared_paths(project, project.view().service(service)) {
                let written = portable(project, &path);
                if let Some(path) = mounted(workload.pod_spec(), &converted.container, &target) {
                    mounts[target] = json!({ "written": written, "path": path });
                }
                placed.push(written);
            }
            match workload.metadata().annotation(keys::COMPOSE_NODE) {
                Some(node) => known.insert(service.clone(), json!({ "node": node, "mounts": mounts })),
                None => known.remove(service),
            };
        }
        // A service that has left the files is forgotten once others have taken over its paths.
        known.retain(|service, entry| {
            conversion.services.contains_key(service)
                || project.disabled.contains_key(service)
                || Remembered::of(entry).mounts().iter().any(|(_, it)| !placed.iter().any(|path| it.written() == path))
        });
        known.into()
    }

    /// Returns the place of the caller's `path` on `node`, if an earlier `up` made it a host path there.
    pub(super) fn path_on(&self, node: &str, project: &Project, service: &str, path: &Path) -> Option<PathBuf> {
        let others = entries(&self.host_paths).into_iter().map(|(_, entry)| entry);
        let all = self.host_paths.get(service).into_iter().chain(others);
        all.map(Remembered::of).filter(|entry| entry.node() == node).find_map(|entry| locate(project, entry, path))
    }
}

/// Returns the place of `path` on the node of one service's entry, if it is in or above one of the entry's paths.
fn locate(project: &Project, entry: Remembered<'_>, path: &Path) -> Option<PathBuf> {
    let wanted = PathBuf::from(portable(project, path));
    entry.mounts().iter().find_map(|(_, mount)| {
        let (written, there) = (Path::new(mount.written()), Path::new(mount.path().unwrap_or_default()));
        match (wanted.strip_prefix(written), written.strip_prefix(&wanted)) {
            _ if there == path => Some(path.to_owned()),
            (Ok(below), _) if !below.starts_with("..") => Some(there.components().chain(below.components()).collect()),
            (_, Ok(above)) if !above.starts_with("..") => Some(there.ancestors().nth(above.iter().count())?.to_owned()),
            _ => None,
        }
    })
}

/// Returns `path` relative to the project's directory or to `~`, if it is in one of them.
fn portable(project: &Project, path: &Path) -> String {
    let home = project.environment.get("HOME").filter(|home| home.len() > 1 && !is_relative(project, path));
    let in_home = home.and_then(|home| path.strip_prefix(home).ok());
    in_home.map_or_else(|| shown(project, path), |rest| format!("~/{}", rest.display()))
}

/// Lists the paths with data that a service mounts, each after its place in the container.
pub(super) fn declared_paths(project: &Project, service: Service<'_>) -> Vec<(String, PathBuf)> {
    let declared = |mount: Mount<'_>| {
        let source = Some(mount.source()).filter(|source| !source.is_empty())?;
        let device = project.view().volume(source).driver_opts().device();
        let mut path = absolute(project, if mount.kind() == "bind" { source } else { device? });
        path.extend(Some(mount.volume().subpath()).filter(|inner| !inner.is_empty()));
        (holds_data(&path) || is_relative(project, &path)).then(|| (clean_target(mount.target()), path))
    };
    service.volumes().filter_map(declared).collect()
}

/// Returns the host path that a container of `pod` has at `target`.
fn mounted<'a>(pod: PodSpec<'a>, container: &str, target: &str) -> Option<&'a str> {
    let container = pod.containers().find(|candidate| candidate.name() == container)?;
    let mount = container.volume_mounts().find(|mount| mount.mount_path() == target)?;
    Some(pod.volumes().find(|volume| volume.name() == mount.name())?.host_path()?.path())
}
