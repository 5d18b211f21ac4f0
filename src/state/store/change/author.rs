//! The originators of changes.

/// The originator of a change. Together with the rules in `class`, it selects the document or register to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Author {
    /// An API client.
    Client,
    /// The leader's scheduler and controllers.
    Leader,
    /// This node's kubelet.
    Kubelet,
    /// The scheduler and controllers of a caretaker (an acting leader without a quorum).
    Caretaker,
}
