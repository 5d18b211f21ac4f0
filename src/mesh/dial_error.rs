//! Interprets the errors of libp2p's dials.

use std::io;
use std::net::SocketAddr;

use libp2p::TransportError;
use libp2p::swarm::DialError;

use skein_base::ids::NodeId;

use super::identity;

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

/// Like [`reason`], with the address or the relay of each failure.
pub(super) fn with_hops(error: &DialError, name_of: &dyn Fn(NodeId) -> String) -> String {
    let DialError::Transport(tries) = error else {
        return wrong_address(error).map_or_else(|| reason(error), |at| format!("{at}: {}", reason(error)));
    };
    let describe = |(at, error): &(_, TransportError<io::Error>)| {
        let relay = || Some(format!("through {}", name_of(identity::first_node(at)?)));
        let hop = identity::socket_address(at).map(|address| address.to_string()).or_else(relay)?;
        Some(format!("{hop}: {}", root_cause(error).trim_end_matches('.')))
    };
    tries.iter().filter_map(describe).collect::<Vec<_>>().join("; ")
}

/// Returns the address at which another node answered than the one that was dialed.
pub(super) fn wrong_address(error: &DialError) -> Option<SocketAddr> {
    match error {
        DialError::LocalPeerId { address } | DialError::WrongPeerId { address, .. } => {
            identity::socket_address(address)
        }
        _ => None,
    }
}

/// Returns whether the connection to `address` was refused.
pub(super) fn is_refused_at(error: &DialError, address: SocketAddr) -> bool {
    let DialError::Transport(tries) = error else { return false };
    tries.iter().any(|(tried, error)| {
        identity::socket_address(tried) == Some(address) && has_cause(error, &[io::ErrorKind::ConnectionRefused])
    })
}

/// Returns whether a TCP connection came about, and failed afterwards.
pub(super) fn is_in_handshake(error: &DialError) -> bool {
    use io::ErrorKind::{AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    let DialError::Transport(tries) = error else { return false };
    let of_connect = [AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut];
    tries.iter().any(|(_, error)| !has_cause(error, &of_connect))
}

fn has_cause(error: &(dyn std::error::Error + 'static), kinds: &[io::ErrorKind]) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        let io = error.downcast_ref::<io::Error>();
        if io.is_some_and(|io| kinds.contains(&io.kind())) {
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
