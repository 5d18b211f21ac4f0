//! Mounts persistent volumes for the container runtime.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use skein_base::ids::Uid;
use skein_io::safe_fs::ignore_not_found;
use skein_kubelet::persistent::PersistentSource;
use skein_runtime::Mounts;

use super::checkpoint::CheckpointDir;
use super::csi::Drivers;
use super::volume_dir::VolumeDir;
use super::{Config, nfs, run_detached};

/// The mounter for local, NFS and CSI volumes.
pub struct Mounter {
    dir: PathBuf,
    pub(super) drivers: Arc<Drivers>,
}

impl Mounter {
    /// Creates a mounter. It discovers CSI drivers once a [`VolumeManager`](super::VolumeManager) runs with it.
    pub fn new(config: &Config) -> Self {
        Self { dir: config.dir.clone(), drivers: Arc::new(Drivers::new(config.kubelet.clone())) }
    }

    async fn provide(&self, pod: Uid, data: &PersistentSource, target: &Path) -> io::Result<()> {
        let dir = match data {
            PersistentSource::Local { volume, generation } => {
                local(&VolumeDir::of(&self.dir, volume)?, *generation).await?
            }
            PersistentSource::Dir(path) if Path::new(path).is_dir() => path.into(),
            PersistentSource::Dir(path) => {
                return Err(io::Error::other(format!("path {path:?} does not exist or is not a directory")));
            }
            PersistentSource::Csi(volume) => self.drivers.publish(pod, volume, target).await?,
            PersistentSource::Nfs(share) => {
                let (share, target) = (share.clone(), target.to_owned());
                return run_detached(move || nfs::mount(&share, &target)).await;
            }
        };
        if std::fs::read_link(target).is_ok_and(|to| to == dir) {
            return Ok(());
        }
        ignore_not_found(std::fs::remove_file(target))?;
        std::os::unix::fs::symlink(dir, target)
    }
}

/// Returns the data directory of a local volume. A missing one is never recreated: a database would start empty in it,
/// and the replicas would follow.
async fn local(volume_dir: &VolumeDir, generation: u32) -> io::Result<PathBuf> {
    // Wait for a promotion: the manager learns of the failover at the same moment as the kubelet. The same goes for
    // the end of a checkpoint.
    let checkpoints = CheckpointDir(volume_dir.clone());
    for _ in 0..100 {
        if !checkpoints.is_busy() && (volume_dir.data(generation).exists() || !volume_dir.replica().0.exists()) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    if checkpoints.is_busy() {
        return Err(io::Error::other("a checkpoint of the volume is being taken or restored"));
    }
    volume_dir.fault(generation).map_or_else(|| Ok(volume_dir.data(generation)), |why| Err(io::Error::other(why)))
}

impl Mounts for Mounter {
    fn mount<'a>(
        &'a self,
        pod: Uid,
        data: &'a PersistentSource,
        target: &'a Path,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.provide(pod, data, target).await.map_err(|error| error.to_string()) })
    }

    fn unmount<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.drivers.unpublish(dir).await.map_err(|error| error.to_string()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn volume_is_not_mounted_during_a_checkpoint() {
        let top = tempfile::tempdir().unwrap();
        let dir = CheckpointDir(VolumeDir::of(top.path(), "pvc-1").unwrap());
        dir.0.promote(&dir.0.prepare_new().unwrap(), 0).unwrap();
        for is_busy in [true, false] {
            dir.set_busy(is_busy).unwrap();
            assert_eq!(local(&dir.0, 0).await.is_err(), is_busy);
        }
    }

    #[tokio::test]
    async fn manually_deleted_dir_is_not_recreated() {
        let top = tempfile::tempdir().unwrap();
        let volume_dir = VolumeDir::of(top.path(), "pvc-1").unwrap();
        volume_dir.promote(&volume_dir.prepare_new().unwrap(), 0).unwrap();
        let data = local(&volume_dir, 0).await.unwrap();
        std::fs::remove_dir(&data).unwrap();
        let message = local(&volume_dir, 0).await.unwrap_err().to_string();
        assert_eq!((message, data.exists()), (format!("the volume's directory {} is gone", data.display()), false));
    }
}
