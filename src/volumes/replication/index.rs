//! The sender's index of a replica's contents. It is stored on disk, so that memory use does not grow with the volume.
//!
//! There is one table. `DIR 0 NAME` maps to an [`IndexEntry`], with the directory's own attributes under the name `.`.
//! `FILE 0 SEGMENT` maps to the hashes of a segment's blocks. The empty key holds the sync ID.

use std::fs::{self, File, Metadata};
use std::io::{self, Error};
use std::path::Path;

use minicbor::{Decode, Encode};
use redb::{Database, ReadableTable as _, Table, TableDefinition};

use crate::precopy::{Attributes, EntryKind, Stamp, temp_file};

const TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows-1");
/// Size of the in-process cache. The kernel caches the rest.
const CACHE_BYTES: usize = 1 << 20;

/// The index of one replica. Keep it open between syncs, because opening writes to disk.
pub struct Index(Database);

impl Index {
    /// Opens an index, or recreates it if it is unreadable.
    pub fn open(path: &Path) -> io::Result<Self> {
        let open = || Self::of(File::options().read(true).write(true).create(true).truncate(false).open(path)?);
        open().or_else(|error| fs::remove_file(path).map_err(|_| error).and_then(|()| open()))
    }

    /// Creates a temporary index for a single sync.
    pub fn temporary(dir: &Path) -> io::Result<Self> {
        Self::of(temp_file(dir)?)
    }

    fn of(file: File) -> io::Result<Self> {
        Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(redb::backends::FileBackend::new(file))
            .map(Self)
            .map_err(Error::other)
    }

    /// Runs `work` in a transaction, which is committed only if `work` succeeds.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Rows<'_>) -> io::Result<T>) -> io::Result<T> {
        let transaction = self.0.begin_write().map_err(Error::other)?;
        let mut rows = Rows { table: transaction.open_table(TABLE).map_err(Error::other)?, changed: false };
        let (done, changed) = (work(&mut rows)?, rows.changed);
        drop(rows);
        if changed {
            transaction.commit().map_err(Error::other)?;
        }
        Ok(done)
    }
}

/// The index entry for one name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IndexEntry {
    #[n(0)]
    pub kind: EntryKind,
    /// `None` for a directory's entry in its parent, and for additional hard links.
    #[n(1)]
    pub attributes: Option<Attributes>,
    /// The source's stamp when it was read; `None` if it must be read again.
    #[n(2)]
    pub stamp: Option<Stamp>,
}

impl IndexEntry {
    /// Returns whether the entry is unchanged. The stamp alone is not enough: a write sets the ctime when it starts,
    /// and a long one keeps growing the file for seconds.
    pub fn is_unchanged(&self, found: &Metadata) -> bool {
        self.stamp == Some(Stamp::of(found)) && (!found.is_file() || self.kind == EntryKind::File(found.len()))
    }
}

/// The rows of an index within a transaction.
pub(super) struct Rows<'a> {
    table: Table<'a, &'static [u8], &'static [u8]>,
    changed: bool,
}

pub(super) fn key(path: &[u8], rest: &[u8]) -> Vec<u8> {
    [path, &[0], rest].concat()
}

impl Rows<'_> {
    pub fn get(&self, key: &[u8]) -> io::Result<Vec<u8>> {
        Ok(self.table.get(key).map_err(Error::other)?.map(|row| row.value().to_vec()).unwrap_or_default())
    }

    /// Sets a row. An empty value deletes it.
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.changed = true;
        if value.is_empty() { self.table.remove(key) } else { self.table.insert(key, value) }
            .map(drop)
            .map_err(Error::other)
    }

    pub fn entry(&self, key: &[u8]) -> io::Result<Option<IndexEntry>> {
        let row = self.table.get(key).map_err(Error::other)?;
        row.map(|row| minicbor::decode(row.value()).map_err(Error::other)).transpose()
    }

    pub fn set_entry(&mut self, key: &[u8], entry: &IndexEntry) -> io::Result<()> {
        self.set(key, &minicbor::to_vec(entry).map_err(Error::other)?)
    }

    /// Lists the names in a directory or the segments of a file, starting at `from`.
    pub fn children<'s>(
        &'s self,
        path: &[u8],
        from: &[u8],
    ) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>> + use<'s>> {
        let (from, end) = (key(path, from), [path, &[1]].concat());
        let rows = self.table.range(&from[..]..&end[..]).map_err(Error::other)?;
        Ok(rows.map(move |row| Ok(row.map_err(Error::other)?.0.value()[end.len()..].to_vec())))
    }

    /// Visits all rows.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut rows = self.table.iter().map_err(Error::other)?;
        rows.try_for_each(|row| row.map_err(Error::other).and_then(|(key, value)| visit(key.value(), value.value())))
    }

    /// Deletes the rows for a file's contents, or for everything below a directory.
    pub fn clear(&mut self, path: &[u8]) -> io::Result<()> {
        self.changed = true;
        [0, b'/'].into_iter().try_for_each(|step| {
            let [from, end] = [step, step + 1].map(|byte| [path, &[byte]].concat());
            self.table.retain_in(&from[..]..&end[..], |_, _| false).map_err(Error::other)
        })
    }
}
