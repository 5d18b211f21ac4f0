//! Virtual IP failover: elects the node that answers ARP for each LAN address, similar to VRRP.
//!
//! The election runs on the LAN itself, so it needs neither a leader nor an agent, and each LAN of a cluster elects its
//! own holder. The holder broadcasts heartbeats. A node that misses them probes for the address and takes it if nobody
//! replies, so a foreign device that uses the address keeps it. When two holders meet after a partition, the one with
//! the lower [`Claim`] yields.
//!
//! A single broken link must not produce two holders, so a node that hears the holder relays its claim to any probing
//! node and to any second holder. A node preempts a live holder only if it reaches more of the address's Services
//! ([`Fitness`]), so a returning node does not cause a second failover.
//!
//! A node that is cut from all its peers, but not from the clients, hears no claim. It cannot tell that from being the
//! last node of its LAN, so it holds the address too. Only the clients can then be won over: the holder on the leader's
//! side, to which the pods fail over, [announces with every heartbeat](Fitness::insisting).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use skein_base::time::Mono;

use super::fence::Freshness;

/// Interval between a holder's heartbeats.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// Time without a heartbeat after which the first node probes. The others follow up to 255 ms later.
const HOLDER_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Extra time that a wireless node waits, so that every wired node has had its turn.
const WIRELESS_DELAY: Duration = Duration::from_millis(600);
/// Time to wait for a reply to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// Number of announcements that a new holder sends, since frames can be lost.
const ANNOUNCEMENTS: u8 = 3;
/// Maximum age of a relayed heartbeat. Below [`HOLDER_TIMEOUT`], so that relays cannot keep a dead holder alive.
const RELAY_MAX_AGE: Duration = Duration::from_millis(700);
/// Time for which a node must be fitter than the holder before preempting it. All nodes detect a dead node within this
/// time.
const TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// Time for which a holder keeps announcing after losing contact with a node, which may have taken the address too.
const REANNOUNCE_FOR: Duration = Duration::from_secs(3);
/// [`Claim::missing`] of a node whose routes are outdated.
const OUTDATED: u16 = u16::MAX;

/// A node's MAC address.
pub type MacAddress = [u8; 6];

/// A measure of how well this node would serve an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    visible_nodes: u16,
    missing: u16,
    /// Whether the agent is connected. Without it, the node cannot know that it is fitter.
    may_take_over: bool,
    is_wireless: bool,
    /// Whether every heartbeat is an announcement.
    insists: bool,
}

impl Fitness {
    /// Creates a fitness from the values described at [`Claim::visible_nodes`] and [`Claim::missing`].
    pub fn new(visible_nodes: usize, missing: usize, freshness: Freshness) -> Self {
        if freshness == Freshness::Outdated {
            return Self { visible_nodes: 0, missing: OUTDATED, ..Self::default() };
        }
        Self {
            visible_nodes: visible_nodes.try_into().unwrap_or(u16::MAX),
            missing: missing.try_into().unwrap_or(OUTDATED).min(OUTDATED - 1),
            may_take_over: freshness == Freshness::Current,
            is_wireless: false,
            insists: false,
        }
    }

    /// Returns the fitness of a node whose clients may also be answered by a holder that it cannot hear. One round of
    /// announcements would not do: that holder announces too, and replies whenever a client asks again.
    ///
    /// At most one side of a partition may insist, or the clients would alternate. A node without its agent therefore
    /// never does, since it would not learn that its side has lost the leader.
    pub fn insisting(self) -> Self {
        Self { insists: self.may_take_over, ..self }
    }

    /// Returns the fitness on a wireless link. It counts as one more missing Service, so that wired nodes of any build
    /// take over: many wireless cards drop ARP requests for addresses that are not their own.
    pub fn wireless(self) -> Self {
        let missing = self.missing + u16::from(self.missing < OUTDATED - 1);
        Self { missing, is_wireless: true, ..self }
    }
}

/// A received frame concerning the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LanEvent {
    /// Another node is probing for the address.
    Probe,
    /// A heartbeat or announcement from a holder.
    Holder(Claim),
    /// A holder's claim, relayed by a node that has just heard it.
    Relayed(Claim),
    /// A device outside the cluster uses the address.
    Device,
}

/// A holder's claim to an address. The greater claim wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// Number of nodes that the holder can reach. A partitioned holder has not been serving clients.
    #[serde(rename = "company")]
    pub visible_nodes: u16,
    /// The previous holder's term plus one.
    pub term: u32,
    /// Tie-breaker.
    #[serde(rename = "lot")]
    pub priority: u32,
    /// Weighted count of the address's Services whose pods the holder cannot reach. Older builds send 0. This field is
    /// last because all builds must order claims identically.
    #[serde(default)]
    pub missing: u16,
}

/// A frame to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LanAction {
    /// Asks who has the address.
    Probe,
    /// Confirms the claim without changing any ARP cache.
    Heartbeat(Claim),
    /// Announces the claim and redirects all clients to this node.
    Announce(Claim),
}

/// One node's election state for one address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AddressElection {
    claim: Claim,
    /// Number of reachable nodes at the last tick.
    #[serde(rename = "company")]
    visible_nodes: u16,
    stage: Stage,
    due: Duration,
    #[serde(skip)]
    fitness: Fitness,
    /// The last claim received directly from a holder, with its sender and time.
    #[serde(skip)]
    last_heartbeat: Option<(MacAddress, Claim, Mono)>,
    /// Time since which this node has been fitter than the holder.
    #[serde(skip)]
    better_since: Option<Mono>,
    #[serde(skip)]
    announce_until: Mono,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Stage {
    Waiting,
    #[serde(rename = "Asking")]
    Probing,
    Holding {
        announcements: u8,
    },
}

