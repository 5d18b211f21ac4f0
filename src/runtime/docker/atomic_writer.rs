//! Atomic updates of a volume's files: a reader sees either all old files or all new ones.
//!
//! Follows the kubelet (pkg/volume/util/atomic_writer.go). The files live in a subdirectory, `..data` is a symlink to
//! it that is replaced by a rename, and the visible names are symlinks through `..data`.
//!
//! [`write_plain`] does without the links, for programs that read a whole directory. Only each file is atomic then.
//!
//! Containers started by older agents may have write access to the volume, so its contents are untrusted.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Component, Path, PathBuf};

use cap_std::fs::{Dir, MetadataExt, OpenOptions, OpenOptionsExt};

use skein_io::safe_fs;
use skein_kubelet::action::FileSpec;

use super::error::Error;
use super::paths::{failed, is_plain};

const DATA: &str = "..data";
const NEXT: &str = "..data_tmp";
/// The most levels in a plain volume, whose directories are walked by recursion.
const MAX_PLAIN_DEPTH: usize = 64;

/// Files by their paths in the volume.
type Files<'a> = BTreeMap<PathBuf, &'a FileSpec>;

/// Updates the existing volume directory `path` to hold exactly `files`, owned by `group` if set.
pub fn write(path: &Path, files: &[FileSpec], group: Option<u32>) -> Result<(), Error> {
    let files = by_path(files)?;
    let dir = safe_fs::open_root(path).map_err(failed("open", path))?;
    let volume = Volume { path, dir, group };
    if !volume.is_up_to_date(&files) {
        volume.replace(&files).map_err(failed("write the files of", path))?;
    }
    volume.link_names(&files).map_err(failed("link the files of", path))?;
    volume.sweep(&files).map_err(failed("delete old files of", path))
}

/// Like [`write()`], but leaves nothing in `path` except the files and their directories.
pub fn write_plain(path: &Path, files: &[FileSpec], group: Option<u32>) -> Result<(), Error> {
    let files = by_path(files)?;
    if let Some(deep) = files.keys().find(|path| path.iter().count() > MAX_PLAIN_DEPTH) {
        return Err(Error::Files(format!("{deep:?} is more than {MAX_PLAIN_DEPTH} levels deep")));
    }
    let dir = safe_fs::open_root(path).map_err(failed("open", path))?;
    let volume = Volume { path, dir, group };
    remove_others(&volume.dir, Path::new(""), &files).map_err(failed("delete old files of", path))?;
    let mut changed = files.iter().filter(|(path, file)| !volume.is_same(path, file).unwrap_or(false));
    changed.try_for_each(|(path, file)| volume.replace_one(path, file)).map_err(failed("write the files of", path))
}

/// Deletes whatever is neither one of `files` nor a directory of one from `dir`, which is at `place` in its volume.
fn remove_others(dir: &Dir, place: &Path, files: &Files<'_>) -> io::Result<()> {
    for entry in dir.entries()? {
        let entry = entry?;
        let (path, kind) = (place.join(entry.file_name()), entry.file_type()?);
        let first_below = files.range(path.clone()..).next().map(|(file, _)| file).filter(|it| it.starts_with(&path));
        match first_below {
            Some(file) if kind.is_file() && *file == path => {}
            Some(file) if kind.is_dir() && *file != path => remove_others(&entry.open_dir()?, &path, files)?,
            _ if kind.is_dir() => dir.remove_dir_all(entry.file_name())?,
            _ => entry.remove_file()?,
        }
    }
    Ok(())
}

/// Validates the paths and indexes the files by path. As upstream, the later of two files with the same path wins.
fn by_path(files: &[FileSpec]) -> Result<Files<'_>, Error> {
    let mut out = Files::new();
    for file in files {
        let is_name = |part: &Component| matches!(part, Component::Normal(_));
        let path: PathBuf = Path::new(&file.path).components().filter(is_name).collect();
        if !is_plain(Path::new(&file.path)) || is_reserved(path.as_os_str()) || path.as_os_str().is_empty() {
            return Err(Error::Files(format!("{:?} is not a valid path in a volume", file.path)));
        }
        out.insert(path, file);
    }
    Ok(out)
}

/// Returns whether a top-level name is reserved for the writer.
fn is_reserved(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"..")
}

