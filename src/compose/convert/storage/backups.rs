//! The keys of `x-skein` that take a service's host paths and NFS volumes into backups, or out of them.

use serde_json::Value;

use skein_object::typed::PodVolume;
use skein_recovery::backups::directories::Place;
use skein_recovery::backups::paths::{EXCLUDE, INCLUDE};

use super::host::absolute;
use super::mount::{Mount, Source};
use super::plan::Storage;
use crate::convert::context::{Context, Pod, Service};
use crate::convert::report::error;
use crate::convert::settings::KEY;
use crate::convert::value::scalar;
use crate::diagnostic::Error;

/// Annotates the workload of `pod`. A named volume that stands for a path or a share follows its own `backup`.
pub fn annotate(cx: &Context<'_>, storage: &Storage<'_>, pod: &Pod<'_>, workload: &mut Value) -> Result<(), Error> {
    for (name, key, wanted) in [(INCLUDE, "backup-include", "true"), (EXCLUDE, "backup-exclude", "false")] {
        let mut places = Vec::new();
        for service in &pod.members {
            let mounts = || storage.mounts(service).iter().filter(|mount| mount.spec.kind() == "volume");
            let setting =
                |mount: &Mount<'_>| cx.project.view().volume(mount.spec.source()).settings().backup().map(scalar);
            places.extend(mounts().filter(|mount| setting(mount).is_some_and(|it| it == wanted)).filter_map(place));
            let settings = service.spec.settings();
            if name == INCLUDE {
                let overruled = storage.mounts(service).iter().filter(|mount| is_excluded_by_another(cx, mount));
                places.extend(overruled.filter_map(place));
            }
            for entry in if name == INCLUDE { settings.backup_include() } else { settings.backup_exclude() } {
                let is_below = |mount: &&Mount<'_>| {
                    mount.spec.kind() == "bind"
                        && absolute(cx.project, mount.spec.source()).starts_with(absolute(cx.project, entry))
                };
                let named = Vec::from_iter(storage.mounts(service).iter().filter(is_below));
                let refusal = |why: &str| {
                    error(cx, service, &format!("{KEY}.{key}"), &format!("{KEY}.{key} names {entry:?}, {why}"))
                };
                if named.is_empty() {
                    return Err(refusal("which the service does not mount as a host path"));
                }
                places.extend(named.into_iter().filter_map(place));
                if places.iter().any(|place| place.contains(',')) {
                    return Err(refusal("whose path has a comma"));
                }
            }
        }
        if !places.is_empty() {
            workload["metadata"]["annotations"][name] = places.join(",").into();
        }
    }
    Ok(())
}

/// Returns whether a mount writes below the project's directory, inside a path that only another service excludes. An
/// exclusion holds for the whole namespace, so `.` would take a database's directory with it.
fn is_excluded_by_another(cx: &Context<'_>, mount: &Mount<'_>) -> bool {
    let path = absolute(cx.project, mount.spec.source());
    let excluded = |service: &Service<'_>| {
        Vec::from_iter(service.spec.settings().backup_exclude().map(|entry| absolute(cx.project, entry)))
    };
    (mount.spec.kind() == "bind" && !mount.read_only && path.starts_with(&cx.project.dir))
        && excluded(mount.service).iter().all(|own| !path.starts_with(own))
        && cx.services.iter().flat_map(excluded).any(|other| path.starts_with(&other) && path != other)
}

fn place(mount: &Mount<'_>) -> Option<String> {
    match &mount.source {
        Source::Host(path) => Some(path.display().to_string()),
        Source::Inline(volume) => Place::of_pod_volume(PodVolume::of(volume)).map(|place| place.to_string()),
        _ => None,
    }
}
