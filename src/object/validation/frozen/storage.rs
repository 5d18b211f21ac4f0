//! Frozen validation of StorageClasses.

use crate::replication;
use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::claims::setting;

pub(crate) use super::claims::claim;

/// Checks a StorageClass.
pub(super) fn class(root: &Field<'_>, causes: &mut Causes) {
    let provisioner = root.child("provisioner");
    provisioner_name(&provisioner, causes);
    let parameters = root.child("parameters");
    if provisioner.text() == replication::LOCAL {
        for (name, _) in parameters.value.as_object().into_iter().flatten() {
            setting(name, &parameters.key(name), causes);
        }
    } else if provisioner.text() == replication::NFS {
        if parameters.key("server").text().is_empty() {
            causes.required(&parameters.key("server"), "");
        }
        if !parameters.key("path").text().starts_with('/') {
            causes.invalid(&parameters.key("path"), "must be an absolute path");
        }
    }
    if !root.child("reclaimPolicy").text().is_empty() {
        causes.supported(&root.child("reclaimPolicy"), &["Delete", "Retain"]);
    }
    causes.supported(&root.child("volumeBindingMode"), &["Immediate", "WaitForFirstConsumer"]);
    causes.strict(|causes| {
        client::storage::class_parameters(&parameters, causes);
        client::storage::topologies(&root.child("allowedTopologies"), causes);
    });
}

pub(crate) fn provisioner_name(name: &Field<'_>, causes: &mut Causes) {
    if causes.present(name) {
        super::meta::label_key(name, &name.text().to_lowercase(), causes);
    }
}
