//! Every node's side of the log: merges the committed entries, and tells the leader which it has stored.

use std::collections::BTreeMap;
use std::time::Duration;

use skein_base::ids::{NodeId, PersistId};
use skein_base::time::{Mono, Now};
use skein_consensus::election::Stamp;

use crate::Node;
use crate::sleep::Deadline;

use super::slots;
use super::wire::{Entry, EntryId, WriteMessage};

/// Interval between attempts to merge an entry whose dependencies are missing.
const MERGE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which newly stored entries are collected into one report, unless there are [`MAX_UNREPORTED`].
const REPORT_DELAY: Duration = Duration::from_millis(50);
const MAX_UNREPORTED: usize = 8;
/// Interval at which a report is repeated, since it may be lost or the leader may be new.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The complete entries in the committed registers.
#[derive(Default)]
pub(super) struct Log {
    pub entries: BTreeMap<EntryId, Logged>,
    /// The commit stamp at which the registers were last read.
    read_at: Option<Stamp>,
    has_values: bool,
    reported_at: Mono,
    /// The time of the next report, while there is something to report.
    report_at: Option<Mono>,
}

pub(super) struct Logged {
    pub entry: Entry,
    pub since: Mono,
    /// Once the entry is merged, the batch that makes it durable.
    pub merged: Option<PersistId>,
    next_attempt: Mono,
    is_reported: bool,
}

impl Log {
    pub fn is_empty(&self) -> bool {
        !self.has_values
    }

    pub fn deadline(&self) -> Deadline {
        let is_merging = self.entries.values().any(|logged| logged.merged.is_none());
        self.report_at.map_or(Deadline::NEVER, Deadline).or_now_if(is_merging)
    }
}

impl Node {
    /// Merges the entries that have been committed.
    pub(super) fn read_write_log(&mut self, now: Now) {
        let (leadership, log) = (&self.cluster.leadership, &mut self.cluster.conditional.log);
        let stamp = leadership.commit_stamp();
        let mut entries = std::mem::take(&mut log.entries);
        if log.read_at.replace(stamp) != Some(stamp) {
            log.has_values = slots::filled(leadership.registers()).next().is_some();
            let complete = slots::complete(leadership.registers(), stamp.term);
            let read = |parts: Vec<&[u8]>| {
                let entry = minicbor::decode(&parts.concat()).ok()?;
                Some(Logged { entry, since: now.mono, merged: None, next_attempt: now.mono, is_reported: false })
            };
            let known = |(id, parts)| Some((id, entries.remove(&id).or_else(|| read(parts))?));
            entries = complete.into_iter().filter_map(known).collect();
        }
        for logged in entries.values_mut().filter(|it| it.merged.is_none() && it.next_attempt <= now.mono) {
            logged.next_attempt = now.mono + MERGE_RETRY_INTERVAL;
            if self.merge_entry(now, &logged.entry) {
                logged.merged = Some(self.ledger.store.last_unsaved_batch().unwrap_or_default());
            }
        }
        self.cluster.conditional.log.entries = entries;
    }

    /// Returns whether the entry is merged.
    fn merge_entry(&mut self, now: Now, entry: &Entry) -> bool {
        let (me, origin) = (self.ledger.store.node_id(), NodeId(entry.origin));
        if self.cluster.watermarks.shadow.is_some()
            || self.cluster.peers.is_too_old(&self.ledger.store)
            || self.host.health.must_shed(&self.ledger.store)
        {
            return false;
        }
        if let Some(key) = self.cluster.conditional.origin.key_of(entry.request.id).filter(|_| origin == me) {
            self.ledger.store.commit_prepared(now, key);
            return true;
        }
        let from = self.cluster.leadership.leader(me).unwrap_or(origin);
        let mut merge = |raw: &[u8]| self.cluster.merge_committed(now, &mut self.ledger, from, raw);
        for raw in &entry.dependencies {
            merge(raw);
        }
        let is_merged = entry.request.records.iter().filter(|raw| !merge(raw)).count() == 0;
        if !is_merged && from != me {
            self.cluster.exchange_soon(now, &mut self.ledger, from);
        }
        is_merged
    }

    /// Reports the stored entries to the leader, which waits for the voters and for each entry's origin.
    pub(super) fn report_stored_entries(&mut self, now: Now) {
        let (me, durable) = (self.ledger.store.node_id(), self.ledger.durable);
        let (leadership, log) = (&self.cluster.leadership, &mut self.cluster.conditional.log);
        let is_due = |logged: &Logged| {
            logged.merged.is_some_and(|batch| batch <= durable)
                && (logged.entry.origin == me.0 || leadership.voters().members.contains(&me))
        };
        log.report_at = log.entries.values().any(is_due).then_some(now.mono);
        let Some(leader) = leadership.leader(me).filter(|_| log.report_at.is_some()) else { return };
        let pause = match log.entries.values().filter(|logged| !logged.is_reported && is_due(logged)).count() {
            0 => REPORT_INTERVAL,
            1..MAX_UNREPORTED if leader != me => REPORT_DELAY,
            _ => Duration::ZERO,
        };
        if now.mono.since(log.reported_at) < pause {
            log.report_at = Some(log.reported_at + pause);
            return;
        }
        let mut entries = Vec::new();
        for (id, logged) in log.entries.iter_mut().filter(|(_, logged)| is_due(logged)) {
            logged.is_reported = true;
            entries.push(*id);
        }
        (log.reported_at, log.report_at) = (now.mono, Some(now.mono + REPORT_INTERVAL));
        self.send_write_message(now, leader, WriteMessage::Stored { entries });
    }
}
