//! Feature level negotiation: tracks the members' levels and, on the leader, raises the cluster's level.

use std::collections::{BTreeMap, BTreeSet};

use skein_auth::trust::Members;
use skein_base::features;
use skein_base::ids::NodeId;
use skein_consensus::election::{self, ProposalId};

use crate::message::Message;

use super::leadership::Leadership;
use super::peers::Peers;

/// The members' feature levels.
pub(super) struct Levels {
    /// This node's level.
    pub own: u32,
    /// The level that each member last reported since this agent started.
    reported: BTreeMap<NodeId, u32>,
    /// Members whose outdated level has already been logged.
    warned: BTreeSet<NodeId>,
    /// The level increase that is being committed.
    deciding: Option<(ProposalId, u32)>,
}

impl Levels {
    pub fn new(own: u32) -> Self {
        Self { own, reported: BTreeMap::new(), warned: BTreeSet::new(), deciding: None }
    }

    /// Returns the minimum level for a new member: the cluster's `level`, or the proposed one if that is higher.
    pub fn required(&self, level: u32) -> u32 {
        self.deciding.map_or(0, |(_, level)| level).max(level)
    }

    /// Handles the end of a proposal. If a level increase failed, the next tick retries.
    pub fn decided(&mut self, id: ProposalId) {
        self.deciding.take_if(|(deciding, _)| *deciding == id);
    }

    /// Records a member's level and returns whether it is at least `ours`. Every membership message comes with a level,
    /// so a build that sends none has the first level.
    pub fn is_compatible(&mut self, ours: u32, peers: &Peers, from: NodeId, messages: &[Message]) -> bool {
        let reported = messages.iter().find_map(|message| match message {
            Message::Level(level) => Some(*level),
            _ => None,
        });
        let alive = messages.iter().any(|message| matches!(message, Message::Membership(..)));
        if let Some(level) = reported.or(alive.then_some(features::FIRST_LEVEL)) {
            self.reported.insert(from, level);
        }
        let theirs = self.reported.get(&from).copied();
        let refused = theirs.filter(|theirs| *theirs < ours);
        match refused {
            Some(theirs) if self.warned.insert(from) => {
                let (node, reason) = (peers.name_of(&from), features::too_old_message(theirs, ours));
                tracing::error!(node, "ignoring a member: {reason}");
            }
            Some(_) => {}
            None => drop(self.warned.remove(&from)),
        }
        refused.is_none()
    }

    /// Proposes raising the cluster's level to the lowest level of any member, once this node leads and all members
    /// have reported.
    pub fn propose_raise(
        &mut self,
        me: NodeId,
        leadership: &mut Leadership,
        members: &Members,
        no_join_pending: bool,
    ) -> Option<election::Input> {
        if !leadership.is_leader() {
            // The proposal may still be committed, and then appears in the registers.
            self.deciding = None;
            return None;
        }
        let level = |id: &NodeId| if *id == me { Some(self.own) } else { self.reported.get(id).copied() };
        let lowest: Option<u32> = members.iter().map(|member| level(&member.id)).min().flatten();
        // A node that is joining now was checked against the current level.
        let idle = self.deciding.is_none() && no_join_pending;
        let lowest = lowest.filter(|lowest| idle && *lowest > leadership.level())?;
        tracing::info!(level = lowest, "raising the cluster's feature level");
        let id = leadership.next_proposal_id();
        self.deciding = Some((id, lowest));
        let (key, value) = (features::REGISTER.to_owned(), features::encode_level(lowest));
        Some(election::Input::Propose { id, key, value })
    }
}
