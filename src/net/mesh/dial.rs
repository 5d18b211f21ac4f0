//! The sans-IO dial scheduler: decides which members to dial, at which addresses, and when.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Instant;

use libp2p::swarm::{ConnectionId, DialError};

use skein_base::ids::NodeId;

use super::{Directory, identity, limits};

/// Redials members that have no connection.
#[derive(Default)]
pub(super) struct Dialer {
    directory: Arc<Directory>,
    states: BTreeMap<NodeId, DialState>,
}

#[derive(Default)]
struct DialState {
    last: Option<Instant>,
    dialling: Option<ConnectionId>,
    discovered: VecDeque<SocketAddrV4>,
}

impl Dialer {
    /// Sets the members' addresses. Members whose addresses changed become due immediately.
    pub(super) fn set_directory(&mut self, directory: Arc<Directory>) {
        self.states.retain(|id, _| directory.contains_key(id));
        for (id, peer) in directory.iter() {
            let known = self.directory.get(id).is_some_and(|p| p.addresses == peer.addresses);
            let entry = self.states.entry(*id).or_default();
            if !known {
                entry.last = None;
            }
        }
        self.directory = directory;
    }

    /// Records an address discovered on the local network. Unknown peers are ignored.
    pub(super) fn add_discovered(&mut self, node: NodeId, address: SocketAddrV4) {
        let Some(entry) = self.states.get_mut(&node) else { return };
        if !entry.discovered.contains(&address) {
            entry.discovered.push_front(address);
            entry.discovered.truncate(limits::MAX_DISCOVERED_ADDRESSES);
        }
    }

    /// Returns the members that are due for a dial, with their addresses, and records the attempt.
    pub(super) fn due(&mut self, now: Instant, connected: impl Fn(NodeId) -> bool) -> Vec<(NodeId, Vec<SocketAddrV4>)> {
        let mut due = Vec::new();
        for (id, entry) in &mut self.states {
            let backing_off = entry.last.is_some_and(|last| now.duration_since(last) < limits::REDIAL_INTERVAL);
            if backing_off || entry.dialling.is_some() || connected(*id) {
                continue;
            }
            let listed = self.directory.get(id).map_or(&[][..], |p| &p.addresses);
            let mut addresses: Vec<_> = entry.discovered.iter().copied().collect();
            for address in listed {
                if addresses.len() < limits::MAX_ADDRESSES && !addresses.contains(address) {
                    addresses.push(*address);
                }
            }
            if !addresses.is_empty() {
                entry.last = Some(now);
                due.push((*id, addresses));
            }
        }
        due
    }

    /// Records a dial in progress. Each member has at most one at a time.
    pub(super) fn dialling(&mut self, node: NodeId, dial: ConnectionId) {
        if let Some(entry) = self.states.get_mut(&node) {
            entry.dialling = Some(dial);
        }
    }

    /// Records that a dial has succeeded or failed. Returns its target, if that was a member.
    pub(super) fn ended(&mut self, dial: ConnectionId) -> Option<NodeId> {
        let mut ended = None;
        for (id, entry) in &mut self.states {
            if entry.dialling.take_if(|d| *d == dial).is_some() {
                ended = Some(*id);
            }
        }
        ended
    }

    /// Returns whether a dial was refused at all of a member's listed addresses. Discovered addresses prove nothing,
    /// because a bridge address exists on many hosts, including this one.
    pub(super) fn is_refused(&self, node: NodeId, error: &DialError) -> bool {
        let (Some(peer), DialError::Transport(tries)) = (self.directory.get(&node), error) else { return false };
        let refused = |at: &SocketAddrV4| {
            tries.iter().any(|(tried, error)| identity::socket_address(tried) == Some(*at) && is_refusal(error))
        };
        !peer.addresses.is_empty() && peer.addresses.iter().all(refused)
    }
}

/// Formats a dial error concisely.
pub(super) fn reason(error: &DialError) -> String {
    match error {
        DialError::LocalPeerId { .. } => "it is this node itself".into(),
        DialError::WrongPeerId { obtained, .. } => match identity::node_of(obtained) {
            Some(node) => format!("another node answers there, {node}"),
            None => "another kind of node answers there".into(),
        },
        DialError::Transport(tries) => {
            let reasons: Vec<_> = tries.iter().map(|(_, error)| root_cause(error)).collect();
            reasons.join(", ")
        }
        other => other.to_string(),
    }
}

/// Returns whether an error is caused by a refused connection.
fn is_refusal(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        let io = error.downcast_ref::<io::Error>();
        if io.is_some_and(|io| io.kind() == io::ErrorKind::ConnectionRefused) {
            return true;
        }
        // `io::Error::source` skips the error that it wraps.
        let wrapped = io.and_then(|io| io.get_ref()).map(|inner| inner as &(dyn std::error::Error + 'static));
        next = wrapped.or_else(|| error.source());
    }
    false
}

/// Returns the message of the innermost error, which is the most specific.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::mesh::Peer;

    use super::*;

    fn address(port: u16) -> SocketAddrV4 {
        SocketAddrV4::new([127, 0, 0, 1].into(), port)
    }

    fn directory(port: u16) -> Arc<Directory> {
        let peer = Peer { name: "n2".into(), addresses: vec![address(port)] };
        Arc::new(Directory::from([(NodeId([2; 32]), peer)]))
    }

    #[test]
    fn redials_every_second_one_at_a_time_unless_connected() {
        let (id, start) = (NodeId([2; 32]), Instant::now());
        let mut dialer = Dialer::default();
        dialer.set_directory(directory(1));
        assert_eq!(dialer.due(start, |_| true), []);
        assert_eq!(dialer.due(start, |_| false), [(id, vec![address(1)])]);
        assert_eq!(dialer.due(start + Duration::from_millis(900), |_| false), []);
        let dial = ConnectionId::new_unchecked(1);
        dialer.dialling(id, dial);
        assert_eq!(dialer.due(start + limits::REDIAL_INTERVAL, |_| false), []);
        dialer.ended(dial);
        assert_eq!(dialer.due(start + limits::REDIAL_INTERVAL, |_| false).len(), 1);
    }

    #[test]
    fn dials_new_address_immediately_and_discovered_first() {
        let (id, start) = (NodeId([2; 32]), Instant::now());
        let mut dialer = Dialer::default();
        dialer.set_directory(directory(1));
        assert_eq!(dialer.due(start, |_| false).len(), 1);
        dialer.set_directory(directory(2));
        dialer.add_discovered(id, address(3));
        dialer.add_discovered(NodeId([9; 32]), address(4));
        assert_eq!(dialer.due(start, |_| false), [(id, vec![address(3), address(2)])]);
    }
}
