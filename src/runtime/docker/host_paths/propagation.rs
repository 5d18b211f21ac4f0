//! Mount propagation on hosts whose mounts are private, as is usual without systemd. Docker rejects both
//! `HostToContainer` and `Bidirectional` there.
//!
//! ```text
//! DIR/shared-mounts/BOOT-MOUNT    a symlink to a path that the agent mounted on itself, to make it shared
//! ```

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bollard::models::MountBindOptionsPropagationEnum as Propagation;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::super::error::Error;
use super::super::paths::failed;
use super::mount_table::{Mount, locate, mount_table, open};

/// The directory of the records, in the runtime's directory.
const RECORDS: &str = "shared-mounts";
/// Keeps a shared mount from being removed while a new container starts to use it.
static SHARING: Mutex<()> = Mutex::new(());

/// Returns the Docker propagation mode for a path: host to container, or bidirectional. On a private mount the first
/// falls back to Docker's default, and for the second the path is made shared.
pub fn propagation(path: &Path, bidirectional: bool, data_dir: &Path) -> Result<Option<Propagation>, Error> {
    let _sharing = SHARING.lock().unwrap_or_else(PoisonError::into_inner);
    let location = locate(&open(path)?)?;
    let found = mount_table()?.into_iter().find(|mount| mount.id == location.mount);
    if !bidirectional {
        return Ok(found.is_some_and(|mount| mount.is_shared || mount.is_slave).then_some(Propagation::RSLAVE));
    }
    if !found.as_ref().is_some_and(|mount| mount.is_shared) {
        let path = &location.path;
        let at = |source: Option<&Path>, flag| {
            mount(source, path, None::<&str>, flag | MsFlags::MS_REC, None::<&str>)
                .map_err(|errno| failed("share", path)(errno.into()))
        };
        if found.is_none_or(|mount| mount.point != *path) {
            at(Some(path), MsFlags::MS_BIND)?;
            record(path, data_dir)?;
        }
        at(None, MsFlags::MS_SHARED)?;
    }
    Ok(Some(Propagation::RSHARED))
}

fn record(path: &Path, data_dir: &Path) -> Result<(), Error> {
    let records = data_dir.join(RECORDS);
    let record = records.join(record_name(locate(&open(path)?)?.mount));
    fs::remove_file(&record).ok();
    fs::create_dir_all(&records).and_then(|()| symlink(path, &record)).map_err(failed("create", &record))
}

/// Names a mount so that one made after a reboot is not mistaken for it.
fn record_name(mount: u64) -> String {
    format!("{}-{mount}", fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim())
}

/// Removes the mounts that [`propagation`] made, unless a pod still uses one or has left a mount below it.
pub fn remove_unused_shared_mounts(data_dir: &Path) {
    remove_except(data_dir, host_paths_in_use);
}

/// Removes those mounts after all pods have been stopped.
pub fn remove_shared_mounts(data_dir: &Path) {
    remove_except(data_dir, |_| Vec::new());
}

fn remove_except(data_dir: &Path, in_use: fn(&Path) -> Vec<PathBuf>) {
    let Ok(records) = fs::read_dir(data_dir.join(RECORDS)) else { return };
    let _sharing = SHARING.lock().unwrap_or_else(PoisonError::into_inner);
    let (Ok(table), used) = (mount_table(), in_use(data_dir)) else { return };
    for record in records.flatten() {
        let path = fs::read_link(record.path()).unwrap_or_default();
        let own = table.iter().find(|mount| mount.point == path && record.file_name() == *record_name(mount.id));
        let is_removed = |own: &Mount| {
            !used.iter().any(|used| used.starts_with(&path)) && !has_own_mounts(&table, own) && unmount(own)
        };
        if own.is_none_or(is_removed) {
            fs::remove_file(record.path()).ok();
        }
    }
    fs::remove_dir(data_dir.join(RECORDS)).ok();
}

/// Returns whether a mount below `shared` would be lost with it. One that is older also exists underneath.
fn has_own_mounts(table: &[Mount], shared: &Mount) -> bool {
    let is_single = |mount: &Mount| table.iter().filter(|other| other.point == mount.point).count() == 1;
    let mut below = table.iter().filter(|mount| mount.point.starts_with(&shared.point) && mount.id != shared.id);
    below.any(|mount| mount.point == shared.point || is_single(mount))
}

fn unmount(shared: &Mount) -> bool {
    // Otherwise the unmount would propagate to the originals of the mounts below.
    let private = mount(None::<&str>, &shared.point, None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>);
    private.and_then(|()| umount2(&shared.point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)).is_ok()
}

/// Lists the targets of all pods' volume symlinks.
fn host_paths_in_use(data_dir: &Path) -> Vec<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let dirs = entries(data_dir.join("pods")).flat_map(|pod| [pod.join("volumes"), pod.join("lasting")]);
    dirs.flat_map(entries).filter_map(|volume| volume.canonicalize().ok()).collect()
}
