//! Buffer for records that arrived before their dependencies.

use std::collections::{BTreeMap, VecDeque};

use skein_base::ids::Uid;

use crate::store::record::Record;

/// Maximum number of waiting records.
pub const MAX_WAITING: usize = 4_096;
/// Maximum total size of the waiting records, in bytes.
pub const MAX_WAITING_BYTES: usize = 16 << 20;

/// The waiting records. When the buffer is full the oldest are dropped, and the next anti-entropy session fetches them
/// again.
#[derive(Debug, Default)]
pub struct WaitQueue {
    by_object: BTreeMap<Uid, VecDeque<(u64, Record)>>,
    oldest: BTreeMap<u64, Uid>,
    bytes: usize,
    serial: u64,
}

impl WaitQueue {
    /// Adds a record unless it is already waiting.
    pub fn push(&mut self, uid: Uid, record: Record) {
        let queue = self.by_object.entry(uid).or_default();
        if queue.iter().any(|(_, waiting)| waiting.raw == record.raw) {
            return;
        }
        self.serial += 1;
        self.bytes += record.raw.len();
        queue.push_back((self.serial, record));
        self.oldest.insert(self.serial, uid);
        while self.oldest.len() > MAX_WAITING || self.bytes > MAX_WAITING_BYTES {
            let Some((_, uid)) = self.oldest.pop_first() else { break };
            self.drop_first(uid);
        }
    }

    fn drop_first(&mut self, uid: Uid) {
        let Some(queue) = self.by_object.get_mut(&uid) else { return };
        if let Some((_, record)) = queue.pop_front() {
            self.bytes -= record.raw.len();
        }
        if queue.is_empty() {
            self.by_object.remove(&uid);
        }
    }

    /// Removes and returns the waiting records of an object, oldest first.
    pub fn take(&mut self, uid: Uid) -> Vec<Record> {
        let queue = self.by_object.remove(&uid).unwrap_or_default();
        for (serial, record) in &queue {
            self.oldest.remove(serial);
            self.bytes -= record.raw.len();
        }
        queue.into_iter().map(|(_, record)| record).collect()
    }

    /// Drops the records for which `keep` returns `false`.
    pub fn retain(&mut self, keep: impl Fn(&Record) -> bool) {
        for queue in self.by_object.values_mut() {
            queue.retain(|(serial, record)| {
                let is_kept = keep(record);
                if !is_kept {
                    self.oldest.remove(serial);
                    self.bytes -= record.raw.len();
                }
                is_kept
            });
        }
        self.by_object.retain(|_, queue| !queue.is_empty());
    }

    /// Returns the number of waiting records.
    pub fn count(&self) -> usize {
        self.oldest.len()
    }
}
