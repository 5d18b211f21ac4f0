//! Feature levels: tells this node's, hears the others', raises the cluster's while this node leads.

use std::collections::{BTreeMap, BTreeSet};

use skein_auth::trust::Members;
use skein_base::features;
use skein_base::ids::NodeId;
use skein_consensus::election::{self, ProposalId};

use crate::message::Message;

use super::leading::Leading;
use super::peers::Peers;

/// What is known of members' levels.
pub(super) struct Levels {
    /// This node's.
    pub own: u32,
    /// As each has told last, in this run of this node.
    told: BTreeMap<NodeId, u32>,
    /// Whom this node has complained of.
    refused: BTreeSet<NodeId>,
    /// The rise that is being decided.
    deciding: Option<(ProposalId, u32)>,
}

impl Levels {
    pub fn new(own: u32) -> Self {
        Self { own, told: BTreeMap::new(), refused: BTreeSet::new(), deciding: None }
    }

    /// Returns the least level of a new member: the cluster's, which is `level`, or what that is about to become.
    pub fn least(&self, level: u32) -> u32 {
        self.deciding.map_or(0, |(_, level)| level).max(level)
    }

    /// A proposal has ended; if it was a rise that came to nothing, the next tick tries again.
    pub fn decided(&mut self, id: ProposalId) {
        self.deciding.take_if(|(deciding, _)| *deciding == id);
    }

    /// Notes the level that a member tells, and whether one that has the level `ours` may listen to it. A level goes with
    /// whatever is said about being alive, so a build that does so without one is of the first level.
    pub fn understands(&mut self, ours: u32, peers: &Peers, from: NodeId, messages: &[Message]) -> bool {
        let told = messages.iter().find_map(|message| match message {
            Message::Level(level) => Some(*level),
            _ => None,
        });
        let alive = messages.iter().any(|message| matches!(message, Message::Membership(..)));
        if let Some(level) = told.or(alive.then_some(features::FIRST)) {
            self.told.insert(from, level);
        }
        let theirs = self.told.get(&from).copied();
        let refused = theirs.filter(|theirs| *theirs < ours);
        match refused {
            Some(theirs) if self.refused.insert(from) => {
                let (node, sentence) = (peers.name_of(&from), features::too_old(theirs, ours));
                tracing::error!(node, "a member is not listened to: {sentence}");
            }
            Some(_) => {}
            None => drop(self.refused.remove(&from)),
        }
        refused.is_none()
    }

    /// Proposes to raise the cluster's level to the lowest of all members, once this node leads and has heard from all of them.
    pub fn rise(
        &mut self,
        me: NodeId,
        leading: &mut Leading,
        members: &Members,
        nobody_joins: bool,
    ) -> Option<election::Input> {
        if !leading.is_leader() {
            // What was being decided may come into effect all the same, and is then seen in the registers.
            self.deciding = None;
            return None;
        }
        let level = |id: &NodeId| if *id == me { Some(self.own) } else { self.told.get(id).copied() };
        let lowest: Option<u32> = members.iter().map(|member| level(&member.id)).min().flatten();
        // One that is being admitted meanwhile was measured by the level as it is.
        let idle = self.deciding.is_none() && nobody_joins;
        let lowest = lowest.filter(|lowest| idle && *lowest > leading.level())?;
        tracing::info!(level = lowest, "raising the cluster's feature level");
        let id = leading.number();
        self.deciding = Some((id, lowest));
        let (key, value) = (features::REGISTER.to_owned(), features::write(lowest));
        Some(election::Input::Propose { id, key, value })
    }
}
