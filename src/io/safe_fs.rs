//! Folders that pods write to, worked on as root: no link that a pod has made leads out of them, at no moment, and no
//! tree is too deep.
//!
//! Nothing in such a folder is reached by its path on the host. Paths start at the opened folder and the kernel keeps
//! them beneath it (`cap-std`, which goes step by step where the kernel is older than 5.6). Modes and owners are set on
//! what was opened: its name may be a link by then.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use cap_std::ambient_authority;
use cap_std::fs::{Dir, File, OpenOptions, OpenOptionsExt};
use nix::fcntl::OFlag;
use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};
use rustix::io::Errno;

/// Opens a folder by its path on the host, which no pod can change.
pub fn enter(folder: &Path) -> io::Result<Dir> {
    Dir::open_ambient_dir(folder, ambient_authority())
}

/// Creates a directory unless it exists, and opens it. Fails if the last component is a symlink.
pub fn create_and_open(dir: &Path) -> io::Result<fs::File> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
    std::os::unix::fs::OpenOptionsExt::custom_flags(fs::File::options().read(true), flags.bits()).open(dir)
}

/// Opens a path below `root` only to look at it or to mount it: nothing happens to a device or pipe, as reading one might.
pub fn find(root: &Dir, path: &Path) -> io::Result<File> {
    root.open_with(path, OpenOptions::new().read(true).custom_flags(OFlag::O_PATH.bits()))
}

/// The same, and if its last step is a link, that link.
pub fn find_itself(root: &Dir, path: &Path) -> io::Result<fs::File> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
    Ok(root.open_with(path, OpenOptions::new().read(true).custom_flags(flags.bits()))?.into_std())
}

/// Gives a folder and all in it to a group, to read and write, as `fsGroup` asks. The folder itself comes last, so that with
/// `trusts_root` nothing more is looked at once that is done.
pub fn give_to_group(folder: &Path, group: u32, trusts_root: bool) -> io::Result<()> {
    let bits = |found: &fs::Metadata| found.mode() | if found.is_dir() { 0o2770 } else { 0o660 };
    let is_given = |found: &fs::Metadata| found.is_symlink() || found.gid() == group && found.mode() == bits(found);
    if trusts_root && is_given(&fs::metadata(folder)?) {
        return Ok(());
    }
    let root = enter(folder)?;
    let give = |path: &Path| {
        let opened = find_itself(&root, &Path::new(".").join(path.strip_prefix(folder).unwrap_or(path)))?;
        let found = opened.metadata()?;
        if !is_given(&found) {
            chown(itself(&opened), None, Some(group))?;
            fs::set_permissions(itself(&opened), fs::Permissions::from_mode(bits(&found)))?;
        }
        io::Result::Ok(())
    };
    let mut all = walkdir::WalkDir::new(folder).contents_first(true).into_iter();
    // Another pod may be at work there.
    all.try_for_each(|entry| unless_gone(entry.map_err(io::Error::from).and_then(|entry| give(entry.path()))).map(drop))
}

/// Takes it for no error that something is not there.
pub fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Renames something, and returns when the disk knows.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from].iter().filter_map(|path| path.parent()).try_for_each(|folder| fs::File::open(folder)?.sync_all())
}

/// Returns a path that is what was opened, whatever has become of its name.
pub fn itself(opened: &impl AsFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", opened.as_fd().as_raw_fd()))
}

