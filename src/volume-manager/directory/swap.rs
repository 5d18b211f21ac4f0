//! Restores a directory in two steps: the data is staged on the same file system, and then renamed into place.
//!
//! The staging directory and the former contents are beside the directory. A mount point cannot be renamed, so they are
//! inside it, and its [`Entries`] are moved one by one.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Error, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use skein_app::kept::names;
use skein_backup_policy::backups::directories::Probe;
use skein_base::ids::Uid;
use skein_io::safe_fs::{self, fd_path, ignore_not_found};

use super::entries::{ARRIVING, Entries};
use super::place::{OWN_PREFIX, Opened, inside, open};
use crate::import::{pipe, unpack};
use crate::precopy::Attributes;

/// The names in the staging directory of the data while it is unpacked, and once it is complete.
const DRAFT: &str = "draft";
const COMPLETE: &str = "complete";

/// Returns whether a host path of this machine is a file, or a directory with entries.
pub fn has_data(path: &str) -> bool {
    let found = Opened::host(path, &[], false).and_then(|it| it.map_err(Error::other)?.probe());
    matches!(found, Ok(Probe::Found(facts)) if facts.has_data)
}

/// Restores a host path on this machine, whose agent does not run yet. Returns where its former contents are.
///
/// # Errors
/// Fails, and leaves the path as it was, if it cannot be restored or is one of the agent's `own` directories.
pub fn restore_offline(
    (path, is_file): (&str, bool),
    own: &[&Path],
    time: &str,
    pack: &dyn Fn(&mut dyn Write) -> io::Result<()>,
) -> io::Result<Option<String>> {
    let opened = Opened::host(path, own, true)?.map_err(Error::other)?;
    pipe(pack, &|archive| opened.stage(archive))?;
    opened.swap(is_file, time)
}

impl Opened {
    /// Unpacks an archive into the staging directory. A failure leaves nothing of it.
    pub fn stage(&self, archive: &mut dyn Read) -> io::Result<()> {
        self.discard()?;
        let (staging, mut private) = (self.staging()?, fs::DirBuilder::new());
        private.mode(0o700).create(&staging)?;
        let staged = open(&staging).and_then(|staging| {
            let draft = fd_path(&staging).join(DRAFT);
            private.create(&draft)?;
            let opened = open(&draft)?;
            unpack(archive, &inside(&opened), None, None)?;
            safe_fs::rename(&draft, &fd_path(&staging).join(COMPLETE))
        });
        staged.inspect_err(|_| drop(self.discard()))
    }

    /// Returns the directory with the staged data, which is valid while this value lives.
    pub(super) fn staged(&self) -> io::Result<PathBuf> {
        Ok(self.staging()?.join(COMPLETE))
    }

    /// Deletes the staged data, unless it has begun to move into a mount point.
    pub fn discard(&self) -> io::Result<()> {
        if let (None, Some(itself)) = (self.renamable()?, &self.itself)
            && Entries::of(itself).interrupted()?.as_deref() != Some(ARRIVING)
        {
            ignore_not_found(fs::remove_dir_all(fd_path(itself).join(ARRIVING)))?;
        }
        ignore_not_found(fs::remove_dir_all(self.staging()?)).map(drop)
    }

    /// Puts the staged data in place. Returns where the former contents are, if there were any. `time` names them.
    pub fn swap(&self, is_file: bool, time: &str) -> io::Result<Option<String>> {
        let staging = open(&self.staging()?)?;
        let staged = fd_path(&staging).join(COMPLETE);
        let complete = open(&staged)?;
        let kept = match (self.renamable()?, &self.itself) {
            (Some((parent, name)), _) => {
                let new = if is_file { only_file(&complete)? } else { staged };
                self.swap_whole(parent, name, &new, time)?
            }
            (None, Some(itself)) if !is_file => {
                let attributes = Attributes::read(&inside(&complete), &complete.metadata()?)?;
                let entries = Entries::of(itself);
                entries.finish(time)?;
                // The next restore discards the staging directory, but needs this to finish an interrupted swap.
                safe_fs::rename(&staged, &fd_path(itself).join(ARRIVING))?;
                let kept = entries.swap(ARRIVING, time)?.map(|name| self.shown.join(name));
                // A server may forbid changes to the root of its export.
                attributes.write(&inside(itself)).ok();
                kept
            }
            (None, _) => return Err(Error::other("it is a mount point, and the backup has a file")),
        };
        self.discard()?;
        Ok(kept.map(|path| path.display().to_string()))
    }

    pub(super) fn swap_whole(
        &self,
        parent: &File,
        name: &OsStr,
        new: &Path,
        time: &str,
    ) -> io::Result<Option<PathBuf>> {
        let place = fd_path(parent).join(name);
        let kept_name = names::replaced_path(&name.to_string_lossy(), time);
        let kept = fd_path(parent).join(&kept_name);
        // Only an empty directory can be removed.
        let is_kept = self.itself.is_some() && fs::remove_dir(&place).is_err();
        if is_kept && kept.symlink_metadata().is_ok() {
            return Err(Error::other(format!("{kept_name:?} exists already")));
        } else if is_kept {
            safe_fs::rename(&place, &kept)?;
        }
        safe_fs::rename(new, &place).inspect_err(|_| drop(is_kept.then(|| fs::rename(&kept, &place))))?;
        Ok(is_kept.then(|| self.shown.with_file_name(kept_name)))
    }

    pub(super) fn staging(&self) -> io::Result<PathBuf> {
        match (self.renamable()?, &self.itself) {
            (Some((parent, name)), _) => {
                let id = Uid::derived(&[name.as_encoded_bytes()]).to_string();
                Ok(fd_path(parent).join(format!("{OWN_PREFIX}-{id:.8}")))
            }
            (None, Some(itself)) => Ok(fd_path(itself).join(OWN_PREFIX)),
            (None, None) => Err(Error::other("its parent does not exist")),
        }
    }

    /// Returns the parent and the name, unless the directory is a mount point.
    fn renamable(&self) -> io::Result<Option<(&File, &OsStr)>> {
        let Some((parent, name)) = &self.parent else { return Ok(None) };
        // A kernel that reports no mount id gives 0, and then only the devices differ.
        let mount = |file: &File| {
            let found = statx(CWD, fd_path(file), AtFlags::empty(), StatxFlags::MNT_ID)?;
            io::Result::Ok((found.stx_mnt_id, found.stx_dev_major, found.stx_dev_minor))
        };
        let is_mount_point = self.itself.as_ref().map(mount).transpose()?.zip(Some(mount(parent)?));
        Ok(is_mount_point.is_none_or(|(own, above)| own == above).then_some((parent, name.as_os_str())))
    }
}

/// Returns the one regular file that the backup of a file holds. A worker could have sent anything.
fn only_file(dir: &File) -> io::Result<PathBuf> {
    let paths = fs::read_dir(inside(dir))?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    match &paths[..] {
        [path] if path.symlink_metadata()?.is_file() => Ok(path.clone()),
        _ => Err(Error::other("the backup does not hold one file")),
    }
}
