//! Writes a directory as a tar archive, with owners, modes, times, links and extended attributes.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Error, Read, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use tar::{Builder, Header, HeaderMode};

use crate::precopy::Attributes;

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
    let mut packer = Packer::new(out);
    for entry in walkdir::WalkDir::new(&dir) {
        let path = entry.map_err(|error| Error::other(error.to_string()))?.into_path();
        let name = if path == dir { base.clone() } else { base.join(path.strip_prefix(&dir).unwrap_or(&path)) };
        packer.append_path(&path, &name).map_err(|error| at(&path, error))?;
    }
    packer.finish()
}

/// One entry of an archive.
pub struct Member {
    /// Its path in the archive.
    pub name: PathBuf,
    /// Its type, size, mode, owner and device numbers.
    pub header: Header,
    /// Its modification time, in seconds and nanoseconds.
    pub modified: (i64, i64),
    /// The names and values of its extended attributes.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The device and inode of a file with several names.
    pub inode: Option<(u64, u64)>,
    /// The target of a symbolic link.
    pub target: Option<PathBuf>,
}

/// Writes the archive of an import.
pub struct Packer<'a> {
    archive: Builder<&'a mut dyn Write>,
    /// The first name of each file with several, by device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
}

impl<'a> Packer<'a> {
    /// Starts an archive.
    pub fn new(out: &'a mut dyn Write) -> Self {
        Self { archive: Builder::new(out), linked: BTreeMap::new() }
    }

    /// Appends an entry, in depth-first order. Fails if `content` is shorter than the header says.
    pub fn append(&mut self, member: Member, content: &mut dyn Read) -> io::Result<()> {
        let Member { name, mut header, modified: (seconds, nanoseconds), xattrs, inode, target } = member;
        if let Some(inode) = inode {
            let first = self.linked.entry(inode).or_insert_with(|| name.clone());
            if *first != name {
                header.set_entry_type(tar::EntryType::Link);
                header.set_size(0);
                return self.archive.append_link(&mut header, name.as_path(), first.as_path());
            }
        }
        let mut records = vec![("mtime".to_owned(), format!("{seconds}.{nanoseconds:09}"))];
        for (name, value) in xattrs {
            records.push((format!("{XATTR}{}", hex::encode(&name[..])), hex::encode(&value[..])));
        }
        self.archive.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_bytes())))?;
        if let Some(target) = target {
            return self.append_symlink(header, &name, &target);
        }
        let mut content = content.take(header.size()?);
        self.archive.append_data(&mut header, name.as_path(), &mut content as &mut dyn Read)?;
        if content.limit() == 0 { Ok(()) } else { Err(Error::other("the file shrank while it was copied")) }
    }

    /// Ends the archive and flushes it.
    pub fn finish(self) -> io::Result<()> {
        self.archive.into_inner()?.flush()
    }

    fn append_path(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if found.file_type().is_socket() {
            return Ok(());
        }
        let xattrs = Attributes::read(path, &found)?.extended;
        let member = Member {
            name: name.to_owned(),
            header: header(&found)?,
            modified: (found.mtime(), found.mtime_nsec()),
            xattrs: xattrs.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect(),
            inode: (found.is_file() && found.nlink() > 1).then(|| (found.dev(), found.ino())),
            target: found.is_symlink().then(|| fs::read_link(path)).transpose()?,
        };
        if !found.is_file() {
            return self.append(member, &mut io::empty());
        }
        self.append(member, &mut File::options().read(true).custom_flags(nix::libc::O_NOFOLLOW).open(path)?)
    }

    /// Appends a link with its exact target, which the `tar` crate would normalize if it is short.
    fn append_symlink(&mut self, mut header: Header, name: &Path, target: &Path) -> io::Result<()> {
        if header.set_link_name_literal(target.as_os_str().as_encoded_bytes()).is_err() {
            return self.archive.append_link(&mut header, name, target);
        }
        self.archive.append_data(&mut header, name, &mut io::empty() as &mut dyn io::Read)
    }
}

fn header(found: &Metadata) -> io::Result<Header> {
    let mut header = Header::new_gnu();
    header.set_metadata_in_mode(found, HeaderMode::Complete);
    header.set_device_major(rustix::fs::major(found.rdev()))?;
    header.set_device_minor(rustix::fs::minor(found.rdev()))?;
    Ok(header)
}
