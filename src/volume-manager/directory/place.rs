//! Opens a directory without following links, and looks at it.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Error, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use nix::fcntl::OFlag;

use skein_app::place::may_be_backed_up;
use skein_backup_policy::backups::directories::{Facts, MAX_READ_ONLY_BYTES, Probe};
use skein_io::safe_fs::{fd_path, ignore_not_found};
use skein_kubelet::persistent::NfsShare;
use skein_runtime::docker::overlaps;

use crate::TempMount;
use crate::precopy::scanner::inodes;

/// The start of the names of what a restore keeps inside a directory that it cannot rename.
pub const OWN_PREFIX: &str = ".skein-restore";
/// The disk usage that is counted for each entry, so that measuring many empty files ends too.
const ENTRY_BYTES: u64 = 1 << 10;

/// A directory or file, which may be missing. It is reached through open files, whatever happens to the names above.
pub struct Opened {
    /// The directory that holds it, and its name there. A mounted share has none.
    pub parent: Option<(File, OsString)>,
    pub itself: Option<File>,
    /// The path for messages.
    pub shown: PathBuf,
    _mount: Option<TempMount>,
}

impl Opened {
    /// Opens a host path that has nothing of the agent's `own` directories. With `creates`, missing parents are made.
    /// The inner error is the reason why the path can be neither saved nor restored.
    pub fn host(path: &str, own: &[&Path], creates: bool) -> io::Result<Result<Self, String>> {
        let path = Path::new(path);
        let is_plain = path.is_absolute() && path.components().skip(1).all(|it| matches!(it, Component::Normal(_)));
        if !is_plain || !may_be_backed_up(path) {
            return Ok(Err("it is not a plain path of an app's data".into()));
        }
        let mut opened = Self { parent: None, itself: Some(open(Path::new("/"))?), shown: "/".into(), _mount: None };
        let refusal = || Ok(Err("it overlaps the agent's own data".into()));
        for name in path.iter().skip(1) {
            let parent = match (opened.itself.take(), opened.parent.take()) {
                (Some(parent), _) => parent,
                (None, Some((above, missing))) if creates => {
                    fs::create_dir(fd_path(&above).join(&missing))?;
                    File::open(inside(&above))?.sync_all()?;
                    open(&fd_path(&above).join(missing))?
                }
                (None, _) => return Ok(Ok(Self { shown: path.to_owned(), ..opened })),
            };
            opened.shown.push(name);
            opened.itself = ignore_not_found(open(&fd_path(&parent).join(name)))?;
            let found = opened.itself.as_ref().map(File::metadata).transpose()?;
            if found.as_ref().is_some_and(fs::Metadata::is_symlink) {
                return Ok(Err(format!("{:?} is a symbolic link: mount the directory that it leads to", opened.shown)));
            }
            let is_here = |own: &&Path| {
                let ids = found.clone().zip(fs::metadata(own).ok());
                ids.is_some_and(|(a, b)| (a.dev(), a.ino()) == (b.dev(), b.ino()))
            };
            if own.iter().any(is_here) {
                return refusal();
            }
            opened.parent = Some((parent, name.to_owned()));
        }
        match &opened.itself {
            Some(itself) if own.iter().any(|own| own.exists() && overlaps(itself, own)) => refusal(),
            _ => Ok(Ok(opened)),
        }
    }

    /// Opens a path that the machine's administrator has chosen, and that may be missing. Its parent has to exist.
    pub fn chosen(path: &Path) -> io::Result<Self> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
        let parent = open(&parent.join("."))?;
        let itself = ignore_not_found(open(&fd_path(&parent).join(name)))?;
        Ok(Self { parent: Some((parent, name.to_owned())), itself, shown: path.to_owned(), _mount: None })
    }

    /// Mounts a share for as long as the value lives.
    pub fn share(mut share: NfsShare) -> io::Result<Self> {
        // A hard mount would hang when the server vanishes.
        share.options.retain(|option| option != "hard");
        share.options.push("soft".into());
        let mount = TempMount::new(&share)?;
        let shown = format!("{}:{}", share.server, share.path).into();
        Ok(Self { parent: None, itself: Some(open(&mount.0)?), shown, _mount: Some(mount) })
    }

    /// Opens a mount point that the agent has made.
    pub fn mounted(path: &Path) -> io::Result<Self> {
        Ok(Self { parent: None, itself: Some(open(&path.join("."))?), shown: path.to_owned(), _mount: None })
    }

    /// Looks at what is there.
    pub fn probe(&self) -> io::Result<Probe> {
        let Some(itself) = &self.itself else { return Ok(Probe::Missing) };
        let (found, mut facts) = (itself.metadata()?, Facts::default());
        if found.is_file() {
            (facts.is_file, facts.has_data, facts.is_small) = (true, true, found.len() <= MAX_READ_ONLY_BYTES);
        } else if found.is_dir() {
            let mut bytes = 0;
            facts.has_data = contents(itself)?.next().transpose()?.is_some();
            facts.is_small = inodes(walkdir::WalkDir::new(inside(itself))).all(|found| {
                bytes = found.len().saturating_add(bytes + ENTRY_BYTES);
                bytes <= MAX_READ_ONLY_BYTES
            });
        } else {
            return Ok(Probe::NotData);
        }
        Ok(Probe::Found(facts))
    }

    /// Returns the directory to capture. For a file, that is its parent, with the only name to list.
    pub fn root(&self, is_file: bool) -> io::Result<(PathBuf, Option<OsString>)> {
        let itself = self.itself.as_ref().ok_or_else(|| Error::new(ErrorKind::NotFound, "it does not exist"))?;
        match (itself.metadata()?, &self.parent) {
            (found, _) if found.is_dir() && !is_file => Ok((inside(itself), None)),
            (found, Some((parent, name))) if found.is_file() && is_file => Ok((inside(parent), Some(name.clone()))),
            _ => Err(Error::other("it was replaced during the backup")),
        }
    }
}

/// Opens a path for inspecting, which has no effect on a device. A link in the last place is opened itself.
pub fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags((OFlag::O_PATH | OFlag::O_NOFOLLOW).bits()).open(path)
}

/// Returns a path of an open directory that also suits calls which do not follow a link in the last place.
pub fn inside(dir: &File) -> PathBuf {
    fd_path(dir).join(".")
}

/// Lists the names in a directory, except for those of the file system and of restores.
pub fn contents(dir: &File) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
    let names = fs::read_dir(inside(dir))?.map(|entry| Ok(entry?.file_name()));
    Ok(names
        .filter(|name: &io::Result<OsString>| name.as_ref().ok().is_none_or(|it| is_content(it.as_encoded_bytes()))))
}

/// Returns whether an entry directly in a directory is the app's.
pub fn is_content(name: &[u8]) -> bool {
    name != b"lost+found" && !name.starts_with(OWN_PREFIX.as_bytes())
}
