//! Access to the host: clock, addresses, routes, resource limits, static pods and the pod fencer.

pub mod address;
pub mod allocator;
pub mod changes;
pub(crate) mod client_filter;
pub mod clock;
pub(crate) mod dialable;
#[cfg(target_env = "gnu")]
pub mod heap;
pub mod host_info;
pub mod ipv6;
pub mod ipv6_api;
pub(crate) mod links;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
pub mod nss;
pub(crate) mod observed;
pub mod open_files;
pub mod pod_fencer;
pub(crate) mod port_mapping;
pub(super) mod reserved_ports;
pub mod routes;
pub(crate) mod static_pods;
