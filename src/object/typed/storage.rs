//! Views of claims, volumes and storage classes.

use super::{Condition, LabelSelector, List, Metadata, NodeSelector, Reference, Resources, Status, StringMap};

crate::views! {
    /// A PersistentVolumeClaim, or the template of one.
    pub struct Claim in "api.core.v1.PersistentVolumeClaim" {
        "metadata" => metadata: Metadata<'a>,
        "spec" => spec: ClaimSpec<'a>,
        "status" => status: ClaimStatus<'a>,
    }

    /// The spec of a [`Claim`].
    pub struct ClaimSpec in "api.core.v1.PersistentVolumeClaimSpec" {
        "accessModes" => access_modes: List<'a, &'a str>,
        "resources" => resources: Resources<'a>,
        "storageClassName" => storage_class_name: Option<&'a str>,
        "volumeMode" => volume_mode: Option<&'a str>,
        "volumeName" => volume_name: &'a str,
        "selector" => selector: Option<LabelSelector<'a>>,
    }

    /// The status of a [`Claim`].
    pub struct ClaimStatus in "api.core.v1.PersistentVolumeClaimStatus" {
        "phase" => phase: &'a str,
        "capacity" => capacity: StringMap<'a>,
        "conditions" => conditions: List<'a, Condition<'a>>,
    }

    /// A PersistentVolume.
    pub struct Volume in "api.core.v1.PersistentVolume" {
        "metadata" => metadata: Metadata<'a>,
        "spec" => spec: VolumeSpec<'a>,
        "status" => status: Status<'a>,
    }

    /// The spec of a [`Volume`].
    pub struct VolumeSpec in "api.core.v1.PersistentVolumeSpec" {
        "accessModes" => access_modes: List<'a, &'a str>,
        "capacity" => capacity: StringMap<'a>,
        "claimRef" => claim_ref: Option<Reference<'a>>,
        "persistentVolumeReclaimPolicy" => reclaim_policy: Option<&'a str>,
        "storageClassName" => storage_class_name: Option<&'a str>,
        "volumeMode" => volume_mode: Option<&'a str>,
        "mountOptions" => mount_options: List<'a, &'a str>,
        "nodeAffinity" => node_affinity: VolumeAffinity<'a>,
        "csi" => csi: Option<CsiSource<'a>>,
        "nfs" => nfs: Option<PathSource<'a>>,
        "hostPath" => host_path: Option<PathSource<'a>>,
        "local" => local: Option<PathSource<'a>>,
    }

    /// The nodes that can use a [`Volume`].
    pub struct VolumeAffinity in "api.core.v1.VolumeNodeAffinity" {
        "required" => required: NodeSelector<'a>,
    }

    /// A volume of a CSI driver.
    pub struct CsiSource in "api.core.v1.CSIPersistentVolumeSource" {
        "driver" => driver: &'a str,
        "volumeHandle" => volume_handle: &'a str,
        "fsType" => fs_type: &'a str,
        "readOnly" => read_only: bool,
        "nodeExpandSecretRef" => node_expand_secret_ref: Option<Reference<'a>>,
    }

    /// A directory on a host or an NFS server.
    pub struct PathSource in "api.core.v1.NFSVolumeSource" | "api.core.v1.HostPathVolumeSource" {
        "path" => path: &'a str,
        "server" => server: &'a str,
        "type" => kind: &'a str,
        "readOnly" => read_only: bool,
    }

    /// A StorageClass.
    pub struct StorageClass in "api.storage.v1.StorageClass" {
        "metadata" => metadata: Metadata<'a>,
        "provisioner" => provisioner: &'a str,
        "parameters" => parameters: StringMap<'a>,
        "mountOptions" => mount_options: List<'a, &'a str>,
        "reclaimPolicy" => reclaim_policy: Option<&'a str>,
    }
}

impl<'a> Claim<'a> {
    /// Returns the requested size, as a quantity.
    pub fn requested_size(self) -> Option<&'a str> {
        self.spec().resources().requests().get("storage")
    }

    /// Returns whether the claim has its volume.
    pub fn is_bound(self) -> bool {
        self.status().phase() == "Bound"
    }
}