impl AddressElection {
    /// Creates the state. The first probe is due after a delay derived from `priority`.
    pub fn new(now: Mono, priority: u32) -> Self {
        let claim = Claim { priority, ..Claim::default() };
        let (visible_nodes, fitness, last_heartbeat, better_since, announce_until) = Default::default();
        let due = now.0 + stagger(priority);
        Self { claim, visible_nodes, stage: Stage::Waiting, due, fitness, last_heartbeat, better_since, announce_until }
    }

    /// Returns this node's claim if it holds the address.
    pub fn holds(&self) -> Option<Claim> {
        matches!(self.stage, Stage::Holding { .. }).then_some(self.claim)
    }

    /// Returns the time at which [`Self::tick`] next has work to do.
    pub fn due(&self) -> Mono {
        let defers = self.fitness.is_wireless && matches!(self.stage, Stage::Waiting);
        Mono(if defers { self.due + WIRELESS_DELAY } else { self.due })
    }

    /// Advances the timers and returns the frame to send, if any.
    pub fn tick(&mut self, now: Mono, fitness: Fitness) -> Option<LanAction> {
        let Fitness { visible_nodes, missing, is_wireless, insists, .. } = fitness;
        if visible_nodes < std::mem::replace(&mut self.fitness, fitness).visible_nodes {
            self.announce_until = now + REANNOUNCE_FOR;
        }
        if now < self.due() {
            return None;
        }
        // A returning node sees its peers before it hears the holder. Until then it must keep claiming its old, lower
        // count.
        self.claim.visible_nodes = visible_nodes.min(std::mem::replace(&mut self.visible_nodes, visible_nodes));
        self.claim.missing = missing;
        let announcements = match self.stage {
            Stage::Waiting => {
                (self.stage, self.due) = (Stage::Probing, now.0 + PROBE_TIMEOUT);
                return Some(LanAction::Probe);
            }
            Stage::Probing => {
                self.claim = Claim { visible_nodes, term: self.claim.term.wrapping_add(1), ..self.claim };
                ANNOUNCEMENTS
            }
            Stage::Holding { announcements } => announcements,
        };
        (self.stage, self.due) =
            (Stage::Holding { announcements: announcements.saturating_sub(1) }, now.0 + HEARTBEAT_INTERVAL);
        let reannounces = missing == u16::from(is_wireless) && now < self.announce_until;
        let announces = announcements > 0 || reannounces || insists;
        Some(if announces { LanAction::Announce(self.claim) } else { LanAction::Heartbeat(self.claim) })
    }

    /// Handles a received frame and returns the claims to relay, each with its recipient. The caller answers probes
    /// using [`Self::holds`].
    pub fn receive(&mut self, now: Mono, from: MacAddress, message: LanEvent) -> Vec<(MacAddress, Claim)> {
        let is_fresh = |(mac, _, at): &(MacAddress, Claim, Mono)| *mac != from && now.since(*at) < RELAY_MAX_AGE;
        let other_holder = self.last_heartbeat.filter(is_fresh).filter(|_| self.holds().is_none());
        match message {
            LanEvent::Probe => return other_holder.map(|(_, claim, _)| (from, claim)).into_iter().collect(),
            LanEvent::Relayed(claim) => self.on_rival(now, Some(claim)),
            LanEvent::Device => self.on_rival(now, None),
            LanEvent::Holder(claim) => {
                self.on_rival(now, Some(claim));
                self.consider_takeover(now, claim);
                self.last_heartbeat = Some((from, claim, now));
                if let Some((mac, other, _)) = other_holder {
                    return vec![(from, other), (mac, claim)];
                }
            }
        }
        Vec::new()
    }

    fn consider_takeover(&mut self, now: Mono, holder: Claim) {
        let Fitness { visible_nodes, missing, may_take_over, .. } = self.fitness;
        // With fewer visible nodes, this node's claim would lose to the holder's.
        let is_better = may_take_over && missing < holder.missing && visible_nodes >= holder.visible_nodes;
        let was_heard = self.last_heartbeat.is_some_and(|(_, _, at)| now.since(at) < HOLDER_TIMEOUT);
        let since = self.better_since.filter(|_| was_heard).unwrap_or(now);
        self.better_since = Some(since).filter(|_| is_better && self.holds().is_none());
        if self.better_since.is_some() && (holder.missing == OUTDATED || now.since(since) >= TAKEOVER_DELAY) {
            (self.stage, self.due, self.visible_nodes, self.better_since) =
                (Stage::Probing, now.0, visible_nodes, None);
        }
    }

    /// Handles a competing claim from a node, or from a foreign device if `other` is `None`.
    fn on_rival(&mut self, now: Mono, other: Option<Claim>) {
        if self.holds().is_some() && other.is_some_and(|other| other < self.claim) {
            (self.stage, self.due) = (Stage::Holding { announcements: ANNOUNCEMENTS }, now.0);
            return;
        }
        self.claim.term = other.map_or(self.claim.term, |other| other.term);
        (self.stage, self.due) = (Stage::Waiting, now.0 + HOLDER_TIMEOUT + stagger(self.claim.priority));
    }
}

fn stagger(priority: u32) -> Duration {
    Duration::from_millis(u64::from(priority % 256))
}

#[cfg(test)]
#[path = "lan_tests.rs"]
mod tests;
