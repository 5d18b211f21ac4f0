//! SWIM's suspicion mechanism: the incarnation, accusers and resulting state of one member of a large cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::message::{MAX_ACCUSERS, Rumour};
use super::{Config, REFUSAL_TTL, State};

/// Time that a suspect has to refute, by number of accusers. A lone accuser may itself be the unhealthy node, so it
/// counts for less (Lifeguard).
const SUSPICION_TIMEOUTS: [Duration; MAX_ACCUSERS] =
    [Duration::from_millis(4_000), Duration::from_millis(2_500), Duration::from_millis(1_200)];
/// Maximum time for which a link counts as new.
const JOIN_GRACE: Duration = Duration::from_secs(30);
/// Additional time for a refutation, while the link that may have to carry it is new.
const JOIN_SLACK: Duration = Duration::from_secs(5);

/// The gossiped state of one member.
#[derive(Clone, Debug)]
pub(super) struct MemberRecord {
    /// The last reported state.
    pub state: State,
    incarnation: u64,
    accusers: BTreeSet<NodeId>,
    /// The time at which the member was first suspected in this incarnation.
    suspected_at: Option<Mono>,
    /// The time at which the member became unreachable.
    unreachable_since: Option<Mono>,
    /// The time at which its host last refused a connection from this node, in this incarnation.
    refused: Option<Mono>,
    /// The time of the last change to this record.
    updated: Option<Mono>,
    /// The time until which the link to the member is new.
    new_until: Mono,
    /// The largest slack since the member became suspected. A few timely acks do not mean that an overload is over.
    slack: Duration,
}

impl MemberRecord {
    /// Creates the record of an unsuspected member.
    pub fn alive() -> Self {
        Self {
            state: State::Alive,
            incarnation: 0,
            accusers: BTreeSet::new(),
            suspected_at: None,
            unreachable_since: None,
            refused: None,
            updated: None,
            new_until: Mono::default(),
            slack: Duration::ZERO,
        }
    }

    /// Creates the record of a member when it, or this node, has just joined.
    pub fn joined(now: Mono) -> Self {
        Self { new_until: now + JOIN_GRACE, ..Self::alive() }
    }

    /// Returns whether the link is so new that silence on it says nothing about the member.
    pub fn is_new(&self, now: Mono) -> bool {
        now < self.new_until
    }

    /// Records that the link works as it should.
    pub fn establish(&mut self) {
        self.new_until = Mono::default();
    }

    /// Creates the record of a member that this node has itself found silent. `refused` is the time of the last refused
    /// connection.
    pub fn silent(me: NodeId, state: State, since: Mono, refused: Option<Mono>, config: &Config) -> Self {
        let unreachable_since = (state != State::Alive).then(|| since + config.unreachable_after);
        Self { state, accusers: [me].into(), suspected_at: Some(since), unreachable_since, refused, ..Self::alive() }
    }

    /// Returns whether no node suspects the member.
    pub fn is_unsuspected(&self) -> bool {
        self.accusers.is_empty()
    }

    /// Returns the rumor to gossip about the member.
    pub fn rumour(&self, about: NodeId) -> Rumour {
        Rumour { about, incarnation: self.incarnation, accusers: self.accusers.iter().copied().collect() }
    }

    /// Returns whether `rumour` suspects an incarnation that the member has already left.
    pub fn is_stale(&self, rumour: &Rumour) -> bool {
        rumour.incarnation < self.incarnation && !rumour.accusers.is_empty()
    }

    /// Merges a rumor. Returns whether it contained anything new.
    pub fn merge(&mut self, now: Mono, rumour: &Rumour) -> bool {
        if rumour.incarnation < self.incarnation {
            return false;
        }
        let newer = rumour.incarnation > self.incarnation;
        if newer {
            (self.incarnation, self.suspected_at, self.unreachable_since) = (rumour.incarnation, None, None);
            self.refused = None;
            self.accusers.clear();
        }
        let before = self.accusers.len();
        for accuser in &rumour.accusers {
            self.add(now, *accuser);
        }
        let new = newer || self.accusers.len() > before;
        if new {
            self.updated = Some(now);
        }
        new
    }

    /// Adds an accuser. Returns whether it is new.
    pub fn accuse(&mut self, now: Mono, accuser: NodeId) -> bool {
        let new = self.add(now, accuser);
        if new {
            self.updated = Some(now);
        }
        new
    }

    /// Returns whether a probe by `me` could change this record if `rumour` is true.
    pub fn is_questioned_by(&self, rumour: &Rumour, me: NodeId) -> bool {
        if rumour.accusers.is_empty() {
            !self.is_unsuspected()
        } else {
            self.accusers.len() < MAX_ACCUSERS && !self.accusers.contains(&me)
        }
    }

    /// Clears all suspicions because the member has acked a probe from this node.
    pub fn clear_suspicion(&mut self) {
        if !self.is_unsuspected() {
            (self.suspected_at, self.unreachable_since, self.refused) = (None, None, None);
            self.accusers.clear();
        }
    }

    /// Records that the member's host refused a connection.
    pub fn refused(&mut self, now: Mono) {
        self.refused = Some(now);
    }

    fn add(&mut self, now: Mono, accuser: NodeId) -> bool {
        let new = self.accusers.len() < MAX_ACCUSERS && self.accusers.insert(accuser);
        if new && self.suspected_at.is_none() {
            (self.suspected_at, self.slack) = (Some(now), Duration::ZERO);
        }
        new
    }

    /// Applies the timeouts, with `slack` more time to refute. Returns the new state if it has changed.
    pub fn update_state(&mut self, now: Mono, slack: Duration, config: &Config) -> Option<State> {
        let count = if config.local_health { self.accusers.len().min(MAX_ACCUSERS) } else { MAX_ACCUSERS };
        let refuses = self.refused.is_some_and(|at| now.since(at) < REFUSAL_TTL);
        self.slack = self.slack.max(slack);
        let slack = if self.is_new(now) { self.slack + JOIN_SLACK } else { self.slack };
        // If connections are refused, there is no agent that could refute.
        let late = self
            .suspected_at
            .is_some_and(|since| refuses || now.since(since) >= SUSPICION_TIMEOUTS[count.saturating_sub(1)] + slack);
        if late {
            self.unreachable_since.get_or_insert(now);
        }
        let lost_timeout = match self.state {
            State::Alive | State::Unreachable if refuses => {
                config.refused_grace.saturating_sub(config.unreachable_after)
            }
            _ => config.lost_after,
        };
        let state = match self.unreachable_since {
            Some(since) if now.since(since) >= lost_timeout => State::Lost,
            Some(_) => State::Unreachable,
            None => State::Alive,
        };
        let before = std::mem::replace(&mut self.state, state);
        (before != state).then_some(state)
    }

    /// Returns the time of the last change if the record should be gossiped: while the member is suspected, and for
    /// `ttl` after the last change.
    pub fn gossip_time(&self, now: Mono, ttl: Duration) -> Option<Mono> {
        let updated_at = self.updated.or(self.suspected_at)?;
        (!self.is_unsuspected() || now.since(updated_at) < ttl).then_some(updated_at)
    }

    /// Moves all timers forward by `missed`, the time for which this node was stalled.
    pub fn shift(&mut self, missed: Duration) {
        self.suspected_at = self.suspected_at.map(|since| since + missed);
        self.unreachable_since = self.unreachable_since.map(|since| since + missed);
        self.refused = self.refused.map(|at| at + missed);
    }
}
