//! Calls between agents: dispatch, logs, sessions, resource usage and the API relay of workers.

pub mod address_book;
pub mod api_relay;
pub mod call_server;
pub(crate) mod cluster_containers;
pub(crate) mod images;
pub mod json_codec;
pub mod logs;
pub(crate) mod sessions;
pub(crate) mod stats;
pub(crate) mod tenants;
pub(crate) mod usage;
