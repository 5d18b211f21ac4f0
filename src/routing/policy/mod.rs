//! NetworkPolicy: who may reach this node's pods and whom they may reach, as addresses and ports.
//!
//! The firewall is written from it, and the proxy asks it about what it carries. While there is any policy, an address of
//! this node that is not known as a pod's is shut: so no pod is open before its policies are in force.
//!
//! DNS and the gateway are no pods, but policies written for other clusters name them as such. Each counts as a pod of
//! `kube-system`.

mod builder;
mod doors;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_base::transport::Protocol;

pub use doors::{Doors, Shut};

/// Stands for the gateway of any node. No packet comes from it.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(0, 0, 0, 1);

/// The first and the last of some addresses.
pub type Span = (u32, u32);

/// What all policies say of one node's pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The node's range of pods; `None` while the cluster has no policy.
    pub guarded: Option<Ipv4Net>,
    /// Its pods.
    pub pods: BTreeMap<Ipv4Addr, Walls>,
    /// Sets of addresses, each sorted and without overlaps.
    pub peers: Vec<Vec<Span>>,
    /// Whom of its pods those of other nodes let in.
    pub far: Far,
}

/// What other nodes will say to this one's pods. They are the judges; this only lets [`Doors`] say it sooner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Far {
    /// Their pods that a policy guards, and what each lets in.
    pods: BTreeMap<Ipv4Addr, Vec<Gap>>,
    /// For those gaps: as [`Policy::peers`], but true only of this node's pods.
    peers: Vec<Vec<Span>>,
}

/// What is let in and out. `None`: all, for no policy selects the pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Walls {
    /// In.
    pub ingress: Option<Vec<Gap>>,
    /// Out.
    pub egress: Option<Vec<Gap>>,
}

/// Something that is let through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Which of [`Policy::peers`] is at the other end.
    pub peers: usize,
    /// The protocol's number, the first port and the last. `None`: anything.
    pub ports: Option<(u8, u16, u16)>,
}

impl Gap {
    /// Tells whether it lets a connection to `port` through whose other end is `other`.
    fn fits(&self, peers: &[Vec<Span>], protocol: Protocol, other: Ipv4Addr, port: u16) -> bool {
        self.ports.is_none_or(|(number, first, last)| number == protocol.number() && (first..=last).contains(&port))
            && contains(&peers[self.peers], other)
    }
}

impl Policy {
    /// Returns what is about this node's pods alone.
    pub fn near(&self) -> Self {
        Self { guarded: self.guarded, pods: self.pods.clone(), peers: self.peers.clone(), far: Far::default() }
    }

    /// Tells whether `from` may open a connection, as far as either end is a pod of this node.
    pub fn allows(&self, protocol: Protocol, from: Ipv4Addr, to: SocketAddrV4) -> bool {
        let Some(own) = self.guarded.filter(|_| from != *to.ip()) else { return true };
        let passes = |pod: Ipv4Addr, other: Ipv4Addr, wall: fn(&Walls) -> &Option<Vec<Gap>>| {
            let fits = |gap: &Gap| gap.fits(&self.peers, protocol, other, to.port());
            let is_open = |walls| wall(walls).as_ref().is_none_or(|gaps| gaps.iter().any(fits));
            !own.contains(&pod) || self.pods.get(&pod).is_some_and(is_open)
        };
        // A node always reaches its own pods; it goes by the lowest address of their range.
        from == own.network() || passes(from, *to.ip(), |w| &w.egress) && passes(*to.ip(), from, |w| &w.ingress)
    }
}

fn contains(spans: &[Span], address: Ipv4Addr) -> bool {
    let address = address.to_bits();
    spans.get(spans.partition_point(|(_, last)| *last < address)).is_some_and(|(first, _)| *first <= address)
}

#[cfg(test)]
mod tests;
