//! Health, metrics and notifications.

pub mod components;
pub mod health;
pub mod kubelet;
pub mod metrics;
pub mod notifier;
pub mod prometheus;
pub mod prometheus_node;
