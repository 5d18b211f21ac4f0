//! Deadline-driven sleep of the parts that an idle node does not need.
//!
//! Heartbeats, membership probes and the probes of pods never stop, but they nearly always change nothing. After a tick
//! in which nothing happened, every other part reports its [`Deadline`], and is not run until the earliest one. Any
//! other input ends the sleep, and so does a routine input that changes something ([`Sleep::wake`]).
//!
//! Sleep must not change what a node does, or when. Timed work therefore belongs in the `deadline` of its part, and the
//! simulator checks that with [`Node::audit_sleep`].
//!
//! The audit runs with odd seeds. It runs the sleeping parts anyway, and fails if they have an effect.
//!
//! The election, the failure detector, the store's expiry and the kubelet's timers never sleep. A node stays awake
//! while a member is unreachable, during an upgrade, and while it holds a run-lease.

use std::time::Duration;

use skein_base::time::{Mono, Now};
use skein_consensus::election::Message::{Ack, KeepAlive};
use skein_kubelet::action::{Observation, PodEvent};

use crate::message::Message;
use crate::{Effect, Input, Node};

/// The time from which a part has to run although no input concerns it. Too early is always safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline(pub Mono);

impl Deadline {
    pub const NOW: Self = Self(Mono(Duration::ZERO));
    pub const NEVER: Self = Self(Mono(Duration::MAX));

    /// Keeps the deadline only if its timer `is_running`.
    pub fn only_if(self, is_running: bool) -> Self {
        if is_running { self } else { Self::NEVER }
    }

    /// Keeps the node awake while the part `is_busy`.
    pub fn or_now_if(self, is_busy: bool) -> Self {
        if is_busy { Self::NOW } else { self }
    }
}

/// Tracks whether the node sleeps.
#[derive(Debug, Default)]
pub(crate) struct Sleep {
    /// The end of the sleep on both clocks, since keys expire by the wall clock and that can jump.
    until: Option<Now>,
    /// Whether anything has happened in this iteration.
    is_disturbed: bool,
    has_ticked: bool,
    is_audited: bool,
}

impl Sleep {
    /// Starts an iteration.
    pub fn begin(&mut self, now: Now, input: &Input) {
        (self.is_disturbed, self.has_ticked) = (!is_routine(input), false);
        self.until.take_if(|until| self.is_disturbed || now.mono >= until.mono || now.wall >= until.wall);
    }

    /// Records that this iteration has a tick.
    pub fn on_tick(&mut self) {
        self.has_ticked = true;
    }

    /// Keeps all parts running until they have had a tick in a later iteration.
    pub fn wake(&mut self) {
        (self.until, self.is_disturbed) = (None, true);
    }
}

impl Node {
    /// Returns whether only heartbeats and probes are being handled.
    pub fn is_asleep(&self) -> bool {
        self.ledger.sleep.until.is_some() && self.ledger.store.snapshot().revision() == self.dispatched
    }

    /// For tests: makes [`Node::handle`] run the sleeping parts too, and panic if they do anything.
    pub fn audit_sleep(&mut self) {
        self.ledger.sleep.is_audited = true;
    }

    /// Ends an iteration in which the node slept.
    pub(super) fn finish_asleep(&mut self, now: Now) -> Vec<Effect> {
        let effects = self.ledger.out.take().collect();
        if self.ledger.sleep.is_audited {
            if self.ledger.sleep.has_ticked {
                self.finish_exchanges(now);
                self.poll_parts(now);
            }
            let missed = self.finish(now);
            assert!(missed.is_empty() && self.is_asleep(), "{} overslept at {now:?}: {missed:?}", self.ledger.name);
        }
        effects
    }

    /// Starts to sleep if this iteration was a tick in which nothing happened.
    pub(super) fn try_to_sleep(&mut self, now: Now) {
        let ledger = &self.ledger;
        if !ledger.sleep.has_ticked || ledger.sleep.is_disturbed || ledger.durable < ledger.taken {
            return;
        }
        let tasks = self.leader_tasks.deadline(&ledger.store, self.cluster.leadership.is_leader());
        let Deadline(mono) =
            tasks.min(self.cluster.deadline()).min(self.host.deadline(ledger)).min(self.guard_deadline(now));
        self.ledger.sleep.until = (mono > now.mono).then(|| Now { mono, wall: now.wall + mono.since(now.mono) });
    }
}

/// Returns whether `input` goes only to code that calls [`Sleep::wake`] when something changes.
fn is_routine(input: &Input) -> bool {
    match input {
        Input::Tick | Input::Observed(Observation::Pod { event: PodEvent::Probed { .. }, .. }) => true,
        Input::Received { messages, .. } => messages.iter().all(|message| match message {
            Message::Election(inner) | Message::ElectionOf(_, inner) => matches!(inner, KeepAlive { .. } | Ack { .. }),
            Message::Membership(_, numbers) => numbers.is_empty(),
            Message::Level(_) | Message::Heartbeat(_) | Message::Clock(_) => true,
            _ => false,
        }),
        _ => false,
    }
}
