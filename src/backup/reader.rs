//! Reading a generation, one chunk at a time.

use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::vec;

use bytes::{Buf, Bytes};
use rustic_core::repofile::{BlobType, Node, Tree};
use rustic_core::{ConfigOptions, DataId, Id, TreeId};
use serde::de::DeserializeOwned;

use crate::check::Fault;
use crate::entry::is_name;
use crate::generation::STATE_PATH;
use crate::lock::Lock;
use crate::repair::{self, Losses};
use crate::repository::{Indexed, Session};
use crate::{Claim, Entry, Error, Generation, Repository, Result, storage};

/// A repository with its index in memory.
#[derive(Clone)]
pub struct Reader(Arc<Shared>);

struct Shared {
    session: Session,
    index: RwLock<Indexed>,
    /// The number of index files that the session had written when the index was loaded.
    written: usize,
    /// The configured compression at that time, which rustic does not look up again.
    compression: Option<i32>,
    losses: OnceLock<Losses>,
    _lock: Option<Lock>,
}

/// The entries of a volume: the root first, then in ascending [`PathBuf`] order. It ends after an error.
pub struct Walk {
    reader: Reader,
    /// The entries to come, the next one last.
    pending: Vec<(PathBuf, Node)>,
}

/// The contents of a file. Each chunk is fetched on demand and checked against its hash.
#[derive(Clone)]
pub struct Content {
    reader: Reader,
    chunks: vec::IntoIter<DataId>,
    current: Bytes,
}

impl Repository {
    /// Prepares to read the generations that exist now, and holds off pruning meanwhile.
    pub fn reader(&self) -> Result<Reader> {
        // A read-only or full target, or a dead machine's lock, must not prevent a restore. Without a lock, a
        // concurrent prune can make a read fail, but not return wrong data.
        Reader::new(&self.session()?, Lock::shared(self).ok())
    }
}

impl Reader {
    /// Returns one of the files that were given to [`Backup::commit`](crate::Backup::commit).
    pub fn read_file(&self, generation: &Generation, name: &str) -> Result<Vec<u8>> {
        let missing = || Error::NotFound(format!("generation {} has no file {name:?}", generation.id));
        let file = self.find(generation.state.tree, &format!("{STATE_PATH}/{name}"))?;
        let mut data = Vec::new();
        for id in file.and_then(|file| file.content).ok_or_else(missing)? {
            data.extend_from_slice(&self.chunk(id)?);
        }
        Ok(data)
    }

    /// Returns the entries of a claim's volume.
    pub fn walk(&self, generation: &Generation, claim: &Claim) -> Result<Walk> {
        let missing = || Error::NotFound(format!("generation {} has no data of claim {claim}", generation.id));
        self.walk_tree(generation.volume(claim).ok_or_else(missing)?.stored.tree, &claim.path())
    }

    pub(crate) fn new(session: &Session, lock: Option<Lock>) -> Result<Self> {
        let written = session.backend.state().indexes.len();
        let index = session.load_index()?;
        let (compression, index) = (index.config().compression, RwLock::new(index));
        Ok(Self(Arc::new(Shared {
            session: session.clone(),
            index,
            written,
            compression,
            losses: OnceLock::new(),
            _lock: lock,
        })))
    }

    pub(crate) fn index(&self) -> RwLockReadGuard<'_, Indexed> {
        self.0.index.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the index lacks something that this session has written.
    pub(crate) fn is_stale(&self) -> bool {
        self.0.written != self.0.session.backend.state().indexes.len()
    }

    pub(crate) fn compression(&self) -> Option<i32> {
        self.0.compression
    }

    /// Changes the configuration that rustic works with. The one on the target stays as it is.
    pub(crate) fn configure(&self, options: &ConfigOptions) -> Result<()> {
        let mut index = self.0.index.write().unwrap_or_else(PoisonError::into_inner);
        if index.config().append_only != Some(true) {
            index.apply_config(options)?;
        }
        Ok(())
    }

