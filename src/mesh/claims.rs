//! Lets one member at a time be dialed at a seed, or at any address from the listening port.
//!
//! A member whose address is unknown is listed at all of this node's seeds, and a new node knows no address. One dial
//! shows who is at a seed; one for each member would flood it with handshakes. From the listening port, only one dial
//! can have the pair of ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use skein_base::ids::NodeId;

use super::limits;

#[derive(Default)]
pub(super) struct Claims(BTreeMap<SocketAddr, (NodeId, Instant)>);

impl Claims {
    /// Claims `address` for a dial of `node`. Returns `false` if another member has it.
    pub(super) fn take(&mut self, now: Instant, address: SocketAddr, node: NodeId) -> bool {
        self.0.retain(|_, (_, since)| now.duration_since(*since) < limits::HANDSHAKE_TIMEOUT);
        let is_free = self.0.get(&address).is_none_or(|(owner, _)| *owner == node);
        if is_free {
            self.assign(now, address, node);
        }
        is_free
    }

    /// Gives `address` to `node`, such as after it has answered there. Returns whether another member had it.
    pub(super) fn assign(&mut self, now: Instant, address: SocketAddr, node: NodeId) -> bool {
        self.0.insert(address, (node, now)).is_some_and(|(former, _)| former != node)
    }
}
