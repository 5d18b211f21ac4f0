//! Plans the restore of an app, a namespace, a workload or a claim into a running cluster.
//!
//! A [`Name`] is resolved in the backup. [`select`] picks objects from it and turns them into manifests. [`plan`]
//! compares those with the cluster's objects. [`staging`] has the objects through which a claim gets its data, and
//! [`directories`] plans for the data outside local volumes.

pub mod as_claims;
mod brief;
mod claims;
mod copy;
pub mod directories;
mod holds;
mod losses;
mod manifest;
mod naming;
mod neighbours;
pub mod new_cluster;
pub mod pins;
mod plan;
mod quota;
mod references;
mod request;
mod select;
pub mod staging;
pub mod standby;
mod users;
mod versions;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_json::Value;

use skein_object::{Key, Kind, kinds};

pub use brief::{Brief, Data};
pub use claims::{Replaced, Transfer, is_excluded, is_local, pods_using, volume_of};
pub use holds::Hold;
pub use manifest::{as_update, release_addresses};
pub use naming::{Name, Target};
pub use neighbours::spare_present;
pub use plan::{Action, Plan, Step, plan};
pub use quota::check_quotas;
pub use request::{Request, parse_target};
pub use select::{Item, Selection, prepare, select};
pub use versions::unheld_in_new_cluster;

pub(crate) use references::{each_container, visit as visit_references};

/// The objects of a backup or a cluster.
pub type Objects = BTreeMap<Key, Value>;

/// The reason that a restore cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The backup lacks the object, or it was being deleted.
    #[error("the backup has no {0}")]
    NotFound(Key),
    /// The backup lacks the app of this name.
    #[error("the backup has no app {0:?}")]
    NoApp(String),
    /// The backup has a claim, but not its data.
    #[error(
        "the backup has no data for {0}: look for it with `agent volume ls`, or pass --allow-missing-data to leave \
         an existing claim as it is and to create a missing one empty"
    )]
    NoData(Key),
    /// A directory had data, which neither the backup nor its node has.
    #[error(
        "the backup has no data for {0}, and that directory is empty: put its data there, or pass --allow-missing-data \
         to start without"
    )]
    NoDirectory(String),
    /// The request is invalid, or conflicts with the cluster's state.
    #[error("{0}")]
    Refused(String),
}

impl RestoreError {
    /// Returns whether the backup lacks the target, which an older one may have.
    pub fn is_absence(&self) -> bool {
        matches!(self, Self::NotFound(_) | Self::NoApp(_))
    }
}

/// Returns the name of a built-in kind, and nothing for a custom kind, which may have the same name.
pub(crate) fn built_in(key: &Key) -> &'static str {
    if key.kind.is_custom() { "" } else { key.kind.kind }
}

fn list<'a>(objects: &'a Objects, kind: &'a Kind, namespace: &'a str) -> impl Iterator<Item = (&'a Key, &'a Value)> {
    objects.iter().filter(move |(key, _)| key.kind == kind && key.namespace == namespace)
}

fn namespace_key(name: &str) -> Key {
    Key::cluster(&kinds::NAMESPACE, name)
}

/// Calls `visit` for each value at a path such as `ports/*/name`, in which `*` stands for all items of a list.
pub(crate) fn each(value: &mut Value, path: &str, visit: &mut dyn FnMut(&mut Value)) {
    match path.split_once('/').unwrap_or((path, "")) {
        ("", _) => visit(value),
        ("*", rest) => value.as_array_mut().into_iter().flatten().for_each(|item| each(item, rest, visit)),
        (name, rest) => value.get_mut(name).into_iter().for_each(|field| each(field, rest, visit)),
    }
}
