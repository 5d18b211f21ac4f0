//! Two-level broadcast: the origin sends a batch to one *forwarder* at each other site, which passes it on over its LAN.
//!
//! The forwarder confirms how many members it has reached. If that takes too long, or if they are too few, the origin
//! sends the batch to the site's other members itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::batch_log::{self, RawRecords};
use super::{Batch, Message, Origin, Output, Records, Sites, send_batch};

/// Time allowed for a confirmation on an idle uplink.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Further time for each unconfirmed byte, as at 1 Mbit/s, and its limit. Without it a full uplink would be answered
/// with more copies.
const QUEUE_MICROS_PER_BYTE: u64 = 8;
const MAX_QUEUE_DELAY: Duration = Duration::from_secs(10);

/// The batches that this node has handed to forwarders.
#[derive(Debug)]
pub(super) struct Forwarders {
    me: Origin,
    unconfirmed: Vec<Unconfirmed>,
    /// The time at which a forwarder last missed a deadline, unless it has confirmed a batch since.
    failed: BTreeMap<NodeId, Mono>,
}

#[derive(Debug)]
struct Unconfirmed {
    forwarder: NodeId,
    /// The members that depend on the forwarder.
    others: Vec<NodeId>,
    number: u64,
    records: RawRecords,
    bytes: u64,
    deadline: Mono,
}

impl Forwarders {
    pub fn new(me: Origin) -> Self {
        Self { me, unconfirmed: Vec::new(), failed: BTreeMap::new() }
    }

    /// Sends a local batch to every other site.
    pub fn send(
        &mut self,
        now: Mono,
        number: u64,
        records: &RawRecords,
        sites: &Sites,
        connected: &BTreeSet<NodeId>,
        out: &mut Vec<Output>,
    ) {
        let bytes = batch_log::bytes(records) as u64;
        let queued =
            self.unconfirmed.iter().map(|batch| batch.bytes).sum::<u64>() + bytes * sites.others().len() as u64;
        let deadline =
            now + CONFIRM_TIMEOUT + MAX_QUEUE_DELAY.min(Duration::from_micros(queued * QUEUE_MICROS_PER_BYTE));
        for site in sites.others() {
            let mut others: Vec<NodeId> = site.iter().filter(|id| connected.contains(id)).copied().collect();
            // A worker could confirm a batch and withhold it, so no trusted member depends on one.
            let rank = |id: &NodeId| (!sites.is_trusted(id), self.failed.get(id));
            let Some(forwarder) = others.iter().copied().min_by_key(rank) else { continue };
            others.retain(|id| *id != forwarder);
            let batch = Batch { number, records: Records::Raw(Arc::clone(records)) };
            out.push(Output::Send { to: forwarder, message: Message::Forward { origin: self.me, batch } });
            if self.failed.contains_key(&forwarder) {
                send_batch(self.me, number, records, &std::mem::take(&mut others), out);
            }
            self.unconfirmed.push(Unconfirmed {
                forwarder,
                others,
                number,
                records: Arc::clone(records),
                bytes,
                deadline,
            });
        }
    }

    /// Handles the confirmation that `from` has passed a batch on to `reached` members.
    pub fn confirmed(&mut self, from: NodeId, number: u64, reached: usize, out: &mut Vec<Output>) {
        self.failed.remove(&from);
        let at = self.unconfirmed.iter().position(|batch| batch.forwarder == from && batch.number == number);
        if let Some(batch) = at.map(|at| self.unconfirmed.remove(at))
            && reached < batch.others.len()
        {
            send_batch(self.me, number, &batch.records, &batch.others, out);
        }
    }

    /// Bypasses the forwarders that are late or disconnected, with all their unconfirmed batches.
    pub fn tick(&mut self, now: Mono, connected: &BTreeSet<NodeId>, out: &mut Vec<Output>) {
        for batch in self.unconfirmed.iter().filter(|batch| now >= batch.deadline) {
            self.failed.insert(batch.forwarder, now);
        }
        self.unconfirmed.retain(|batch| {
            let waits = connected.contains(&batch.forwarder) && self.failed.get(&batch.forwarder) != Some(&now);
            if !waits {
                send_batch(self.me, batch.number, &batch.records, &batch.others, out);
            }
            waits
        });
        self.failed.retain(|id, _| connected.contains(id));
    }

    /// Drops the unconfirmed batches.
    pub fn clear(&mut self) {
        self.unconfirmed.clear();
    }

    /// Returns whether no batch waits for a confirmation.
    pub fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty()
    }
}
