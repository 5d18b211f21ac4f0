//! StorageClass lookup, the default class and the built-in class.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skein_object::replication::{LOCAL, NFS};
use skein_object::{Key, kinds};

use crate::store::Snapshot;

use super::{items, text};

/// The class that every cluster has.
pub const BUILT_IN: &str = "local";
/// The default class of k3s. It stands for [`BUILT_IN`] while no class has this name. It is not stored, so that the
/// real provisioner can be installed later.
pub const ALIAS: &str = "local-path";
const DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// A StorageClass.
#[derive(Clone, Debug)]
pub struct Class(pub Value);

impl Class {
    /// Looks up a StorageClass by name, or by [`ALIAS`].
    pub fn named(view: &Snapshot, name: &str) -> Option<Self> {
        Self::stored(view, name).or_else(|| Self::stored(view, BUILT_IN).filter(|_| name == ALIAS))
    }

    /// Looks up the StorageClass that has this name.
    pub(super) fn stored(view: &Snapshot, name: &str) -> Option<Self> {
        Some(Self(view.get(&Key::cluster(&kinds::STORAGE_CLASS, name))?.value()))
    }

    /// Returns the name of the provisioner.
    pub fn provisioner(&self) -> &str {
        text(&self.0["provisioner"])
    }

    /// Returns the kind of volume that the class provisions; `None` for `kubernetes.io/no-provisioner`.
    pub fn provisions(&self) -> Option<VolumeKind> {
        Some(self.provisioner()).filter(|name| *name != "kubernetes.io/no-provisioner").map(kind_of)
    }

    /// Returns whether the binding mode is `WaitForFirstConsumer`.
    pub fn waits_for_consumer(&self) -> bool {
        self.0["volumeBindingMode"] == "WaitForFirstConsumer"
    }

    /// Returns whether `allowedTopologies` admits a node with these labels.
    pub fn allows(&self, labels: &BTreeMap<String, String>) -> bool {
        let meets =
            |one: &Value| labels.get(text(&one["key"])).is_some_and(|is| items(&one["values"]).any(|v| v == is));
        let mut terms = items(&self.0["allowedTopologies"]).peekable();
        terms.peek().is_none() || terms.any(|term| items(&term["matchLabelExpressions"]).all(meets))
    }
}

pub(super) fn kind_of(provisioner: &str) -> VolumeKind {
    match provisioner {
        LOCAL => VolumeKind::Local,
        NFS => VolumeKind::Nfs,
        _ => VolumeKind::Foreign,
    }
}

/// Returns the class name of a claim or volume. As upstream, the beta annotation takes precedence.
pub fn named_by(object: &Value) -> Option<&str> {
    let old = &object["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"];
    old.as_str().or(object["spec"]["storageClassName"].as_str())
}

/// Returns the name of the default class. If several are marked, any other beats the built-in one, and then the newest
/// wins.
pub fn default(view: &Snapshot) -> Option<String> {
    let marked = view.list(&kinds::STORAGE_CLASS, None).filter_map(|class| {
        let (name, metadata) = (&class.key.name, class.value()["metadata"].take());
        let created = text(&metadata["creationTimestamp"]).to_owned();
        (metadata["annotations"][DEFAULT] == "true").then_some((name != BUILT_IN, created, std::cmp::Reverse(name)))
    });
    marked.max().map(|(.., name)| name.0.clone())
}

/// Returns the manifest of the built-in class.
pub fn built_in(view: &Snapshot) -> Value {
    json!({"metadata": {"annotations": {DEFAULT: default(view).is_none().to_string()}}, "provisioner": LOCAL,
        "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true})
}

/// The kind of a volume, which determines who creates and deletes its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeKind {
    /// Managed by the primary node, on its own disk.
    Local,
    /// Managed by the primary node, on an NFS server. Pods may run anywhere.
    Nfs,
    /// Managed externally. There is no primary node.
    Foreign,
}

impl VolumeKind {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Nfs => "nfs",
            Self::Foreign => "foreign",
        }
    }
}
