//! The sans-IO control plane that the leader runs: controllers and the scheduler.

pub mod controllers;
pub mod scheduler;
