//! Custom resources and extension servers, and the client that calls them.

pub mod adapters;
pub mod aggregator;
pub mod builtin_objects;
pub mod conversion;
pub mod conversion_webhook;
pub mod crds;
pub mod front_proxy;
pub mod k3s;
pub mod outbound;
pub mod outbound_service;
pub mod servers;
