//! The error for a pod that fits no node.

use std::collections::BTreeMap;
use std::fmt;

use super::reason::{AVAILABLE, PREEMPTION, Reason};

/// The reasons why a pod fits no node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unschedulable {
    /// Total number of nodes.
    pub nodes: usize,
    /// Number of nodes per reason; 0 for a reason that concerns the pod itself.
    pub reasons: BTreeMap<Reason, usize>,
    /// The reason why preemption did not help, if it was tried.
    pub preemption: Option<String>,
}

/// Upstream's format: `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable. preemption: ...`
impl fmt::Display for Unschedulable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nodes == 0 {
            return Reason::NoNodes.fmt(f);
        }
        write!(f, "0/{}{AVAILABLE}", self.nodes)?;
        let counted = |(reason, count): (&Reason, &usize)| {
            if *count == 0 { reason.to_string() } else { format!("{count} {reason}") }
        };
        let mut reasons: Vec<_> = self.reasons.iter().map(counted).collect();
        reasons.sort();
        if !reasons.is_empty() {
            write!(f, " {}.", reasons.join(", "))?;
        }
        self.preemption.as_ref().map_or(Ok(()), |why| write!(f, "{PREEMPTION}{why}"))
    }
}

impl std::error::Error for Unschedulable {}
