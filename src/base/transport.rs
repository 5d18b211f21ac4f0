//! Transport types that both the sans-IO crates and the network crate use.

use serde::{Deserialize, Serialize};

/// How urgent a frame is: each lane has a stream of its own, so that bulk never holds up a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Small and urgent: membership, election, asks. When its queue is full the oldest frames are dropped.
    Control,
    /// Records. When its queue is full new frames are dropped, and repaired later.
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
    /// Reads the field `protocol`; `None` for one that is not carried.
    pub fn of(text: Option<&str>) -> Option<Self> {
        [Self::Tcp, Self::Udp].into_iter().find(|protocol| protocol.name() == text.unwrap_or("TCP"))
    }

    /// Returns its name in manifests.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }

    /// Returns its number in packets.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}
