//! Restricts a private copy of a host directory before a container gets it.

use std::fs;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};

use skein_io::safe_fs::ignore_not_found;

use super::super::error::Error;
use super::super::mounts::{create_mount_point, mount_tmpfs, unmount_below};
use super::super::paths::failed;
use super::mount_table::mount_table;

/// Creates an unbindable mount at `place`, and returns a path in it for a copy of a directory that contains `place`.
///
/// On a shared mount, each such copy would otherwise contain the earlier ones and propagate into them, so that a handful
/// exhausts the kernel's mount table. It would also reach other mount namespaces without its masks.
pub fn isolate(place: &Path) -> Result<PathBuf, Error> {
    create_mount_point(place, true)?;
    mount_tmpfs(place, None)?;
    mount(None::<&str>, place, None::<&str>, MsFlags::MS_UNBINDABLE, None::<&str>)
        .map_err(|errno| failed("isolate", place)(errno.into()))?;
    Ok(place.join("copy"))
}

/// Covers `path` with an empty, read-only directory or file.
pub fn hide(path: &Path) -> Result<(), Error> {
    // Otherwise the container would keep the volumes of other pods mounted.
    unmount_below(path)?;
    // Another mount covers a path that is missing.
    let Some(found) = ignore_not_found(fs::symlink_metadata(path)).map_err(failed("read", path))? else {
        return Ok(());
    };
    let covered = if found.is_dir() {
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::MS_RDONLY, Some("size=4k,mode=0755"))
    } else {
        mount(Some("/dev/null"), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)
    };
    covered.map_err(|errno| failed("hide", path)(errno.into()))
}

/// Makes all mounts at or below `dir` read-only. Docker before 25 does that only for the topmost, and the data
/// directory's parent may be on another.
pub fn make_read_only(dir: &Path) -> Result<(), Error> {
    for found in mount_table()?.iter().filter(|found| found.point.starts_with(dir)) {
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | MsFlags::MS_NOSUID;
        // A remount replaces all flags, and the host may forbid devices or programs here.
        let kept = [("nodev", MsFlags::MS_NODEV), ("noexec", MsFlags::MS_NOEXEC)].into_iter();
        let kept = kept.filter(|(name, _)| found.options.split(',').any(|option| option == *name));
        match mount(
            None::<&str>,
            &found.point,
            None::<&str>,
            kept.fold(flags, |all, (_, flag)| all | flag),
            None::<&str>,
        ) {
            // The mount is gone, covered by another, or cannot be reached even by root.
            Ok(()) | Err(Errno::ENOENT | Errno::EINVAL | Errno::EACCES | Errno::ESTALE | Errno::ENOTCONN) => {}
            Err(errno) => return Err(failed("remount", &found.point)(errno.into())),
        }
    }
    Ok(())
}
