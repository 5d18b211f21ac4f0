//! Nodes with their helpers and agents, the links between them, and the quorum's record.
//!
//! The helpers run the real protocol. The model relies on these duties of an agent:
//! * It accepts a link only from the primary of its own binding, and from no generation before its header's.
//! * It sets a replica aside that is alone or ahead, and starts an empty one.
//! * It ends its replica's helper before it takes over, and refuses if the replica is torn.
//! * It puts a seed or a checkpoint in the place of its replica if a link offers that copy's pair.

use std::collections::VecDeque;

use super::copies::Copying;
use super::disk::{BYTES, Choose, Cut, Memory, ROTTEN, Values};
use crate::supervise::{self, Record, Step, Target};
use crate::{Error, Header, Phase, Primary, Replica, Reply, Request};

/// A violated invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    LostWrite,
    TwoWriters,
    NoCrashState,
    Diverged,
    SentTooMuch,
    RefusedMessage,
    Stuck,
    DestroyedGoodCopy,
}

/// A deliberate mistake, which the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Flaw {
    FlushWithoutWait,
    AloneWithoutRecord,
    TrustsStaleRead,
    TrustsRecordAfterRecovery,
    IgnoresFailover,
    MountsEarly,
    ForgetsBitmap,
    ForgetsPair,
    NeverReleases,
    SetsNothingAside,
    KeepsChecksums,
    ForgetsChanges,
    ConfirmsEarly,
    RollsBackOnRecord,
}

/// An event at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Start,
    Mount,
    Link,
    /// The primary notices that its replica's helper has ended.
    Hangup,
    Request,
    Reply,
    Sweep,
    Refresh,
    Supervise,
    /// The quorum decides on the write that the agent awaits, or on one that has timed out.
    Commit,
    CommitLate,
    GoAlone,
    Confirm,
    TakeOver,
    Write,
    Discard,
    Flush,
    Clean,
    Compare,
    Verify,
    Grow,
    Backup,
    LoseLink,
    Overdue,
    /// The agent restarts, or its write times out.
    Forget,
    Kill,
    PowerCut,
    Blackout,
    Failover,
    Rot,
    Move,
    Replace,
    Restore,
    Recover,
    Person,
    /// A copy of the primary's disk begins, gets one more byte, or takes the changes for another round.
    Track,
    Fill,
    Round,
    /// It becomes the seed of the target, or a checkpoint.
    Switch,
    Checkpoint,
    Rollback,
}

