//! Remembers what services mounted when they were taken down, so that the next `up` can tell what it leaves behind.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::super::data::{self, Mount, Place};
use super::super::namespace::Namespace;
use super::super::target::Survey;
use super::super::{objects, record, report};

/// The entry [`record::LAST_MOUNTS`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    mounts: Vec<Mount>,
}

/// Lists the recorded mounts. Those of a service that has started since are outdated.
pub(in crate::compose) fn recall(contents: &[Value]) -> Vec<Mount> {
    serde_json::from_value::<Entry>(record::read(contents, record::LAST_MOUNTS)).unwrap_or_default().mounts
}

/// Records the mounts of the present workloads, before the objects `doomed` are deleted.
pub(in crate::compose) async fn remember(namespace: &Namespace<'_>, survey: &Survey, doomed: &[&Value]) {
    let workloads = Vec::from_iter(&survey.snapshot.workloads);
    let present = data::containers(&workloads);
    let stored = recall(&survey.contents);
    let mut mounts = Vec::from_iter(stored.iter().filter(|it| !present.contains(&it.container)).cloned());
    mounts.extend(workloads.into_iter().flat_map(data::mounts).filter(|it| it.place != Place::Files));
    // A new record must not be all that keeps the namespace.
    let has_claim = survey.contents.iter().any(|it| objects::kind(it) == objects::CLAIM.1 && !doomed.contains(&it));
    if mounts != stored
        && (has_claim || record::find(&survey.contents).is_some())
        && let Err(error) = record::write(namespace, record::LAST_MOUNTS, &json!(Entry { mounts })).await
    {
        report::warn(&format!("the next `up` may not notice a changed volume: {error:#}"));
    }
}
