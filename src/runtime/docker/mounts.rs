//! Mounts under a pod's directory: tmpfs volumes and `subPath` bind mounts.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use cap_std::fs::{Dir, File};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use skein_io::safe_fs;

use super::error::Error;
use super::paths::{failed, is_plain};

/// Mounts a tmpfs of at most `limit` bytes at `path`, unless something is already mounted there. Uses `noswap` if the
/// kernel supports it.
pub fn mount_tmpfs(path: &Path, limit: Option<u64>) -> Result<(), Error> {
    if mount_points()?.iter().any(|p| p == path) {
        return Ok(());
    }
    let size = limit.map(|bytes| format!("size={bytes}"));
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let try_with = |options: &str| mount(Some("tmpfs"), path, Some("tmpfs"), flags, Some(options));
    let no_swap = size.as_ref().map_or("noswap".to_owned(), |size| format!("noswap,{size}"));
    match try_with(&no_swap) {
        // `noswap` requires Linux 6.4.
        Err(Errno::EINVAL) => try_with(&size.unwrap_or_default()),
        other => other,
    }
    .map_err(refused("mount a tmpfs at", path))
}

/// Bind-mounts `sub_path` of `volume` at `target`, which is created. A missing sub path is created as a directory.
///
/// Symlinks in the volume, even ones swapped concurrently, cannot escape it: the path is resolved beneath the volume,
/// and the opened file descriptor is what gets mounted.
pub fn mount_sub_path(volume: &Path, sub_path: &str, target: &Path) -> Result<(), Error> {
    if !is_plain(Path::new(sub_path)) {
        return Err(Error::Files(format!("subPath {sub_path:?} must be a path below its volume")));
    }
    let root = safe_fs::open_root(volume).map_err(failed("open", volume))?;
    let part = open_or_create(&root, Path::new(sub_path))?;
    let source = safe_fs::fd_path(&part);
    let is_dir = fs::metadata(&source).map_err(failed("read", volume))?.is_dir();
    create_mount_point(target, is_dir)?;
    mount(Some(&source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        // Otherwise unmounting here would propagate to host mounts below the path.
        .and_then(|()| mount(None::<&str>, target, None::<&str>, MsFlags::MS_SLAVE | MsFlags::MS_REC, None::<&str>))
        .map_err(refused("mount a sub path at", target))
}

/// Opens a path beneath `root`, creating missing directories. As upstream, they get the permissions of `root`, so that
/// a non-root container can write below an `emptyDir`.
fn open_or_create(root: &Dir, path: &Path) -> Result<File, Error> {
    let fails = |error: io::Error| match (error.kind(), error.raw_os_error()) {
        // cap-std reports an escaping symlink as `PermissionDenied` without an errno. The kernel's error has one.
        (ErrorKind::PermissionDenied, None) => {
            Error::Files(format!("subPath {:?} leads out of its volume", path.display()))
        }
        _ => failed("open subPath", path)(error),
    };
    match safe_fs::open_path(root, path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        result => return result.map_err(fails),
    }
    let permissions =
        fs::metadata(safe_fs::fd_path(root)).map_err(failed("read volume of subPath", path))?.permissions();
    safe_fs::create_dirs(root, path, |created| fs::set_permissions(created, permissions.clone())).map_err(fails)?;
    safe_fs::open_path(root, path).map_err(fails)
}

/// Creates an empty directory or file as a mount point, after unmounting any earlier attempt.
pub fn create_mount_point(target: &Path, is_dir: bool) -> Result<(), Error> {
    unmount_below(target)?;
    let _ = fs::remove_file(target);
    let _ = fs::remove_dir(target);
    if is_dir {
        return fs::create_dir_all(target).map_err(failed("create", target));
    }
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent).map_err(failed("create", parent))?;
    }
    fs::write(target, "").map_err(failed("create", target))
}

