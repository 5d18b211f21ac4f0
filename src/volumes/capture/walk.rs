//! Reads a tree that pods may be changing: a depth-first walk, and the blocks of its files.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Error, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use cap_std::fs::Dir;

use skein_io::safe_fs;

use crate::replication::{open_file, with_path};

use super::wire::MAX_PATH_BYTES;

/// An entry that a walk has found.
pub struct Visited<'a> {
    /// The path within the volume; empty for the root.
    pub path: &'a [u8],
    /// A path through the open parent, for calls that do not follow the last component.
    pub fd_path: &'a Path,
    pub metadata: &'a Metadata,
}

/// Visits all entries, names in byte order. `visit` returns whether to descend into a directory.
///
/// An unreadable entry is skipped, since a pod may have just replaced it. The first such error is returned as a value.
pub fn walk(root: &Dir, visit: &mut dyn FnMut(&Visited<'_>) -> io::Result<bool>) -> io::Result<Option<Error>> {
    let fd_path = safe_fs::fd_path(root).join(".");
    if !visit(&Visited { path: &[], fd_path: &fd_path, metadata: &fs::metadata(&fd_path)? })? {
        return Err(Error::other("failed to read the attributes of the volume's directory"));
    }
    // Only one directory is open at a time, because pods control the depth.
    let (mut stack, mut skipped) = (vec![(Vec::new(), None)], None);
    while let Some((parent, rest)) = stack.pop() {
        let (dir, mut names) = match open_dir(root, &parent, rest) {
            Ok(opened) => opened,
            Err(error) => {
                skipped.get_or_insert(with_path(&parent)(error));
                continue;
            }
        };
        while let Some(name) = names.pop() {
            let (path, fd_path) = ([&parent, name.as_bytes()].concat(), safe_fs::fd_path(&dir).join(name));
            if path.len() > MAX_PATH_BYTES {
                return Err(with_path(&path)(ErrorKind::InvalidFilename.into()));
            }
            match fs::symlink_metadata(&fd_path) {
                Ok(found)
                    if visit(&Visited { path: &path, fd_path: &fd_path, metadata: &found })? && found.is_dir() =>
                {
                    stack.extend([(parent, Some(names)), ([&path, &b"/"[..]].concat(), None)]);
                    break;
                }
                Ok(_) => {}
                Err(error) => skipped = skipped.or(Some(with_path(&path)(error))),
            }
        }
    }
    Ok(skipped)
}

/// Opens a directory, and lists it in reverse order unless the `rest` of its names is known.
fn open_dir(root: &Dir, path: &[u8], rest: Option<Vec<OsString>>) -> io::Result<(Dir, Vec<OsString>)> {
    let dir = root.open_dir(Path::new(".").join(OsStr::from_bytes(path)))?;
    if let Some(rest) = rest {
        return Ok((dir, rest));
    }
    let names = fs::read_dir(safe_fs::fd_path(&dir))?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    // A name that is replaced during the listing may appear twice.
    names.dedup();
    names.reverse();
    Ok((dir, names))
}

/// Opens a regular file beneath `root`.
pub fn open(root: &Dir, path: &[u8]) -> io::Result<File> {
    open_file(root, Path::new(OsStr::from_bytes(path)))
}

/// Reads a block. It is padded with zeros if the file has shrunk or is gone.
pub fn read_block(file: Option<&File>, (offset, length): (u64, usize)) -> io::Result<Vec<u8>> {
    let (mut block, mut have) = (vec![0; length], 0);
    while let Some(file) = file.filter(|_| have < length) {
        match file.read_at(&mut block[have..], offset + have as u64)? {
            0 => break,
            more => have += more,
        }
    }
    Ok(block)
}
