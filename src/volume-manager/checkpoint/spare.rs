//! Copies a checkpoint before its restore, as far as that does not delay the rollback.

use std::fs::{self, File};
use std::io::{self, Error};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use skein_io::safe_fs;
use skein_update_policy::checkpoint::primary::{CheckpointKey, Stage};

use crate::replication::{Mirror, check_room};
use crate::run_detached;
use crate::synchronous::blocks::stored_bytes;
use crate::synchronous::copy_sparse;

use super::dir::{CheckpointDir, SPARE};

/// Time that the copy may add to a rollback.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a copy that shares no blocks. Writing back a larger one would hold up the restore even after the
/// timeout.
const MAX_BYTES: u64 = 512 << 20;
/// The name of a spare's directory while it is being made.
const SCRATCH: &str = "checkpoint-spare";

/// A directory that is deleted when dropped, so that a copy which nobody waits for cleans up after itself.
struct Scratch(PathBuf);

impl Scratch {
    fn clear(&self) -> io::Result<()> {
        if self.0.try_exists()? {
            safe_fs::delete(&self.0.join("data"), &self.0.join("heap"))?;
            fs::remove_dir_all(&self.0)?;
        }
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.clear().ok();
    }
}

/// Deletes what a killed agent has left of a spare that it was making.
pub fn delete_unfinished(dir: &CheckpointDir) -> io::Result<()> {
    Scratch(dir.0.0.join(SCRATCH)).clear()
}

/// Puts a spare into a checkpoint's directory. Only a copy that was complete before this returns gets there.
pub async fn make(dir: &CheckpointDir, key: CheckpointKey) -> io::Result<()> {
    let (source, spare) = (dir.data(key, Stage::Taken), dir.path(key, Stage::Taken).join(SPARE));
    if spare.try_exists()? {
        return Ok(());
    }
    let (path, cancelled) = (dir.0.0.join(SCRATCH), Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&cancelled);
    let copy = run_detached(move || {
        let (data, scratch) = (path.join("data"), Scratch(path));
        scratch.clear()?;
        if source.is_file() {
            fs::DirBuilder::new().mode(0o700).create(&scratch.0)?;
            return copy_file(&source, &data, &scratch.0).map(|()| scratch);
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&data)?;
        // A precaution is no reason to purge the trash.
        let mirror = Mirror::new(source, data, Box::new(|_| false), &flag)?;
        check_size(mirror.bytes())?;
        mirror.finish(&flag).map(|()| scratch)
    });
    let Ok(copied) = tokio::time::timeout(TIMEOUT, copy).await else {
        cancelled.store(true, Ordering::Relaxed);
        return Err(Error::other(format!("copying it took more than {} s", TIMEOUT.as_secs())));
    };
    let scratch = copied?;
    run_detached(move || safe_fs::rename(&scratch.0.join("data"), &spare)).await
}

/// Copies the checkpoint of a synchronous volume into `dir`.
fn copy_file(source: &Path, copy: &Path, dir: &Path) -> io::Result<()> {
    let bytes = stored_bytes(&File::open(source)?)?;
    check_size(bytes)?;
    check_room(dir, bytes)?;
    copy_sparse(source, copy)
}

fn check_size(bytes: u64) -> io::Result<()> {
    if bytes > MAX_BYTES {
        return Err(Error::other(format!("copying {} MiB would delay the rollback", bytes >> 20)));
    }
    Ok(())
}
