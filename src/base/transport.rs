//! Transport types that both the sans-IO crates and the network crate use.

use serde::{Deserialize, Serialize};

/// The priority class of a frame. Each lane has its own stream, so bulk traffic never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Small, urgent messages: membership, election and requests. A full queue drops its oldest frames.
    Control,
    /// Records. A full queue drops new frames, and gossip repairs the loss later.
    Bulk,
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl Protocol {
    /// Parses a `protocol` field. Returns `None` for unsupported protocols.
    pub fn of(text: Option<&str>) -> Option<Self> {
        [Self::Tcp, Self::Udp].into_iter().find(|protocol| protocol.name() == text.unwrap_or("TCP"))
    }

    /// Returns the name used in manifests.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }

    /// Returns the IP protocol number.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}
