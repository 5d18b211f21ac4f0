//! Calls between agents: dispatch, logs, sessions, resource usage and the API relay of workers.

pub mod callee;
pub mod logs;
pub(crate) mod meters;
pub mod places;
pub(crate) mod reach;
pub mod relay;
pub(crate) mod sessions;
pub mod wire;
