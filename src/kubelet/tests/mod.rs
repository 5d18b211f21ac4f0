//! The kubelet and a simulated runtime on virtual time.

mod chaos;
mod deferred;
mod dependencies;
mod device_plugins;
mod devices;
mod ephemeral;
mod finished;
mod harness;
mod images;
mod lifecycle;
mod options;
mod outages;
mod pressure;
mod probing;
mod resizing;
mod restart_rules;
mod reuse;
mod rollbacks;
mod run_leases;
mod runtime_classes;
mod shutdown;
mod supervision;
mod termination;
mod tokens;
mod volumes;
pub mod world;
