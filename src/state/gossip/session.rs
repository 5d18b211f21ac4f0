//! One anti-entropy session with one peer, as initiator or responder. See [`SessionStep`] for the message flow.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use crate::store::{Range, RecordId};

use super::fingerprint::{Buckets, Difference, Fingerprint, Mask, Probe};
use super::message::{MAX_FRAME_IDS, MAX_PROBES, Message, Part, Records, SessionId, SessionStep};
use super::reconcile::{RangeSearch, RemovalWatch};
use super::refused::KnownRecords;
use super::transfer::{IdList, Outgoing, ReceivedParts};
use super::{Output, RecordSet, Source, VersionVector};

/// Maximum number of `Records` parts accepted in one session.
const MAX_PARTS: u32 = 1 << 16;
/// A session is aborted if the peer sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Replaces [`IDLE_TIMEOUT`] for a transfer on a line that has proved too slow for it.
const SLOW_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum duration of a session. The next session transfers whatever remains.
const SESSION_TIMEOUT: Duration = Duration::from_secs(120);

/// The inputs and outputs of a session step.
pub(super) struct Context<'a> {
    /// The members' sites.
    pub sites: &'a super::Sites,
    pub now: Mono,
    pub holdings: &'a KnownRecords<'a>,
    /// The version vector that this node vouches for.
    pub numbers: &'a VersionVector,
    pub out: &'a mut Vec<Output>,
    /// The version vectors of peers whose session has completed.
    pub learned: Vec<VersionVector>,
    /// Rejected ids that the peer does not hold, which can be forgotten.
    pub stale_refusals: BTreeSet<RecordId>,
}

/// The outcome of this side's receiving half.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Everything that the peer held was delivered.
    Complete,
    /// Only part of it was delivered, so another session is needed.
    Partial,
}

/// The message that a session is waiting for.
#[derive(Debug)]
enum Stage {
    /// Initiator: the peer's reply to this fingerprint and these buckets.
    Reply(Fingerprint, Buckets),
    /// Initiator: the peer's answer to the last probes.
    Search(Box<RangeSearch>),
    /// Responder: the initiator's first probes or id list.
    Ids,
    /// Responder: further probes, or the id list.
    Probed,
    /// Records. The initiator also waits for the peer's `Want` list.
    Records,
}

/// One anti-entropy session.
#[derive(Debug)]
pub(super) struct Session {
    pub id: SessionId,
    /// Whether this node is the initiator.
    pub is_initiator: bool,
    /// The local start time.
    pub started_at: Mono,
    /// The time of the peer's last message.
    last_received: Mono,
    /// The version vector that the peer vouches for.
    pub peer_versions: VersionVector,
    stage: Stage,
    list: IdList,
    /// Whether more differs than is listed.
    rest: bool,
    /// Responder only: detects records that are removed during the comparison.
    watch: Option<RemovalWatch>,
    incoming: ReceivedParts,
    outgoing: Option<Outgoing>,
    /// Set once this side has received everything.
    outcome: Option<Outcome>,
}

impl Session {
    /// Starts a session as the initiator.
    pub fn begin(id: SessionId, peer: NodeId, cx: &mut Context<'_>) -> Self {
        let (fingerprint, buckets) = (Fingerprint::of(cx.holdings), Buckets::of(cx.holdings));
        let session = Self::new(id, true, Stage::Reply(fingerprint, buckets), VersionVector::new(), cx.now);
        session.send_begin(peer, cx);
        session
    }

    /// Accepts a session as the responder.
    pub fn accept(
        id: SessionId,
        peer: NodeId,
        fingerprint: Fingerprint,
        peer_numbers: VersionVector,
        cx: &mut Context<'_>,
    ) -> Self {
        let mut session = Self::new(id, false, Stage::Ids, peer_numbers, cx.now);
        session.watch = Some(RemovalWatch::new(cx.holdings));
        let buckets = (Fingerprint::of(cx.holdings) != fingerprint).then(|| Buckets::of(cx.holdings));
        session.send(peer, SessionStep::Reply { buckets, numbers: cx.numbers.clone() }, cx);
        session
    }

    fn new(id: SessionId, is_initiator: bool, stage: Stage, peer_versions: VersionVector, now: Mono) -> Self {
        Self {
            id,
            is_initiator,
            started_at: now,
            last_received: now,
            peer_versions,
            stage,
            list: IdList::default(),
            rest: false,
            watch: None,
            incoming: ReceivedParts::default(),
            outgoing: None,
            outcome: None,
        }
    }

    /// Sends `Begin`, or resends it in case it was lost.
    pub fn send_begin(&self, peer: NodeId, cx: &mut Context<'_>) {
        if let Stage::Reply(fingerprint, _) = &self.stage {
            self.send(peer, SessionStep::Begin { fingerprint: *fingerprint, numbers: cx.numbers.clone() }, cx);
        }
    }

