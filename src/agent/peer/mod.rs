//! Calls between agents: logs, sessions, resource usage and the API relay of workers.

pub mod api_relay;
pub mod cluster_containers;
pub mod logs;
pub mod sessions;
pub mod stats;
pub mod usage;
