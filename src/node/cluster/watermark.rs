//! The GC watermark protocol: tracks each member's progress in tombstone garbage collection and decides whose records
//! are accepted.
//!
//! A tombstone can be dropped only if no member can reintroduce the deleted object; `store::tombstones` gives the
//! argument. The leader advances the watermark in `leader::gc`.
//!
//! A node sends its [`WatermarkProgress`] on the same lane as its records, so the receiver knows which records precede
//! it. It accepts a peer's records only while the peer has acked this node's floor and has collected everything that
//! this node has collected. A node that has fallen too far behind is *blank* and does a full resync: in anti-entropy it
//! advertises only the records received since then, and none of its own. Once it has everything that one peer holds,
//! that replaces its state ([`Store::rejoin`](skein_state::store::Store)).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now};
use skein_state::gossip;
use skein_state::store::{Store, Watermark, WatermarkProgress};

use crate::Effect;
use crate::ledger::Ledger;
use crate::message::{Message, ProgressReport};
use crate::sleep::Deadline;

use super::pace::Pace;
use super::shadow::Shadow;
use super::{Cluster, removals};

/// The quorum register's name.
pub(crate) const REGISTER: &str = "horizon";
/// Interval at which progress is sent again, in case it was lost. It doubles up to [`MAX_RESEND_DOUBLINGS`] times.
const RESEND_INTERVAL: Duration = Duration::from_secs(10);
const MAX_RESEND_DOUBLINGS: u32 = 6;
/// Minimum interval between progress queries to a peer whose records were ignored.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The watermark progress of all members.
#[derive(Default)]
pub(crate) struct Watermarks {
    pub(super) pace: Pace,
    connected: BTreeSet<NodeId>,
    reported: BTreeMap<NodeId, PeerProgress>,
    /// The progress last broadcast by this node, and when.
    sent: (ProgressReport, Mono),
    resend_doublings: u32,
    queried: BTreeMap<NodeId, Mono>,
    /// The records that will replace the store's, while this node does a full resync.
    pub(super) shadow: Option<Shadow>,
    /// Files with objects that only this node held. They are written before anything else.
    displaced: Vec<Effect>,
    /// Whether the register may be ahead of the store.
    pub(super) needs_reload: bool,
}

/// The last report received from a member.
#[derive(Clone, Copy, Debug)]
struct PeerProgress {
    report: ProgressReport,
    /// The time at which this report was first received.
    since: Mono,
    /// The watermark that the member had acked before this report.
    previous_ack: u64,
}

impl Watermarks {
    pub fn new() -> Self {
        // The registers on disk must be read first.
        Self { needs_reload: true, ..Self::default() }
    }

    /// Returns whether the register may be ahead of the store.
    pub fn may_be_behind(&self) -> bool {
        self.needs_reload
    }

    /// Queues a displaced file, to be written before this iteration's records.
    pub fn push_displaced(&mut self, displaced: Effect) {
        self.displaced.push(displaced);
    }

