//! The on-disk layout of a volume's checkpoints. A rename moves one from each [`Stage`] to the next.
//!
//! ```text
//! VOLUME/checkpoint-GENERATION-SERIAL.STAGE/data    the copy: a directory, or the file of a synchronous volume
//! VOLUME/checkpoint-*.restored/spare/               an untouched copy of what was restored
//! VOLUME/checkpoint-spare/                          a spare while it is being made
//! VOLUME/checkpoint-busy                            present while no pod may mount the volume
//! VOLUME/kept-update-SERIAL/                        the data that a restore replaced
//! VOLUME/kept-checkpoint-SERIAL/                    a checkpoint that its volume left behind, or a spare that stays
//! ```

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use skein_base::time::Wall;
use skein_io::safe_fs::{self, ignore_not_found};
use skein_update_policy::checkpoint::primary::{CheckpointKey, LocalCheckpoints, Stage};

use crate::quota;
use crate::replication::{MakeRoom, Mirror};
use crate::trash::make_room;
use crate::volume_dir::{KEPT_UPDATE, VolumeDir};

const STAGES: [Stage; 5] = [Stage::Draft, Stage::Taken, Stage::Restoring, Stage::Restored, Stage::Replica];
/// The name of a spare in its checkpoint's directory.
pub const SPARE: &str = "spare";

/// The checkpoints in a volume's directory.
#[derive(Clone)]
pub struct CheckpointDir(pub VolumeDir);

impl CheckpointDir {
    pub fn list(&self) -> io::Result<LocalCheckpoints> {
        let mut found = LocalCheckpoints::new();
        for entry in ignore_not_found(fs::read_dir(&self.0.0))?.into_iter().flatten() {
            if let Some((key, stage)) = entry?.file_name().to_str().and_then(parse_name)
                && (!matches!(stage, Stage::Taken | Stage::Replica) || self.data(key, stage).try_exists()?)
            {
                let path = self.path(key, stage);
                let has_spare = stage == Stage::Restored && path.join(SPARE).try_exists()?;
                let since = || path.metadata().map(|it| Wall(it.ctime().saturating_mul(1_000_000)));
                found.insert(key, if has_spare { Stage::Spare(since()?) } else { stage });
            }
        }
        Ok(found)
    }

    pub fn path(&self, CheckpointKey { generation, serial }: CheckpointKey, stage: Stage) -> PathBuf {
        self.0.0.join(format!("checkpoint-{generation}-{serial}.{}", suffix(stage)))
    }

    pub fn data(&self, key: CheckpointKey, stage: Stage) -> PathBuf {
        self.path(key, stage).join(if matches!(stage, Stage::Spare(_)) { SPARE } else { "data" })
    }

    /// Returns the directory of the data that a restore replaces.
    pub fn kept(&self, key: CheckpointKey) -> PathBuf {
        self.0.0.join(format!("{KEPT_UPDATE}{}", key.serial))
    }

    /// Starts an empty draft, in place of one that a crash may have left.
    pub fn begin(&self, key: CheckpointKey, cancelled: &AtomicBool) -> io::Result<Mirror> {
        let volumes = self.0.0.with_file_name("");
        self.begin_from(key, self.0.files(key.generation), Box::new(move |bytes| make_room(&volumes, bytes)), cancelled)
    }

