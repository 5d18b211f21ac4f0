//! Writes a directory as a tar archive, with owners, modes, times, links and extended attributes.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Error, Read as _, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use tar::{Builder, Header, HeaderMode};

use crate::replication::Attributes;

/// The prefix of the PAX records that hold extended attributes. Names and values are hexadecimal, because the `tar`
/// crate cannot read a record with a line break.
pub(super) const XATTR: &str = "SKEIN.xattr.";

/// Writes the contents of a directory, or a single file under its name, to `out`. Sockets are left out, and symbolic
/// links below `source` are not followed.
///
/// # Errors
/// Fails with the path of a file that cannot be read, or that shrinks meanwhile.
pub fn pack(source: &Path, out: &mut dyn Write) -> io::Result<()> {
    let at = |path: &Path, error: Error| Error::new(error.kind(), format!("{path:?}: {error}"));
    let dir = source.canonicalize().map_err(|error| at(source, error))?;
    let base = Path::new(".").join(source.file_name().filter(|_| !dir.is_dir()).unwrap_or_default());
    let mut packer = Packer { archive: Builder::new(out), linked: BTreeMap::new() };
    for entry in walkdir::WalkDir::new(&dir) {
        let path = entry.map_err(|error| Error::other(error.to_string()))?.into_path();
        let name = if path == dir { base.clone() } else { base.join(path.strip_prefix(&dir).unwrap_or(&path)) };
        packer.append(&path, &name).map_err(|error| at(&path, error))?;
    }
    packer.archive.into_inner()?.flush()
}

struct Packer<'a> {
    archive: Builder<&'a mut dyn Write>,
    /// The first name of each file with several, by device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
}

impl Packer<'_> {
    fn append(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if found.file_type().is_socket() {
            return Ok(());
        }
        let mut header = header(&found)?;
        if found.is_file() && found.nlink() > 1 {
            let first = self.linked.entry((found.dev(), found.ino())).or_insert_with(|| name.to_owned());
            if first != name {
                header.set_entry_type(tar::EntryType::Link);
                header.set_size(0);
                return self.archive.append_link(&mut header, name, first.as_path());
            }
        }
        self.append_records(path, &found)?;
        if found.is_symlink() {
            return self.append_symlink(header, name, &fs::read_link(path)?);
        }
        if !found.is_file() {
            return self.archive.append_data(&mut header, name, &mut io::empty() as &mut dyn io::Read);
        }
        let mut file = File::options().read(true).custom_flags(nix::libc::O_NOFOLLOW).open(path)?.take(found.len());
        self.archive.append_data(&mut header, name, &mut file as &mut dyn io::Read)?;
        if file.limit() == 0 { Ok(()) } else { Err(Error::other("the file shrank while it was copied")) }
    }

    /// Appends a link with its exact target, which the `tar` crate would normalize if it is short.
    fn append_symlink(&mut self, mut header: Header, name: &Path, target: &Path) -> io::Result<()> {
        if header.set_link_name_literal(target.as_os_str().as_encoded_bytes()).is_err() {
            return self.archive.append_link(&mut header, name, target);
        }
        self.archive.append_data(&mut header, name, &mut io::empty() as &mut dyn io::Read)
    }

    fn append_records(&mut self, path: &Path, found: &Metadata) -> io::Result<()> {
        let mut records = vec![("mtime".to_owned(), format!("{}.{:09}", found.mtime(), found.mtime_nsec()))];
        for (name, value) in Attributes::read(path, found)?.extended {
            records.push((format!("{XATTR}{}", hex::encode(&name[..])), hex::encode(&value[..])));
        }
        self.archive.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_bytes())))
    }
}

fn header(found: &Metadata) -> io::Result<Header> {
    let mut header = Header::new_gnu();
    header.set_metadata_in_mode(found, HeaderMode::Complete);
    header.set_device_major(rustix::fs::major(found.rdev()))?;
    header.set_device_minor(rustix::fs::minor(found.rdev()))?;
    Ok(header)
}
