//! Measures the data that rollbacks have set aside on this node, and reports it for quotas.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use skein_base::features::Feature;
use skein_state::storage::kept::{self, KeptData};
use skein_state::store::Snapshot;

use crate::manager::{IDLE_POLL_INTERVAL, POLL_INTERVAL, VolumeManager};
use crate::run_detached;
use crate::volume_dir::{self, VolumeDir};

use super::lifecycle::claim_of;
use super::store::disk_usage;

/// Minimum interval between two scans.
const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for measuring one directory.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(120);

/// The bytes in each kept directory. No pod can write there, so it is measured once.
type Sizes = BTreeMap<PathBuf, u64>;

impl VolumeManager {
    /// Keeps this node's [`KeptData`] up to date, forever. It takes no volume's lock, so it delays no rollback.
    pub(crate) async fn report_kept_data(&self) {
        let (mut changes, mut sizes) = (self.changes.subscribe(), Sizes::new());
        loop {
            let (view, volumes, known) = (self.handle.snapshot(), self.config.dir.clone(), sizes.clone());
            let report = async {
                let kept;
                (kept, sizes) = run_detached(move || Ok(scan(&view, &volumes, &known))).await?;
                // An older leader refuses the annotation from a worker.
                let is_enabled = Feature::Grants.is_enabled(self.handle.trust_state().level);
                self.write(|view| kept::report(view, &self.config.node, &kept).filter(|_| is_enabled)).await
            };
            let done = report.await.inspect_err(|error| tracing::debug!(%error, "failed to report kept data"));
            let is_idle = done.is_ok() && sizes.is_empty();
            sleep(MIN_SCAN_INTERVAL).await;
            timeout(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }, changes.changed()).await.ok();
        }
    }
}

fn scan(view: &Snapshot, volumes: &Path, known: &Sizes) -> (KeptData, Sizes) {
    let (mut kept, mut sizes) = (KeptData::default(), Sizes::new());
    for volume in volume_dir::volumes(volumes) {
        let volume_dir = VolumeDir(volumes.join(&volume));
        for dir in volume_dir.kept_updates() {
            let claim = claim_of(view, &volume, &volume_dir);
            let bytes = known.get(&dir).copied().unwrap_or_else(|| measure(&dir, claim.bytes()));
            kept.add(&claim.namespace, &claim.class, bytes);
            sizes.insert(dir, bytes);
        }
    }
    (kept, sizes)
}

/// Returns the disk space of a tree. One that is too deep or too large to walk counts as at least `claim_bytes`.
fn measure(dir: &Path, claim_bytes: u64) -> u64 {
    let Some(bytes) = disk_usage(dir, Instant::now() + MEASURE_TIMEOUT) else { return claim_bytes };
    let is_whole = walkdir::WalkDir::new(dir).into_iter().all(|entry| entry.and_then(|it| it.metadata()).is_ok());
    if is_whole { bytes } else { bytes.max(claim_bytes) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::trash::CLAIM_FILE;

    /// Creates a volume of 1 GiB in the namespace `shop` that was rolled back once.
    fn rolled_back(volumes: &Path) -> VolumeDir {
        let volume = VolumeDir(volumes.join("pvc-1"));
        for name in ["data-0", "kept-update-7"] {
            fs::create_dir_all(volume.0.join(name)).unwrap();
            fs::write(volume.0.join(name).join("table"), [1; 4_096]).unwrap();
        }
        fs::write(volume.0.join(CLAIM_FILE), r#"{"namespace": "shop", "class": "local", "size": "1Gi"}"#).unwrap();
        volume
    }

    fn report(volumes: &Path) -> String {
        serde_json::to_string(&scan(&Snapshot::default(), volumes, &Sizes::new()).0).unwrap()
    }

    #[test]
    fn kept_data_counts_after_its_volume_is_deleted() {
        let top = tempfile::tempdir().unwrap();
        let volume = rolled_back(top.path());
        volume.erase().and_then(|()| volume.discard_replica()).unwrap();
        volume.remove_if_unused();
        assert_eq!(report(top.path()), r#"{"shop":{"local":1}}"#);
        fs::remove_dir_all(volume.0.join("kept-update-7")).unwrap();
        volume.remove_if_unused();
        assert_eq!((&*report(top.path()), volume.0.exists()), ("{}", false));
    }

    #[test]
    fn kept_data_that_is_too_deep_to_walk_counts_as_its_claim() {
        let top = tempfile::tempdir().unwrap();
        let (kept, outer) = (rolled_back(top.path()).0.join("kept-update-7"), top.path().join("outer"));
        for _ in 0..20 {
            fs::create_dir(&outer).unwrap();
            fs::rename(&kept, outer.join("d".repeat(250))).unwrap();
            fs::rename(&outer, &kept).unwrap();
        }
        assert_eq!(report(top.path()), r#"{"shop":{"local":1024}}"#);
    }
}