    /// Like [`Self::begin`], for a copy of `source`.
    pub fn begin_from(
        &self,
        key: CheckpointKey,
        source: PathBuf,
        make_room: MakeRoom,
        cancelled: &AtomicBool,
    ) -> io::Result<Mirror> {
        let data = self.data(key, Stage::Draft);
        self.delete(key, Stage::Draft)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&data)?;
        // In a project of its own the copy does not count against the volume, and can take over its limit.
        quota::create_project(&data).ok();
        File::open(self.path(key, Stage::Draft))?.sync_all()?;
        Mirror::new(source, data, make_room, cancelled)
    }

    pub fn advance(&self, key: CheckpointKey, from: Stage, to: Stage) -> io::Result<()> {
        safe_fs::rename(&self.path(key, from), &self.path(key, to))
    }

    /// Makes a former primary's checkpoint that of `generation`.
    pub fn adopt(&self, key: CheckpointKey, stage: Stage, generation: u32) -> io::Result<()> {
        safe_fs::rename(&self.path(key, stage), &self.path(CheckpointKey { generation, ..key }, Stage::Taken))
    }

    /// Deletes the checkpoints that were received from the primary.
    pub fn delete_replicas(&self) -> io::Result<()> {
        let mut replicas = self.list()?.into_iter().filter(|(_, stage)| matches!(stage, Stage::Replica | Stage::Draft));
        replicas.try_for_each(|(key, stage)| self.delete(key, stage))
    }

    /// Keeps the spares for the administrator.
    pub fn set_spares_aside(&self) -> io::Result<()> {
        let mut spares = self.list()?.into_iter().filter(|(_, stage)| matches!(stage, Stage::Spare(_)));
        spares.try_for_each(|(key, stage)| self.set_aside(key, stage).map(drop))
    }

    /// Deletes what restores have left on a former primary, including their spares.
    pub fn delete_restored(&self) -> io::Result<()> {
        let mut all = self.list()?.into_iter().filter(|(_, stage)| matches!(stage, Stage::Restored | Stage::Spare(_)));
        all.try_for_each(|(key, _)| self.delete(key, Stage::Restored))?;
        super::spare::delete_unfinished(self)
    }

    /// Replaces the volume with a checkpoint, limited to `quota_bytes` where the file system has quotas.
    pub fn restore(&self, key: CheckpointKey, quota_bytes: u64) -> io::Result<()> {
        quota::set_limit(&self.data(key, Stage::Taken), quota_bytes).ok();
        self.advance(key, Stage::Taken, Stage::Restoring)?;
        self.finish_restore(key)
    }

    /// Completes a restore from wherever it was interrupted.
    pub fn finish_restore(&self, key: CheckpointKey) -> io::Result<()> {
        let (copy, live) = (self.data(key, Stage::Restoring), self.0.data(key.generation));
        if copy.try_exists()? {
            ignore_not_found(safe_fs::rename(&live, &self.kept(key)))?;
            safe_fs::rename(&copy, &live)?;
        }
        self.advance(key, Stage::Restoring, Stage::Restored)
    }

    /// Makes the last rename durable, in case the agent was killed before it could.
    pub fn flush(&self) -> io::Result<()> {
        File::open(&self.0.0)?.sync_all()
    }

    /// Keeps a checkpoint for the administrator, and returns its new path.
    pub fn set_aside(&self, key: CheckpointKey, stage: Stage) -> io::Result<PathBuf> {
        let kept = self.0.unused(&format!("kept-checkpoint-{}", key.serial));
        safe_fs::rename(&self.data(key, stage), &kept)?;
        self.delete(key, stage).map(|()| kept)
    }

    /// Deletes a checkpoint. It becomes a draft first, so that after a crash its remains are found but never restored.
    pub fn delete(&self, key: CheckpointKey, stage: Stage) -> io::Result<()> {
        if matches!(stage, Stage::Spare(_)) {
            // The marker stays, and takes along whatever a crash leaves of the spare.
            let marker = self.path(key, stage);
            ignore_not_found(safe_fs::rename(&marker.join(SPARE), &marker.join("spent")))?;
            return safe_fs::delete(&marker.join("spent"), &marker.join("heap"));
        }
        let path = self.path(key, if self.advance(key, stage, Stage::Draft).is_ok() { Stage::Draft } else { stage });
        if path.try_exists()? {
            safe_fs::delete(&path.join("data"), &path.join("heap"))?;
            safe_fs::delete(&path, &self.0.0.join("heap"))?;
        }
        Ok(())
    }

    pub fn is_busy(&self) -> bool {
        self.busy_marker().exists()
    }

    /// Blocks or allows new mounts. A disk without room for the marker must not prevent a restore: the failed version
    /// may be what filled it.
    pub fn set_busy(&self, is_busy: bool) -> io::Result<()> {
        if !is_busy {
            return ignore_not_found(fs::remove_file(self.busy_marker())).map(drop);
        }
        match File::create(self.busy_marker()) {
            Err(error) if error.kind() == ErrorKind::StorageFull => Ok(()),
            other => other.map(drop),
        }
    }

    fn busy_marker(&self) -> PathBuf {
        self.0.0.join("checkpoint-busy")
    }
}

fn suffix(stage: Stage) -> &'static str {
    match stage {
        Stage::Draft => "draft",
        Stage::Taken => "taken",
        Stage::Restoring => "restoring",
        Stage::Restored | Stage::Spare(_) => "restored",
        Stage::Replica => "replica",
    }
}

fn parse_name(name: &str) -> Option<(CheckpointKey, Stage)> {
    let (numbers, ending) = name.strip_prefix("checkpoint-")?.split_once('.')?;
    let (generation, serial) = numbers.split_once('-')?;
    let key = CheckpointKey { generation: generation.parse().ok()?, serial: serial.parse().ok()? };
    Some((key, STAGES.into_iter().find(|stage| suffix(*stage) == ending)?))
}
