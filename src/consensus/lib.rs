//! Sans-IO consensus and failure detection: leader election with quorum registers, and SWIM membership.

pub mod election;
pub mod membership;
