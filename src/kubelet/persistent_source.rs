//! The sources of volumes that outlive their pod: local directories, NFS shares and CSI volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Volume as PodVolume;
use serde_json::Value;

use skein_object::typed::{List, PathSource};
use skein_state::storage::{items, text};

/// A map from names to string values.
pub type StringMap = BTreeMap<String, String>;

/// The location of a volume that outlives its pod.
#[derive(Clone, Debug, PartialEq)]
pub enum PersistentSource {
    /// A built-in volume whose primary is this node.
    Local {
        /// The volume's name.
        volume: String,
        /// The volume generation from its binding.
        generation: u32,
    },
    /// A directory created by the node's administrator (a `local` PersistentVolume).
    Dir(String),
    /// A directory on an NFS server.
    Nfs(NfsShare),
    /// A volume mounted by a CSI driver.
    Csi(Box<CsiVolume>),
}

/// A directory on an NFS server.
#[derive(Clone, Debug, PartialEq)]
pub struct NfsShare {
    /// The server's name or address.
    pub server: String,
    /// The exported path.
    pub path: String,
    /// Mount options.
    pub options: Vec<String>,
}

impl NfsShare {
    /// Reads `server`, `path` and `readOnly`, and a list of options.
    pub fn of<'a>(nfs: PathSource<'a>, options: List<'a, &'a str>) -> Self {
        let options = options.chain(nfs.read_only().then_some("ro"));
        Self { server: nfs.server().into(), path: nfs.path().into(), options: options.map(Into::into).collect() }
    }
}

/// The volume parameters passed to a CSI driver.
#[derive(Clone, Default, PartialEq)]
pub struct CsiVolume {
    /// The driver's name.
    pub driver: String,
    /// The driver's ID for the volume.
    pub handle: String,
    /// Whether this is an inline ephemeral volume, which is not staged.
    pub inline: bool,
    /// The volume's first access mode.
    pub mode: String,
    /// The file system type.
    pub fs_type: String,
    /// Mount options.
    pub options: Vec<String>,
    /// Whether the volume is read-only.
    pub read_only: bool,
    /// The pod's `fsGroup`.
    pub fs_group: Option<u32>,
    /// The volume attributes, plus pod information if the driver sets `podInfoOnMount`.
    pub context: StringMap,
    /// The attachment metadata (CSI `publish_context`).
    pub publish_context: StringMap,
    /// Secret data for `NodeStageVolume`.
    pub stage_secret: StringMap,
    /// Secret data for `NodePublishVolume`.
    pub publish_secret: StringMap,
}

impl CsiVolume {
    /// Reads the parameters that `spec` itself holds: a PersistentVolume's spec, or a pod's inline volume.
    pub fn of(spec: &Value) -> Self {
        let source = &spec["csi"];
        Self {
            driver: text(&source["driver"]).into(),
            handle: text(&source["volumeHandle"]).into(),
            mode: spec["accessModes"][0].as_str().unwrap_or("ReadWriteOnce").into(),
            fs_type: text(&source["fsType"]).into(),
            options: items(&spec["mountOptions"]).map(|option| text(option).into()).collect(),
            ..Self::default()
        }
    }
}

/// Omits the secrets, because steps are logged.
impl std::fmt::Debug for CsiVolume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CsiVolume").field("driver", &self.driver).field("handle", &self.handle).finish_non_exhaustive()
    }
}

/// Returns whether a volume is a claim, a generic ephemeral volume, an NFS share or a CSI volume.
pub(super) fn is_persistent(volume: &PodVolume) -> bool {
    volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
        || volume.nfs.is_some()
        || volume.csi.is_some()
}
