//! The ports that clients reach besides the API's own, and the choice of who may connect.

pub mod client_filter;
pub mod ipv6_api;
pub mod kubelet_port;
pub mod ui;
