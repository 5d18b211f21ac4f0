//! The figures of a node's state machine that are exported as metrics.

/// A node's counters and gauges at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Whether this node is the established leader.
    pub is_leader: bool,
    /// Whether this node is the caretaker (acting leader without a quorum).
    pub is_caretaker: bool,
    /// Whether this node knows a leader.
    pub has_leader: bool,
    /// The number of times that another node became the leader since the agent started.
    pub leader_changes: u64,
    /// The newest term.
    pub term: u64,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that this node reaches, including itself.
    pub reachable_voters: usize,
    /// The numbers of other members that are alive, unreachable and lost.
    pub peers: [usize; 3],
    /// The number of peers' records that were new and merged since the agent started.
    pub merged_records: u64,
    /// The number of peers' records that were rejected since the agent started.
    pub refused_records: u64,
    /// The number of items that wait to be merged.
    pub merge_queue: usize,
    /// The size of the records that are not durable yet.
    pub unsaved_bytes: usize,
    /// The numbers of pending pods that are due, deferred and unschedulable. Only an acting leader has any.
    pub pending_pods: [usize; 3],
    /// The cluster's feature level.
    pub feature_level: u32,
}