/// Returns the top-level names of `files`.
fn top_level_names<'a>(files: &'a Files<'_>) -> BTreeSet<&'a OsStr> {
    files.keys().filter_map(|path| path.iter().next()).collect()
}

struct Volume<'a> {
    path: &'a Path,
    dir: Dir,
    group: Option<u32>,
}

impl Volume<'_> {
    /// Returns whether the volume already holds exactly these files. An identical rewrite must not trigger file
    /// watchers.
    fn is_up_to_date(&self, files: &Files<'_>) -> bool {
        let mut dirs = BTreeMap::from([(PathBuf::from(DATA), BTreeSet::new())]);
        for part in files.keys().flat_map(|path| path.ancestors()) {
            if let (Some(parent_dir), Some(name)) = (part.parent(), part.file_name()) {
                dirs.entry(Path::new(DATA).join(parent_dir)).or_default().insert(name.to_owned());
            }
        }
        let has = |dir: &Path, names: &BTreeSet<_>| -> io::Result<bool> {
            // Reading one extra entry is enough to detect a difference.
            let entries = self.dir.read_dir(dir)?.take(names.len() + 1);
            Ok(entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<BTreeSet<_>>>()? == *names)
        };
        dirs.iter().all(|(dir, names)| has(dir, names).unwrap_or(false))
            && files.iter().all(|(path, file)| self.is_same(&Path::new(DATA).join(path), file).unwrap_or(false))
    }

    fn is_same(&self, path: &Path, file: &FileSpec) -> io::Result<bool> {
        let found = safe_fs::open_path(&self.dir, path)?;
        let metadata = found.metadata()?;
        let size = file.bytes.len() as u64;
        if !metadata.is_file()
            || metadata.len() != size
            || metadata.mode() & 0o7777 != file.mode & 0o7777
            || self.group.is_some_and(|group| group != metadata.gid())
        {
            return Ok(false);
        }
        let mut bytes = Vec::with_capacity(file.bytes.len());
        fs::File::open(safe_fs::fd_path(&found))?.take(size).read_to_end(&mut bytes)?;
        Ok(bytes == file.bytes)
    }

    /// Writes the files to a new directory and points `..data` at it.
    fn replace(&self, files: &Files<'_>) -> io::Result<()> {
        let mut number = 0_u64;
        let name = loop {
            let name = format!("..{number}");
            match self.dir.create_dir(&name) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                other => break other.map(|()| name)?,
            }
        };
        let fresh = self.dir.open_dir(&name)?;
        let finish = |dir: &Path| self.set_owner_and_mode(dir, 0o755);
        finish(&safe_fs::fd_path(&fresh))?;
        for (path, file) in files {
            safe_fs::create_dirs(&fresh, path.parent().unwrap_or(Path::new("")), finish)?;
            let mut written = fresh.open_with(path, OpenOptions::new().write(true).create_new(true).mode(0o600))?;
            written.write_all(&file.bytes)?;
            self.set_owner_and_mode(&safe_fs::fd_path(&written), file.mode & 0o7777)?;
        }
        let _ = self.dir.remove_file(NEXT);
        self.dir.symlink(&name, NEXT)?;
        self.dir.rename(NEXT, &self.dir, DATA)
    }

    /// Writes a file beside the volume, where no container sees it, and moves it to `path`.
    fn replace_one(&self, path: &Path, file: &FileSpec) -> io::Result<()> {
        let outside = safe_fs::open_root(self.path.parent().unwrap_or(self.path))?;
        safe_fs::ignore_not_found(outside.remove_file(NEXT))?;
        let mut written = outside.open_with(NEXT, OpenOptions::new().write(true).create_new(true).mode(0o600))?;
        written.write_all(&file.bytes)?;
        self.set_owner_and_mode(&safe_fs::fd_path(&written), file.mode & 0o7777)?;
        let finish = |dir: &Path| self.set_owner_and_mode(dir, 0o755);
        safe_fs::create_dirs(&self.dir, path.parent().unwrap_or(Path::new("")), finish)?;
        outside.rename(NEXT, &self.dir, path)
    }

    /// Sets the group and mode. Directories with a group get the setgid bit.
    fn set_owner_and_mode(&self, what: &Path, mode: u32) -> io::Result<()> {
        let is_dir = fs::metadata(what)?.is_dir();
        chown(what, None, self.group)?;
        let inherit = if self.group.is_some() && is_dir { 0o2000 } else { 0 };
        fs::set_permissions(what, Permissions::from_mode(mode | inherit))
    }

    /// Creates a symlink for each top-level name. An existing non-link entry was created for a `subPath` mount and is
    /// kept.
    fn link_names(&self, files: &Files<'_>) -> io::Result<()> {
        for name in top_level_names(files) {
            match self.dir.symlink(Path::new(DATA).join(name), name) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes the links of removed files, and all reserved entries that `..data` does not point to.
    fn sweep(&self, files: &Files<'_>) -> io::Result<()> {
        let link_target = |name: &OsStr| self.dir.read_link_contents(name).unwrap_or_default();
        let (wanted, current) = (top_level_names(files), link_target(OsStr::new(DATA)));
        for entry in self.dir.entries()? {
            let name = entry?.file_name();
            let old = if is_reserved(&name) {
                name != DATA && current != *name
            } else {
                !wanted.contains(name.as_os_str()) && link_target(&name) == Path::new(DATA).join(&name)
            };
            if old {
                // The trash directory is outside the volume, hidden from containers. Volume names have no dot, so it
                // cannot collide.
                safe_fs::delete(&self.path.join(&name), &self.path.with_added_extension("old"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt as _, symlink};

    fn file(path: &str, text: &str, mode: u32) -> FileSpec {
        FileSpec { path: path.into(), bytes: text.as_bytes().to_vec(), mode }
    }

    /// A volume in a temporary directory.
    struct TestVolume(tempfile::TempDir, PathBuf);

    fn test_volume() -> TestVolume {
        let keep = tempfile::tempdir().unwrap();
        let volume = keep.path().join("volume");
        fs::create_dir(&volume).unwrap();
        TestVolume(keep, volume)
    }

    impl TestVolume {
        fn write(&self, files: &[FileSpec]) {
            write(&self.1, files, None).unwrap();
            let siblings = fs::read_dir(self.0.path()).unwrap().flatten().map(|e| e.file_name());
            assert!(!siblings.into_iter().any(|name| name == "volume.old"), "nothing is left beside the volume");
        }

        fn read(&self, path: &str) -> Option<String> {
            fs::read_to_string(self.1.join(path)).ok()
        }

        fn names(&self) -> BTreeSet<String> {
            let entries = fs::read_dir(&self.1).unwrap().flatten();
            entries.map(|e| e.file_name().into_string().unwrap()).collect()
        }

        fn data(&self) -> PathBuf {
            fs::read_link(self.1.join(DATA)).unwrap()
        }
    }

    #[test]
    fn files_are_replaced_atomically() {
        let fixture = test_volume();
        fixture.write(&[file("a", "1", 0o644), file("sub/b", "2", 0o400)]);
        assert_eq!((fixture.read("a").as_deref(), fixture.read("sub/b").as_deref()), (Some("1"), Some("2")));
        let mode = |path: &str| fs::metadata(fixture.1.join(path)).unwrap().mode() & 0o7777;
        assert_eq!((mode("sub"), mode("sub/b")), (0o755, 0o400));

        // A reader that holds the old directory open never sees a mix of old and new files.
        fixture.write(&[file("a", "3", 0o644), file("c", "4", 0o644)]);
        assert_eq!((fixture.read("a").as_deref(), fixture.read("c").as_deref()), (Some("3"), Some("4")));
        assert_eq!(fixture.names(), ["..1", "..data", "a", "c"].map(String::from).into());
    }

    #[test]
    fn an_equal_rewrite_changes_nothing() {
        let fixture = test_volume();
        let files = [file("a", "1", 0o644), file("sub/b", "2", 0o644)];
        fixture.write(&files);
        let before = fixture.data();
        fixture.write(&files);
        assert_eq!(fixture.data(), before);
        fixture.write(&[file("a", "1", 0o600), file("sub/b", "2", 0o644)]);
        assert_ne!(fixture.data(), before, "a mode is a change");
        let before = fixture.data();
        fixture.write(&[file("a", "1", 0o600)]);
        assert_ne!(fixture.data(), before, "removing a file is a change");
    }

    #[test]
    fn crash_leftovers_are_removed() {
        let fixture = test_volume();
        fs::create_dir(fixture.1.join("..0")).unwrap();
        symlink("..0", fixture.1.join(NEXT)).unwrap();
        fixture.write(&[file("a", "1", 0o644)]);
        assert_eq!(fixture.read("a").as_deref(), Some("1"));
        assert_eq!(fixture.names().len(), 3, "a, ..data and its directory");
    }

    #[test]
    fn handles_empty_volume_and_duplicate_paths() {
        let fixture = test_volume();
        fixture.write(&[file("a", "1", 0o644), file("./a", "2", 0o644)]);
        assert_eq!(fixture.read("a").as_deref(), Some("2"));
        fixture.write(&[]);
        assert_eq!(fixture.names(), ["..1", "..data"].map(String::from).into());
    }

    #[test]
    fn files_get_the_fs_group() {
        let fixture = test_volume();
        let files = [file("sub/key", "k", 0o440)];
        write(&fixture.1, &files, None).unwrap();
        write(&fixture.1, &files, Some(2000)).unwrap();
        let of = |path: &str| {
            let found = fs::metadata(fixture.1.join(path)).unwrap();
            (found.uid(), found.gid(), found.mode() & 0o7777)
        };
        assert_eq!((of("sub"), of("sub/key")), ((0, 2000, 0o2755), (0, 2000, 0o440)));
        let before = fixture.data();
        write(&fixture.1, &files, Some(2000)).unwrap();
        assert_eq!(fixture.data(), before);
    }

    #[test]
    fn sub_path_directories_are_preserved() {
        let fixture = test_volume();
        fixture.write(&[file("a", "1", 0o644)]);
        fs::create_dir(fixture.1.join("later")).unwrap();
        fixture.write(&[file("a", "2", 0o644)]);
        fixture.write(&[file("later", "3", 0o644)]);
        assert!(fixture.1.join("later").is_dir(), "a container may have it mounted");
    }

    /// Tampers with a volume, given its path and a host directory.
    type Tamper = fn(&Path, &Path);

    #[test]
    fn symlinks_planted_by_a_pod_are_not_followed() {
        // Changes that a container with write access can make. Each targets one step of the writer.
        let hostile: [(&str, Tamper); 6] = [
            ("the data's link", |volume, host| {
                fs::remove_file(volume.join(DATA)).unwrap();
                symlink(host, volume.join(DATA)).unwrap();
            }),
            ("the next link", |volume, host| symlink(host, volume.join(NEXT)).unwrap()),
            ("future data directories", |volume, host| {
                (1..9).for_each(|n| symlink(host, volume.join(format!("..{n}"))).unwrap());
            }),
            ("a file", |volume, host| {
                fs::remove_file(volume.join("..data/a")).unwrap();
                symlink(host.join("a"), volume.join("..data/a")).unwrap();
            }),
            ("a name", |volume, host| {
                fs::remove_file(volume.join("a")).unwrap();
                symlink(host.join("a"), volume.join("a")).unwrap();
            }),
            ("a pipe", |volume, _| {
                fs::remove_file(volume.join("..data/a")).unwrap();
                nix::unistd::mkfifo(&volume.join("..data/a"), nix::sys::stat::Mode::S_IRWXU).unwrap();
            }),
        ];
        for (what, prepare) in hostile {
            let fixture = test_volume();
            let host = fixture.0.path().join("host");
            fs::create_dir(&host).unwrap();
            fs::write(host.join("a"), "the host's").unwrap();
            fixture.write(&[file("a", "1", 0o644)]);
            prepare(&fixture.1, &host);
            fixture.write(&[file("a", "2", 0o666)]);
            fixture.write(&[file("b", "3", 0o666)]);
            assert_eq!(fixture.read("b").as_deref(), Some("3"), "{what}");
            assert_eq!(fs::read_to_string(host.join("a")).unwrap(), "the host's", "{what}");
            assert_eq!(fs::metadata(host.join("a")).unwrap().mode() & 0o777, 0o644, "{what}");
            assert_eq!(fs::read_dir(&host).unwrap().count(), 1, "{what}");
        }
    }
}