/// Makes the folders of `path` that are not there, and has `finish` see to each that it made.
pub fn make_folders(root: &Dir, path: &Path, finish: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let mut folder = PathBuf::new();
    for part in path.components() {
        folder.push(part);
        match root.create_dir(&folder) {
            Ok(()) => finish(&itself(&root.open_dir(&folder)?))?,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Deletes a file, or a folder and all that is in it; nothing may be mounted there. Needs no free space.
///
/// If there is room, `path` first moves into `heap`, so that it disappears at once. That is a place on the same file system that no pod
/// sees and nobody else uses: what a crash leaves there goes with the next call. On a full disk `path` is deleted in place.
pub fn delete(path: &Path, heap: &Path) -> io::Result<()> {
    // On an NFS export others can replace the heap with a symlink.
    let moved = create_and_open(heap).and_then(|opened| {
        let target = itself(&opened).join("0");
        delete_in_place(&target)?;
        unless_gone(fs::rename(path, target))
    });
    match moved {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            delete_in_place(path)?;
        }
        other => drop(other?),
    }
    delete_in_place(heap)
}

/// A directory on the way down from the one that is being deleted.
struct Level {
    /// Its device and inode.
    id: (u64, u64),
    /// Its subdirectories that are not empty.
    pending: Vec<OsString>,
}

/// Deletes a tree depth first, and only removes entries.
///
/// `std::fs::remove_dir_all` has a file open and takes stack for each level, and how deep folders are is up to the pod: by
/// 2,000 levels one could keep itself from being deleted, by 20,000 end the agent. Here one directory is open, and the way back up
/// is `..`, checked against the way down.
fn delete_in_place(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let Some(mut current) = unless_gone(fs::File::open(parent))? else { return Ok(()) };
    let id = |directory: &fs::File| directory.metadata().map(|found| (found.dev(), found.ino()));
    let open = |directory: &fs::File, name: &OsStr| {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat(directory, name, flags, Mode::empty()).map(fs::File::from)
    };
    let mut levels = vec![Level { id: id(&current)?, pending: vec![name.to_owned()] }];
    while let Some(level) = levels.last_mut() {
        match level.pending.last() {
            Some(name) if remove_entry(&current, name)? => drop(level.pending.pop()),
            Some(name) => {
                current = open(&current, name)?;
                levels.push(Level { id: id(&current)?, pending: remove_entries(&current)? });
            }
            None => {
                levels.pop();
                let Some(above) = levels.last() else { break };
                current = open(&current, OsStr::new(".."))?;
                if id(&current)? != above.id {
                    return Err(io::Error::other("a directory was moved while it was being deleted"));
                }
            }
        }
    }
    Ok(())
}

/// Removes the files and empty directories in `directory`, and returns the names of the rest.
fn remove_entries(directory: &fs::File) -> io::Result<Vec<OsString>> {
    let (mut rest, mut is_empty) = (Vec::new(), true);
    for entry in fs::read_dir(itself(directory))? {
        let name = entry?.file_name();
        is_empty = false;
        if !remove_entry(directory, &name)? {
            rest.push(name);
        }
    }
    // It could not be removed, yet lists nothing: trying again would never end.
    if is_empty { Err(ErrorKind::DirectoryNotEmpty.into()) } else { Ok(rest) }
}

/// Removes a file or an empty directory. Returns false for a directory that is not empty; a mount point is an error.
fn remove_entry(directory: &fs::File, name: &OsStr) -> io::Result<bool> {
    let removed = match unlinkat(directory, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => unlinkat(directory, name, AtFlags::REMOVEDIR),
        other => other,
    };
    match removed {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        Err(Errno::NOTEMPTY | Errno::EXIST) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_tree_of_any_depth_is_deleted_and_what_its_links_name_stays() {
        let keep = tempfile::tempdir().unwrap();
        let (tree, heap, other) = (keep.path().join("tree"), keep.path().join("heap"), keep.path().join("other"));
        fs::create_dir_all(&other).unwrap();
        fs::write(other.join("precious"), "x").unwrap();
        fs::create_dir(&tree).unwrap();
        let mut deepest = enter(&tree).unwrap();
        for _ in 0..1_000 {
            deepest.create_dir("d").unwrap();
            deepest = deepest.open_dir("d").unwrap();
        }
        symlink(&other, tree.join("link")).unwrap();
        fs::write(tree.join("file"), "x").unwrap();
        // As a crash leaves it.
        fs::create_dir_all(heap.join("7/0")).unwrap();

        // Too little stack for a call a level.
        let small = std::thread::Builder::new().stack_size(64 << 10);
        std::thread::scope(|scope| small.spawn_scoped(scope, || delete(&tree, &heap)).unwrap().join())
            .unwrap()
            .unwrap();
        assert!(!tree.exists() && !heap.exists());
        assert!(other.join("precious").exists());
        delete(&tree, &heap).unwrap();
        delete(&other.join("precious"), &heap).unwrap();
        assert!(!other.join("precious").exists(), "a file is deleted too");
    }
}
