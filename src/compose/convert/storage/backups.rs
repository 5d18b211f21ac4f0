//! The keys of `x-skein` that take a service's host paths and NFS volumes into backups, or out of them.

use serde_json::Value;

use skein_object::typed::PodVolume;
use skein_recovery::backups::directories::Place;
use skein_recovery::backups::paths::{EXCLUDE, INCLUDE};

use super::host::absolute;
use super::mount::{Mount, Source};
use super::plan::Storage;
use crate::convert::context::{Context, Pod};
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

fn place(mount: &Mount<'_>) -> Option<String> {
    match &mount.source {
        Source::Host(path) => Some(path.display().to_string()),
        Source::Inline(volume) => Place::of_pod_volume(PodVolume::of(volume)).map(|place| place.to_string()),
        _ => None,
    }
}
