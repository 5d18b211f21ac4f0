//! The sites of the members, as far as gossip needs them to spare uplinks.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::ids::NodeId;

/// The members' sites as seen from one node. The default is a single LAN.
#[derive(Clone, Debug, Default)]
pub struct Sites {
    /// The members of each other site.
    others: Vec<Vec<NodeId>>,
    remote: BTreeSet<NodeId>,
    neighbours: BTreeSet<NodeId>,
    trusted: BTreeSet<NodeId>,
}

impl Sites {
    /// Groups the members by the site in `labels`. A member without one is neither remote nor a neighbour.
    pub fn new(me: NodeId, labels: &BTreeMap<NodeId, String>, is_trusted: &dyn Fn(&NodeId) -> bool) -> Self {
        let names: BTreeSet<&String> = labels.values().collect();
        let mut sites = Self::default();
        if names.len() < 2 {
            return sites;
        }
        for name in names {
            let members = labels.iter().filter(|(id, site)| *site == name && **id != me).map(|(id, _)| *id);
            if labels.get(&me) == Some(name) {
                sites.neighbours.extend(members);
            } else {
                sites.others.push(members.collect());
            }
        }
        sites.remote.extend(sites.others.iter().flatten());
        sites.trusted.extend(labels.keys().filter(|id| is_trusted(id)));
        sites
    }

    /// Returns whether `peer` is at another site.
    pub fn is_remote(&self, peer: &NodeId) -> bool {
        self.remote.contains(peer)
    }

    pub(super) fn is_trusted(&self, peer: &NodeId) -> bool {
        self.trusted.contains(peer)
    }

    /// Returns the other members of this node's site.
    pub(super) fn neighbours(&self) -> &BTreeSet<NodeId> {
        &self.neighbours
    }

    /// Returns the members of each other site.
    pub(super) fn others(&self) -> &[Vec<NodeId>] {
        &self.others
    }
}
