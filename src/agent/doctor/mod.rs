//! The agent's part of `agent doctor`: network probes, and the reports that an agent gives of itself and its peers.

pub mod probe;
pub mod setup;
pub mod survey;
