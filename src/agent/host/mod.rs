//! Access to the host: clock, addresses, routes, resource limits, static pods and the pod fencer.

pub mod address;
pub mod clock;
#[cfg(target_env = "gnu")]
pub mod heap;
pub mod machine;
pub mod open_files;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
pub mod own_resolver;
pub(crate) mod routes;
pub(crate) mod static_pods;
pub mod warden;