/// The events that happen by themselves.
pub const PROGRESS: [Event; 14] = {
    use Event::*;
    [
        Refresh, TakeOver, Start, Hangup, Request, Reply, Sweep, Commit, CommitLate, GoAlone, Confirm, Supervise,
        Mount, Link,
    ]
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Binding {
    pub primary: usize,
    pub generation: u32,
    pub in_sync: Option<usize>,
    pub is_before_recovery: bool,
    pub is_forced: bool,
}

/// A compare-and-swap of the record.
#[derive(Clone, Copy, Debug, Hash)]
struct Proposal {
    in_sync: Option<usize>,
    /// Whether the record is still the version that it was based on.
    is_current: bool,
}

/// A running primary.
#[derive(Clone, Debug, Hash)]
pub struct Helper {
    pub primary: Primary,
    pub peer: Option<usize>,
    replies: VecDeque<Reply>,
    pub is_mounted: bool,
    /// For each open flush, the values that are allowed once it completes.
    pub flushes: VecDeque<Values>,
    pub copying: Option<Copying>,
}

/// A running replica.
#[derive(Clone, Debug, Hash)]
struct Receiver {
    replica: Replica,
    /// The primary, while its end is open.
    from: Option<usize>,
    requests: VecDeque<Vec<u8>>,
}

#[derive(Clone, Debug, Hash)]
pub struct Node {
    pub disk: Memory,
    pub backup: Option<Box<Memory>>,
    pub seed: Option<Box<Memory>>,
    pub checkpoint: Option<Box<Memory>>,
    pub helper: Option<Helper>,
    receiver: Option<Receiver>,
    view: Binding,
    pub is_view_current: bool,
    awaited: Option<Proposal>,
    timed_out: Vec<Proposal>,
    is_released: bool,
    /// Whether the quorum has recorded the replica that the primary has switched to, and the primary does not know yet.
    is_recorded: bool,
    /// The values that its app may find after a crash.
    pub promised: Values,
    /// The disk of its successor, at the failover.
    pub inherited: Option<Values>,
    /// Whether a person has let it go on alone, and it has not written a true record since.
    pub is_permitted: bool,
    /// Whether it was restored or replaced, and has not caught up.
    pub is_restored: bool,
}

#[derive(Clone, Debug, Hash)]
pub struct World {
    pub nodes: Vec<Node>,
    pub binding: Binding,
    /// The record that a recovery goes back to.
    pub previous: Option<Binding>,
    /// The node that should hold the replica.
    pub target: usize,
    /// The two nodes that were last in sync, unless another has been linked since.
    pub partners: Option<[usize; 2]>,
    pub last_pair: u64,
    pub last_values: [u8; BYTES],
    /// The distance between the bytes that the app writes.
    pub stride: usize,
    /// The earlier values of `promised`. Each describes the valid states after a crash at that time.
    pub past: Vec<Values>,
    /// Whether the primary has lost writes in a way that no protocol prevents.
    pub is_rewound: bool,
    pub flaw: Option<Flaw>,
}

type Send<'a> = &'a mut dyn FnMut(Request<'_>);

impl World {
    /// Returns a new volume on node 0.
    pub fn new(nodes: usize, length: u64, stride: usize) -> Self {
        let (disk, promised) = (Memory::new(Header::default()), Values::of(&[0; _]));
        let (backup, helper, receiver, view, awaited, timed_out, inherited) = Default::default();
        let (is_view_current, is_released, is_permitted, is_restored) = (true, false, false, false);
        #[rustfmt::skip]
        let node = Node {
            disk, backup, helper, receiver, view, is_view_current, awaited, timed_out, is_released, promised, inherited,
            is_permitted, is_restored, is_recorded: false, seed: None, checkpoint: None,
        };
        let mut nodes = vec![node; nodes];
        nodes[0].disk.header = Header { length, is_alone: true, ..Header::default() };
        let (binding, previous, partners, last_pair, last_values, past, is_rewound, flaw) = Default::default();
        Self { nodes, binding, previous, target: 1, partners, last_pair, last_values, stride, past, is_rewound, flaw }
    }

    /// Returns whether an event can happen at a node.
    pub fn allows(&self, at: usize, event: Event) -> bool {
        let (node, binding) = (&self.nodes[at], &self.binding);
        let (helper, is_primary) = (node.helper.as_ref(), binding.primary == at);
        let status = helper.map(|helper| helper.primary.status());
        let phase = status.map_or(Phase::Unlinked, |status| status.phase);
        let is_idle = node.awaited.is_none() && !node.is_released && !node.is_recorded;
        match event {
            Event::Start => node.view.primary == at && helper.is_none(),
            Event::Mount => helper.is_some_and(|it| {
                !it.is_mounted && (it.primary.status().can_flush() || self.flaw == Some(Flaw::MountsEarly))
            }),
            Event::Link => {
                let other = &self.nodes[self.target];
                let is_accepted = other.view.primary == at && other.disk.header.generation <= node.view.generation;
                let is_wanted = status.is_some_and(|status| supervise::should_link(&status, self.target_of(at)));
                is_idle && is_wanted && is_accepted
            }
            Event::Hangup => phase != Phase::Unlinked && self.receiver_of(at).is_none(),
            Event::Request => node.receiver.as_ref().is_some_and(|it| !it.requests.is_empty()),
            Event::Reply => helper.is_some_and(|it| !it.replies.is_empty()),
            Event::Sweep => helper.is_some_and(|it| it.primary.can_sweep()),
            Event::Refresh => !node.is_view_current,
            Event::Supervise => is_idle && self.next_step(at, false).is_some(),
            Event::Overdue => is_idle && self.next_step(at, true) != self.next_step(at, false),
            Event::Commit => node.awaited.is_some(),
            Event::CommitLate => !node.timed_out.is_empty(),
            Event::GoAlone => node.is_released,
            Event::Confirm => node.is_recorded,
            Event::TakeOver => binding.is_forced && binding.in_sync == Some(at) && node.is_view_current,
            Event::Write | Event::Discard | Event::Flush => helper.is_some_and(|it| it.is_mounted),
            Event::Clean | Event::Compare | Event::Verify => phase == Phase::InSync,
            Event::Grow => helper.is_some() && node.disk.header.length < BYTES as u64,
            Event::Backup => true,
            Event::LoseLink => self.receiver_of(at).is_some(),
            Event::Forget => !is_idle,
            Event::Kill => helper.is_some() || node.receiver.is_some(),
            Event::PowerCut => true,
            Event::Blackout => is_primary,
            Event::Failover => binding.in_sync == Some(at) && !binding.is_forced,
            // A primary's cache has what it has just compared, so that does not rot before it is sent.
            Event::Rot => node.disk.header.pair != 0 && !helper.is_some_and(|it| it.primary.awaits_reply()),
            Event::Move => !is_primary && at != self.target,
            Event::Replace => !is_primary && node.view.primary != at,
            Event::Restore => node.backup.as_ref().is_some_and(|backup| {
                let header = &backup.header;
                node.view.primary != at || !header.is_torn && header.length > 0
            }),
            Event::Recover => is_primary && self.previous.is_some(),
            Event::Person => status.is_some_and(|status| !status.can_flush()),
            Event::Track | Event::Fill | Event::Round | Event::Switch | Event::Checkpoint | Event::Rollback => {
                is_idle && self.allows_copying(at, event)
            }
        }
    }

    /// Applies an event that is [allowed](Self::allows), and checks the invariants.
    pub fn apply(&mut self, at: usize, event: Event, choose: Choose<'_>) -> Result<(), Violation> {
        self.act(at, event, choose)?;
        self.complete_flushes(at)?;
        self.check()
    }

    /// Like [`apply`](Self::apply), but the helper dies after so many changes of its disk. Returns whether it did.
    pub fn interrupt(
        &mut self,
        at: usize,
        event: Event,
        changes: usize,
        choose: Choose<'_>,
    ) -> Result<bool, Violation> {
        let has_helper = |node: &Node| node.helper.is_some() || node.receiver.is_some();
        self.nodes[at].disk.fuse = Some(changes);
        self.apply(at, event, choose)?;
        let is_cut = self.nodes[at].disk.fuse.take() == Some(0) && !has_helper(&self.nodes[at]);
        if is_cut && choose(2) == 1 {
            self.apply(at, Event::PowerCut, choose)?;
        }
        Ok(is_cut)
    }

    fn act(&mut self, at: usize, event: Event, choose: Choose<'_>) -> Result<(), Violation> {
        let (flaw, node) = (self.flaw, &mut self.nodes[at]);
        node.disk.flaw = flaw;
        let length = node.disk.header.length;
        match event {
            Event::Start => {
                let header = node.disk.header.clone();
                let (peer, replies, is_mounted, flushes) = Default::default();
                let opened = Primary::open(&mut node.disk, header, node.view.generation).ok();
                node.helper =
                    opened.map(|primary| Helper { primary, peer, replies, is_mounted, flushes, copying: None });
            }
            Event::Mount => {
                // The file system acts on what it reads, so that must not change any more.
                node.helper.as_mut().unwrap().is_mounted = true;
                let found = Values::of(&node.disk.bytes);
                self.promise(at, found);
            }
            Event::Link => self.link(at),
            Event::Hangup | Event::LoseLink => self.unlink(at),
            Event::Request => self.deliver_request(at)?,
            Event::Reply => self.deliver_reply(at)?,
            Event::Sweep => self.run(at, |primary, disk, send| Ok(primary.sweep(disk, send)?))?,
            Event::Refresh => self.refresh(at),
            Event::Supervise | Event::Overdue => self.supervise(at, event == Event::Overdue),
            Event::Commit => {
                let proposal = node.awaited.take().unwrap();
                node.is_released = proposal.is_current && proposal.in_sync.is_none();
                node.is_recorded = proposal.is_current && proposal.in_sync.is_some() && node.disk.header.is_unrecorded;
                self.commit(at, proposal);
            }
            Event::CommitLate => {
                let proposal = node.timed_out.remove(choose(node.timed_out.len()));
                self.commit(at, proposal);
            }
            Event::GoAlone | Event::Person => {
                node.is_permitted |= event == Event::Person;
                node.is_released &= event == Event::Person;
                if node.helper.is_some() {
                    self.run(at, |primary, disk, _| Ok(primary.go_alone(disk)?))?;
                }
            }
            Event::Confirm => {
                node.is_recorded = false;
                if node.helper.is_some() {
                    self.run(at, |primary, disk, _| Ok(primary.confirm(disk)?))?;
                }
            }
            Event::TakeOver => self.take_over(at),
            Event::Write | Event::Discard => {
                let offset = choose((length as usize).div_ceil(self.stride)) * self.stride;
                let count = if self.stride == 1 { 1 + choose(3.min(length as usize - offset)) } else { 1 };
                let mut data = vec![0; count];
                for (byte, value) in (offset..).zip(&mut data) {
                    if event == Event::Write {
                        *value = self.last_values[byte] % (ROTTEN - 1) + 1;
                        self.last_values[byte] = *value;
                    }
                    let open = node.helper.iter_mut().flat_map(|helper| &mut helper.flushes);
                    open.chain([&mut node.promised]).for_each(|values| values.0[byte] |= 1 << *value);
                }
                self.run(at, |primary, disk, send| match event {
                    Event::Write => primary.write(disk, offset as u64, &data, send),
                    _ => primary.discard(disk, offset as u64, count as u64, send),
                })?;
            }
            Event::Flush => {
                node.helper.as_mut().unwrap().flushes.push_back(Values::of(&node.disk.bytes));
                self.run(at, |primary, disk, send| Ok(primary.flush(disk, 0, send)?))?;
            }
            Event::Clean => self.run(at, |primary, disk, send| Ok(primary.clean(disk, send)?))?,
            Event::Compare => node.helper.as_mut().unwrap().primary.compare::<Memory>(1),
            Event::Verify => node.helper.as_mut().unwrap().primary.verify(),
            Event::Grow => self.run(at, |primary, disk, send| Ok(primary.grow(disk, length + 1, send)?))?,
            Event::Backup => node.backup = Some(Box::new(Memory { fuse: None, ..node.disk.clone() })),
            Event::Forget => self.forget(at),
            Event::Kill => self.kill(at),
            Event::PowerCut => self.cut_power(at, choose),
            Event::Blackout => (0..self.nodes.len()).for_each(|at| self.cut_power(at, choose)),
            Event::Failover => self.store(Binding { is_forced: true, ..self.binding }),
            Event::Rot if length > 0 => node.disk.rot(choose((length as usize).div_ceil(self.stride)) * self.stride),
            Event::Rot => {}
            Event::Move => self.target = at,
            Event::Replace => self.replace(at, Memory::new(Header::default())),
            Event::Restore => {
                let backup = node.backup.take().unwrap();
                let is_primary = node.view.primary == at;
                let (old, own) = (&backup.header, &self.nodes[self.binding.primary].disk.header);
                // A failed primary that goes back within its last epoch loses marks that no other disk has.
                let is_recent = old.pair == own.pair && old.epoch >= own.epoch;
                self.is_rewound |= is_primary || is_recent && old.generation < self.binding.generation;
                self.replace(at, *backup);
                self.cut_power(at, choose);
            }
            Event::Recover => {
                let is_before_recovery = flaw != Some(Flaw::TrustsRecordAfterRecovery);
                self.store(Binding { is_before_recovery, ..self.previous.unwrap() });
                self.previous = None;
            }
            Event::Track | Event::Fill | Event::Round | Event::Switch | Event::Checkpoint | Event::Rollback => {
                self.copy(at, event, choose)?;
            }
        }
        Ok(())
    }

    /// Returns the node whose replica listens to a primary.
    fn receiver_of(&self, at: usize) -> Option<usize> {
        let peer = self.nodes[at].helper.as_ref()?.peer?;
        (self.nodes[peer].receiver.as_ref()?.from == Some(at)).then_some(peer)
    }

    pub fn target_of(&self, at: usize) -> Target {
        match self.nodes[at].helper.as_ref().and_then(|helper| helper.peer) {
            _ if self.target == at => Target::None,
            Some(peer) if peer == self.target => Target::Linked,
            _ => Target::Other,
        }
    }

    pub fn record_of(&self, at: usize) -> Record {
        let Node { helper, view, .. } = &self.nodes[at];
        match view.in_sync {
            _ if view.is_forced => Record::Frozen,
            None => Record::None,
            named if named == helper.as_ref().and_then(|it| it.peer) && !view.is_before_recovery => Record::Linked,
            Some(_) => Record::Other,
        }
    }

    fn next_step(&self, at: usize, is_overdue: bool) -> Option<Step> {
        let status = self.nodes[at].helper.as_ref()?.primary.status();
        let record = self.record_of(at);
        let step = supervise::next(&status, record, self.target_of(at), is_overdue && !status.can_flush());
        step.filter(|step| *step == Step::Record || self.flaw != Some(Flaw::NeverReleases))
    }

    fn supervise(&mut self, at: usize, is_overdue: bool) {
        let (is_record, node) = (self.next_step(at, is_overdue) == Some(Step::Record), &mut self.nodes[at]);
        let skips_write = match self.flaw {
            Some(Flaw::AloneWithoutRecord) => true,
            Some(Flaw::TrustsStaleRead) => node.view.in_sync.is_none(),
            _ => false,
        };
        if skips_write && !is_record {
            node.is_released = true;
        } else {
            let in_sync = node.helper.as_ref().unwrap().peer.filter(|_| is_record);
            node.awaited = Some(Proposal { in_sync, is_current: node.is_view_current });
        }
    }

    fn commit(&mut self, at: usize, proposal: Proposal) {
        if proposal.is_current {
            let is_true = |peer| self.partners == Some([at, peer]) && !self.nodes[at].disk.header.is_alone;
            self.nodes[at].is_permitted &= !proposal.in_sync.is_none_or(is_true);
            self.store(Binding { in_sync: proposal.in_sync, is_before_recovery: false, ..self.binding });
        } else if self.flaw == Some(Flaw::IgnoresFailover) && self.binding.primary != at {
            self.nodes[at].is_released = true;
        }
    }

    pub fn store(&mut self, binding: Binding) {
        self.previous = Some(self.binding).filter(|old| old.generation == binding.generation);
        self.binding = binding;
        for node in &mut self.nodes {
            node.is_view_current = false;
            node.timed_out.clear();
            node.awaited.iter_mut().for_each(|proposal| proposal.is_current = false);
        }
    }

    pub fn refresh(&mut self, at: usize) {
        if self.nodes[at].view.generation != self.binding.generation {
            self.kill(at);
            self.forget(at);
        }
        (self.nodes[at].view, self.nodes[at].is_view_current) = (self.binding, true);
    }

    fn take_over(&mut self, at: usize) {
        self.kill(at);
        let (old, node) = (self.binding, &self.nodes[at]);
        if old.is_before_recovery || node.disk.header.is_torn || node.disk.header.pair == 0 {
            return self.store(Binding { in_sync: None, is_forced: false, ..old });
        }
        self.is_rewound |= node.is_restored || self.nodes[old.primary].is_permitted;
        self.nodes[old.primary].inherited = Some(node.disk.durable);
        self.promise(at, self.nodes[old.primary].promised);
        let node = &mut self.nodes[at];
        (node.inherited, node.is_permitted, node.is_restored, self.target) = (None, false, false, old.primary);
        self.store(Binding { primary: at, generation: old.generation + 1, ..Binding::default() });
        self.refresh(at);
    }

    fn link(&mut self, at: usize) {
        let to = self.target;
        self.unlink(at);
        self.kill(to);
        let (own, theirs) = (&self.nodes[at].disk.header, &self.nodes[to].disk.header);
        if theirs.is_alone || theirs.is_ahead_of(own.pair, own.epoch) {
            self.replace(to, Memory::new(Header::default()));
        }
        self.use_copy(to, self.nodes[at].disk.header.pair);
        let mut header = self.nodes[to].disk.header.clone();
        match self.flaw {
            Some(Flaw::ForgetsBitmap) => header.dirty = Default::default(),
            Some(Flaw::ForgetsPair) => header.pair += 1,
            _ => {}
        }
        let (replica, hello) = Replica::new(header);
        self.nodes[to].receiver = Some(Receiver { replica, from: Some(at), requests: VecDeque::new() });
        self.partners.take_if(|partners| !partners.contains(&at) || !partners.contains(&to));
        let helper = self.nodes[at].helper.as_mut().unwrap();
        helper.primary.link((self.last_pair / 4 + 1) * 4 + at as u64);
        (helper.peer, helper.replies) = (Some(to), [hello].into());
    }

    /// Closes the primary's end. The replica may still execute what was sent.
    fn unlink(&mut self, at: usize) {
        if let Some(peer) = self.receiver_of(at) {
            let receiver = &mut self.nodes[peer].receiver;
            receiver.as_mut().unwrap().from = None;
            receiver.take_if(|receiver| receiver.requests.is_empty());
        }
        if let Some(helper) = &mut self.nodes[at].helper {
            helper.primary.unlink();
            helper.replies.clear();
        }
    }

    pub fn kill(&mut self, at: usize) {
        self.unlink(at);
        (self.nodes[at].helper, self.nodes[at].receiver) = (None, None);
    }

    pub fn forget(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.timed_out.extend(node.awaited.take().filter(|proposal| proposal.is_current));
        node.is_released = false;
        node.is_recorded = false;
    }

    fn cut_power(&mut self, at: usize, choose: Choose<'_>) {
        self.kill(at);
        self.forget(at);
        self.nodes[at].disk.cut_power(choose);
    }

    pub fn replace(&mut self, at: usize, disk: Memory) {
        self.kill(at);
        // Answers of the old disk say nothing about this one.
        for other in 0..self.nodes.len() {
            if self.nodes[other].helper.as_ref().is_some_and(|helper| helper.peer == Some(at)) {
                self.unlink(other);
            }
        }
        (self.nodes[at].disk, self.nodes[at].is_restored, self.partners) = (disk, true, None);
    }

    /// Calls the primary, and sends its messages.
    pub fn run(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Primary, &mut Memory, Send<'_>) -> Result<(), Error<Cut>>,
    ) -> Result<(), Violation> {
        let (Node { helper, disk, .. }, mut sent) = (&mut self.nodes[at], Vec::new());
        let primary = &mut helper.as_mut().unwrap().primary;
        let result = call(primary, disk, &mut |request| sent.push(minicbor::to_vec(request).unwrap()));
        let is_unlinked = primary.status().phase == Phase::Unlinked;
        self.last_pair = self.last_pair.max(disk.header.pair);
        if let Some(peer) = self.receiver_of(at) {
            self.nodes[peer].receiver.as_mut().unwrap().requests.extend(sent);
        }
        match result {
            Err(Error::Disk(Cut)) => self.kill(at),
            Err(Error::Unexpected) => return Err(Violation::RefusedMessage),
            Ok(()) if !is_unlinked => {}
            _ => self.unlink(at),
        }
        Ok(())
    }

    fn deliver_request(&mut self, at: usize) -> Result<(), Violation> {
        let lost = self.nodes[self.binding.primary].disk.lost;
        let Node { receiver, disk, .. } = &mut self.nodes[at];
        let before = disk.bytes;
        let Receiver { replica, from, requests } = receiver.as_mut().unwrap();
        let (bytes, from) = (requests.pop_front().unwrap(), *from);
        let result = replica.handle(disk, minicbor::decode(&bytes).unwrap());
        receiver.take_if(|receiver| from.is_none() && receiver.requests.is_empty());
        let is_destroyed = |byte: usize| {
            let was_last_copy = before[byte] != 0 && before[byte] == lost[byte];
            was_last_copy && disk.bytes[byte] == ROTTEN && disk.set_aside.0[byte] & 1 << before[byte] == 0
        };
        if (0..BYTES).any(is_destroyed) {
            return Err(Violation::DestroyedGoodCopy);
        }
        match (result, from) {
            (Ok(reply), Some(from)) => self.nodes[from].helper.as_mut().unwrap().replies.extend(reply),
            (Ok(_), None) => {}
            (Err(Error::Disk(Cut)), _) => self.kill(at),
            (Err(_), _) => return Err(Violation::RefusedMessage),
        }
        Ok(())
    }

    fn deliver_reply(&mut self, at: usize) -> Result<(), Violation> {
        let helper = self.nodes[at].helper.as_mut().unwrap();
        let (reply, peer) = (helper.replies.pop_front().unwrap(), helper.peer.unwrap());
        let (phase, own) = (helper.primary.status().phase, self.nodes[at].disk.header.clone());
        let theirs = self.nodes[peer].disk.header.clone();
        self.run(at, |primary, disk, send| primary.receive(disk, reply, send))?;
        let Some(Helper { primary, .. }) = &self.nodes[at].helper else { return Ok(()) };
        if phase == Phase::Greeting && self.partners.is_some() && !self.is_rewound {
            // A primary that failed in the middle of a commit or of growth cannot be told from a restored disk.
            let is_doubtful =
                theirs.generation != own.generation && theirs.epoch < own.epoch || theirs.length > own.length;
            let is_known = primary.status().phase == Phase::Sweeping && primary.header().pair == own.pair;
            let extra = primary.header().dirty.without(&own.dirty).without(&theirs.dirty);
            if is_doubtful {
                self.partners = None;
            } else if !is_known || !extra.is_empty() {
                return Err(Violation::SentTooMuch);
            }
        } else if phase == Phase::Settling && primary.status().phase == Phase::InSync && at == self.binding.primary {
            (self.nodes[peer].is_restored, self.partners) = (false, Some([at, peer]));
        }
        Ok(())
    }

    fn complete_flushes(&mut self, at: usize) -> Result<(), Violation> {
        while let Some(helper) = &mut self.nodes[at].helper
            && (helper.primary.completed().is_some() || self.flaw == Some(Flaw::FlushWithoutWait))
            && let Some(values) = helper.flushes.pop_front()
        {
            let node = &self.nodes[at];
            if !node.is_permitted && !self.is_rewound && node.inherited.is_some_and(|disk| !values.allow(&disk)) {
                return Err(Violation::TwoWriters);
            }
            self.promise(at, values);
        }
        Ok(())
    }

    pub fn promise(&mut self, at: usize, values: Values) {
        let old = std::mem::replace(&mut self.nodes[at].promised, values);
        if !values.allow(&old) && !self.past.contains(&old) {
            self.past.push(old);
        }
    }

    /// Returns the replica of a primary, if it is in sync and has executed all requests.
    pub fn caught_up(&self, at: usize) -> Option<usize> {
        let is_in_sync = self.nodes[at].helper.as_ref()?.primary.status().phase == Phase::InSync;
        self.receiver_of(at).filter(|peer| is_in_sync && !self.allows(*peer, Event::Request))
    }
}
