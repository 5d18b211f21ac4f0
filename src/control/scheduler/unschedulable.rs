//! Why no node will do, in one sentence.

use std::collections::BTreeMap;
use std::fmt;

/// No node will do for a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unschedulable {
    /// How many nodes there are.
    pub nodes: usize,
    /// How many of them each reason holds for; 0 for one that lies with the pod.
    pub reasons: BTreeMap<String, usize>,
    /// Why nobody makes room for it, if that was asked.
    pub preemption: Option<String>,
}

/// Upstream's sentence: `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable. preemption: ...`
impl fmt::Display for Unschedulable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        write!(f, "0/{} nodes are available:", self.nodes)?;
        let counted =
            |(reason, count): (&String, &usize)| if *count == 0 { reason.clone() } else { format!("{count} {reason}") };
        let mut reasons: Vec<_> = self.reasons.iter().map(counted).collect();
        reasons.sort();
        if !reasons.is_empty() {
            write!(f, " {}.", reasons.join(", "))?;
        }
        self.preemption.as_ref().map_or(Ok(()), |why| write!(f, " preemption: {why}"))
    }
}

impl std::error::Error for Unschedulable {}
