//! Notices objects that pods use like a lock although nothing marks them as one, and records an Event for `agent why`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_auth::trust::user::SERVICE_ACCOUNT_PREFIX;
use skein_base::ids::Uid;
use skein_base::time::{Mono, Now};
use skein_object::{Key, Note, NoteType};
use skein_state::locks::POSSIBLE_LOCK;
use skein_state::store::Store;
use skein_state::store::record::{Body, Record};

use crate::ledger::Ledger;

/// Number of times that the writing node must change within [`WINDOW`]. An operator that moves changes it once.
const MIN_TURNS: u32 = 4;
const WINDOW: Duration = Duration::from_secs(1_800);
/// Time after a partition in which the other side's records are expected.
const HEAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of objects in each table.
const MAX_OBJECTS: usize = 1_024;

#[derive(Default)]
pub(in crate::cluster) struct LockHints {
    /// On the leader: the nodes whose pods have written each object.
    writers: BTreeMap<Uid, Writers>,
    /// The objects that pods have written here without a leader, with the time of the last write.
    local: BTreeMap<Key, Mono>,
    /// The last time at which a member was unreachable or an object was added to `local`.
    last_split: Mono,
}

struct Writers {
    since: Mono,
    nodes: BTreeSet<String>,
    last: String,
    turns: u32,
}

impl LockHints {
    pub fn is_idle(&self) -> bool {
        self.local.is_empty()
    }

    /// Counts a write that the leader has accepted from a pod on `node`.
    pub(super) fn on_decided(&mut self, now: Now, ledger: &mut Ledger, uid: Uid, node: String) {
        if self.writers.get(&uid).is_none_or(|writers| now.mono.since(writers.since) >= WINDOW) {
            if self.writers.len() >= MAX_OBJECTS {
                self.writers.retain(|_, writers| writers.turns > 0 && now.mono.since(writers.since) < WINDOW);
            }
            if self.writers.len() < MAX_OBJECTS {
                self.writers
                    .insert(uid, Writers { since: now.mono, nodes: [node.clone()].into(), last: node, turns: 0 });
            }
            return;
        }
        let Some(writers) = self.writers.get_mut(&uid).filter(|writers| writers.last != node) else { return };
        writers.nodes.insert(node.clone());
        (writers.last, writers.turns) = (node, writers.turns + 1);
        if let Some(key) = ledger.store.key_of(uid).filter(|_| writers.turns == MIN_TURNS).cloned() {
            let nodes = Vec::from_iter(writers.nodes.iter().map(String::as_str)).join(" and ");
            report(now, ledger, key, format!("pods on {nodes} keep writing it with a resourceVersion"));
        }
    }

    /// Records that a pod's conditional write is decided on this node, for want of a leader.
    pub(super) fn on_local(&mut self, now: Mono, key: &Key) {
        self.last_split = now;
        if self.local.len() < MAX_OBJECTS || self.local.contains_key(key) {
            self.local.insert(key.clone(), now);
        }
    }

    /// Returns the object of `record` and the time of its last write here, if the record may be a pod's write to an
    /// object that was written here without a leader.
    pub fn rival_of(&self, store: &Store, record: &Record) -> Option<(Key, Mono)> {
        let key = match &record.body {
            _ if self.local.is_empty() => return None,
            Body::Change { birth: Some(birth), .. } => &birth.key,
            Body::Change { uid, .. } | Body::ClientStatus { uid, .. } | Body::Epoch { uid, .. } => {
                store.key_of(*uid)?
            }
            _ => return None,
        };
        let written = *self.local.get(key)?;
        // Only a change names its user. A compaction stands for the many changes of a lock that was being renewed.
        let is_by_pod = !matches!(record.body, Body::Change { .. })
            || record.attribution().user.is_some_and(|user| user.starts_with(SERVICE_ACCOUNT_PREFIX));
        is_by_pod.then(|| (key.clone(), written))
    }

    /// Reports that a member on the other side of a partition has written `key` too.
    pub fn on_rival(&mut self, now: Now, ledger: &mut Ledger, key: Key) {
        self.local.remove(&key);
        let message = format!("pods on both sides of a partition wrote it, on {} without a leader", ledger.name);
        report(now, ledger, key, message);
    }

    /// Forgets the local writes once their partition has been healed for a while.
    pub(super) fn poll(&mut self, now: Mono, is_healed: bool) {
        if !is_healed {
            self.last_split = now;
        } else if now.since(self.last_split) >= HEAL_TIMEOUT {
            self.local.clear();
        }
    }
}

fn report(now: Now, ledger: &mut Ledger, regarding: Key, message: String) {
    let Some(uid) = ledger.store.snapshot().get(&regarding).map(|entry| entry.uid) else { return };
    let (kind, field_path) = (NoteType::Warning, String::new());
    ledger.note(
        now,
        &Note { regarding, uid, field_path, kind, reason: POSSIBLE_LOCK, message, component: "agent", cause: None },
    );
}
