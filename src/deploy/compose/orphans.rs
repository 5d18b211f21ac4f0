//! Finds a renamed service whose old container would go on writing to its data.

use anyhow::bail;
use serde_json::Value;

use skein_compose::convert::Conversion;
use skein_object::typed::Service;

use super::data::{self, Mount, Place};
use super::up::Run;
use super::{floating, objects, report, source};

/// Looks for a new service that mounts the data of an orphan among `kept` in the same place.
///
/// # Errors
/// Fails if the two also publish one port, for which Docker would not start the new one either. Otherwise they may be
/// meant to share the data, and get a warning.
pub(super) fn check(run: &Run<'_>, conversion: &Conversion, kept: &[&Value]) -> anyhow::Result<()> {
    let project = &run.selection.project;
    let is_orphan = |it: &&Value| !objects::members(it).iter().any(|(_, service)| source::defines(project, service));
    let is_new = |it: &&Value| !run.survey.snapshot.workloads.iter().any(|old| objects::is_same(old, it));
    for orphan in kept.iter().copied().filter(is_orphan).filter(|it| !objects::is_stopped(it)) {
        for new in conversion.objects.iter().filter(|it| objects::is_workload(it)).filter(is_new) {
            let Some(shared) = shared_mount(orphan, new) else { continue };
            let message = format!(
                "service {:?} would write to {} beside {:?}, which is no longer in the files but still runs. If it was \
                 renamed, pass --remove-orphans",
                objects::name(new),
                shared.shown(),
                objects::name(orphan)
            );
            let taken = published(&run.survey.contents, orphan);
            if published(&conversion.objects, new).iter().any(|port| taken.contains(port)) {
                bail!(message);
            }
            report::warn(&message);
        }
    }
    Ok(())
}

fn shared_mount(old: &Value, new: &Value) -> Option<Mount> {
    let is_written = |it: &Mount| !it.is_read_only && it.place != Place::Files;
    let before = Vec::from_iter(data::mounts(old).into_iter().filter(is_written));
    let is_shared = |it: &Mount| before.iter().any(|was| was.place == it.place && was.target == it.target);
    data::mounts(new).into_iter().filter(is_written).find(is_shared)
}

/// Lists the ports that the Services among `all` publish for `workload`.
fn published<'a>(all: &'a [Value], workload: &Value) -> Vec<(Option<u64>, &'a str)> {
    let label = objects::service_label(objects::template(workload));
    let services = all.iter().filter(|it| objects::kind(it) == objects::SERVICE.1);
    let own = services.filter(|it| label.is_some() && objects::service_label(it) == label);
    own.filter(|it| Service::of(it).spec().kind() == "LoadBalancer").flat_map(floating::ports).collect()
}