    /// Takes the queued displaced files.
    pub fn take_displaced(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.displaced)
    }

    /// Returns the progress that `peer` has reported.
    pub fn progress_of(&self, peer: &NodeId) -> WatermarkProgress {
        self.reported.get(peer).map(|peer_state| peer_state.report.progress).unwrap_or_default()
    }

    /// Returns the watermark that `peer` had acked when an anti-entropy session `began`, or `None` if the peer is
    /// blank.
    fn acked_at(&self, peer: &NodeId, began: Mono) -> Option<u64> {
        let Some(peer_state) = self.reported.get(peer) else { return Some(0) };
        (!peer_state.report.blank).then_some(if peer_state.since <= began {
            peer_state.report.progress.acked
        } else {
            peer_state.previous_ack
        })
    }

    /// Handles a lost connection. The member's next message may come from a new run.
    fn on_disconnected(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
        if let Some(peer_state) = self.reported.get_mut(&peer) {
            // Its ack stays valid for the leader's count, but it must report again before its records are accepted.
            peer_state.report.blank = true;
        }
    }

    fn own_report(&self, store: &Store) -> ProgressReport {
        ProgressReport { progress: store.watermark_progress(), blank: self.shadow.is_some() }
    }

    /// Broadcasts this node's progress if it has changed or is due to be sent again.
    pub fn broadcast_progress(&mut self, now: Now, ledger: &mut Ledger, force: bool) {
        let report = self.own_report(&ledger.store);
        let (before, due) = (self.sent.0, now.mono >= self.resend_deadline().0);
        if !force && report == before && !due {
            return;
        }
        self.resend_doublings = if report == before { MAX_RESEND_DOUBLINGS.min(self.resend_doublings + 1) } else { 0 };
        self.sent = (report, now.mono);
        for peer in &self.connected {
            ledger.out.send(*peer, Message::Progress { report, ask: false });
        }
    }

    /// Handles a member's progress report.
    pub(super) fn on_progress(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        from: NodeId,
        report: ProgressReport,
        ask: bool,
    ) {
        let known = self.reported.get(&from).copied();
        let peer_state = match known {
            Some(known) if known.report == report => known,
            _ => PeerProgress {
                report,
                since: now.mono,
                previous_ack: known.map_or(0, |known| known.report.progress.acked),
            },
        };
        self.reported.insert(from, peer_state);
        if ask {
            ledger.out.send(from, Message::Progress { report: self.own_report(&ledger.store), ask: false });
        }
    }

    /// Returns whether a gossip message from a peer is accepted. If not, sends the peer this node's progress, at a
    /// limited rate.
    pub(super) fn accepts_gossip(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        from: NodeId,
        message: &gossip::Message,
    ) -> bool {
        let own = ledger.store.required_progress();
        if self.shadow.is_none() && !ledger.store.has_acked(self.progress_of(&from).floor) {
            // The peer has dropped tombstones that this node never had. Anti-entropy would not bring them, yet would
            // count as complete. The register with the new watermark is on its way.
            return false;
        }
        if own == WatermarkProgress::default() {
            return true;
        }
        let peer_state = self.reported.get(&from).map(|peer_state| peer_state.report).unwrap_or_default();
        let is_current = peer_state.progress.acked >= own.floor && peer_state.progress.cleared >= own.cleared;
        let exchange = matches!(message, gossip::Message::Exchange { .. });
        let accepts = match (self.shadow.is_some(), peer_state.blank) {
            (false, false) => is_current,
            // A blank peer only receives. Records that a peer sent before a disconnect may concern objects that this
            // node has collected since.
            (false, true) => exchange && !message.has_records(),
            (true, false) => exchange && is_resync_source(peer_state.progress, own),
            (true, true) => false,
        };
        let may_query = self.queried.get(&from).is_none_or(|at| now.mono.since(*at) >= QUERY_INTERVAL);
        if !accepts && may_query {
            self.queried.insert(from, now.mono);
            ledger.out.send(from, Message::Progress { report: self.own_report(&ledger.store), ask: true });
        }
        accepts
    }

    /// Returns the time of the next progress report.
    pub fn deadline(&self) -> Deadline {
        self.resend_deadline().or_now_if(self.shadow.is_some() || self.needs_reload)
    }

    /// Returns the time at which an unchanged report is sent again.
    fn resend_deadline(&self) -> Deadline {
        let (report, at) = self.sent;
        let interval = self.pace.scale(RESEND_INTERVAL) * (1 << self.resend_doublings);
        Deadline(at + interval).only_if(report.progress != WatermarkProgress::default())
    }
}

/// Returns whether a blank node that requires `own` may copy the state of a peer with the given progress. A peer that
/// has collected more than this node knows of cannot say which UIDs are deleted.
fn is_resync_source(progress: WatermarkProgress, own: WatermarkProgress) -> bool {
    progress.acked >= own.floor && progress.cleared <= own.cleared
}