    /// Returns whether the session is still waiting for the peer's first answer.
    pub fn is_fresh(&self) -> bool {
        matches!(self.stage, Stage::Reply(..) | Stage::Ids)
    }

    /// Returns the outcome of this side's receiving half, once it is done.
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Returns whether both receiving and sending are done.
    pub fn is_over(&self) -> bool {
        self.outcome.is_some() && self.outgoing.as_ref().is_some_and(Outgoing::is_done)
    }

    /// Returns whether the session has timed out.
    pub fn is_timed_out(&self, now: Mono, is_line_slow: bool) -> bool {
        let idle_timeout = if is_line_slow && !self.is_fresh() { SLOW_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        now.since(self.last_received) > idle_timeout || now.since(self.started_at) > SESSION_TIMEOUT
    }

    /// Handles a step from the peer. A step that does not fit the current stage is ignored.
    pub fn step(&mut self, peer: NodeId, step: SessionStep, cx: &mut Context<'_>) {
        self.last_received = cx.now;
        match step {
            SessionStep::Reply { buckets, numbers } if self.is_initiator => {
                self.compare(peer, buckets.as_ref(), numbers, cx);
            }
            SessionStep::Probes { rest, probes } if matches!(self.stage, Stage::Search(_)) => {
                self.descend(peer, &probes, rest, cx);
            }
            SessionStep::Probes { probes, .. } if self.expects_ids() => self.on_probes(peer, &probes, cx),
            SessionStep::Ids { part, mask, rest, ids } if self.expects_ids() && self.list.take(part, &[], &ids) => {
                self.on_id_list(peer, &mask.ranges(), rest, cx);
            }
            SessionStep::Listed { part, rest, ranges, ids }
                if self.expects_ids() && self.list.take(part, &ranges, &ids) =>
            {
                let mut ranges = std::mem::take(&mut self.list.ranges);
                ranges.sort_unstable();
                // Reject overlapping ranges, or a short list could make this node enumerate the same ids many times.
                if ranges.is_sorted_by(|one, next| one.ends().end() < next.ends().start()) {
                    self.on_id_list(peer, &ranges, rest, cx);
                }
            }
            SessionStep::Want { part, ids } if self.expects_wants() && self.list.take(part, &[], &ids) => {
                let wanted = std::mem::take(&mut self.list.ids);
                self.send_records(peer, &wanted, false, cx);
            }
            SessionStep::Records { part, gone, records } if matches!(self.stage, Stage::Records) => {
                self.take_records(peer, part, gone, records, cx);
            }
            SessionStep::Ack { number } => {
                if let Some(mut outgoing) = self.outgoing.take() {
                    outgoing.acked(number);
                    self.pump(peer, outgoing, cx);
                }
            }
            _ => {}
        }
    }

    fn expects_ids(&self) -> bool {
        matches!(self.stage, Stage::Ids | Stage::Probed)
    }

    fn expects_wants(&self) -> bool {
        self.is_initiator && matches!(self.stage, Stage::Records) && self.outgoing.is_none()
    }

    /// Initiator: compares the buckets and starts searching those that differ.
    fn compare(&mut self, peer: NodeId, theirs: Option<&Buckets>, peer_numbers: VersionVector, cx: &mut Context<'_>) {
        let Stage::Reply(_, initial_buckets) = &self.stage else { return };
        let theirs = theirs.unwrap_or(initial_buckets);
        // Compare with the current set, so that records received since the start count too.
        let found = theirs.differing(cx.holdings);
        self.peer_versions = peer_numbers;
        self.search(peer, RangeSearch::new(&found, cx.holdings), cx);
        if found.is_empty() {
            self.outgoing = Some(Outgoing::default());
            self.finish_receiving(false);
        }
    }

    /// Initiator: continues the search with the peer's probes.
    fn descend(&mut self, peer: NodeId, probes: &[Probe], rest: bool, cx: &mut Context<'_>) {
        if let Stage::Search(mut search) = std::mem::replace(&mut self.stage, Stage::Records) {
            search.advance(probes, rest, cx.holdings);
            self.search(peer, *search, cx);
        }
    }

    /// Initiator: sends the next probes, or lists its ids in the differing ranges.
    fn search(&mut self, peer: NodeId, search: RangeSearch, cx: &mut Context<'_>) {
        let probes = search.probes(cx.holdings);
        if !probes.is_empty() {
            self.stage = Stage::Search(Box::new(search));
            self.send(peer, SessionStep::Probes { rest: false, probes }, cx);
            return;
        }
        self.stage = Stage::Records;
        let (frames, rest) = search.list(cx.holdings);
        self.rest = rest;
        // Every version understands `Ids`, so use it if only whole buckets are listed.
        let ranges: Vec<Range> = frames.iter().flat_map(|frame| frame.ranges.iter().copied()).collect();
        if let Some(mask) = Mask::of(&ranges) {
            let ids: Vec<RecordId> = frames.into_iter().flat_map(|frame| frame.ids).collect();
            for (part, ids) in parts(ids.chunks(MAX_FRAME_IDS).map(<[RecordId]>::to_vec).collect()) {
                self.send(peer, SessionStep::Ids { part, mask, rest, ids }, cx);
            }
        } else {
            for (part, frame) in parts(frames) {
                self.send(peer, SessionStep::Listed { part, rest, ranges: frame.ranges, ids: frame.ids }, cx);
            }
        }
    }

    /// Responder: finds the probed subranges that differ, and replies with their subrange sums.
    fn on_probes(&mut self, peer: NodeId, probes: &[Probe], cx: &mut Context<'_>) {
        self.stage = Stage::Probed;
        if let Some(watch) = &mut self.watch {
            watch.add(probes.iter().map(|probe| probe.range));
        }
        let mut differing = probes.iter().flat_map(|probe| probe.differing(cx.holdings));
        let answer = |found: Difference| Probe::of(found.range, cx.holdings);
        let probes = differing.by_ref().take(MAX_PROBES).map(answer).collect();
        let rest = differing.next().is_some();
        self.send(peer, SessionStep::Probes { rest, probes }, cx);
    }

    /// Responder: given the complete id list, requests the records that it lacks and sends those that the initiator
    /// lacks.
    fn on_id_list(&mut self, peer: NodeId, ranges: &[Range], rest: bool, cx: &mut Context<'_>) {
        let theirs = std::mem::take(&mut self.list.ids);
        self.rest = rest;
        self.stage = Stage::Records;
        if ranges.is_empty() {
            self.outgoing = Some(Outgoing::default());
            self.finish_receiving(false);
            return;
        }
        let held = |range: &Range| cx.holdings.ids(*range);
        let ours: BTreeSet<RecordId> = ranges.iter().flat_map(held).collect();
        let refused = ranges.iter().flat_map(|range| cx.holdings.refused(*range));
        cx.stale_refusals.extend(refused.filter(|id| !theirs.contains(id)));
        let want: Vec<RecordId> = theirs.difference(&ours).copied().collect();
        for (part, ids) in parts(want.chunks(MAX_FRAME_IDS).map(<[RecordId]>::to_vec).collect()) {
            self.send(peer, SessionStep::Want { part, ids }, cx);
        }
        let surplus = ours.difference(&theirs).copied().collect();
        let saw_removal = self.watch.take().is_some_and(|mut watch| {
            watch.add(ranges.iter().copied());
            watch.saw_removal(cx.holdings)
        });
        self.send_records(peer, &surplus, saw_removal, cx);
        if want.is_empty() {
            self.finish_receiving(false);
        }
    }

    /// Starts sending records. `saw_removal` is set if records were removed during the comparison.
    ///
    /// The responder always sends at least one part, because the initiator does not know how many to expect. The
    /// initiator sends nothing if nothing is wanted, because the responder knows that.
    fn send_records(&mut self, peer: NodeId, ids: &BTreeSet<RecordId>, saw_removal: bool, cx: &mut Context<'_>) {
        if self.is_initiator && ids.is_empty() {
            self.outgoing = Some(Outgoing::default());
            return;
        }
        let records = cx.holdings.records(ids);
        let gone = saw_removal || records.len() < cx.holdings.count_held(ids);
        self.pump(peer, Outgoing::new(records, gone), cx);
    }

    fn pump(&mut self, peer: NodeId, mut outgoing: Outgoing, cx: &mut Context<'_>) {
        while let Some(step) = outgoing.next() {
            self.send(peer, step, cx);
        }
        self.outgoing = Some(outgoing);
    }

    fn take_records(&mut self, peer: NodeId, part: Part, gone: bool, records: Records, cx: &mut Context<'_>) {
        let Some(complete) = self.incoming.take(part, MAX_PARTS) else { return };
        self.rest |= gone;
        let (records, _) = records.into_verified();
        if !records.is_empty() {
            cx.out.push(Output::Deliver { from: peer, records, source: Source::Exchange });
        }
        self.send(peer, SessionStep::Ack { number: part.number }, cx);
        if complete {
            self.finish_receiving(self.rest);
        }
    }

    fn finish_receiving(&mut self, partial: bool) {
        let partial = partial || self.rest;
        self.outcome.get_or_insert(if partial { Outcome::Partial } else { Outcome::Complete });
    }

    fn send(&self, to: NodeId, step: SessionStep, cx: &mut Context<'_>) {
        cx.out.push(Output::Send { to, message: Message::Exchange { session: self.id, step } });
    }
}

/// Numbers the frames of a list. An empty list yields one empty frame.
fn parts<T: Default>(mut frames: Vec<T>) -> impl Iterator<Item = (Part, T)> {
    if frames.is_empty() {
        frames.push(T::default());
    }
    let count = frames.len();
    let part =
        move |(at, frame)| (Part { number: u32::try_from(at).unwrap_or(u32::MAX), last: at + 1 == count }, frame);
    frames.into_iter().enumerate().map(part)
}
