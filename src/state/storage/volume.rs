//! A PersistentVolume: whose it is, where it can be used, and what one looks like that a node has made.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, NodeSelector};
use serde::Deserialize;
use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_object::copies::LOCAL;
use skein_object::{Key, fit, kinds};

use crate::store::{Change, Entry, Snapshot};

use super::class::{self, Class};
use super::{Claim, Deed, HOME, Sort, bytes, create, is_deleted, text};

/// The finalizer that keeps a volume while it is bound, and until data that is to be deleted is.
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const TENURE: &str = "skein.dev/tenure";

/// A volume, read.
#[derive(Clone, Debug)]
pub struct Volume {
    /// As it is shown.
    pub entry: Arc<Entry>,
    /// The same, parsed.
    pub object: Value,
}

impl Volume {
    /// Finds one.
    pub fn named(view: &Snapshot, name: &str) -> Option<Self> {
        view.get(&Key::cluster(&kinds::PERSISTENT_VOLUME, name)).map(Self::read)
    }

    /// Reads one.
    pub fn read(entry: &Arc<Entry>) -> Self {
        Self { entry: Arc::clone(entry), object: entry.value() }
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.entry.key.name
    }

    /// Returns its capacity in bytes.
    pub fn size(&self) -> i64 {
        bytes(&self.object["spec"]["capacity"]["storage"])
    }

    /// Tells who has made it; `None` if it was written by hand.
    pub fn made_as(&self) -> Option<Sort> {
        self.object["metadata"]["annotations"][PROVISIONED_BY].as_str().map(class::sort_of)
    }

    /// Returns its sort.
    pub fn sort(&self) -> Sort {
        self.made_as().unwrap_or(Sort::Foreign)
    }

    /// Returns the claim that it is bound to, or was.
    pub fn claim(&self) -> Option<Uid> {
        self.object["spec"]["claimRef"]["uid"].as_str()?.parse().ok()
    }

    /// Tells whether it names a claim.
    pub fn is_reserved(&self) -> bool {
        !text(&self.object["spec"]["claimRef"]["name"]).is_empty()
    }

    /// Tells whether it names this claim, or none.
    pub fn is_for(&self, claim: &Claim) -> bool {
        let (named, Entry { key, uid, .. }) = (&self.object["spec"]["claimRef"], &*claim.entry);
        let is_named = named["namespace"] == key.namespace && named["name"] == key.name;
        !self.is_reserved() || is_named && ["", &uid.to_string()].contains(&text(&named["uid"]))
    }

    /// Returns what becomes of it after its claim.
    pub fn policy(&self) -> &str {
        text(&self.object["spec"]["persistentVolumeReclaimPolicy"])
    }

    /// Tells whether its claim is no more. One that is merely not here may be on its way, unless that was settled before.
    pub fn is_released(&self, view: &Snapshot) -> bool {
        let named = &self.object["spec"]["claimRef"]["uid"];
        let is_absent = self.claim().is_none_or(|uid| view.by_uid(uid).is_none() && !view.is_displaced(uid));
        let is_settled = matches!(self.entry.phase.as_deref(), Some("Released" | "Failed"));
        !text(named).is_empty() && is_absent && (is_deleted(view, named) || is_settled || self.policy() == "Retain")
    }

    /// Tells whether its home is to delete its data.
    pub fn is_doomed(&self, view: &Snapshot) -> bool {
        self.sort() != Sort::Foreign && self.policy() == "Delete" && self.is_released(view)
    }

    /// Tells whether its node affinity allows a node.
    pub fn reaches(&self, node: &Node) -> bool {
        let required = self.object["spec"]["nodeAffinity"].get("required");
        required.is_none_or(|terms| NodeSelector::deserialize(terms).is_ok_and(|terms| fit::selects(&terms, node)))
    }

    /// Returns the deed that it shows: backups hold no Leases, and users can delete them.
    pub fn shown_deed(&self) -> Option<Deed> {
        let tenure = text(&self.object["metadata"]["annotations"][TENURE]).parse().ok()?;
        Some(Deed { tenure, ..Deed::new(self.name(), Sort::Local, None, self.entry.labels.get(HOME)?) })
    }

    /// Writes into a local volume where its deed says it is.
    pub fn show(object: &mut Value, deed: &Deed) {
        object["metadata"]["labels"][HOME] = deed.home.clone().into();
        object["metadata"]["annotations"][TENURE] = deed.tenure.to_string().into();
        let node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [deed.home]});
        object["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}});
    }

    /// Returns the change by which a node says that it has made the folder for a claim.
    pub fn made(deed: &Deed, claim: &Claim, Class(class): &Class) -> Change {
        let asked = &claim.object["spec"];
        let mut object = json!({
            "metadata": {"annotations": {PROVISIONED_BY: class["provisioner"]}, "finalizers": [VOLUME_PROTECTION]},
            "spec": {
                "accessModes": asked["accessModes"], "capacity": {"storage": asked["resources"]["requests"]["storage"]},
                "claimRef": claim.reference(), "persistentVolumeReclaimPolicy": class["reclaimPolicy"],
                "storageClassName": claim.class_name(), "volumeMode": "Filesystem",
            },
        });
        if deed.sort == Sort::Local {
            object["spec"]["csi"] = json!({"driver": LOCAL, "volumeHandle": deed.volume});
            if let Some(parameters) = class.get("parameters") {
                object["spec"]["csi"]["volumeAttributes"] = parameters.clone();
            }
            Self::show(&mut object, deed);
        } else {
            let path = format!("{}/{}", text(&class["parameters"]["path"]).trim_end_matches('/'), deed.volume);
            object["spec"]["nfs"] = json!({"server": class["parameters"]["server"], "path": path});
            if let Some(options) = class.get("mountOptions") {
                object["spec"]["mountOptions"] = options.clone();
            }
        }
        create(Key::cluster(&kinds::PERSISTENT_VOLUME, &deed.volume), object)
    }
}
