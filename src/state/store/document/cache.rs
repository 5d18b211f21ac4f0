//! LRU cache of loaded documents. An object that was changed once is likely to be changed again.

use std::collections::VecDeque;
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::Mono;

use super::lazy::Document;

/// Limits on the number of cached documents and the total size of their changes. The most recent document is always
/// kept.
const MAX_DOCUMENTS: usize = 128;
const MAX_BYTES: usize = 4 << 20;
/// Only one document with more leaves than this is cached. Such a document, typically of a CRD, takes megabytes however
/// small its changes are.
const MAX_SMALL_LEAVES: usize = 1_024;
/// An unused document is evicted after one to two times this duration. A loaded document takes several times the memory
/// of its changes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The most recently used documents.
#[derive(Debug, Default)]
pub struct Cache {
    /// The cached documents, least recently used first.
    entries: VecDeque<(Uid, Document)>,
    /// The total size of their changes, in bytes.
    bytes: usize,
    /// The time of the last idle sweep.
    swept: Mono,
    /// The number of leading entries that have not been used since the last sweep.
    idle: usize,
}

impl Cache {
    /// Removes and returns a document if it is cached.
    pub fn take(&mut self, uid: Uid) -> Option<Document> {
        let at = self.entries.iter().rposition(|(u, _)| *u == uid)?;
        self.remove(at)
    }

    /// Inserts a document as the most recently used one.
    pub fn put(&mut self, uid: Uid, document: Document) {
        let is_large = |document: &Document| document.leaves().len() > MAX_SMALL_LEAVES;
        if is_large(&document)
            && let Some(at) = self.entries.iter().position(|(_, cached)| is_large(cached))
        {
            self.remove(at);
        }
        self.bytes += document.bytes();
        self.entries.push_back((uid, document));
        while self.entries.len() > MAX_DOCUMENTS || self.bytes > MAX_BYTES && self.entries.len() > 1 {
            self.remove(0);
        }
    }

    /// Returns whether a document is cached.
    pub fn has(&self, uid: Uid) -> bool {
        self.entries.iter().any(|(cached, _)| *cached == uid)
    }

    /// Evicts idle documents.
    pub fn tick(&mut self, now: Mono) {
        if now.since(self.swept) < IDLE_TIMEOUT {
            return;
        }
        for _ in 0..self.idle {
            self.remove(0);
        }
        (self.swept, self.idle) = (now, self.entries.len());
    }

    fn remove(&mut self, at: usize) -> Option<Document> {
        let (_, document) = self.entries.remove(at)?;
        self.bytes -= document.bytes();
        self.idle -= usize::from(at < self.idle);
        Some(document)
    }
}

#[cfg(test)]
mod tests {
    use skein_base::ids::NodeId;

    use crate::store::document::{Actor, Leaf};

    use super::*;

    #[test]
    fn cache_is_bounded_by_count_and_size() {
        let uid = |n: u8| Uid([n; 16]);
        let cached_count = |cache: &Cache| (0..200).filter(|n| cache.has(uid(*n))).count();
        let document = |bytes: usize| {
            let mut document = Document::default();
            let leaf = Leaf::Text("x".repeat(bytes));
            document.write(&Actor::new(NodeId([1; 32]), 1), vec![("/x".into(), Some(leaf))]);
            document
        };
        let mut cache = Cache::default();
        (0..200).for_each(|n| cache.put(uid(n), document(10)));
        assert_eq!(cached_count(&cache), MAX_DOCUMENTS);
        (0..10).for_each(|n| cache.put(uid(n), document(1 << 20)));
        assert_eq!(cached_count(&cache), 3);
        assert!(cache.take(uid(9)).is_some());
        cache.put(uid(9), document(8 << 20));
        assert_eq!(cached_count(&cache), 1);
        assert!(cache.take(uid(9)).is_some());
        assert_eq!(cache.bytes, 0);
    }

    #[test]
    fn only_the_latest_large_document_is_cached() {
        let mut cache = Cache::default();
        for (n, leaves) in [(0, 1_100), (1, 10), (2, 1_100), (3, 10)] {
            let mut document = Document::default();
            let delta = (0..leaves).map(|at| (format!("/{at}"), Some(Leaf::Null))).collect();
            document.write(&Actor::new(NodeId([1; 32]), 1), delta);
            cache.put(Uid([n; 16]), document);
        }
        assert_eq!([0, 1, 2, 3].map(|n| cache.has(Uid([n; 16]))), [false, true, true, true]);
    }

    #[test]
    fn idle_documents_are_evicted() {
        let (used, idle) = (Uid([1; 16]), Uid([2; 16]));
        let mut cache = Cache::default();
        [used, idle].into_iter().for_each(|uid| cache.put(uid, Document::default()));
        cache.tick(Mono(IDLE_TIMEOUT));
        assert!(cache.has(idle));
        let document = cache.take(used).unwrap();
        cache.put(used, document);
        cache.tick(Mono(2 * IDLE_TIMEOUT));
        assert_eq!((cache.has(used), cache.has(idle)), (true, false));
        cache.tick(Mono(3 * IDLE_TIMEOUT));
        assert!(!cache.has(used));
    }
}