    pub(crate) fn walk_tree(&self, tree: TreeId, path: &str) -> Result<Walk> {
        let missing = || Error::NotFound(format!("the snapshot has no directory {path}"));
        let root = self.find(tree, path)?.filter(Node::is_dir).ok_or_else(missing)?;
        Ok(Walk { reader: self.clone(), pending: vec![(PathBuf::new(), root)] })
    }

    fn find(&self, tree: TreeId, path: &str) -> Result<Option<Node>> {
        let mut found = Some(Node { subtree: Some(tree), ..Node::default() });
        for name in path.split('/').skip(1) {
            let Some(directory) = found.filter(|node| node.subtree.is_some()) else { return Ok(None) };
            found = self.children(&directory)?.into_iter().find(|node| *node.name() == *name);
        }
        Ok(found)
    }

    /// Returns the pack that holds a blob.
    pub(crate) fn locate(&self, kind: BlobType, id: Id) -> std::result::Result<Id, Fault> {
        let entry = match kind {
            BlobType::Tree => self.index().get_index_entry(&TreeId::from(id)),
            BlobType::Data => self.index().get_index_entry(&DataId::from(id)),
        };
        entry.map(|entry| *entry.pack).map_err(|_| {
            let losses = self.0.losses.get_or_init(|| repair::losses(&self.0.session.repository).unwrap_or_default());
            losses.get(&id).map_or(Fault::Unindexed, |pack| Fault::Lost(*pack))
        })
    }

    /// Reads a directory. A fault is real only if [`check_target`](Self::check_target) passes afterwards.
    pub(crate) fn tree<T: DeserializeOwned>(&self, id: TreeId) -> std::result::Result<T, Fault> {
        serde_json::from_slice(&self.blob(BlobType::Tree, *id)?).map_err(|_| Fault::Malformed(*id))
    }

    pub(crate) fn check_target(&self) -> Result<()> {
        self.0.session.backend.check()
    }

    fn blob(&self, kind: BlobType, id: Id) -> std::result::Result<Bytes, Fault> {
        let pack = self.locate(kind, id)?;
        let data = self.index().cat_blob(kind, &id.to_hex()).ok().filter(|data| storage::hash(data) == id);
        data.ok_or_else(|| {
            let _ = self.check_target().and_then(|()| repair::mark(&self.0.session.repository, &pack));
            Fault::Damaged(pack)
        })
    }

    fn chunk(&self, id: DataId) -> Result<Bytes> {
        self.blob(BlobType::Data, *id).map_err(|fault| self.error(fault))
    }

    fn children(&self, directory: &Node) -> Result<Vec<Node>> {
        let id = directory.subtree.unwrap_or_default();
        let nodes = self.tree::<Tree>(id).map_err(|fault| self.error(fault))?.nodes;
        // A repeated name could put a symbolic link in the place of a directory.
        let valid =
            nodes.iter().all(|node| is_name(node.name().as_bytes())) && nodes.is_sorted_by(|a, b| a.name() < b.name());
        if valid { Ok(nodes) } else { Err(self.error(Fault::Malformed(*id))) }
    }

    fn error(&self, fault: Fault) -> Error {
        let name = &self.0.session.repository.storage.name;
        self.check_target().err().unwrap_or_else(|| Error::Damaged(format!("failed to read from {name}: {fault}")))
    }
}

impl Iterator for Walk {
    type Item = Result<(Entry, Content)>;

    fn next(&mut self) -> Option<Self::Item> {
        let (path, mut node) = self.pending.pop()?;
        if node.is_dir() {
            match self.reader.children(&node) {
                Ok(nodes) => self.pending.extend(nodes.into_iter().rev().map(|node| (path.join(node.name()), node))),
                Err(error) => {
                    self.pending.clear();
                    return Some(Err(error));
                }
            }
        }
        let chunks = node.content.take().unwrap_or_default().into_iter();
        Some(Ok((Entry::from_node(path, node), Content { reader: self.reader.clone(), chunks, current: Bytes::new() })))
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            // A chunk that fails stays next, so that another read cannot skip it.
            let Some(id) = self.chunks.as_slice().first() else { return Ok(0) };
            self.current = self.reader.chunk(*id)?;
            self.chunks.next();
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
