//! What the connections reveal about this node's place in the network: who shares its LAN, and its address outside.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use skein_base::ids::NodeId;

/// This node's place in the network. A member that is not connected is in neither set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// The members that are connected from their own address, on a subnet of one of this host's broadcast interfaces.
    pub neighbours: BTreeSet<NodeId>,
    /// The other connected members. A neighbour is among them while its link is broken and a relay bridges it.
    pub remote: BTreeSet<NodeId>,
    /// This node's outside IP addresses as members see them, each with the mesh port. Empty without NAT.
    pub observed: Vec<SocketAddr>,
}