impl Cluster {
    /// Reloads the watermark from the registers if it may have changed. Call it only when the merge queue is empty: the
    /// queued records were accepted under the old watermark and may be invalid under the new one.
    pub fn reload_watermark(&mut self, now: Now, ledger: &mut Ledger) {
        if !std::mem::take(&mut self.watermarks.needs_reload) {
            return;
        }
        let moved = self.registered_watermark().is_some_and(|watermark| ledger.store.set_watermark(now, watermark));
        if self.peers.is_too_old(&ledger.store) {
            // This may already have been the case in the previous run.
            self.start_resync(now, ledger);
        } else if moved {
            tracing::info!(
                watermark = ledger.store.watermark(),
                tombstones = ledger.store.tombstones(),
                "tombstones collected"
            );
            // Batches kept for pulls may contain the creation records of collected objects.
            self.dissemination.forget_batches();
        }
    }

    fn start_resync(&mut self, now: Now, ledger: &mut Ledger) {
        if self.watermarks.shadow.is_some() {
            return;
        }
        tracing::warn!(
            watermark = ledger.store.watermark(),
            "this node was away too long; replacing its state with the cluster's"
        );
        self.watermarks.shadow = Some(Shadow::default());
        self.restart_gossip(now, ledger);
    }

    pub(super) fn restart_gossip(&mut self, now: Now, ledger: &mut Ledger) {
        self.dissemination.restart(ledger.store.incarnation());
        self.watermarks.broadcast_progress(now, ledger, true);
        for peer in self.watermarks.connected.clone() {
            self.gossip(now, ledger, gossip::Input::Connected(peer));
        }
    }

    /// Handles a new connection to a member.
    pub fn connected(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        self.watermarks.connected.insert(peer);
        self.set_connected(now, ledger, peer, Some(now.mono));
        self.leadership.send_members(&mut ledger.out, peer);
        ledger.out.send(peer, Message::Progress { report: self.watermarks.own_report(&ledger.store), ask: false });
        self.gossip(now, ledger, gossip::Input::Connected(peer));
    }

    /// Handles a closed connection.
    pub(super) fn disconnected(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        self.set_connected(now, ledger, peer, None);
        self.watermarks.on_disconnected(peer);
        self.gossip(now, ledger, gossip::Input::Disconnected(peer));
    }

    /// Handles a completed anti-entropy session. Returns whether the peer's state has replaced this node's.
    pub(super) fn exchange_finished(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId, began: Mono) -> bool {
        let has_never_collected = ledger.store.required_progress() == WatermarkProgress::default();
        let acked = match self.watermarks.acked_at(&peer, began) {
            Some(acked) => acked,
            // The peer was disconnected for a while, or appeared to be, and does not repeat an unchanged report.
            None if has_never_collected => 0,
            // A blank peer's actual state is unknown.
            None => {
                ledger
                    .out
                    .send(peer, Message::Progress { report: self.watermarks.own_report(&ledger.store), ask: true });
                return false;
            }
        };
        // A worker may have omitted any record.
        let (is_blank, is_trusted) = (self.watermarks.shadow.is_some(), self.peers.members.is_trusted(&peer));
        if is_blank {
            let peer_state = self.watermarks.progress_of(&peer);
            if !is_trusted
                || !is_resync_source(WatermarkProgress { acked, ..peer_state }, ledger.store.required_progress())
            {
                return false;
            }
            self.rejoin(now, ledger, peer);
        }
        self.peers.exchanged(ledger.taken, peer, began);
        if is_trusted {
            ledger.store.ack(acked);
        }
        is_blank
    }

    /// Replaces this node's state with the records received during the full resync.
    fn rejoin(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        let Some(shadow) = self.watermarks.shadow.take() else { return };
        // Some records may have arrived before the removal or the manifest that voids them.
        let (mut records, counts) =
            (shadow.into_records(), removals::validity_filter(&self.peers.members, &ledger.store));
        records.retain(move |record| counts(record.record()));
        let displaced = ledger.store.rejoin(now, records);
        tracing::warn!(
            from = self.peers.name_of(&peer),
            displaced = displaced.len(),
            "replaced the local state with the cluster's"
        );
        self.watermarks.displace(
            now,
            ledger,
            &displaced,
            "This node was away for too long. Its state was replaced with the cluster's",
        );
        self.restart_gossip(now, ledger);
    }

    /// Returns the watermark in the quorum register, or `None` if there is none yet.
    pub fn registered_watermark(&self) -> Option<Watermark> {
        Watermark::of_bytes(&self.leadership.registers().get(REGISTER)?.value)
    }
}
