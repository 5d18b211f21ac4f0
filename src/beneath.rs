//! Folders that pods write to, worked on as root: no link that a pod has made leads out of them, at no moment, and no
//! tree is too deep.
//!
//! Nothing in such a folder is reached by its path on the host. Paths start at the opened folder and the kernel keeps
//! them beneath it (`cap-std`, which goes step by step where the kernel is older than 5.6). Modes and owners are set on
//! what was opened: its name may be a link by then.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use cap_std::ambient_authority;
use cap_std::fs::{Dir, File, OpenOptions, OpenOptionsExt};
use nix::fcntl::OFlag;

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

/// Deletes a file, or a folder and all that is in it; nothing may be mounted there. `heap` is a place on the same file
/// system that no pod sees and nobody else uses: what a crash leaves there goes with the next call.
///
/// `std::fs::remove_dir_all` has a file open and takes stack for each level, and how deep folders are is up to the pod: by
/// 2,000 levels one could keep itself from being deleted, by 20,000 end the agent. Here folders within folders are moved
/// up to the heap, so that two are open at a time.
pub fn delete(path: &Path, heap: &Path) -> io::Result<()> {
    // On an NFS export others can replace the heap with a symlink.
    let opened = Dir::from_std_file(create_and_open(heap)?);
    let left = opened.entries()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut waiting: Vec<u64> = left.collect();
    let mut last = waiting.iter().max().map_or(0, |last| last + 1);
    match fs::rename(path, itself(&opened).join(last.to_string())) {
        Ok(()) => waiting.push(last),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    while let Some(number) = waiting.pop() {
        let name = number.to_string();
        if !opened.symlink_metadata(&name)?.is_dir() {
            opened.remove_file(&name)?;
            continue;
        }
        let folder = opened.open_dir(&name)?;
        let mut any = false;
        for entry in folder.entries()? {
            let entry = entry?;
            any = true;
            if entry.metadata()?.is_dir() {
                last += 1;
                folder.rename(entry.file_name(), &opened, last.to_string())?;
                waiting.push(last);
            } else {
                entry.remove_file()?;
            }
        }
        match opened.remove_dir(&name) {
            // A list that is read while it shrinks may have left something out.
            Err(error) if any && error.kind() == ErrorKind::DirectoryNotEmpty => waiting.push(number),
            other => other?,
        }
    }
    fs::remove_dir(heap)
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
