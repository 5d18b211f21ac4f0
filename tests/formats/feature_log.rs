//! A WAL of its own for the objects that the features of one level store. The main one stays the same at all levels.

use std::fs;

use serde_json::{Value, json};

use skein_agent::bootstrap::component_config;
use skein_base::features::LEVEL;
use skein_base::ids::{Term, Uid};
use skein_disk::{DirFiles, Wal};
use skein_node::keys_in;
use skein_object::{Key, kinds};
use skein_state::store::{Author, Change, Proposal, Snapshot, Store};

use super::{corpus, now, read, write};

/// A store that collects its records.
pub struct FeatureLog {
    store: Store,
    records: Vec<Vec<u8>>,
}

impl FeatureLog {
    /// Starts with the namespaces `kube-system` and `shop`. The corpus must have its data directory.
    pub fn new() -> Self {
        let mut log = Self { store: write::empty(&read::boot(LEVEL)), records: Vec::new() };
        for name in ["kube-system", "shop"] {
            log.create(&Key::cluster(&kinds::NAMESPACE, name), json!({}));
        }
        log
    }

    /// Returns the objects so far.
    pub fn view(&self) -> &Snapshot {
        self.store.snapshot()
    }

    /// Creates an object and returns its UID.
    pub fn create(&mut self, key: &Key, object: Value) -> Uid {
        write::create(&mut self.store, key, object);
        self.flush();
        self.view().get(key).unwrap().uid
    }

    /// Commits a client's change.
    pub fn commit(&mut self, change: Change) {
        self.store.commit(now(), Author::Client, Term(3), change).unwrap();
        self.flush();
    }

    /// Commits a change as a conditional write that the leader has accepted.
    pub fn decide(&mut self, change: Change) -> Proposal {
        let key = change.key().clone();
        let proposal = self.store.prepare(now(), None, Term(3), change).unwrap();
        self.store.commit_prepared(now(), &key);
        self.flush();
        proposal
    }

    /// Adds the WAL to the corpus, under `name`.
    pub fn save(self, name: &str) {
        let directory = corpus(LEVEL).join(name);
        fs::create_dir(&directory).unwrap();
        let (mut wal, _) = Wal::open(DirFiles::open(directory).unwrap()).unwrap();
        wal.append(&self.records).unwrap();
        wal.sync().unwrap();
    }

    fn flush(&mut self) {
        while let Some(batch) = self.store.take_batch() {
            self.records.extend(batch.records);
            self.store.persisted(batch.id);
        }
    }
}

/// Returns the records of the WAL `name` in a corpus.
pub fn records(level: u32, name: &str) -> Vec<Vec<u8>> {
    let (_, recovered) = Wal::open(read::copy(&corpus(level).join(name))).unwrap();
    assert!(recovered.damage.is_empty(), "{:?}", recovered.damage);
    recovered.records
}

/// Returns the objects of the WAL `name` in a corpus.
pub fn objects(level: u32, name: &str) -> Snapshot {
    let boot = read::boot(level);
    let node = component_config::node_config(&read::config(), &boot, "192.0.2.1".parse().unwrap(), Vec::new());
    let (_, keys) = keys_in(&boot.registers, &boot.key);
    let (store, report) = Store::open_with(node.store, keys, false, records(level, name), now());
    assert!(report.refused.is_empty(), "{:?}", report.refused);
    store.snapshot().clone()
}
