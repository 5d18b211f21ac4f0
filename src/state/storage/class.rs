//! StorageClasses: which one a claim has, and what it says.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skein_object::copies::{LOCAL, NFS};
use skein_object::{Key, kinds};

use crate::store::Snapshot;

use super::{Sort, items, text};

/// The class that every cluster has.
pub const BUILT_IN: &str = "local";
const DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// A StorageClass.
#[derive(Clone, Debug)]
pub struct Class(pub Value);

impl Class {
    /// Finds one.
    pub fn named(view: &Snapshot, name: &str) -> Option<Self> {
        Some(Self(view.get(&Key::cluster(&kinds::STORAGE_CLASS, name))?.value()))
    }

    /// Tells who makes its volumes; `None` if they are written by hand.
    pub fn makes(&self) -> Option<Sort> {
        Some(text(&self.0["provisioner"])).filter(|name| *name != "kubernetes.io/no-provisioner").map(sort_of)
    }

    /// Tells whether its claims are bound only when a pod of theirs has a node.
    pub fn waits(&self) -> bool {
        self.0["volumeBindingMode"] == "WaitForFirstConsumer"
    }

    /// Tells whether its volumes may be made for a node with these labels.
    pub fn allows(&self, labels: &BTreeMap<String, String>) -> bool {
        let meets =
            |one: &Value| labels.get(text(&one["key"])).is_some_and(|is| items(&one["values"]).any(|v| v == is));
        let mut terms = items(&self.0["allowedTopologies"]).peekable();
        terms.peek().is_none() || terms.any(|term| items(&term["matchLabelExpressions"]).all(meets))
    }
}

pub(super) fn sort_of(provisioner: &str) -> Sort {
    match provisioner {
        LOCAL => Sort::Local,
        NFS => Sort::Nfs,
        _ => Sort::Foreign,
    }
}

/// Reads which class a claim or a volume names. As upstream, the old annotation comes first.
pub fn named_by(object: &Value) -> Option<&str> {
    let old = &object["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"];
    old.as_str().or(object["spec"]["storageClassName"].as_str())
}

/// Names the class of claims that name none: of several the newest, and any other before the built-in one.
pub fn default(view: &Snapshot) -> Option<String> {
    let marked = view.list(&kinds::STORAGE_CLASS, None).filter_map(|class| {
        let (name, metadata) = (&class.key.name, class.value()["metadata"].take());
        let made = text(&metadata["creationTimestamp"]).to_owned();
        (metadata["annotations"][DEFAULT] == "true").then_some((name != BUILT_IN, made, std::cmp::Reverse(name)))
    });
    marked.max().map(|(.., name)| name.0.clone())
}

/// Returns the built-in class as it is made.
pub fn built_in(view: &Snapshot) -> Value {
    json!({"metadata": {"annotations": {DEFAULT: default(view).is_none().to_string()}}, "provisioner": LOCAL,
        "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true})
}
