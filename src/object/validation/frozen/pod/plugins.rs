//! Frozen validation of host paths and NFS volumes.

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::names;

use super::volume::{descending, no_backsteps, require_fields};

/// Checks the volume source of the type `name`.
pub(crate) fn plugin_source(name: &str, source: &Field<'_>, causes: &mut Causes) {
    match name {
        "cephfs" => require_fields(source, &["monitors"], causes),
        "csi" => require_fields(source, &["driver"], causes),
        "hostPath" => host_path(source, causes),
        "iscsi" => require_fields(source, &["targetPortal", "iqn"], causes),
        "nfs" => nfs(source, causes),
        "rbd" => require_fields(source, &["monitors", "image"], causes),
        _ => {}
    }
    causes.strict(|causes| match name {
        "awsElasticBlockStore" => client::pod::plugins::cloud_disk(source, "volumeID", causes),
        "azureDisk" => client::pod::plugins::azure_disk(source, causes),
        "azureFile" => require_fields(source, &["secretName", "shareName"], causes),
        "cinder" => client::pod::plugins::with_secret(source, "volumeID", causes),
        "csi" => client::pod::plugins::csi(source, causes),
        "fc" => client::pod::plugins::fibre_channel(source, causes),
        "flexVolume" => client::pod::plugins::flex(source, causes),
        "flocker" => client::pod::plugins::flocker(source, causes),
        "gcePersistentDisk" => client::pod::plugins::cloud_disk(source, "pdName", causes),
        "gitRepo" => {
            require_fields(source, &["repository"], causes);
            descending(&source.child("directory"), causes);
        }
        "glusterfs" => require_fields(source, &["endpoints", "path"], causes),
        "iscsi" => client::pod::plugins::iscsi(source, causes),
        "photonPersistentDisk" => require_fields(source, &["pdID"], causes),
        "portworxVolume" => require_fields(source, &["volumeID"], causes),
        "quobyte" => client::pod::plugins::quobyte(source, causes),
        "scaleIO" => require_fields(source, &["gateway", "system", "volumeName"], causes),
        "storageos" => {
            client::pod::plugins::with_secret(source, "volumeName", causes);
            causes.optional(&source.child("volumeName"), names::dns_label);
            causes.optional(&source.child("volumeNamespace"), names::dns_label);
        }
        "vsphereVolume" => require_fields(source, &["volumePath"], causes),
        _ => {}
    });
}

fn host_path(source: &Field<'_>, causes: &mut Causes) {
    let path = source.child("path");
    if path.text().is_empty() {
        return causes.required(&path, "");
    }
    no_backsteps(&path, causes);
    let types = ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
    causes.supported(&source.child("type"), &types);
}

fn nfs(source: &Field<'_>, causes: &mut Causes) {
    require_fields(source, &["server", "path"], causes);
    let path = source.child("path");
    if !path.text().starts_with('/') {
        causes.invalid_as(&path, &quoted(path.text()), "must be an absolute path");
    }
}
