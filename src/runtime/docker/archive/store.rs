//! The files of the log archive, and their bound. All methods block.
//!
//! A file is named after its container's id. Its first line is a [`Header`] in JSON, and each further one is a line of the
//! log after its time in RFC 3339.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::SystemTime;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_io::safe_fs::{self, ignore_not_found};

use super::LogOwner;
use super::source::DaemonLog;
use crate::docker::lock;

/// The least that a file counts for, which bounds the number of files that a crash loop leaves.
const MIN_CHARGE_BYTES: u64 = 64 << 10;
/// One log takes at most this part of the archive, so that it does not push out all others.
const LARGEST_PART: u64 = 4;
/// Maximum length of a header.
const MAX_HEADER_BYTES: u64 = 4 << 10;
/// The file that is being written.
const PARTIAL: &str = "partial";

/// The owner, the container and the start time of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub owner: LogOwner,
    pub pod: String,
    pub container: String,
    pub started: Wall,
}

/// The bounds of the archive.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of all files together.
    pub max_bytes: u64,
    /// The kubelet's eviction threshold in bytes; `None` for its default.
    pub min_free_disk: Option<u64>,
}

struct Saved {
    header: Header,
    charge: u64,
    written: SystemTime,
}

type Index = BTreeMap<String, Saved>;

/// The archive's directory. Only one [`Store::save`] may run at a time.
pub struct Store {
    dir: PathBuf,
    limits: Limits,
    index: OnceLock<Mutex<Index>>,
}

impl Store {
    pub fn new(dir: PathBuf, limits: Limits) -> Self {
        Self { dir, limits, index: OnceLock::new() }
    }

    /// Lists the logs by their containers' ids.
    pub fn list(&self) -> Vec<(String, Header)> {
        self.index().iter().map(|(id, saved)| (id.clone(), saved.header.clone())).collect()
    }

    /// Saves a log, or as much of its end as is allowed.
    pub fn save(&self, id: &str, header: Header, log: &DaemonLog) -> io::Result<()> {
        let mut first_line = serde_json::to_vec(&header)?;
        first_line.push(b'\n');
        let mut length = first_line.len() as u64;
        log.read(&mut |line| {
            length += line.len() as u64;
            Ok(())
        })?;
        let spare = self.spare_bytes()?;
        if spare < MIN_CHARGE_BYTES {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is nearly full"));
        }
        let size = length.min(self.limits.max_bytes / LARGEST_PART).min(spare);
        self.remove(id);
        self.index().insert(id.to_owned(), Saved { header, charge: charge(size), written: SystemTime::now() });
        self.trim();
        if !self.index().contains_key(id) {
            return Ok(());
        }
        let partial = self.dir.join(PARTIAL);
        let written = self.write(&partial, &first_line, log, length - size);
        let written = written.and_then(|()| safe_fs::rename(&partial, &self.dir.join(id)));
        // The log's workload may have been deleted meanwhile.
        if written.is_err() || !self.index().contains_key(id) {
            fs::remove_file(partial).ok();
            self.remove(id);
        }
        written
    }

    /// Writes the lines that begin after the first `skipped` bytes.
    fn write(&self, path: &Path, first_line: &[u8], log: &DaemonLog, mut skipped: u64) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let mut file = BufWriter::new(File::create(path)?);
        file.write_all(first_line)?;
        log.read(&mut |line| {
            let is_kept = skipped == 0;
            skipped = skipped.saturating_sub(line.len() as u64);
            if is_kept { file.write_all(line) } else { Ok(()) }
        })?;
        file.into_inner()?.sync_all()
    }

    /// Returns how much may be written. Twice the eviction threshold stays free, so that no log gets a pod evicted.
    #[allow(clippy::useless_conversion, reason = "the fields are 32 bits wide on some targets")]
    fn spare_bytes(&self) -> io::Result<u64> {
        let existing = self.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&self.dir);
        let disk = nix::sys::statvfs::statvfs(existing)?;
        let bytes = |blocks| u64::from(blocks).saturating_mul(disk.fragment_size().into());
        let threshold = self.limits.min_free_disk.unwrap_or((bytes(disk.blocks()) / 20).min(1 << 30));
        Ok(bytes(disk.blocks_available()).saturating_sub(threshold.saturating_mul(2)))
    }

    /// Deletes logs until the rest is within the bound.
    pub fn trim(&self) {
        loop {
            let Some(id) = victim(&self.index(), self.limits.max_bytes) else { return };
            self.remove(&id);
        }
    }

    /// Deletes a log.
    pub fn remove(&self, id: &str) {
        self.index().remove(id);
        if let Err(error) = ignore_not_found(fs::remove_file(self.dir.join(id))) {
            tracing::warn!(id, %error, "failed to delete the log of an ended container");
        }
    }

    /// Opens a log of a namespace at the first wanted line.
    pub fn open(&self, namespace: Uid, id: &str, tail: Option<u64>, since: Option<i64>) -> io::Result<Option<File>> {
        // Only an id from the index becomes a path.
        if self.index().get(id).is_none_or(|saved| saved.header.owner.namespace != namespace) {
            return Ok(None);
        }
        let Some(mut file) = ignore_not_found(File::open(self.dir.join(id)))? else { return Ok(None) };
        let start = first_wanted(&file, tail, since)?;
        file.seek(SeekFrom::Start(start))?;
        Ok(Some(file))
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        lock(self.index.get_or_init(|| Mutex::new(load(&self.dir))))
    }
}

fn charge(size: u64) -> u64 {
    size.max(MIN_CHARGE_BYTES)
}

