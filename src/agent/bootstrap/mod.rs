//! Bootstrap: startup checks, creating or joining a cluster, and the settings of each component.

pub mod checks;
pub mod genesis;
pub mod join;
pub mod settings;
pub mod waiting;
pub mod welcome;
