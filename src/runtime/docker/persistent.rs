//! Mounts a pod's persistent volumes before its sandbox is created, and unmounts them when the pod is cleaned up.

use tokio::sync::RwLockReadGuard;

use skein_io::safe_fs;
use skein_kubelet::action::{PodEvent, PodRef, VolumeSource, VolumeSpec};
use skein_kubelet::persistent::PersistentSource;
use skein_object::cause::Failure;
use skein_object::cause::kubelet::mount_failure;

use super::error::Error;
use super::{Engine, blocking};

impl Engine {
    /// Mounts the persistent volumes among `volumes`. Errors are `FailedMount` messages.
    pub(super) async fn mount_persistent(&self, pod: &PodRef, volumes: &[VolumeSpec]) -> Result<(), Failure> {
        for volume in volumes {
            let mounted = self.mount_one(pod, volume).await;
            mounted.map_err(|why| mount_failure(&volume.name, why.to_string().into()))?;
        }
        Ok(())
    }

    async fn mount_one(&self, pod: &PodRef, volume: &VolumeSpec) -> Result<(), Error> {
        let VolumeSource::Persistent { source: data, on_root_mismatch } = volume.source.clone() else { return Ok(()) };
        let mounts =
            self.mounter.get().ok_or_else(|| Error::Files("this node does not host persistent volumes".into()))?;
        let dir = self.dir(pod.uid);
        mounts.mount(pod.uid, &data, &dir.persistent_path(&volume.name)?).await.map_err(Error::Files)?;
        if matches!(data, PersistentSource::Local { .. }) {
            dir.mark_managed(&volume.name)?;
        }
        let Some(group) = volume.group else { return Ok(()) };
        let path = dir.volume(&volume.name)?;
        let applied = blocking(move || Ok(safe_fs::apply_fs_group(&path, group, on_root_mismatch))).await?;
        // As in Kubernetes the pod starts anyway: NFS with root squashing, SMB and exFAT all refuse chown.
        if let Err(error) = applied {
            let name = &volume.name;
            let message = format!("could not apply fsGroup {group} to volume {name:?}, so writes may fail: {error}");
            self.report(pod, PodEvent::Warning { reason: "FsGroupFailed", message }).await;
        }
        Ok(())
    }

    /// Waits until a pod's volumes can be used. Until the guard is dropped, none of them is found to be unused and
    /// replaced.
    pub(super) async fn hold_volumes(&self, pod: &PodRef) -> Result<Option<RwLockReadGuard<'_, ()>>, Error> {
        let links = self.dir(pod.uid).persistent();
        let Some(mounts) = self.mounter.get().filter(|_| links.exists()) else { return Ok(None) };
        // The long wait comes first, since the conversion that it is for needs the lock.
        mounts.refresh(&links).await.map_err(Error::Files)?;
        let guard = self.start_lock.read().await;
        mounts.refresh(&links).await.map_err(Error::Files).map(|()| Some(guard))
    }

    pub(super) async fn unmount_persistent(&self, pod: &PodRef) -> Result<(), Error> {
        let Some(mounts) = self.mounter.get() else { return Ok(()) };
        mounts.unmount(&self.dir(pod.uid).persistent()).await.map_err(Error::Files)
    }
}
