//! Turns the blocks that a helper has set aside into kept data, or deletes them.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skein_io::safe_fs;
use skein_object::NoteType::Warning;
use skein_state::storage::overwritten::{self, Fate};
use skein_state::storage::{Claim, VolumeBinding};
use skein_volume_blockdev::VolumeFile;
use skein_volume_blockdev::set_aside::{KEPT, QUIET_TIME, prefix};
use skein_volume_mirror::Doubt;

use crate::manager::VolumeManager;
use crate::run_detached;
use crate::volume_dir::VolumeDir;

/// Time for which a primary keeps what a comparison has repaired.
const HEALED_LIFETIME: Duration = Duration::from_hours(30 * 24);

/// A directory to which the helper adds no more blocks.
pub struct SavedBlocks {
    dir: PathBuf,
    doubt: Doubt,
    age: Duration,
}

impl SavedBlocks {
    pub fn list(volume_dir: &VolumeDir) -> Vec<Self> {
        let describe = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let doubt =
                [Doubt::Resync, Doubt::Damage, Doubt::Repair].into_iter().find(|it| name.starts_with(prefix(*it)))?;
            let age = entry.metadata().ok()?.modified().ok()?.elapsed().ok()?;
            // A board without a clock boots with an old time, which then jumps. And a machine that is off proves nothing.
            let age = age.min(uptime()?);
            // A damaged primary ends the link, and its replica may take over before the quiet time has passed.
            let is_unlinked = || volume_dir.replica().file().is_none_or(|file| VolumeFile::helper(&file).is_none());
            (age >= QUIET_TIME || is_unlinked()).then(|| Self { dir: entry.path(), doubt, age })
        };
        fs::read_dir(&volume_dir.0).into_iter().flatten().flatten().filter_map(describe).collect()
    }
}

/// The directories on probation whose primary was sound when its pods last showed that.
#[derive(Default)]
pub struct Vouched(Mutex<BTreeSet<PathBuf>>);

impl Vouched {
    /// Notes a verdict, if there is one, and returns the last.
    fn update(&self, dir: &Path, is_sound: Option<bool>) -> bool {
        let mut all = self.lock();
        match is_sound {
            Some(true) => _ = all.insert(dir.to_owned()),
            Some(false) => _ = all.remove(dir),
            None => {}
        }
        all.contains(dir)
    }

    /// A later directory may get the same name.
    fn forget(&self, dir: &Path) {
        self.lock().remove(dir);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn uptime() -> Option<Duration> {
    let text = fs::read_to_string("/proc/uptime").ok()?;
    Duration::try_from_secs_f64(text.split(' ').next()?.parse().ok()?).ok()
}

impl VolumeManager {
    /// Gives each directory its fate. The caller holds the volume's lock.
    pub(crate) async fn settle_saved_blocks(&self, volume: &str, all: Vec<SavedBlocks>) -> io::Result<()> {
        for SavedBlocks { dir, doubt, age } in all {
            let fate = match doubt {
                Doubt::Damage => Fate::Keep,
                Doubt::Resync => overwritten::fate(&self.handle.snapshot(), volume, age, (self.clock)()),
                Doubt::Repair if age >= HEALED_LIFETIME => Fate::Drop,
                Doubt::Repair => Fate::Wait,
            };
            if fate != Fate::Wait {
                self.vouched.forget(&dir);
            }
            match fate {
                Fate::Wait if doubt == Doubt::Resync => _ = self.judge(volume, &dir, age),
                Fate::Wait => {}
                Fate::Drop => {
                    let heap = self.volume_dir(volume)?.0.join("heap");
                    run_detached(move || safe_fs::delete(&dir, &heap)).await?;
                }
                Fate::Keep if doubt == Doubt::Damage => {
                    let why = "The two copies have differed, and nothing tells which was right";
                    self.keep_blocks(volume, dir, why).await?;
                }
                Fate::Keep => {
                    let why = "The volume is damaged, and had overwritten blocks of its replica shortly before";
                    self.keep_blocks(volume, dir, why).await?;
                }
            }
        }
        Ok(())
    }

    /// Turns the blocks that still wait for their fate into kept data, unless the app works. Their replica is about to go.
    pub(crate) async fn end_probation(&self, volume: &str) -> io::Result<()> {
        let volume_dir = self.volume_dir(volume)?;
        let all = run_detached(move || Ok(SavedBlocks::list(&volume_dir))).await?;
        for SavedBlocks { dir, doubt, age } in all {
            let is_needed = doubt == Doubt::Resync && !self.judge(volume, &dir, age);
            self.vouched.forget(&dir);
            if is_needed {
                let why = "The volume overwrote blocks of its replica in a resync, and has not proved sound since";
                self.keep_blocks(volume, dir, why).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the primary has proved sound, as its pods last showed.
    fn judge(&self, volume: &str, dir: &Path, age: Duration) -> bool {
        self.vouched.update(dir, overwritten::is_sound(&self.handle.snapshot(), volume, age, (self.clock)()))
    }

    async fn keep_blocks(&self, volume: &str, dir: PathBuf, why: &str) -> io::Result<()> {
        let kept = self.volume_dir(volume)?.unused(KEPT);
        let node = &self.config.node;
        let message =
            format!("{why}. The replica's version is kept on node {node} in {} until you delete it", kept.display());
        run_detached(move || safe_fs::rename(&dir, &kept)).await?;
        self.changes.send_replace(());
        let view = self.handle.snapshot();
        if let Some(claim) = VolumeBinding::of(&view, volume).and_then(|it| Claim::by_uid(&view, it.claim?)) {
            self.emit_event(&claim.entry, Warning, "BlocksKept", message);
        }
        Ok(())
    }
}