/// Unmounts everything at or below a directory, in reverse mount order.
///
/// # Errors
/// Returns [`Error::Files`] if an unmount fails or something is still mounted afterwards.
pub fn unmount_below(dir: &Path) -> Result<(), Error> {
    let below =
        || -> Result<Vec<PathBuf>, Error> { Ok(mount_points()?.into_iter().filter(|p| p.starts_with(dir)).collect()) };
    for point in below()?.iter().rev() {
        // Containers that still use the mount keep it in their own namespace.
        let flags = MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW;
        match umount2(point, flags) {
            // A mount that another one covers has no path of its own, and goes with its parent.
            Ok(()) | Err(Errno::ENOENT | Errno::EINVAL) => {}
            Err(errno) => return Err(refused("unmount", point)(errno)),
        }
    }
    match below()?.first() {
        Some(point) => Err(Error::Files(format!("{} is still mounted", point.display()))),
        None => Ok(()),
    }
}

/// Returns all mount points, in mount order.
fn mount_points() -> Result<Vec<PathBuf>, Error> {
    let table = Path::new("/proc/self/mountinfo");
    let text = fs::read_to_string(table).map_err(failed("read", table))?;
    Ok(text.lines().filter_map(|line| line.split(' ').nth(4)).map(|field| PathBuf::from(unescape(field))).collect())
}

/// Decodes the kernel's octal escapes, such as `\040` for a space.
pub fn unescape(field: &str) -> String {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        let code = tail.get(..3).filter(|_| first == b'\\').and_then(|d| std::str::from_utf8(d).ok());
        match code.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &tail[3..];
            }
            None => {
                bytes.push(first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn refused<'a>(what: &'a str, path: &'a Path) -> impl Fn(Errno) -> Error + 'a {
    move |errno| failed(what, path)(errno.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    fn resolve(root: &Path, path: &str) -> Result<PathBuf, String> {
        let root = safe_fs::open_root(root).unwrap();
        let found = open_or_create(&root, Path::new(path)).map_err(|e| e.to_string())?;
        Ok(fs::read_link(safe_fs::fd_path(&found)).unwrap())
    }

    #[test]
    fn a_sub_path_stays_beneath_its_volume() {
        let tmp = tempfile::tempdir().unwrap();
        let volume = tmp.path().join("volume");
        fs::create_dir_all(volume.join("in")).unwrap();
        fs::write(tmp.path().join("secret"), "x").unwrap();
        symlink("../secret", volume.join("up")).unwrap();
        symlink("/etc", volume.join("root")).unwrap();
        symlink("in", volume.join("link")).unwrap();

        assert_eq!(resolve(&volume, "link"), Ok(volume.join("in")), "a link within is followed");
        assert_eq!(resolve(&volume, "new/deep"), Ok(volume.join("new/deep")), "missing directories are created");
        symlink("../in", volume.join("new/back")).unwrap();
        assert_eq!(resolve(&volume, "new/back/more"), Ok(volume.join("in/more")), "also behind a link within");
        assert_eq!(resolve(&volume, "up"), Err("subPath \"up\" leads out of its volume".into()));
        assert_eq!(resolve(&volume, "root"), Err("subPath \"root\" leads out of its volume".into()));
        assert!(resolve(&volume, "root/passwd").is_err());
        assert!(resolve(&volume, "root/made-by-us").is_err());
        assert!(!Path::new("/etc/made-by-us").exists());
    }

    #[test]
    fn created_sub_path_inherits_volume_permissions() {
        let tmp = tempfile::tempdir().unwrap();
        fs::set_permissions(tmp.path(), Permissions::from_mode(0o777)).unwrap();
        fs::create_dir(tmp.path().join("there")).unwrap();
        let mode = |path: &str| fs::metadata(tmp.path().join(path)).unwrap().permissions().mode() & 0o777;
        let before = mode("there");
        resolve(tmp.path(), "there/new/deep").unwrap();
        assert_eq!((mode("there/new"), mode("there/new/deep")), (0o777, 0o777));
        assert_eq!(mode("there"), before, "existing directories keep their mode");
    }

    #[test]
    fn a_path_up_is_refused_before_anything_is_opened() {
        let tmp = tempfile::tempdir().unwrap();
        for path in ["..", "/etc", "a/../../b", ""] {
            assert!(mount_sub_path(tmp.path(), path, &tmp.path().join("place")).is_err(), "{path:?}");
        }
    }

    #[test]
    fn mountinfo_escapes_are_decoded() {
        assert_eq!(unescape(r"/a\040b\134c"), r"/a b\c");
        assert_eq!(unescape(r"/end\04"), r"/end\04");
        assert_eq!(unescape(r"/plain\"), r"/plain\");
    }
}