/// Returns the next log to delete while they exceed `max_bytes`: the oldest of the namespace that has the most.
fn victim(index: &Index, max_bytes: u64) -> Option<String> {
    let mut usage = BTreeMap::<Uid, u64>::new();
    for saved in index.values() {
        *usage.entry(saved.header.owner.namespace).or_default() += saved.charge;
    }
    if usage.values().sum::<u64>() <= max_bytes {
        return None;
    }
    let most = usage.values().max()?;
    let candidates = index.iter().filter(|(_, saved)| usage[&saved.header.owner.namespace] == *most);
    candidates.min_by_key(|(_, saved)| saved.written).map(|(id, _)| id.clone())
}

/// Reads all headers, and deletes what a crash has left.
fn load(dir: &Path) -> Index {
    let mut index = Index::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let id = entry.file_name().to_string_lossy().into_owned();
        match read_header(&entry.path()) {
            Ok(Some(saved)) if id != PARTIAL => drop(index.insert(id, saved)),
            Ok(_) => drop(fs::remove_file(entry.path())),
            Err(error) => tracing::warn!(id, %error, "failed to read the log of an ended container"),
        }
    }
    index
}

fn read_header(path: &Path) -> io::Result<Option<Saved>> {
    let file = File::open(path)?;
    let found = file.metadata()?;
    let written = found.modified()?;
    let mut line = Vec::new();
    BufReader::new(file.take(MAX_HEADER_BYTES)).read_until(b'\n', &mut line)?;
    Ok(serde_json::from_slice(&line).ok().map(|header| Saved { header, charge: charge(found.len()), written }))
}

/// Returns the position of the first of the last `tail` lines that is not older than `since`.
fn first_wanted(file: &File, tail: Option<u64>, since: Option<i64>) -> io::Result<u64> {
    let mut reader = BufReader::new(file);
    let mut unwanted = 0;
    if let Some(tail) = tail {
        let mut lines = 0_u64;
        while reader.skip_until(b'\n')? > 0 {
            lines += 1;
        }
        unwanted = lines.saturating_sub(1).saturating_sub(tail);
        reader.rewind()?;
    }
    let mut position = 0;
    // The header goes first.
    for _ in 0..=unwanted {
        position += reader.skip_until(b'\n')? as u64;
    }
    let Some(since) = since else { return Ok(position) };
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 && second_of(&line).is_none_or(|second| second < since) {
        position += line.len() as u64;
        line.clear();
    }
    Ok(position)
}

fn second_of(line: &[u8]) -> Option<i64> {
    let time = str::from_utf8(line.split(|byte| *byte == b' ').next()?).ok()?;
    time.parse().ok().map(Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { max_bytes: 4 * MIN_CHARGE_BYTES, min_free_disk: Some(0) };

    fn save(store: &Store, id: &str, namespace: u8, lines: i64) -> io::Result<()> {
        let dir = tempfile::tempdir().unwrap();
        let line = |second| format!("{} stdout F line {second}\n", Timestamp::from_second(second).unwrap());
        fs::write(dir.path().join("log"), (1..=lines).map(line).collect::<String>()).unwrap();
        let owner = LogOwner { namespace: Uid([namespace; 16]), workload: Uid([0; 16]), is_job: false };
        let header = Header { owner, pod: "web".into(), container: "main".into(), started: Wall(0) };
        store.save(id, header, &DaemonLog::open(&dir.path().join("log"), false).unwrap())
    }

    fn read(store: &Store, id: &str, tail: Option<u64>, since: Option<i64>) -> Vec<i64> {
        let text = io::read_to_string(store.open(Uid([1; 16]), id, tail, since).unwrap().unwrap()).unwrap();
        text.lines().map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
    }

    fn ids(store: &Store) -> Vec<String> {
        store.list().into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn a_log_is_read_from_its_tail_and_time_and_only_by_its_namespace() {
        let dir = tempfile::tempdir().unwrap();
        save(&Store::new(dir.path().into(), LIMITS), "a", 1, 4).unwrap();
        fs::copy(dir.path().join("a"), dir.path().join(PARTIAL)).unwrap();
        let store = Store::new(dir.path().into(), LIMITS);
        assert_eq!(ids(&store), ["a"]);
        assert_eq!(read(&store, "a", None, None), [1, 2, 3, 4]);
        assert_eq!(read(&store, "a", Some(3), None), [2, 3, 4]);
        assert_eq!(read(&store, "a", Some(9), Some(3)), [3, 4]);
        assert!(read(&store, "a", Some(0), None).is_empty());
        assert!(store.open(Uid([2; 16]), "a", None, None).unwrap().is_none());
        assert!(store.open(Uid([1; 16]), "./a", None, None).unwrap().is_none());
    }

    #[test]
    fn a_busy_namespace_pushes_out_only_its_own_logs() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path().into(), LIMITS);
        save(&store, "quiet", 2, 1).unwrap();
        for id in ["a", "b", "c", "d", "e"] {
            save(&store, id, 1, 10_000).unwrap();
        }
        assert_eq!(ids(&store), ["c", "d", "e", "quiet"]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
        assert!(fs::metadata(dir.path().join("e")).unwrap().len() <= MIN_CHARGE_BYTES);
        assert_eq!(read(&store, "e", None, None).last(), Some(&10_000));
    }

    #[test]
    fn nothing_is_written_to_a_nearly_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path().join("archive"), Limits { min_free_disk: Some(u64::MAX), ..LIMITS });
        assert_eq!(save(&store, "a", 1, 1).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(ids(&store).is_empty() && !dir.path().join("archive").exists());
    }
}
